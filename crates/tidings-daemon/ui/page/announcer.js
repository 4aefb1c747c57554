/** Throttles the headlines that are announced to screen readers, so that a listener can follow them. */

/** Two announcements are at least this far apart. */
const MIN_ANNOUNCEMENT_INTERVAL_MS = 5_000;

/**
 * Creates a function that throttles headlines for screen readers. That function takes the current headline, and returns the text
 * to put in the ARIA live region.
 * @returns {(headline: string, now: number) => string}
 */
export function createAnnouncer() {
  let announcedHeadline = "";
  let announcedAt = -Infinity;
  return (headline, now) => {
    if (headline !== announcedHeadline && now - announcedAt >= MIN_ANNOUNCEMENT_INTERVAL_MS) {
      announcedHeadline = headline;
      announcedAt = now;
    }
    return announcedHeadline;
  };
}

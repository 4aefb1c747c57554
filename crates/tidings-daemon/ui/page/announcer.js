/** Throttles the headlines that are announced to screen readers, so that a listener can follow them. */

/** Two announcements are at least this far apart. */
const MIN_ANNOUNCEMENT_INTERVAL_MS = 5_000;

/**
 * Creates a function that takes the current headline and returns the text that the live region should contain.
 * @returns {(headline: string, now: number) => string}
 */
export function createAnnouncer() {
  let announced = "";
  let announcedAt = -Infinity;
  return (headline, now) => {
    if (headline !== announced && now - announcedAt >= MIN_ANNOUNCEMENT_INTERVAL_MS) {
      announced = headline;
      announcedAt = now;
    }
    return announced;
  };
}

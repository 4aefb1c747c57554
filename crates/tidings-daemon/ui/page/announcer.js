/** Says the headline to those who hear the page: never so often that nobody can follow. */

/** How long it takes at least from one headline to the next, in milliseconds. */
const EVERY = 5_000;

/** @returns {(headline: string, now: number) => string} what to say now, if the headline is this */
export function voice() {
  let [said, at] = ["", -Infinity];
  return (headline, now) => {
    if (headline !== said && now - at >= EVERY) [said, at] = [headline, now];
    return said;
  };
}

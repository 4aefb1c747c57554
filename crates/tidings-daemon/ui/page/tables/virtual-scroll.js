/** Which rows of a long table are on the screen: only those are in the document. */

/** Up to so many rows, all are there. */
const FEW = 60;
/** How far beyond the screen rows are there, in pixels. */
const BEYOND = 400;

/**
 * @param {number[]} heights of all rows
 * @param {number} top where the first row is, from the top of the screen
 * @param {number} height of the screen
 * @returns {{from: number, to: number, before: number, after: number}} the rows from `from` up to `to`, and the room of the others
 */
export function visible(heights, top, height) {
  const all = heights.reduce((sum, one) => sum + one, 0);
  if (heights.length <= FEW) return { from: 0, to: heights.length, before: 0, after: 0 };
  let [from, before] = [0, 0];
  while (from < heights.length - 1 && top + before + heights[from] < -BEYOND) before += heights[from++];
  let [to, end] = [from, before];
  while (to < heights.length && top + end < height + BEYOND) end += heights[to++];
  return { from, to, before, after: all - end };
}

/** Computes which rows of a long table are near the viewport, so that only those are put in the document. */

/** A table with up to this many rows is rendered in full. */
const MAX_UNVIRTUALISED_ROWS = 60;
/** Rows are rendered up to this far outside the viewport. */
const OVERSCAN_PX = 400;

/**
 * Returns the range of rows to render, from `from` up to but excluding `to`, and the height of the rows before and after it.
 * @param {number[]} rowHeights
 * @param {number} tableTop the distance from the top of the viewport to the first row
 * @param {number} viewportHeight
 * @returns {{from: number, to: number, spaceBefore: number, spaceAfter: number}}
 */
export function visibleRowRange(rowHeights, tableTop, viewportHeight) {
  const totalHeight = rowHeights.reduce((sum, rowHeight) => sum + rowHeight, 0);
  if (rowHeights.length <= MAX_UNVIRTUALISED_ROWS) return { from: 0, to: rowHeights.length, spaceBefore: 0, spaceAfter: 0 };
  let from = 0;
  let spaceBefore = 0;
  while (from < rowHeights.length - 1 && tableTop + spaceBefore + rowHeights[from] < -OVERSCAN_PX)
    spaceBefore += rowHeights[from++];
  let to = from;
  let renderedBottom = spaceBefore;
  while (to < rowHeights.length && tableTop + renderedBottom < viewportHeight + OVERSCAN_PX) renderedBottom += rowHeights[to++];
  return { from, to, spaceBefore, spaceAfter: totalHeight - renderedBottom };
}

/**
 * Draws the lag matrix, which has a row and a column for each node. A square in a cell means that the row's node lacks writes
 * made by the column's node.
 */

import { h } from "../dom.js";
import { formatNumber, pluralise, shortName } from "../format.js";

/** @import { App } from "../main.js" */
/** @import { ReplicaLag } from "../views.js" */

/** A cell is at most this large. */
const MAX_CELL_PX = 11;
/** Two labels are at least this far apart. */
const MIN_LABEL_SPACING_PX = 15;
/** This is the estimated width of one character of a label. */
const CHAR_WIDTH_PX = 7.2;
/** In a cluster with more nodes than this, each cell stands for several nodes. */
const MAX_CELLS_PER_SIDE = 140;
/** Node names are shortened to this many characters. */
const MAX_NAME_CHARS = 22;

/**
 * Returns the side length of the square that represents a number of missing writes in a cell of the lag matrix.
 * @param {number} missingWrites
 */
const squareSize = (missingWrites) => (missingWrites < 2 ? 3.4 : missingWrites < 10 ? 5 : missingWrites < 100 ? 7 : 9.4);

/**
 * Returns the node names to show along an axis of the matrix, with their pixel offsets. A name that would overlap the previous
 * one is omitted.
 * @param {Map<string, number>} offsetByName
 * @param {string[]} names
 */
function nonOverlappingLabels(offsetByName, names) {
  const candidates = [...new Set(names)].map((name) => ({ name, at: offsetByName.get(name) ?? -1 })).filter(({ at }) => at >= 0);
  const labels = [];
  let previousAt = -Infinity;
  for (const label of candidates.sort((a, b) => a.at - b.at)) {
    if (label.at - previousAt < MIN_LABEL_SPACING_PX) continue;
    labels.push(label);
    previousAt = label.at;
  }
  return labels;
}

/**
 * Renders the lag matrix, with rows and columns in the order of `nodeNames`.
 * @param {App} app
 * @param {string[]} nodeNames
 * @param {ReplicaLag[]} lags
 */
export function renderLagMatrix(app, nodeNames, lags) {
  const nodesPerCell = Math.ceil(nodeNames.length / MAX_CELLS_PER_SIDE);
  const cellsPerSide = Math.ceil(nodeNames.length / nodesPerCell);
  const isPhone = app.width < 1000;
  const maxChars = isPhone ? 12 : MAX_NAME_CHARS;
  const labelWidth = (/** @type {"node" | "owner"} */ field) =>
    14 + CHAR_WIDTH_PX * Math.max(0, ...lags.map((lag) => Math.min(maxChars, shortName(lag[field]).length)));
  const leftMargin = labelWidth("node");
  const cellSize = Math.min(MAX_CELL_PX, (Math.min(app.width - (isPhone ? 40 : 96), 900) - leftMargin) / cellsPerSide);
  const matrixSize = cellsPerSide * cellSize;
  const offsetByName = new Map(nodeNames.map((name, i) => [name, (Math.floor(i / nodesPerCell) + 0.5) * cellSize]));
  /**
   * Holds the largest lag in each cell, keyed by the cell's coordinates.
   * @type {Map<string, ReplicaLag>}
   */
  const worstLagByCell = new Map();
  for (const lag of lags) {
    const key = `${offsetByName.get(lag.node)} ${offsetByName.get(lag.owner)}`;
    if ((worstLagByCell.get(key)?.versions ?? 0) < lag.versions) worstLagByCell.set(key, lag);
  }
  const squares = [...worstLagByCell].map(([key, { node, owner, versions }]) => {
    const [y, x] = key.split(" ").map(Number);
    const size = Math.min(squareSize(versions), Math.max(2, cellSize * 1.2));
    return h(
      "rect",
      { key, x: x - size / 2, y: y - size / 2, width: size, height: size },
      h("title", null, `${shortName(node)} has not yet received ${pluralise(versions, "write")} from ${shortName(owner)}`),
    );
  });
  const gridPattern = h(
    "pattern",
    { id: "dots", width: cellSize, height: cellSize, patternUnits: "userSpaceOnUse" },
    h("circle", { class: "dot", cx: cellSize / 2, cy: cellSize / 2, r: cellSize > 8 ? 1 : 0.6 }),
  );
  const topMargin = labelWidth("owner") * 0.8 + 8;
  return h(
    "svg",
    {
      class: "lag-matrix",
      width: leftMargin + matrixSize + (isPhone ? 0 : 60),
      height: topMargin + matrixSize,
      viewBox: `${-leftMargin} ${-topMargin} ${leftMargin + matrixSize + (isPhone ? 0 : 60)} ${topMargin + matrixSize}`,
      role: "img",
      "aria-label": `Writes are missing in ${formatNumber(lags.length)} of ${formatNumber(nodeNames.length ** 2)} pairs of nodes`,
    },
    h("defs", null, gridPattern),
    h("rect", { fill: "url(#dots)", width: matrixSize, height: matrixSize }),
    squares,
    nonOverlappingLabels(
      offsetByName,
      lags.map((lag) => lag.node),
    ).map(({ name, at }) => h("text", { key: `row ${name}`, x: -8, y: at + 4, "text-anchor": "end" }, shortName(name, maxChars))),
    nonOverlappingLabels(
      offsetByName,
      lags.map((lag) => lag.owner),
    ).map(({ name, at }) =>
      h("text", { key: `column ${name}`, transform: `translate(${at + 3} -8) rotate(-50)` }, shortName(name, maxChars)),
    ),
  );
}

/**
 * Draws a group of nodes as a horizontal strip that resembles a barcode. Each healthy node is a thin vertical line, and each node
 * with a problem is a block.
 */

import { h } from "../dom.js";

/** @typedef {{state: string, severity: import("../cluster.js").Severity}} StripNode */

/** The vertical lines that represent nodes are at most this far apart. */
const MAX_SPACING_PX = 14;
/** The vertical lines that represent nodes are at least this far apart. */
const MIN_SPACING_PX = 4;
/** The drawing that shows each node as a vertical line is this tall. */
const HEIGHT_PX = 20;

/**
 * Reduces `nodes` to at most `maxCount`. It splits them into buckets of adjacent nodes, and keeps the node with the most severe
 * problem from each bucket.
 * @param {StripNode[]} nodes
 * @param {number} maxCount
 */
export function downsampleKeepingWorstNodes(nodes, maxCount) {
  const bucketSize = Math.ceil(nodes.length / maxCount);
  const severityRank = (/** @type {StripNode} */ { severity, state }) => {
    if (severity === "alarm") return 0;
    if (severity === "warn") return 1;
    return state === "departed" ? 3 : 2;
  };
  return Array.from(
    { length: Math.ceil(nodes.length / bucketSize) },
    (_, i) => nodes.slice(i * bucketSize, (i + 1) * bucketSize).sort((a, b) => severityRank(a) - severityRank(b))[0],
  );
}

/**
 * Renders `nodes` from left to right as a barcode-like strip, with a line for each healthy node and a block for each node with a
 * problem.
 * @param {StripNode[]} nodes
 * @param {number} width the available width, in pixels
 */
export function renderNodeStrip(nodes, width) {
  const shownNodes = downsampleKeepingWorstNodes(nodes, Math.floor(width / MIN_SPACING_PX));
  const spacing = Math.min(MAX_SPACING_PX, width / shownNodes.length);
  const strokeWidth = Math.min(3, spacing / 2.6);
  const offsetsOfMatchingNodes = (/** @type {(node: StripNode) => boolean} */ predicate) =>
    shownNodes.flatMap((node, i) => (predicate(node) ? [i * spacing] : []));
  const blocksPath = (/** @type {string} */ severity) =>
    offsetsOfMatchingNodes((node) => node.severity === severity)
      .map((x) => `M${(x + 0.6).toFixed(1)} 1h${(spacing - 1.2).toFixed(1)}v18h${(1.2 - spacing).toFixed(1)}z`)
      .join("");
  const livePath = offsetsOfMatchingNodes((node) => !node.severity && node.state !== "departed")
    .map((x) => `M${(x + (spacing - strokeWidth) / 2).toFixed(1)} 3h${strokeWidth.toFixed(1)}v14h${(-strokeWidth).toFixed(1)}z`)
    .join("");
  return h(
    "svg",
    { class: "node-strip", width: Math.ceil(spacing * shownNodes.length), height: HEIGHT_PX, "aria-hidden": "true" },
    h("path", { d: livePath }),
    h("path", { class: "alarm", d: blocksPath("alarm") }),
    h("path", { class: "warn", d: blocksPath("warn") }),
    offsetsOfMatchingNodes((node) => !node.severity && node.state === "departed").map((x) =>
      h("circle", { class: "dot", cx: x + spacing / 2, cy: HEIGHT_PX / 2, r: Math.min(2.5, spacing / 3) }),
    ),
  );
}

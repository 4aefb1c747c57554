/**
 * Produces the caption in the centre of the cluster circle (the drawing of all nodes, with one ring per recent write). The
 * caption describes the latest writes, or the write under the mouse pointer.
 */

import { formatKey, formatNumber, pluralise, shortName, truncate } from "./format.js";
import { PROPAGATION_GRACE_MS, nodeHasWrite } from "./views.js";

/** @import { ClusterNode } from "./cluster.js" */
/** @import { App } from "./main.js" */
/** @import { WriteBatch } from "./store.js" */

/** The mouse pointer selects a write's ring when it is within this distance of the ring's edge. */
const HOVER_TOLERANCE_PX = 2.6;

/**
 * Returns the UI state of the cluster circle: the write rings that were last drawn, and the id of the ring under the mouse
 * pointer.
 * @param {App} app
 * @returns {{rings: {id: number, radius: number, thickness: number}[], hoveredId: number | null}}
 */
export const circleState = (app) => (app.uiState.circle ??= { rings: [], hoveredId: null });

/**
 * Returns the pointer event handlers that track which write's ring is under the mouse.
 * @param {App} app
 */
export function ringHoverHandlers(app) {
  const uiState = circleState(app);
  const setHovered = (/** @type {number | null} */ id) => {
    if (uiState.hoveredId !== id) {
      uiState.hoveredId = id;
      app.redraw();
    }
  };
  return {
    onpointermove(/** @type {PointerEvent} */ event) {
      const bounds = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
      const distance = Math.hypot(event.clientX - bounds.left - bounds.width / 2, event.clientY - bounds.top - bounds.height / 2);
      setHovered(
        uiState.rings.find(({ radius, thickness }) => Math.abs(distance - radius) <= thickness / 2 + HOVER_TOLERANCE_PX)?.id ??
          null,
      );
    },
    onpointerleave: () => setHovered(null),
  };
}

/**
 * Describes which nodes have a write, or which lack it.
 * @param {App} app
 * @param {ClusterNode[]} liveNodes
 * @param {WriteBatch} write
 * @param {string} allNodesText a phrase for all live nodes, such as "all 7 nodes"
 */
function describeNodesWithWrite(app, liveNodes, write, allNodesText) {
  const lackingNodes = liveNodes.filter((node) => !nodeHasWrite(app, write, node.name));
  const pronoun = write.writeCount > 1 ? "them" : "it";
  if (!lackingNodes.length) return `on ${allNodesText}`;
  if (write.writtenAt !== null && app.now - write.writtenAt < PROPAGATION_GRACE_MS) return "still spreading";
  // A node that has not answered may or may not have the write.
  const haveAllAnswered = lackingNodes.every((node) => app.views?.nodes.get(node.name)?.state === "answered");
  if (!haveAllAnswered)
    return `${formatNumber(liveNodes.length - lackingNodes.length)} of ${formatNumber(liveNodes.length)} confirmed`;
  return lackingNodes.length === 1
    ? `${shortName(lackingNodes[0].name, 14)} lacks ${pronoun}`
    : `${formatNumber(lackingNodes.length)} of ${formatNumber(liveNodes.length)} lack ${pronoun}`;
}

/**
 * Returns the lines of text in the centre of the cluster circle. After a single write, they say which nodes have it. After many
 * writes, they say whether all nodes keep up.
 * @param {App} app
 * @param {ClusterNode[]} orderedNodes
 */
export function captionLines(app, orderedNodes) {
  const { state, now, views } = app;
  const hoveredWrite = state.writeBatches.find((write) => write.id === circleState(app).hoveredId);
  const write = hoveredWrite ?? state.writeBatches[0];
  if (!write) return [];
  // Without write times, only the writes of a single node can be ordered.
  const isOrderUnknown =
    write.writtenAt === null && state.writeBatches.some(({ owner, writtenAt }) => writtenAt === null && owner !== write.owner);
  if (!hoveredWrite && isOrderUnknown) return ["Earlier writes", "order unknown"];
  const liveNodes = orderedNodes.filter((node) => node.state !== "unreachable");
  const isAnySuspected = liveNodes.some((node) => node.state === "suspected");
  const liveCountText = `${formatNumber(liveNodes.length)}${liveNodes.length === orderedNodes.length || isAnySuspected ? "" : " live"}`;
  const quantifier = liveNodes.length === 2 ? liveCountText.replace("2", "both") : `all ${liveCountText}`;
  const allNodesText = liveNodes.length === 1 ? "this node" : `${quantifier} nodes`;
  const recentWriteCount = state.writeBatches
    .filter((write) => write.writtenAt !== null && now - write.writtenAt < 1_000)
    .reduce((sum, write) => sum + write.writeCount, 0);
  if (!hoveredWrite && recentWriteCount > 1) {
    const laggingCount = liveNodes.filter((node) => node.missingWrites || node.isCatchingUp).length;
    return [
      pluralise(recentWriteCount, "write"),
      "in the last second",
      !views ? null : laggingCount ? `${laggingCount} of ${formatNumber(liveNodes.length)} behind` : `${allNodesText} in sync`,
    ];
  }
  const hasSeveralOwners = write.writeCount > 1 && write.versionByOwner.size > 1;
  let ownerText = `${shortName(write.owner, 12)} ${write.isRemoval ? "deleted" : "wrote"} it`;
  if (hasSeveralOwners) ownerText = `by ${pluralise(write.versionByOwner.size, "node")}`;
  else if (write.writtenAt === null) ownerText = `by ${shortName(write.owner, 16)}`;
  return [
    write.writeCount > 1 ? pluralise(write.writeCount, "write") : truncate(formatKey(write.key), 18),
    ownerText,
    !views ? null : describeNodesWithWrite(app, liveNodes, write, allNodesText),
  ];
}

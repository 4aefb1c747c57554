/**
 * Draws the cluster as a circle of nodes, with each recent write as a concentric ring. A ring closes when every node has the
 * write.
 */

import { captionLines, circleState, ringHoverHandlers } from "./circle-caption.js";
import { groupByZone, listNodes } from "./cluster.js";
import { statusShape } from "./components.js";
import { h } from "./dom.js";
import { shortName } from "./format.js";
import { arcPath, findIndexRanges, pointOnCircle, rumorHops } from "./geometry.js";
import { SILENT_SEED_ATTEMPTS } from "./single-node.js";
import { PROPAGATION_GRACE_MS, isReceiptUnknown, nodeHasWrite } from "./views.js";

/** @import { ClusterNode } from "./cluster.js" */
/** @import { Content } from "./dom.js" */
/** @import { App } from "./main.js" */
/** @import { WriteBatch } from "./store.js" */

/** The ring of each write is drawn at this radius and then scaled with a transform, so that it can be animated moving inwards. */
const UNSCALED_RING_RADIUS = 100;
/**
 * The arcs of a write's ring, and the gaps between them, are at least this long, so that one node in a thousand is still visible.
 */
const MIN_ARC_PX = 5;
/** Clusters of up to this many nodes show node names around the circle. */
const MAX_LABELLED_NODES = 12;
/** In a cluster with more nodes than this, the page polls `/v1/views` (which writes each node has) less often. */
const LARGE_CLUSTER_NODES = 140;
/** The animation of one gossip hop takes this long. */
const HOP_ANIMATION_MS = 120;
/** The animation of all hops of a write takes at most this long. */
const MAX_ANIMATION_MS = 720;
/** The rings of two consecutive writes are this far apart. */
const RING_GAP_PX = 5.2;
/** The outermost write ring is this far inside the edge of the cluster circle. */
const RIM_GAP_PX = 9;
/** Each pair is a write size in bytes and the ring thickness used up to that size. Larger writes use the maximum. */
const RING_THICKNESS_BY_WRITE_SIZE = [
  [256, 2.5],
  [2_048, 4],
  [16_384, 6],
];
const MAX_RING_THICKNESS = 11;

/**
 * Maps the id of a write batch (writes made close together in time) to the time when the batch's ring was first drawn.
 * @type {Map<number, number>}
 */
const animationStartByBatch = new Map();

/**
 * Returns the thickness of the ring for a write of `size` bytes.
 * @param {number} size
 */
const ringThickness = (size) => RING_THICKNESS_BY_WRITE_SIZE.find(([maxBytes]) => size <= maxBytes)?.[1] ?? MAX_RING_THICKNESS;

/**
 * Returns the SVG path of the arcs that cover the nodes that have a write. Very short gaps are widened so that they stay visible.
 * @param {number} nodeCount
 * @param {(index: number) => boolean} hasWrite
 * @param {number} radius in pixels
 */
export function ringPath(nodeCount, hasWrite, radius) {
  const gaps = findIndexRanges(nodeCount, (index) => !hasWrite(index));
  if (!gaps.length)
    return `M0 ${-UNSCALED_RING_RADIUS}A${UNSCALED_RING_RADIUS} ${UNSCALED_RING_RADIUS} 0 1 1 -0.01 ${-UNSCALED_RING_RADIUS}Z`;
  const minArcTurns = MIN_ARC_PX / (2 * Math.PI * radius);
  const arcs = gaps.map(({ from, length }, i) => {
    const nextGap = gaps[(i + 1) % gaps.length];
    const to = nextGap.from + (i + 1 === gaps.length ? nodeCount : 0);
    const gapPadding = (/** @type {number} */ gapLength) => Math.max(0, minArcTurns - gapLength / nodeCount) / 2;
    return [(from + length) / nodeCount + gapPadding(length), to / nodeCount - gapPadding(nextGap.length)];
  });
  return arcs
    .filter(([from, to]) => to > from)
    .map(([from, to]) => arcPath(from, to, UNSCALED_RING_RADIUS))
    .join("");
}

/**
 * Returns, for each node, the delay in milliseconds before the animation shows the write arriving at that node. The delay grows
 * with the number of gossip hops from the writer.
 * @param {App} app
 * @param {ClusterNode[]} orderedNodes
 * @param {WriteBatch} write
 */
function animationDelays({ members }, orderedNodes, write) {
  const ringPositions = orderedNodes.map(({ name }) => members.get(name)?.place ?? -1);
  const ownerIndex = orderedNodes.findIndex(({ name }) => name === write.owner);
  if (ownerIndex < 0 || ringPositions.includes(-1)) return orderedNodes.map(() => 0);
  const rankByRingPosition = new Map([...ringPositions].sort((a, b) => a - b).map((position, rank) => [position, rank]));
  const ringRankOfNode = (/** @type {number} */ index) => rankByRingPosition.get(ringPositions[index]) ?? 0;
  const hops = rumorHops(orderedNodes.length, ringRankOfNode(ownerIndex));
  const msPerHop = Math.min(HOP_ANIMATION_MS, MAX_ANIMATION_MS / Math.max(1, ...hops));
  return orderedNodes.map((_, index) => hops[ringRankOfNode(index)] * msPerHop);
}

/**
 * Returns, for each node, whether it is drawn as having the write. A new write is animated hop by hop.
 * @param {App} app
 * @param {ClusterNode[]} orderedNodes
 * @param {WriteBatch} write
 */
function nodesDrawnWithWrite(app, orderedNodes, write) {
  const holdsWrite = orderedNodes.map((node) => nodeHasWrite(app, write, node.name));
  const writeAgeMs = write.writtenAt === null ? Infinity : app.now - write.writtenAt;
  if (writeAgeMs >= PROPAGATION_GRACE_MS || app.prefersReducedMotion) {
    animationStartByBatch.delete(write.id);
    return holdsWrite;
  }
  const animationStart = animationStartByBatch.get(write.id) ?? performance.now();
  animationStartByBatch.set(write.id, animationStart);
  const elapsedMs = performance.now() - animationStart;
  const isAwaitingAnimation = animationDelays(app, orderedNodes, write).map((delay) => delay > elapsedMs);
  if (isAwaitingAnimation.some((isStillPending, index) => isStillPending && holdsWrite[index]))
    app.redrawAfter(HOP_ANIMATION_MS / 2);
  return holdsWrite.map((isHolder, index) => isHolder && !isAwaitingAnimation[index]);
}

/**
 * Renders one ring per batch of writes, with the newest outermost. Records each ring's position, so that the ring under the mouse
 * pointer can be found.
 * @param {App} app
 * @param {ClusterNode[]} orderedNodes
 * @param {number} radius
 */
function renderWriteRings(app, orderedNodes, radius) {
  /** @type {Content[]} */
  const paths = [];
  circleState(app).rings = [];
  const scale = Math.max(0.6, Math.min(1, radius / 214));
  const minRadius = radius * 0.41;
  let outerRadius = radius - RIM_GAP_PX * scale;
  // In a large cluster, a write is hidden until the next poll shows which nodes have it.
  const viewsRequestedAt = orderedNodes.length > LARGE_CLUSTER_NODES ? (app.views?.requestedAt ?? Infinity) : Infinity;
  for (const write of app.state.writeBatches) {
    if ((write.writtenAt ?? 0) > viewsRequestedAt) continue;
    const thickness = ringThickness(write.totalBytes) * scale;
    if (outerRadius - thickness < minRadius) break;
    const nodeAtIndexHasWrite = nodesDrawnWithWrite(app, orderedNodes, write);
    const ringRadius = outerRadius - thickness / 2;
    const style = { transform: `scale(${(ringRadius / UNSCALED_RING_RADIUS).toFixed(4)})` };
    circleState(app).rings.push({ id: write.id, radius: ringRadius, thickness });
    paths.push(
      h("path", {
        key: write.id,
        class: circleState(app).hoveredId === write.id ? "ring hovered" : "ring",
        d: ringPath(orderedNodes.length, (index) => nodeAtIndexHasWrite[index], ringRadius),
        "stroke-width": thickness,
        style,
      }),
    );
    const isUnknown = orderedNodes.map((node) => isReceiptUnknown(app, write, node));
    if (isUnknown.includes(true)) {
      const d = ringPath(orderedNodes.length, (index) => isUnknown[index], ringRadius);
      paths.push(h("path", { key: `unknown ${write.id}`, class: "ring unknown", d, "stroke-width": thickness, style }));
    }
    outerRadius -= thickness + RING_GAP_PX * scale;
  }
  return paths;
}

/**
 * Renders an arc on the edge of the cluster circle at the position of each node that has a warning or an alarm.
 * @param {ClusterNode[]} orderedNodes
 * @param {number} radius
 */
function renderProblemArcs(orderedNodes, radius) {
  const nodeCount = orderedNodes.length;
  const thickness = Math.max(7, radius * 0.054);
  return /** @type {const} */ (["alarm", "warn"]).map((severity) =>
    findIndexRanges(nodeCount, (index) => orderedNodes[index].severity === severity).map(({ from, length }) => {
      const padding = Math.max(0, MIN_ARC_PX / (2 * Math.PI * radius) - length / nodeCount) / 2;
      const startTurns = from / nodeCount - padding;
      const endTurns = (from + length) / nodeCount + padding;
      // An SVG arc cannot be a full circle.
      const to = Math.min(endTurns, startTurns + 0.9999);
      const outerRadius = radius + thickness / 2;
      const innerRadius = radius - thickness / 2;
      const innerArc = arcPath(startTurns, to, innerRadius);
      const [x, y] = pointOnCircle(startTurns, innerRadius);
      const largeArcFlag = to - startTurns > 0.5 ? 1 : 0;
      const [, innerArcEnd] = innerArc.split(/A[\d.]+ [\d.]+ 0 [01] 1 /);
      return h("path", {
        key: `${severity} ${orderedNodes[from].name}`,
        class: severity,
        d: `${arcPath(startTurns, to, outerRadius)}L${innerArcEnd}A${innerRadius} ${innerRadius} 0 ${largeArcFlag} 0 ${x.toFixed(2)} ${y.toFixed(2)}Z`,
      });
    }),
  );
}

/**
 * Renders a label just outside the circle.
 * @param {string} text
 * @param {number} turns
 * @param {number} radius
 * @param {boolean} hasProblem
 */
function renderLabel(text, turns, radius, hasProblem) {
  const [x, y] = pointOnCircle(turns, radius + 16);
  const anchor = Math.abs(x) < radius * 0.12 ? "middle" : x < 0 ? "end" : "start";
  const baselineOffset = 5 + (y / (radius + 16)) * (anchor === "middle" ? 6 : 2);
  return h(
    "text",
    {
      key: `name ${text}`,
      class: hasProblem ? "problem" : null,
      x: x.toFixed(1),
      y: (y + baselineOffset).toFixed(1),
      "text-anchor": anchor,
    },
    shortName(text, 13),
  );
}

/**
 * Renders the labels around the cluster circle. A small cluster shows node names. A larger one shows zone names, with a tick mark
 * between adjacent zones.
 * @param {ClusterNode[]} orderedNodes
 * @param {import("./cluster.js").Zone[]} zones
 * @param {number} radius
 */
function renderLabels(orderedNodes, zones, radius) {
  const nodeCount = orderedNodes.length;
  if (nodeCount <= MAX_LABELLED_NODES)
    return orderedNodes.map((node, index) => renderLabel(node.name, (index + 0.5) / nodeCount, radius, Boolean(node.severity)));
  if (zones.length < 2 || zones.length > 24) return null;
  let from = 0;
  return zones.map((zone) => {
    const startTurns = from / nodeCount;
    const middleTurns = (from + zone.nodes.length / 2) / nodeCount;
    from += zone.nodes.length;
    const [tickStart, tickEnd] = [pointOnCircle(startTurns, radius + 6), pointOnCircle(startTurns, radius + 16)].map(
      ([x, y]) => `${x.toFixed(1)} ${y.toFixed(1)}`,
    );
    return [
      h("path", { key: `from ${zone.name}`, class: "tick", d: `M${tickStart}L${tickEnd}` }),
      zone.name ? renderLabel(zone.name, middleTurns, radius, zone.severity === "alarm" && !zone.liveCount) : null,
    ];
  });
}

/**
 * Renders the cluster circle with its labels.
 * @param {App} app
 * @param {{radius: number, label: string, hasLabels?: boolean, hasCaption?: boolean, renderInside?: (app: App, orderedNodes: ClusterNode[], radius: number) => Content}} options
 *   `hasCaption` puts a summary of the writes in the centre, and `renderInside` replaces the write rings
 */
export function renderClusterCircle(
  app,
  { radius, label: ariaLabel, hasLabels = true, hasCaption = true, renderInside = renderWriteRings },
) {
  const zones = groupByZone(listNodes(app));
  const orderedNodes = zones.flatMap((zone) => zone.nodes);
  const width = hasLabels ? Math.max(200, Math.min(app.width - 40, radius * 2 + 136)) : radius * 2 + 12;
  const height = hasLabels ? radius * 2 + 62 : radius * 2 + 12;
  const caption = hasCaption ? captionLines(app, orderedNodes).filter((line) => line !== null) : [];
  return h(
    "svg",
    {
      key: "circle",
      class: "circle",
      width,
      height,
      viewBox: `${-width / 2} ${-height / 2} ${width} ${height}`,
      role: "img",
      "aria-label": ariaLabel,
      ...(hasCaption ? ringHoverHandlers(app) : {}),
    },
    h("circle", { key: "track", class: "tick", r: radius }),
    renderInside(app, orderedNodes, radius),
    renderProblemArcs(orderedNodes, radius),
    hasLabels ? renderLabels(orderedNodes, zones, radius) : null,
    h(
      "g",
      { key: "middle" },
      caption.map((line, i) =>
        h("text", { class: i ? null : "first", y: (i - (caption.length - 1) / 2) * 20 + 4, "text-anchor": "middle" }, line),
      ),
    ),
  );
}

/**
 * Renders a node that has not joined a cluster yet, and the seed that the node is trying to reach.
 * @param {App} app
 * @param {{radius: number, label: string}} options
 */
export function renderNodeAndSeed({ self, status }, { radius, label: ariaLabel }) {
  const seed = /** @type {import("./endpoints.js").Seed | undefined} */ (status?.seeds?.[0]);
  const isSeedSilent = (seed?.attempts ?? 0) >= SILENT_SEED_ATTEMPTS;
  const drawingSize = radius * 2 + 62;
  const renderEndpoint = (/** @type {string} */ state, /** @type {number} */ y) =>
    h(
      "g",
      { class: "endpoint", transform: `translate(0 ${y}) scale(1.75)` },
      h("circle", { class: "backdrop", r: 8 }),
      statusShape(state),
    );
  const renderText = (/** @type {string} */ line, /** @type {number} */ y, /** @type {string | null} */ className) =>
    h("text", { class: className, x: 24, y }, line);
  return h(
    "svg",
    {
      key: "circle",
      class: "circle",
      width: drawingSize,
      height: drawingSize,
      viewBox: `${-drawingSize / 2} ${-drawingSize / 2} ${drawingSize} ${drawingSize}`,
      role: "img",
      "aria-label": ariaLabel,
    },
    h("circle", { class: "tick", r: radius }),
    seed ? h("path", { class: "seed-attempt", d: `M0 ${16 - radius}V${radius - 14}` }) : null,
    renderEndpoint("live", -radius),
    renderText(shortName(self, 20), 34 - radius, "first"),
    seed
      ? [
          renderEndpoint(isSeedSilent ? "alarm" : "live", radius),
          renderText(seed.address, radius - 78, "first"),
          renderText(
            isSeedSilent ? (seed.answered_at ? "stopped replying" : "never replied") : "no reply yet",
            radius - 58,
            null,
          ),
        ]
      : null,
  );
}

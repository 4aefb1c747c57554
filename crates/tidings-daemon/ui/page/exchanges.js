/** Draws recent gossip exchanges as curves between the nodes on the circle. Older exchanges fade out. */

import { h } from "./dom.js";
import { pointOnCircle } from "./geometry.js";

/** @import { App } from "./main.js" */

/**
 * @typedef {{from: string, to?: string, at: string, answered: boolean}} Exchange
 * @typedef {{from: number, to: number, at: number, isUnanswered: boolean}} ExchangeCurve
 */

/** A gossip exchange stays visible for this many gossip rounds when the exchanges of all nodes are shown. */
const VISIBLE_ROUNDS = 4;
/** A gossip exchange stays visible for this long when only this agent's exchanges are shown. */
const VISIBLE_MS = 30_000;
/** The curve of a gossip exchange fades out in this many steps of opacity. */
const FADE_STEPS = 6;
/** The curves of the newest gossip exchanges have this opacity. */
const MAX_OPACITY = 0.9;
/** The curves of the oldest visible gossip exchanges have this opacity. */
const MIN_OPACITY = 0.2;
/** At most this many gossip exchanges are drawn as curves, because more curves could not be told apart. */
const MAX_CURVES = 260;
/** The curves of gossip exchanges end this far inside the edge of the cluster circle. */
const RIM_GAP_PX = 12;

/**
 * Returns the SVG path of a curve between two positions on the edge of the cluster circle. A curve between neighbouring nodes
 * stays near the edge.
 * @param {number} from
 * @param {number} to
 * @param {number} radius
 */
export function curvePath(from, to, radius) {
  const distance = Math.abs(from - to) % 1;
  const shortestDistance = Math.min(distance, 1 - distance);
  const middleTurns = (from + to) / 2 + (distance > 0.5 ? 0.5 : 0);
  const points = [
    pointOnCircle(from, radius),
    pointOnCircle(middleTurns, radius * (1 - 2 * shortestDistance) * 0.86),
    pointOnCircle(to, radius),
  ];
  const [start, control, end] = points.map(([x, y]) => `${x.toFixed(1)} ${y.toFixed(1)}`);
  return `M${start}Q${control} ${end}`;
}

/**
 * Returns the latest gossip exchange of each pair of nodes, oldest first. An unanswered exchange is omitted until one round
 * interval has passed, because its reply may still arrive.
 * @param {App} app
 * @param {{name: string}[]} orderedNodes
 * @param {string} focusNode if not empty, only this node's exchanges are returned
 * @returns {ExchangeCurve[]}
 */
function latestExchanges(app, orderedNodes, focusNode) {
  const indexByName = new Map(orderedNodes.map((node, i) => [node.name, i]));
  /** @type {Map<string, ExchangeCurve>} */
  const pairs = new Map();
  for (const { from, to = "", at, answered } of app.exchanges ?? []) {
    const fromIndex = indexByName.get(from);
    const toIndex = indexByName.get(to);
    const exchangedAt = Date.parse(at);
    if (fromIndex === undefined || toIndex === undefined || (focusNode && from !== focusNode && to !== focusNode)) continue;
    const pair = `${Math.min(fromIndex, toIndex)} ${Math.max(fromIndex, toIndex)}`;
    const isAnsweredOrOverdue = answered || app.now - exchangedAt > app.roundIntervalMs;
    if (isAnsweredOrOverdue && (pairs.get(pair)?.at ?? 0) <= exchangedAt)
      pairs.set(pair, { from: fromIndex, to: toIndex, at: exchangedAt, isUnanswered: !answered });
  }
  return [...pairs.values()].sort((a, b) => a.at - b.at).slice(-MAX_CURVES);
}

/**
 * Renders the recent gossip exchanges as curves. Exchanges with the same age and outcome (answered or not) share one SVG path.
 * @param {App} app
 * @param {{name: string}[]} orderedNodes
 * @param {number} radius the radius of the surrounding circle
 * @param {string} [focusNode] if given, only this node's exchanges are drawn
 */
export function renderExchanges(app, orderedNodes, radius, focusNode = "") {
  const visibleMs = app.demo && orderedNodes.length <= 140 ? VISIBLE_ROUNDS * app.roundIntervalMs : VISIBLE_MS;
  const angleInTurnsAt = (/** @type {number} */ index) => (index + 0.5) / orderedNodes.length;
  /** @type {Map<string, string[]>} */
  const paths = new Map();
  for (const { from, to, at, isUnanswered } of latestExchanges(app, orderedNodes, focusNode)) {
    const ageFraction = Math.max(0, app.now - at) / visibleMs;
    if (ageFraction > 1) continue;
    const key = `${isUnanswered ? "unanswered" : "answered"} ${Math.floor(ageFraction * FADE_STEPS)}`;
    paths.set(key, [...(paths.get(key) ?? []), curvePath(angleInTurnsAt(from), angleInTurnsAt(to), radius - RIM_GAP_PX)]);
  }
  const opacityFor = (/** @type {string} */ key) =>
    MIN_OPACITY + (MAX_OPACITY - MIN_OPACITY) * (1 - Number(key.split(" ")[1]) / (FADE_STEPS - 1)) ** 2;
  return h(
    "g",
    { key: "exchanges", class: orderedNodes.length > 12 ? "exchanges many" : "exchanges" },
    [...paths].map(([key, curves]) =>
      h("path", {
        key,
        class: key.startsWith("unanswered") ? "unanswered" : null,
        d: curves.join(""),
        style: { opacity: opacityFor(key).toFixed(2) },
      }),
    ),
  );
}

/**
 * Renders curves from a node to the peers that it sends rumors (new writes) to first. These peers are 1, 4, 16, … positions away
 * in both directions on the ring of node ids.
 * @param {Pick<App, "members">} app
 * @param {{name: string}[]} orderedNodes
 * @param {string} name
 * @param {number} radius
 */
export function renderRumorTargets({ members }, orderedNodes, name, radius) {
  const ringPosition = (/** @type {{name: string}} */ node) => members.get(node.name)?.place ?? 0;
  const ringOrder = orderedNodes
    .map((node, index) => ({ index, ringPosition: ringPosition(node), name: node.name }))
    .sort((a, b) => a.ringPosition - b.ringPosition);
  const ownIndex = ringOrder.findIndex((node) => node.name === name);
  const nodeCount = ringOrder.length;
  if (ownIndex < 0) return null;
  const offsets = Array.from({ length: 12 }, (_, i) => 4 ** i).filter((offset) => offset <= nodeCount / 2);
  const angleInTurnsAt = (/** @type {number} */ index) => (ringOrder[(index + nodeCount) % nodeCount].index + 0.5) / nodeCount;
  const targets = offsets.flatMap((offset) => [ownIndex + offset, ownIndex - offset]);
  return h("path", {
    key: "links",
    class: "rumor-targets",
    d: targets.map((target) => curvePath(angleInTurnsAt(ownIndex), angleInTurnsAt(target), radius - RIM_GAP_PX)).join(""),
  });
}

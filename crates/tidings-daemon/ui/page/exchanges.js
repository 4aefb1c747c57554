/** Draws recent gossip exchanges as curves between the nodes on the circle. Older exchanges fade out. */

import { h } from "./dom.js";
import { pointOnCircle } from "./geometry.js";

/** @import { App } from "./main.js" */

/**
 * @typedef {{from: string, to?: string, at: string, answered: boolean}} Exchange
 * @typedef {{from: number, to: number, at: number, isUnanswered: boolean}} ExchangeCurve
 */

/** An exchange stays visible for this many rounds when the exchanges of all nodes are shown. */
const VISIBLE_ROUNDS = 4;
/** An exchange stays visible for this long when only this agent's exchanges are shown. */
const VISIBLE_MS = 30_000;
/** An exchange fades out in this many steps. */
const FADE_STEPS = 6;
/** The newest exchanges have this opacity. */
const MAX_OPACITY = 0.9;
/** The oldest exchanges have this opacity. */
const MIN_OPACITY = 0.2;
/** At most this many curves are drawn, because more cannot be told apart. */
const MAX_CURVES = 260;
/** The curves end this far inside the rim. */
const RIM_GAP_PX = 12;

/**
 * Returns the SVG path of a curve between two positions on the rim. A curve between neighbours stays near the rim.
 * @param {number} from
 * @param {number} to
 * @param {number} radius
 */
export function curvePath(from, to, radius) {
  const distance = Math.abs(from - to) % 1;
  const shortestDistance = Math.min(distance, 1 - distance);
  const middle = (from + to) / 2 + (distance > 0.5 ? 0.5 : 0);
  const points = [
    pointOnCircle(from, radius),
    pointOnCircle(middle, radius * (1 - 2 * shortestDistance) * 0.86),
    pointOnCircle(to, radius),
  ];
  const [start, control, end] = points.map(([x, y]) => `${x.toFixed(1)} ${y.toFixed(1)}`);
  return `M${start}Q${control} ${end}`;
}

/**
 * Returns the latest exchange of each pair of nodes, oldest first. An unanswered exchange is included only after a full round.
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
    const isSettled = answered || app.now - exchangedAt > app.roundIntervalMs;
    if (isSettled && (pairs.get(pair)?.at ?? 0) <= exchangedAt)
      pairs.set(pair, { from: fromIndex, to: toIndex, at: exchangedAt, isUnanswered: !answered });
  }
  return [...pairs.values()].sort((a, b) => a.at - b.at).slice(-MAX_CURVES);
}

/**
 * Renders the recent exchanges, with one path for each age and outcome.
 * @param {App} app
 * @param {{name: string}[]} orderedNodes
 * @param {number} radius the radius of the surrounding circle
 * @param {string} [focusNode] if given, only this node's exchanges are drawn
 */
export function renderExchanges(app, orderedNodes, radius, focusNode = "") {
  const visibleMs = app.demo && orderedNodes.length <= 140 ? VISIBLE_ROUNDS * app.roundIntervalMs : VISIBLE_MS;
  const turnsAt = (/** @type {number} */ index) => (index + 0.5) / orderedNodes.length;
  /** @type {Map<string, string[]>} */
  const paths = new Map();
  for (const { from, to, at, isUnanswered } of latestExchanges(app, orderedNodes, focusNode)) {
    const age = Math.max(0, app.now - at) / visibleMs;
    if (age > 1) continue;
    const key = `${isUnanswered ? "unanswered" : "answered"} ${Math.floor(age * FADE_STEPS)}`;
    paths.set(key, [...(paths.get(key) ?? []), curvePath(turnsAt(from), turnsAt(to), radius - RIM_GAP_PX)]);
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
 * Renders curves to the nodes that a node sends rumors to first: those 1, 4, 16, … positions away on the ring, in both
 * directions.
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
  const turnsAt = (/** @type {number} */ index) => (ringOrder[(index + nodeCount) % nodeCount].index + 0.5) / nodeCount;
  const targets = offsets.flatMap((offset) => [ownIndex + offset, ownIndex - offset]);
  return h("path", {
    key: "links",
    class: "rumor-targets",
    d: targets.map((target) => curvePath(turnsAt(ownIndex), turnsAt(target), radius - RIM_GAP_PX)).join(""),
  });
}

/** Draws which nodes had contact lately: a curve from node to node, the newest heaviest. */

import { h } from "./dom.js";
import { point } from "./geometry.js";

/**
 * @typedef {import("./main.js").App} App
 * @typedef {{from: string, to?: string, at: string, answered: boolean}} Exchange
 * @typedef {{from: number, to: number, at: number, isLost: boolean}} Curve
 */

/** For how long an exchange is shown: so many rounds if they are those of all nodes, and otherwise so many milliseconds. */
const [ROUNDS, LONG] = [4, 30_000];
/** How many steps there are from new to old, and how heavy the first and the last one are. */
const [STEPS, HEAVY, LIGHT] = [6, 0.9, 0.2];
/** How many curves can be told apart. */
const MOST = 260;
/** The space between the rim and the curves, in pixels. */
const RIM = 12;

/**
 * A curve between two places on the rim. Between neighbours it stays near the rim.
 * @param {number} from
 * @param {number} to
 * @param {number} radius
 */
export function curve(from, to, radius) {
  const far = Math.abs(from - to) % 1;
  const apart = Math.min(far, 1 - far);
  const middle = (from + to) / 2 + (far > 0.5 ? 0.5 : 0);
  const ends = [point(from, radius), point(middle, radius * (1 - 2 * apart) * 0.86), point(to, radius)];
  const [a, b, c] = ends.map(([x, y]) => `${x.toFixed(1)} ${y.toFixed(1)}`);
  return `M${a}Q${b} ${c}`;
}

/**
 * The exchanges that are shown, the oldest first: the last one of each pair. One without an answer shows after a round.
 * @param {App} app
 * @param {{name: string}[]} order
 * @param {string} only the node to whose exchanges this is limited, or nothing
 * @returns {Curve[]}
 */
function lately(app, order, only) {
  const seats = new Map(order.map((seat, i) => [seat.name, i]));
  /** @type {Map<string, Curve>} */
  const pairs = new Map();
  for (const { from, to = "", at, answered } of app.exchanges ?? []) {
    const [a, b, then] = [seats.get(from), seats.get(to), Date.parse(at)];
    if (a === undefined || b === undefined || (only && from !== only && to !== only)) continue;
    const pair = `${Math.min(a, b)} ${Math.max(a, b)}`;
    const isOver = answered || app.now - then > app.interval;
    if (isOver && (pairs.get(pair)?.at ?? 0) <= then) pairs.set(pair, { from: a, to: b, at: then, isLost: !answered });
  }
  return [...pairs.values()].sort((a, b) => a.at - b.at).slice(-MOST);
}

/**
 * @param {App} app
 * @param {{name: string}[]} order
 * @param {number} radius of the circle around them
 * @param {string} [only] the node to whose exchanges this is limited
 */
export function exchanges(app, order, radius, only = "") {
  const span = app.demo && order.length <= 140 ? ROUNDS * app.interval : LONG;
  const turn = (/** @type {number} */ seat) => (seat + 0.5) / order.length;
  /** @type {Map<string, string[]>} */
  const paths = new Map();
  for (const { from, to, at, isLost } of lately(app, order, only)) {
    const age = Math.max(0, app.now - at) / span;
    if (age > 1) continue;
    const key = `${isLost ? "lost" : "answered"} ${Math.floor(age * STEPS)}`;
    paths.set(key, [...(paths.get(key) ?? []), curve(turn(from), turn(to), radius - RIM)]);
  }
  const weight = (/** @type {string} */ key) => LIGHT + (HEAVY - LIGHT) * (1 - Number(key.split(" ")[1]) / (STEPS - 1)) ** 2;
  return h(
    "g",
    { key: "exchanges", class: order.length > 12 ? "exchanges many" : "exchanges" },
    [...paths].map(([key, all]) =>
      h("path", {
        key,
        class: key.startsWith("lost") ? "lost" : null,
        d: all.join(""),
        style: { opacity: weight(key).toFixed(2) },
      }),
    ),
  );
}

/**
 * To whom a node writes first: to those that stand 1, 4, 16, … places away on the ring, both ways.
 * @param {Pick<App, "members">} app
 * @param {{name: string}[]} order
 * @param {string} name
 * @param {number} radius
 */
export function links({ members }, order, name, radius) {
  const place = (/** @type {{name: string}} */ one) => members.get(one.name)?.place ?? 0;
  const seats = order.map((one, seat) => ({ seat, place: place(one), name: one.name })).sort((a, b) => a.place - b.place);
  const [own, all] = [seats.findIndex((one) => one.name === name), seats.length];
  if (own < 0) return null;
  const far = Array.from({ length: 12 }, (_, i) => 4 ** i).filter((places) => places <= all / 2);
  const turn = (/** @type {number} */ index) => (seats[(index + all) % all].seat + 0.5) / all;
  const ends = far.flatMap((places) => [own + places, own - places]);
  return h("path", { key: "links", class: "links", d: ends.map((end) => curve(turn(own), turn(end), radius - RIM)).join("") });
}

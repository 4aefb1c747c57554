/** Draws one write: when each node had it, and how many had it when beside what is expected. */

import { h } from "./dom.js";
import { point, seats } from "./geometry.js";
import { brief, count, figure } from "./format.js";

/**
 * @typedef {import("./main.js").App} App
 * @typedef {import("./screens/trace.js").Trace} Trace
 * @typedef {import("./screens/trace.js").Traced} Traced
 * @typedef {{width: number, height: number, most: number, now: number}} Box `most` is the end of the time axis, and `now` how far it is drawn
 */

/** Up to so many nodes have a name, and up to so many a sign. */
const [FEW, MANY] = [12, 140];
/** Errors above this are drawn, in milliseconds. */
const LARGE = 5;
/** How many nodes without a place on the shape are named. */
const NAMED = 8;

/** @param {number} ms */
export const time = (ms) =>
  ms < 9.95 ? `${ms.toFixed(1)} ms` : ms < 9_950 ? `${figure(Math.round(ms))} ms` : `${(ms / 1000).toFixed(0)} s`;

/** The nodes that had it, the first one first. @param {Trace} trace */
export const reached = (trace) =>
  trace.nodes.flatMap((node) => (node.after_ms === undefined ? [] : [{ ...node, after: node.after_ms }]));

/**
 * The end of the time axis: a little after nearly all nodes had it.
 * @param {Trace} trace
 */
export function end(trace) {
  const had = reached(trace);
  const nearly = had[Math.max(1, Math.ceil(had.length * 0.98)) - 1]?.after ?? 0;
  const usual = trace.expected[trace.expected.length - 1]?.after_ms ?? 0;
  return Math.max(1, 1.1 * Math.max(nearly, usual));
}

/**
 * Where a scale has its marks: four to eight round numbers.
 * @param {number} most
 */
function marks(most) {
  const unit = 10 ** Math.floor(Math.log10(most / 4));
  const step = [1, 2, 5, 10].map((times) => times * unit).find((one) => most / one <= 7) ?? 10 * unit;
  return Array.from({ length: Math.floor(most / step) }, (_, i) => (i + 1) * step);
}

/** @param {Box} box @param {number} x @param {number} y the place of 0, 0 @param {string} label @param {...import("./dom.js").Part} parts */
const plot = ({ width, height }, x, y, label, ...parts) =>
  h("svg", { class: "plot", width, height, viewBox: `${-x} ${-y} ${width} ${height}`, role: "img", "aria-label": label }, parts);

/**
 * A name beside the circle.
 * @param {string} name
 * @param {number} turn
 * @param {number} radius
 * @param {{note?: string, isLined?: boolean, letters: number}} how
 */
function label(name, turn, radius, { note = "", isLined = false, letters }) {
  const [[x, y], [nearX, nearY]] = [point(turn, radius + (isLined ? 26 : 16)), point(turn, radius + 4)];
  const side = Math.abs(x) < 20 ? "middle" : x < 0 ? "end" : "start";
  const far = isLined && side !== "middle" ? x + (x < 0 ? -18 : 18) : x;
  const text = { x: far + (isLined ? (side === "end" ? -5 : side === "start" ? 5 : 0) : 0), "text-anchor": side };
  return h(
    "g",
    { key: `name ${name}` },
    isLined
      ? h("path", {
          class: "hair",
          d: `M${nearX.toFixed(1)} ${nearY.toFixed(1)}L${x.toFixed(1)} ${y.toFixed(1)}H${far.toFixed(1)}`,
        })
      : null,
    h("text", { ...text, y: y + 5, class: "strong" }, brief(name, letters)),
    note ? h("text", { ...text, y: y + 22 }, note) : null,
  );
}

/** How many letters of a name there is room for. @param {number} width */
const lettersIn = (width) => (width < 500 ? 8 : 14);

/** The radius that leaves room for names. @param {{width: number, height: number}} room @param {number} nodes */
const radiusIn = ({ width, height }, nodes) =>
  Math.max(40, Math.min(width / 2 - (width >= 500 ? 112 : nodes <= FEW ? 72 : 60), height / 2 - 44));

/**
 * The nodes before anything is written: none has it yet.
 * @param {App} app
 * @param {{width: number, height: number}} room
 */
export function waiting(app, room) {
  const live = [...app.state.scene.nodes.values()].filter((node) => node.state === "live");
  if (live.length < 2) return null;
  const order = seats(live.map((node) => ({ ...node, place: app.members.get(node.name)?.place })));
  const radius = radiusIn(room, order.length);
  const seat = (/** @type {number} */ i) => {
    const [x, y] = point(i / order.length, radius);
    return h("circle", { key: `seat ${order[i].name}`, class: "waits", cx: x, cy: y, r: order.length > FEW ? 3 : 5.5 });
  };
  return plot(
    { ...room, most: 0, now: 0 },
    room.width / 2,
    room.height / 2,
    `${count(live.length, "node")} around ${app.self}`,
    h("circle", { class: "scale", r: radius }),
    h("circle", { r: 6 }),
    h("text", { class: "strong", y: 26, "text-anchor": "middle" }, brief(app.self, 16)),
    order.map(({ name }, i) =>
      name === app.self
        ? null
        : [
            order.length > MANY ? null : seat(i),
            order.length > FEW ? null : label(name, i / order.length, radius, { letters: lettersIn(room.width) }),
          ],
    ),
  );
}

/**
 * Each node at its place on the ring, and the further out, the later it had the write.
 * @param {App} app
 * @param {Trace} trace
 * @param {Box} box
 */
export function shape(app, trace, box) {
  const { width, height, most, now } = box;
  const radius = radiusIn(box, trace.nodes.length);
  const far = (/** @type {number} */ ms) => (ms / most) * radius;
  const order = seats(trace.nodes.map((node) => ({ ...node, place: app.members.get(node.name)?.place })));
  const at = order.map((node, seat) => {
    const isThere = node.after_ms !== undefined && node.after_ms <= most;
    const [x, y] = point(seat / order.length, isThere ? far(Math.min(node.after_ms ?? 0, now)) : 0);
    return { node, turn: seat / order.length, x, y, isThere, isDone: isThere && (node.after_ms ?? 0) <= now };
  });
  const done = at.filter(({ isDone, node }) => isDone && node.by !== "own");
  const missing = at.filter(({ isThere }) => !isThere).slice(0, NAMED);
  const letters = lettersIn(width);
  return plot(
    box,
    width / 2,
    height / 2,
    `When each of ${figure(order.length)} nodes had it, at its place on the ring`,
    marks(most).map((ms) => h("circle", { key: `mark ${ms}`, class: "scale", r: far(ms) })),
    h("path", { key: "shape", class: "shape", d: `M${at.map(({ x, y }) => `${x.toFixed(1)} ${y.toFixed(1)}`).join("L")}Z` }),
    order.length > MANY ? null : done.map(({ node, turn, x, y }) => [whisker(node, turn, far), way(node, x, y)]),
    marks(most).map((ms, i, all) => {
      // Between two nodes, where no line of a single one runs.
      const [x, y] = point(0.5 / order.length, far(ms));
      return h(
        "text",
        { key: `time ${ms}`, class: "over", x, y: y + 4, "text-anchor": "middle" },
        i === all.length - 1 ? `${figure(ms)} ms` : figure(ms),
      );
    }),
    order.length > FEW
      ? null
      : done.map(({ node, turn, x, y }) => label(node.name, turn, Math.max(Math.hypot(x, y), radius / 2), { letters })),
    missing.map(({ node, turn }) =>
      label(node.name, turn, radius, {
        note: node.after_ms === undefined ? "no answer" : time(node.after_ms),
        isLined: true,
        letters,
      }),
    ),
    h("circle", { key: "writer", r: 6 }),
    h("text", { key: "owner", class: "strong over", y: 26, "text-anchor": "middle" }, brief(trace.owner, 16)),
  );
}

/**
 * The sign of the way by which a write came.
 * @param {Traced} node
 * @param {number} x
 * @param {number} y
 */
function way({ name, by }, x, y) {
  const at = { key: `way ${name}`, transform: `translate(${x.toFixed(1)} ${y.toFixed(1)})` };
  if (by === "round") return h("rect", { ...at, x: -4, y: -4, width: 8, height: 8 });
  if (by === "stream") return h("path", { ...at, d: "M0 -5.5L5 4H-5Z" });
  return h("circle", { ...at, r: 2.8 });
}

/**
 * How wrong the time of a node may be, if that is much.
 * @param {Traced} node
 * @param {number} turn
 * @param {(ms: number) => number} far
 */
function whisker({ name, after_ms = 0, error_ms = 0 }, turn, far) {
  if (error_ms < LARGE) return null;
  const [x1, y1] = point(turn, far(Math.max(0, after_ms - error_ms)));
  const [x2, y2] = point(turn, far(after_ms + error_ms));
  return h("path", {
    key: `error ${name}`,
    class: "hair",
    d: `M${x1.toFixed(1)} ${y1.toFixed(1)}L${x2.toFixed(1)} ${y2.toFixed(1)}`,
  });
}

/**
 * How many nodes had it when: measured is thick, and expected broken, with the band of nearly all runs.
 * @param {Trace} trace
 * @param {Box} box
 */
export function curve(trace, box) {
  const { width, height, most, now } = box;
  const [left, right, top, bottom] = [34, width - 8, 34, height - 34];
  const all = trace.nodes.length;
  const x = (/** @type {number} */ ms) => left + (Math.min(ms, most) / most) * (right - left);
  const y = (/** @type {number} */ nodes) => bottom - (nodes / all) * (bottom - top);
  const had = reached(trace).filter((node) => node.after <= now);
  const steps = had
    .map((node, i) => `${i ? "H" : "M"}${x(node.after).toFixed(1)}${i ? "V" : " "}${y(i + 1).toFixed(1)}`)
    .join("");
  const line = (/** @type {"after_ms" | "least_ms" | "most_ms"} */ which) =>
    trace.expected.map((at) => `${x(at[which]).toFixed(1)} ${y(at.nodes).toFixed(1)}`);
  const levels = all > 3 ? [0, Math.round(all / 2), all] : [0, all];
  const ends = marks(most);
  const usual = trace.expected[Math.floor(trace.expected.length * 0.25)];
  const half = had[Math.floor(had.length * 0.62)];
  const named = (/** @type {string} */ name, /** @type {number} */ at, /** @type {number} */ level, /** @type {number} */ way) =>
    h(
      "g",
      { key: name },
      h("path", { class: "hair", d: `M${x(at) + way * 4} ${y(level)}H${x(at) + way * 70}` }),
      h("text", { class: "strong", x: x(at) + way * 76, y: y(level) + 5, "text-anchor": way < 0 ? "end" : "start" }, name),
    );
  return plot(
    box,
    0,
    0,
    `${count(had.length, "node")} of ${figure(all)} had it after ${time(had[had.length - 1]?.after ?? 0)}`,
    h("text", { class: "strong", x: left, y: 14 }, "Nodes that have it"),
    levels.map((level) => [
      h("path", { key: `level ${level}`, class: "scale", d: `M${left} ${y(level)}H${right}` }),
      h("text", { key: `nodes ${level}`, x: left - 10, y: y(level) + 5, "text-anchor": "end" }, figure(level)),
    ]),
    [0, ...ends].map((ms, i) =>
      h(
        "text",
        { key: `time ${ms}`, x: x(ms), y: bottom + 22, "text-anchor": i ? "middle" : "start" },
        i === ends.length ? `${figure(ms)} ms` : figure(ms),
      ),
    ),
    trace.expected.length
      ? [
          h("path", { key: "band", class: "band", d: `M${[...line("least_ms"), ...line("most_ms").reverse()].join("L")}Z` }),
          h("path", { key: "expected", class: "expected", d: `M${line("after_ms").join("L")}` }),
        ]
      : null,
    steps ? h("path", { key: "measured", class: "measured", d: `${steps}H${x(now).toFixed(1)}` }) : null,
    width > 500 && now >= most && half && x(half.after) > left + 190
      ? named("measured", half.after, had.indexOf(half) + 1, -1)
      : null,
    width > 500 && usual && all > FEW
      ? named("expected", usual.after_ms, usual.nodes, x(usual.after_ms) < right - 150 ? 1 : -1)
      : null,
  );
}

/** Draws the nodes around a circle, and writes as rings in it: each ring closes when every node has the write. */

import { ATTEMPTS } from "./single-node.js";
import { nodes, zones } from "./cluster.js";
import { h } from "./dom.js";
import { memoOf, middle, pointing } from "./circle-caption.js";
import { mark } from "./components.js";
import { arc, point, runs, steps } from "./geometry.js";
import { MOMENT, holds } from "./views.js";
import { brief } from "./format.js";

/**
 * @typedef {import("./main.js").App} App
 * @typedef {import("./store.js").Circle} Write
 * @typedef {import("./cluster.js").Node} Node
 * @typedef {import("./dom.js").Part} Part
 */

/** Rings are drawn at this radius, and then scaled: so they can step inwards. */
const UNIT = 100;
/** The least length of an arc or a gap, so that one in a thousand can be seen, in pixels. */
const LEAST = 5;
/** Up to so many nodes have their names around the circle. */
const FEW = 12;
/** From so many nodes on, they are asked seldom. */
const MANY = 140;
/** How long one step of a write takes to be drawn, and all of them at most, in milliseconds. */
const [STEP, STEPS] = [120, 720];
/** The space between two rings, and between the rim and the first one, in pixels. */
const [GAP, RIM] = [5.2, 9];
/** How thick a write is up to which size, and a larger one. */
const THICK = [
  [256, 2.5],
  [2_048, 4],
  [16_384, 6],
];
const THICKEST = 11;

/** When each ring was drawn first. @type {Map<number, number>} */
const begun = new Map();

/** @param {number} size */
const thickness = (size) => THICK.find(([most]) => size <= most)?.[1] ?? THICKEST;

/**
 * The path of all arcs that are closed. Short ones, and short gaps, are drawn longer than they are.
 * @param {number} seats
 * @param {(seat: number) => boolean} has
 * @param {number} radius in pixels
 */
export function closed(seats, has, radius) {
  const gaps = runs(seats, (seat) => !has(seat));
  if (!gaps.length) return `M0 ${-UNIT}A${UNIT} ${UNIT} 0 1 1 -0.01 ${-UNIT}Z`;
  const least = LEAST / (2 * Math.PI * radius);
  const arcs = gaps.map(({ from, length }, i) => {
    const next = gaps[(i + 1) % gaps.length];
    const to = next.from + (i + 1 === gaps.length ? seats : 0);
    const more = (/** @type {number} */ gap) => Math.max(0, least - gap / seats) / 2;
    return [(from + length) / seats + more(length), to / seats - more(next.length)];
  });
  return arcs
    .filter(([from, to]) => to > from)
    .map(([from, to]) => arc(from, to, UNIT))
    .join("");
}

/**
 * After how many milliseconds a write is drawn at each seat: its way follows the places of the nodes.
 * @param {App} app
 * @param {Node[]} order
 * @param {Write} write
 */
function delays({ members }, order, write) {
  const places = order.map(({ name }) => members.get(name)?.place ?? -1);
  const from = order.findIndex(({ name }) => name === write.owner);
  if (from < 0 || places.includes(-1)) return order.map(() => 0);
  const ranks = new Map([...places].sort((a, b) => a - b).map((place, rank) => [place, rank]));
  const rank = (/** @type {number} */ seat) => ranks.get(places[seat]) ?? 0;
  const all = steps(order.length, rank(from));
  const each = Math.min(STEP, STEPS / Math.max(1, ...all));
  return order.map((_, seat) => all[rank(seat)] * each);
}

/**
 * Which nodes are drawn to have a write. A new one comes to them step by step.
 * @param {App} app
 * @param {Node[]} order
 * @param {Write} write
 */
function reached(app, order, write) {
  const has = order.map((node) => holds(app, write, node.name));
  const age = write.at === null ? Infinity : app.now - write.at;
  if (age >= MOMENT || app.isCalm) {
    begun.delete(write.id);
    return has;
  }
  const first = begun.get(write.id) ?? performance.now();
  begun.set(write.id, first);
  const shown = performance.now() - first;
  const later = delays(app, order, write).map((delay) => delay > shown);
  if (later.some((isLater, seat) => isLater && has[seat])) app.later(STEP / 2);
  return has.map((one, seat) => one && !later[seat]);
}

/**
 * @param {App} app
 * @param {Node[]} order
 * @param {number} radius
 */
function rings(app, order, radius) {
  /** @type {Part[]} */
  const parts = [];
  memoOf(app).rings = [];
  const [scale, least] = [Math.max(0.6, Math.min(1, radius / 214)), radius * 0.41];
  let outer = radius - RIM * scale;
  // Of many nodes, nobody knows who has a write until they were asked again.
  const asked = order.length > MANY ? (app.views?.at ?? Infinity) : Infinity;
  for (const write of app.state.circles) {
    if ((write.at ?? 0) > asked) continue;
    const thick = thickness(write.size) * scale;
    if (outer - thick < least) break;
    const has = reached(app, order, write);
    const at = outer - thick / 2;
    const style = { transform: `scale(${(at / UNIT).toFixed(4)})` };
    memoOf(app).rings.push({ id: write.id, at, thick });
    parts.push(
      h("path", {
        key: write.id,
        class: memoOf(app).pointed === write.id ? "ring pointed" : "ring",
        d: closed(order.length, (seat) => has[seat], at),
        "stroke-width": thick,
        style,
      }),
    );
    outer -= thick + GAP * scale;
  }
  return parts;
}

/**
 * The places of nodes with which something is wrong, on the rim.
 * @param {Node[]} order
 * @param {number} radius
 */
function rim(order, radius) {
  const [all, thick] = [order.length, Math.max(7, radius * 0.054)];
  return /** @type {const} */ (["alarm", "warn"]).map((level) =>
    runs(all, (seat) => order[seat].level === level).map(({ from, length }) => {
      const more = Math.max(0, LEAST / (2 * Math.PI * radius) - length / all) / 2;
      const [begin, end] = [from / all - more, (from + length) / all + more];
      // A whole circle is no arc.
      const to = Math.min(end, begin + 0.9999);
      const [outer, inner] = [radius + thick / 2, radius - thick / 2];
      const back = arc(begin, to, inner);
      const [[x, y], large] = [point(begin, inner), to - begin > 0.5 ? 1 : 0];
      const [, end2] = back.split(/A[\d.]+ [\d.]+ 0 [01] 1 /);
      return h("path", {
        key: `${level} ${order[from].name}`,
        class: level,
        d: `${arc(begin, to, outer)}L${end2}A${inner} ${inner} 0 ${large} 0 ${x.toFixed(2)} ${y.toFixed(2)}Z`,
      });
    }),
  );
}

/**
 * A text beside the circle.
 * @param {string} text
 * @param {number} turn
 * @param {number} radius
 * @param {boolean} isWrong
 */
function label(text, turn, radius, isWrong) {
  const [x, y] = point(turn, radius + 16);
  const side = Math.abs(x) < radius * 0.12 ? "middle" : x < 0 ? "end" : "start";
  const down = 5 + (y / (radius + 16)) * (side === "middle" ? 6 : 2);
  return h(
    "text",
    { key: `name ${text}`, class: isWrong ? "wrong" : null, x: x.toFixed(1), y: (y + down).toFixed(1), "text-anchor": side },
    brief(text, 13),
  );
}

/**
 * The names of a few nodes, or else of the zones, with a line between two of them.
 * @param {Node[]} order
 * @param {import("./cluster.js").Zone[]} parts
 * @param {number} radius
 */
function names(order, parts, radius) {
  const all = order.length;
  if (all <= FEW) return order.map((node, seat) => label(node.name, (seat + 0.5) / all, radius, Boolean(node.level)));
  if (parts.length < 2 || parts.length > 24) return null;
  let from = 0;
  return parts.map((zone) => {
    const [begin, middle] = [from / all, (from + zone.nodes.length / 2) / all];
    from += zone.nodes.length;
    const [a, b] = [point(begin, radius + 6), point(begin, radius + 16)].map(([x, y]) => `${x.toFixed(1)} ${y.toFixed(1)}`);
    return [
      h("path", { key: `from ${zone.name}`, class: "tick", d: `M${a}L${b}` }),
      zone.name ? label(zone.name, middle, radius, zone.level === "alarm" && !zone.live) : null,
    ];
  });
}

/**
 * The circle with its names.
 * @param {App} app
 * @param {{radius: number, label: string, isNamed?: boolean, isSaid?: boolean, inside?: (app: App, order: Node[], radius: number) => Part}} how
 *   `isSaid` if its middle tells of the writes, and `inside` what stands in the place of the rings
 */
export function circle(app, { radius, label: said, isNamed = true, isSaid = true, inside = rings }) {
  const parts = zones(nodes(app));
  const order = parts.flatMap((zone) => zone.nodes);
  const [width, height] = [
    isNamed ? Math.max(200, Math.min(app.width - 40, radius * 2 + 136)) : radius * 2 + 12,
    isNamed ? radius * 2 + 62 : radius * 2 + 12,
  ];
  const lines = isSaid ? middle(app, order).filter((line) => line !== null) : [];
  return h(
    "svg",
    {
      key: "circle",
      class: "circle",
      width,
      height,
      viewBox: `${-width / 2} ${-height / 2} ${width} ${height}`,
      role: "img",
      "aria-label": said,
      ...(isSaid ? pointing(app) : {}),
    },
    h("circle", { key: "track", class: "tick", r: radius }),
    inside(app, order, radius),
    rim(order, radius),
    isNamed ? names(order, parts, radius) : null,
    h(
      "g",
      { key: "middle" },
      lines.map((line, i) =>
        h("text", { class: i ? null : "first", y: (i - (lines.length - 1) / 2) * 20 + 4, "text-anchor": "middle" }, line),
      ),
    ),
  );
}

/**
 * A node that is alone, and the seed that it tries.
 * @param {App} app
 * @param {{radius: number, label: string}} how
 */
export function pair({ self, status }, { radius, label: said }) {
  const seed = /** @type {import("./endpoints.js").Seed | undefined} */ (status?.seeds?.[0]);
  const isSilent = (seed?.attempts ?? 0) >= ATTEMPTS;
  const size = radius * 2 + 62;
  const end = (/** @type {string} */ state, /** @type {number} */ y) =>
    h("g", { class: "end", transform: `translate(0 ${y}) scale(1.75)` }, h("circle", { class: "ground", r: 8 }), mark(state));
  const text = (/** @type {string} */ line, /** @type {number} */ y, /** @type {string | null} */ kind) =>
    h("text", { class: kind, x: 24, y }, line);
  return h(
    "svg",
    {
      key: "circle",
      class: "circle",
      width: size,
      height: size,
      viewBox: `${-size / 2} ${-size / 2} ${size} ${size}`,
      role: "img",
      "aria-label": said,
    },
    h("circle", { class: "tick", r: radius }),
    seed ? h("path", { class: "try", d: `M0 ${16 - radius}V${radius - 14}` }) : null,
    end("live", -radius),
    text(brief(self, 20), 34 - radius, "first"),
    seed
      ? [
          end(isSilent ? "alarm" : "live", radius),
          text(seed.address, radius - 78, "first"),
          text(isSilent ? (seed.answered_at ? "no longer answers" : "never answered") : "no answer yet", radius - 58, null),
        ]
      : null,
  );
}

/** Draws a group of nodes in one line: a stroke for each, and a block where something is wrong. */

import { h } from "../dom.js";

/** @typedef {{state: string, level: import("../cluster.js").Level}} One */

/** How far strokes are apart at most and at least, and how high the drawing is, in pixels. */
const [WIDE, NARROW, HIGH] = [14, 4, 20];

/**
 * The worst of each few neighbours, where not all have room.
 * @param {One[]} all
 * @param {number} most
 */
export function merged(all, most) {
  const size = Math.ceil(all.length / most);
  const rank = (/** @type {One} */ { level, state }) =>
    level === "alarm" ? 0 : level === "warn" ? 1 : state === "departed" ? 3 : 2;
  return Array.from(
    { length: Math.ceil(all.length / size) },
    (_, i) => all.slice(i * size, (i + 1) * size).sort((a, b) => rank(a) - rank(b))[0],
  );
}

/**
 * @param {One[]} all
 * @param {number} width the room for it
 */
export function strokes(all, width) {
  const shown = merged(all, Math.floor(width / NARROW));
  const step = Math.min(WIDE, width / shown.length);
  const thick = Math.min(3, step / 2.6);
  const at = (/** @type {(one: One) => boolean} */ is) => shown.flatMap((one, i) => (is(one) ? [i * step] : []));
  const blocks = (/** @type {string} */ level) =>
    at((one) => one.level === level)
      .map((x) => `M${(x + 0.6).toFixed(1)} 1h${(step - 1.2).toFixed(1)}v18h${(1.2 - step).toFixed(1)}z`)
      .join("");
  const live = at((one) => !one.level && one.state !== "departed")
    .map((x) => `M${(x + (step - thick) / 2).toFixed(1)} 3h${thick.toFixed(1)}v14h${(-thick).toFixed(1)}z`)
    .join("");
  return h(
    "svg",
    { class: "strokes", width: Math.ceil(step * shown.length), height: HIGH, "aria-hidden": "true" },
    h("path", { d: live }),
    h("path", { class: "alarm", d: blocks("alarm") }),
    h("path", { class: "warn", d: blocks("warn") }),
    at((one) => !one.level && one.state === "departed").map((x) =>
      h("circle", { class: "dot", cx: x + step / 2, cy: HIGH / 2, r: Math.min(2.5, step / 3) }),
    ),
  );
}

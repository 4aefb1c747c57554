/** Draws who lacks writes of whom: a row for each node that holds, a column for each that writes, and a square where something lacks. */

import { h } from "../dom.js";
import { brief, count, figure } from "../format.js";

/**
 * @typedef {import("../main.js").App} App
 * @typedef {import("../views.js").Lag} Lag
 */

/** The size of a cell at most, the room between two names, and that for a letter, in pixels. */
const [CELL, APART, LETTER] = [11, 15, 7.2];
/** Above so many nodes, a cell stands for several. */
const MANY = 140;
/** How many letters of a name there is room for. */
const LETTERS = 22;

/** How large a square is, by the number of writes. @param {number} writes */
const edge = (writes) => (writes < 2 ? 3.4 : writes < 10 ? 5 : writes < 100 ? 7 : 9.4);

/**
 * Names beside their places, where they don't touch each other.
 * @param {Map<string, number>} places
 * @param {string[]} names
 */
function apart(places, names) {
  let last = -Infinity;
  const all = [...new Set(names)].map((name) => ({ name, at: places.get(name) ?? -1 })).filter(({ at }) => at >= 0);
  return all.sort((a, b) => a.at - b.at).filter(({ at }) => at - last >= APART && ((last = at), true));
}

/**
 * @param {App} app
 * @param {string[]} order
 * @param {Lag[]} lags
 */
export function sheet(app, order, lags) {
  const group = Math.ceil(order.length / MANY);
  const cells = Math.ceil(order.length / group);
  const isNarrow = app.width < 1000;
  const letters = isNarrow ? 12 : LETTERS;
  const room = (/** @type {"node" | "owner"} */ who) =>
    14 + LETTER * Math.max(0, ...lags.map((lag) => Math.min(letters, brief(lag[who]).length)));
  const names = room("node");
  const cell = Math.min(CELL, (Math.min(app.width - (isNarrow ? 40 : 96), 900) - names) / cells);
  const side = cells * cell;
  const places = new Map(order.map((name, i) => [name, (Math.floor(i / group) + 0.5) * cell]));
  /** The worst of each cell. @type {Map<string, Lag>} */
  const worst = new Map();
  for (const lag of lags) {
    const key = `${places.get(lag.node)} ${places.get(lag.owner)}`;
    if ((worst.get(key)?.versions ?? 0) < lag.versions) worst.set(key, lag);
  }
  const squares = [...worst].map(([key, { node, owner, versions }]) => {
    const [y, x] = key.split(" ").map(Number);
    const size = Math.min(edge(versions), Math.max(2, cell * 1.2));
    return h(
      "rect",
      { key, x: x - size / 2, y: y - size / 2, width: size, height: size },
      h("title", null, `${brief(node)} lacks ${count(versions, "write")} of ${brief(owner)}`),
    );
  });
  const dot = h(
    "pattern",
    { id: "dots", width: cell, height: cell, patternUnits: "userSpaceOnUse" },
    h("circle", { class: "dot", cx: cell / 2, cy: cell / 2, r: cell > 8 ? 1 : 0.6 }),
  );
  const top = room("owner") * 0.8 + 8;
  return h(
    "svg",
    {
      class: "sheet",
      width: names + side + (isNarrow ? 0 : 60),
      height: top + side,
      viewBox: `${-names} ${-top} ${names + side + (isNarrow ? 0 : 60)} ${top + side}`,
      role: "img",
      "aria-label": `${count(lags.length, "pair")} of ${figure(order.length ** 2)} differ`,
    },
    h("defs", null, dot),
    h("rect", { fill: "url(#dots)", width: side, height: side }),
    squares,
    apart(
      places,
      lags.map((lag) => lag.node),
    ).map(({ name, at }) => h("text", { key: `row ${name}`, x: -8, y: at + 4, "text-anchor": "end" }, brief(name, letters))),
    apart(
      places,
      lags.map((lag) => lag.owner),
    ).map(({ name, at }) =>
      h("text", { key: `column ${name}`, transform: `translate(${at + 3} -8) rotate(-50)` }, brief(name, letters)),
    ),
  );
}

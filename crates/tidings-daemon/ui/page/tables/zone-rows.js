/** Draws zones as rows of a table: how many of their nodes are live, and each node as a stroke. */

import { h } from "../dom.js";
import { plate, sign } from "../components.js";
import { figure } from "../format.js";
import { stateOf } from "./node-rows.js";
import { strokes } from "./node-strip.js";
import { isNarrow } from "./table.js";

/**
 * @typedef {import("../main.js").App} App
 * @typedef {import("./node-columns.js").Row} Row
 * @typedef {import("./grouping.js").Group<Row>} Zone
 */

/** The room for strokes on a phone, and that for the state of a zone, in pixels. */
const [SMALL, STATE] = [136, 150];
/** Over how many columns strokes go. */
const REST = 6;

/** What stands above zones that are all folded. */
export const head = [
  ["Zone", 1],
  ["State", 1],
  ["Nodes, by name: a line is live, a block is not", REST],
].map(([title, colspan]) => h("th", { scope: "col", colspan }, title));

/**
 * The widths of the columns while all zones are folded, in percent.
 * @param {Zone[]} zones
 * @param {number} room in pixels
 */
export function folded(zones, room) {
  const longest = Math.min(30, Math.max(5, ...zones.map(({ name }) => name.length)));
  const [name, state] = [((longest * 9 + 20) / room) * 100, (STATE / room) * 100];
  return [name, state, ...Array.from({ length: REST }, () => (100 - name - state) / REST)];
}

/** @param {Row[]} rows @param {boolean} isShort whether there is little room */
function summary(rows, isShort) {
  const present = rows.filter((row) => row.state !== "departed");
  const count = (/** @type {string} */ of) => rows.filter((row) => stateOf(row) === of).length;
  const [lost, doubted, late] = [count("unreachable"), count("suspected"), count("behind")];
  const live = `${figure(present.length - lost - doubted)} of ${figure(present.length)}${isShort ? "" : " live"}`;
  if (lost) return { level: /** @type {const} */ ("alarm"), said: live };
  if (doubted || late)
    return { level: /** @type {const} */ ("warn"), said: doubted ? `${figure(doubted)} suspected` : `${figure(late)} behind` };
  return { level: /** @type {const} */ (""), said: live };
}

/**
 * @param {App} app
 * @param {Zone} zone
 * @param {{isOpen: boolean, toggle: () => void, room: number}} how and how much room there is for strokes, in pixels
 * @returns {import("./table.js").Line}
 */
export function line(app, { name, rows }, { isOpen, toggle, room }) {
  const { level, said } = summary(rows, isNarrow(app));
  const open = h(
    "button",
    { type: "button", class: "opens", "aria-expanded": String(isOpen), onclick: toggle },
    name || "no zone",
  );
  const [mark, state] = [sign(level || "live"), level ? plate(level, said) : h("span", { class: "soft" }, said)];
  const drawn = () =>
    strokes(
      [...rows].sort((a, b) => a.seat - b.seat),
      isNarrow(app) ? SMALL : room,
    );
  const cells = () =>
    isNarrow(app)
      ? [h("td", null, mark, open), h("td", null, h("span", { class: "both" }, state, drawn()))]
      : [h("td", null, open), h("td", null, mark, state), h("td", { colspan: REST }, drawn())];
  return { key: `zone ${name}`, kind: isOpen ? "group open" : "group", cells };
}

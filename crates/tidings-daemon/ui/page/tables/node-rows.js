/** Draws nodes as rows of a table. Those that were lost together can be one row. */

import { h } from "../dom.js";
import { sign, toNode } from "../components.js";
import { brief, clock, list } from "../format.js";
import { pointing } from "./nodes-sidebar.js";
import { joined, reach } from "./grouping.js";
import { WORDS } from "./node-columns.js";
import { isNarrow } from "./table.js";

/**
 * @typedef {import("../main.js").App} App
 * @typedef {import("../dom.js").Part} Part
 * @typedef {import("./node-columns.js").Row} Row
 * @typedef {import("./columns.js").Column<Row>} Column
 * @typedef {import("./table.js").Line} Line
 */

/** Nodes that were lost within this time were lost together, in milliseconds. */
const TOGETHER = 5_000;
/** How many letters of a name there is room for. */
const LETTERS = 24;

/** The state of a node, or that it is behind. @param {Row} row */
export const stateOf = (row) => (row.state === "live" && row.behind ? "behind" : row.state);

/** @type {Record<string, (row: Row, isNarrow: boolean) => Part>} */
const CELLS = {
  name: (row, isNarrow) => [
    isNarrow ? [sign(stateOf(row)), h("span", { class: "spoken" }, wordOf(row))] : null,
    h("a", { class: "name", href: toNode(row.name), title: row.name }, brief(row.name, LETTERS)),
    row.isSelf ? h("small", null, " this agent") : null,
  ],
  state: (row) => [sign(stateOf(row)), h("span", { class: row.level ? "strong" : null }, wordOf(row))],
};

/** @param {Row} row */
const wordOf = (row) => (row.state === "live" && row.behind ? "behind" : WORDS[row.state]);

/**
 * On a phone there is the name, the zone if it has a column, and what the table is sorted by.
 * @param {Column[]} columns
 * @param {string} sort
 */
export function narrowed(columns, sort) {
  const id = sort.replace(/^-/, "");
  const always = ["name", "zone"];
  return columns.filter((column) => always.includes(column.id) || column.id === (always.includes(id) ? "contact" : id));
}

/**
 * @param {App} app
 * @param {Column[]} columns
 * @param {Row} row
 * @returns {Line}
 */
export function line(app, columns, row) {
  const cell = (/** @type {Column} */ column) =>
    h(
      "td",
      { key: column.id, class: column.isWhole ? "whole" : null },
      CELLS[column.id]?.(row, isNarrow(app)) ?? (column.show ?? column.text)(row),
    );
  return { key: row.name, props: pointing(app, row.name), cells: () => columns.map(cell) };
}

/**
 * Rows, where neighbours that were lost together are one until it is opened.
 * @param {App} app
 * @param {Column[]} columns
 * @param {Row[]} rows
 * @param {Record<string, boolean>} open by the first of them
 */
export function together(app, columns, rows, open) {
  const isSame = (/** @type {Row} */ a, /** @type {Row} */ b) =>
    b.seat === a.seat + 1 &&
    a.state === b.state &&
    a.release === b.release &&
    a.zone === b.zone &&
    Math.abs((a.since ?? 0) - (b.since ?? 0)) < TOGETHER;
  return joined(rows, isSame).flatMap((run) => {
    const { name } = run[0];
    if (run.length === 1 || open[name]) return run.map((row) => line(app, columns, row));
    return [several(app, columns, run, () => ((open[name] = true), app.redraw()))];
  });
}

/**
 * @param {App} app
 * @param {Column[]} columns
 * @param {Row[]} run
 * @param {() => void} open
 * @returns {Line}
 */
function several(app, columns, run, open) {
  const [first, last] = [run[0], run[run.length - 1]];
  const times = run.map((row) => row.since ?? 0).sort((a, b) => a - b);
  const host = (/** @type {Row} */ row) => row.address.replace(/:\d+$/, "");
  const names = [brief(first.name, LETTERS), h("small", null, ` to ${brief(last.name, LETTERS)}`)];
  /** @type {Record<string, () => Part>} */
  const said = {
    name: () => [
      isNarrow(app) ? sign(first.state) : null,
      h("button", { type: "button", class: "opens", "aria-expanded": "false", onclick: open }, names),
    ],
    since: () => reach(clock(times[0], app.now), clock(times[times.length - 1], app.now)),
    services: () => list([...new Set(run.flatMap((row) => row.services))].sort()),
    address: () => reach(host(first), host(last)),
  };
  const cell = (/** @type {Column} */ column) =>
    said[column.id]?.() ?? CELLS[column.id]?.(first, false) ?? (column.show ?? column.text)(first);
  return { key: `${first.name} and more`, cells: () => columns.map((column) => h("td", { key: column.id }, cell(column))) };
}

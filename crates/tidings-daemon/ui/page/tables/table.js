/** Draws a table: the heads of its columns sort it, and of many rows only those on the screen are in the document. */

import { h } from "../dom.js";
import { sorted, steady, turned } from "./columns.js";
import { visible } from "./virtual-scroll.js";

/**
 * @typedef {import("../main.js").App} App
 * @typedef {import("../dom.js").Part} Part
 *
 * @typedef Line A row, or what stands between rows.
 * @property {string} key
 * @property {() => Part} cells
 * @property {string} [kind] its class
 * @property {import("../dom.js").Props} [props] of the row
 *
 * @typedef Table
 * @property {string} id
 * @property {string} label what it lists
 * @property {Part[]} head
 * @property {number[]} [widths] of its columns, in percent
 * @property {Line[]} lines
 */

/** How high a row is, in pixels: on a phone, a finger has to find it. */
const [LOW, HIGH] = [33, 44];

/** @param {App} app */
export const isNarrow = ({ width }) => width < 1000;

/**
 * The heads of columns, which sort the table. The order stands in the address.
 * @template T
 * @param {App} app
 * @param {import("./columns.js").Column<T>[]} columns
 * @param {string} by
 * @param {string} usual the order without a choice
 */
export function heads(app, columns, by, usual) {
  const sort = (/** @type {string} */ id) => () => {
    const next = turned(by, id);
    app.refine({ sort: next === usual ? "" : next });
  };
  return columns.map(({ id, title, isNumber }) => {
    const way = by === id ? "ascending" : by === `-${id}` ? "descending" : null;
    const arrow = way && h("span", { "aria-hidden": "true" }, way === "ascending" ? " ↓" : " ↑");
    return h(
      "th",
      { key: id, scope: "col", class: isNumber ? "number" : null, "aria-sort": way },
      h("button", { type: "button", class: "sorts", onclick: sort(id) }, title, arrow),
    );
  });
}

/**
 * Sorts rows, and keeps them in their places while the pointer is on their table.
 * @template T
 * @param {App} app
 * @param {string} id of the table
 * @param {T[]} rows
 * @param {import("./columns.js").Column<T>[]} columns
 * @param {string} by
 * @param {(row: T) => string} name
 * @returns {{rows: T[], moved: number}}
 */
export function settled(app, id, rows, columns, by, name) {
  const memo = memoOf(app, id);
  const wanted = sorted(rows, columns, by);
  const isHeld = memo.isHeld && memo.by === by;
  const { rows: shown, moved } = isHeld ? steady(wanted, memo.order, name) : { rows: wanted, moved: 0 };
  Object.assign(memo, { by, order: shown.map(name) });
  return { rows: shown, moved };
}

/**
 * Offers to sort anew what has changed under the pointer.
 * @param {App} app
 * @param {string} id
 * @param {number} moved
 */
export function anew(app, id, moved) {
  if (!moved) return null;
  return h(
    "button",
    { key: "anew", type: "button", class: "small", onclick: () => (Object.assign(memoOf(app, id), { by: "" }), app.redraw()) },
    `${moved} changed`,
  );
}

/** @param {App} app @param {string} id @returns {{isHeld: boolean, by: string, order: string[]}} */
const memoOf = (app, id) => (app.memo[`table ${id}`] ??= { isHeld: false, by: "", order: [] });

/**
 * @param {App} app
 * @param {Table} what
 */
export function table(app, { id, label, head, widths, lines }) {
  const memo = memoOf(app, id);
  const height = isNarrow(app) ? HIGH : LOW;
  const { from, to, before, after } = visible(
    lines.map(() => height),
    topOf(id),
    app.height,
  );
  if (to - from < lines.length) scrolls(app);
  const room = (/** @type {string} */ key, /** @type {number} */ pixels) =>
    pixels
      ? h("tr", { key, "aria-hidden": "true" }, h("td", { colspan: head.length, style: { height: `${pixels}px`, padding: "0" } }))
      : null;
  const hold =
    (/** @type {boolean} */ isHeld) =>
    (/** @type {PointerEvent} */ { pointerType }) =>
      void (memo.isHeld = isHeld && pointerType === "mouse");
  return h(
    "table",
    {
      key: id,
      id,
      class: widths ? "fixed" : null,
      "aria-label": label,
      "aria-rowcount": lines.length + 1,
      onpointerenter: hold(true),
      onpointerleave: hold(false),
      onkeydown: walk,
    },
    widths
      ? h(
          "colgroup",
          null,
          widths.map((width) => h("col", { style: { width: `${width.toFixed(2)}%` } })),
        )
      : null,
    h("thead", null, h("tr", null, head)),
    h(
      "tbody",
      { class: to - from < lines.length ? "long" : null },
      room("before", before),
      lines
        .slice(from, to)
        .map((line, i) =>
          h("tr", { ...line.props, key: line.key, class: line.kind || null, "aria-rowindex": from + i + 2 }, line.cells()),
        ),
      room("after", after),
    ),
  );
}

/** Where the rows of a table begin, from the top of the screen. @param {string} id */
function topOf(id) {
  const body = document.getElementById(id)?.querySelector("tbody");
  return body ? body.getBoundingClientRect().top : 0;
}

let isWatched = false;

/** Draws other rows when the page is scrolled. @param {App} app */
function scrolls(app) {
  if (isWatched) return;
  isWatched = true;
  addEventListener("scroll", () => void (document.querySelector("tbody.long") && app.redraw()), { passive: true });
}

/** Arrow keys go from row to row. @param {KeyboardEvent} event */
function walk(event) {
  const step = { ArrowDown: "nextElementSibling", ArrowUp: "previousElementSibling" }[event.key];
  const row = /** @type {Element} */ (event.target).closest("tbody tr");
  if (!step || !row) return;
  const next = /** @type {Element | null} */ (/** @type {any} */ (row)[step]);
  const target = /** @type {HTMLElement | null | undefined} */ (next?.querySelector("a, button"));
  if (!target) return;
  event.preventDefault();
  target.focus();
}

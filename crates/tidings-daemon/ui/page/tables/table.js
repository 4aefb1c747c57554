/** Renders sortable tables. A long table is virtualised, so that only the rows near the viewport are in the document. */

import { h } from "../dom.js";
import { keepRowOrder, nextSortKey, sortRows } from "./columns.js";
import { visibleRowRange } from "./virtual-scroll.js";

/** @import { Content } from "../dom.js" */
/** @import { App } from "../main.js" */

/**
 * @typedef TableRow A row of a table, such as a data row, a group header or a detail row.
 * @property {string} key
 * @property {() => Content} cells
 * @property {string} [className]
 * @property {import("../dom.js").Props} [props] further props of the `tr` element
 *
 * @typedef TableSpec The description of a table to render.
 * @property {string} id
 * @property {string} label the accessible name of the table
 * @property {Content[]} headers
 * @property {number[]} [widths] the column widths, in percent
 * @property {TableRow[]} rows
 *
 * @typedef TableState What a table keeps between frames.
 * @property {boolean} isHovered
 * @property {string} sortKey
 * @property {string[]} rowIds
 * @property {string[]} shownKeys the keys of the rows in the document
 * @property {Map<string, number>} rowHeights
 * @property {{width: number, height: number}} [estimate] the typical height of a row, at this width of the window
 */

/** A row has this height on a wide screen. */
const ROW_HEIGHT_PX = 33;
/** A row is taller on a phone, so that a finger can hit it. */
const TOUCH_ROW_HEIGHT_PX = 44;
const MIN_ROWS_FOR_ESTIMATE = 5;

/**
 * Returns whether the window is narrow enough for the phone layout.
 * @param {App} app
 */
export const isNarrowScreen = ({ width }) => width < 1000;

/**
 * Renders column headers that sort the table when clicked. The sort key is stored in the URL.
 * @template T
 * @param {App} app
 * @param {import("./columns.js").Column<T>[]} columns
 * @param {string} sortKey
 * @param {string} defaultSortKey the sort key that applies when the URL has none
 * @param {string} [param] the URL parameter that stores the sort key
 */
export function sortableHeaders(app, columns, sortKey, defaultSortKey, param = "sort") {
  const sortHandler = (/** @type {string} */ id) => () => {
    const nextKey = nextSortKey(sortKey, id);
    app.setRouteParams({ [param]: nextKey === defaultSortKey ? "" : nextKey });
  };
  return columns.map(({ id, title, isNumber }) => {
    const direction = sortKey === id ? "ascending" : sortKey === `-${id}` ? "descending" : null;
    const arrow = direction && h("span", { "aria-hidden": "true" }, direction === "ascending" ? " ↓" : " ↑");
    return h(
      "th",
      { key: id, scope: "col", class: isNumber ? "number" : null, "aria-sort": direction },
      h("button", { type: "button", class: "sort-button", onclick: sortHandler(id) }, title, arrow),
    );
  });
}

/**
 * Sorts rows, but keeps their previous order while the mouse is over the table.
 * @template T
 * @param {App} app
 * @param {string} tableId
 * @param {T[]} rows
 * @param {import("./columns.js").Column<T>[]} columns
 * @param {string} sortKey
 * @param {(row: T) => string} getRowId
 * @returns {{rows: T[], movedCount: number}}
 */
export function sortRowsStably(app, tableId, rows, columns, sortKey, getRowId) {
  const uiState = uiStateFor(app, tableId);
  const sortedRows = sortRows(rows, columns, sortKey);
  const isRowOrderFrozen = uiState.isHovered && uiState.sortKey === sortKey;
  const { rows: shownRows, movedCount } = isRowOrderFrozen
    ? keepRowOrder(sortedRows, uiState.rowIds, getRowId)
    : { rows: sortedRows, movedCount: 0 };
  Object.assign(uiState, { sortKey, rowIds: shownRows.map(getRowId) });
  return { rows: shownRows, movedCount };
}

/**
 * Renders a button that sorts the table again. It appears only if rows are out of order because sorting was paused while the
 * mouse was over the table.
 * @param {App} app
 * @param {string} tableId
 * @param {number} movedCount
 */
export function sortAgainButton(app, tableId, movedCount) {
  if (!movedCount) return null;
  return h(
    "button",
    {
      key: "anew",
      type: "button",
      class: "small",
      onclick: () => {
        uiStateFor(app, tableId).sortKey = "";
        app.redraw();
      },
    },
    `Sort again (${movedCount} moved)`,
  );
}

/**
 * Returns a table's UI state, creating it on first use.
 * @param {App} app
 * @param {string} tableId
 * @returns {TableState}
 */
const uiStateFor = (app, tableId) =>
  (app.uiState[`table ${tableId}`] ??= { isHovered: false, sortKey: "", rowIds: [], rowHeights: new Map(), shownKeys: [] });

/**
 * Renders a table. Spacer rows stand in for the rows that are far outside the viewport.
 * @param {App} app
 * @param {TableSpec} spec
 */
export function renderTable(app, { id, label, headers, widths, rows }) {
  const uiState = uiStateFor(app, id);
  const { from, to, spaceBefore, spaceAfter } = visibleRowRange(measureRows(app, id, rows), tableBodyTop(id), app.height);
  // The next frame measures these rows.
  if (!uiState.shownKeys.length && to > from) app.redraw();
  uiState.shownKeys = rows.slice(from, to).map((row) => row.key);
  if (to - from < rows.length) redrawOnScroll(app);
  const spacerRow = (/** @type {string} */ key, /** @type {number} */ pixels) =>
    pixels
      ? h(
          "tr",
          { key, "aria-hidden": "true" },
          h("td", { colspan: headers.length, style: { height: `${pixels}px`, padding: "0" } }),
        )
      : null;
  const hoverHandler =
    (/** @type {boolean} */ isHovered) =>
    (/** @type {PointerEvent} */ { pointerType }) => {
      uiState.isHovered = isHovered && pointerType === "mouse";
    };
  return h(
    "table",
    {
      key: id,
      id,
      class: widths ? "fixed" : null,
      "aria-label": label,
      "aria-rowcount": rows.length + 1,
      onpointerenter: hoverHandler(true),
      onpointerleave: hoverHandler(false),
      onkeydown: onArrowKey,
    },
    widths
      ? h(
          "colgroup",
          null,
          widths.map((width) => h("col", { style: { width: `${width.toFixed(2)}%` } })),
        )
      : null,
    h("thead", null, h("tr", null, headers)),
    h(
      "tbody",
      { class: to - from < rows.length ? "virtualised" : null },
      spacerRow("before", spaceBefore),
      rows
        .slice(from, to)
        .map((row, i) =>
          h("tr", { ...row.props, key: row.key, class: row.className || null, "aria-rowindex": from + i + 2 }, row.cells()),
        ),
      spacerRow("after", spaceAfter),
    ),
  );
}

/**
 * Returns the height of each row when it was last in the document. Other rows get the median height of the first rows shown.
 * @param {App} app
 * @param {string} tableId
 * @param {TableRow[]} rows
 */
function measureRows(app, tableId, rows) {
  const uiState = uiStateFor(app, tableId);
  const elements = document.getElementById(tableId)?.querySelectorAll("tbody > [aria-rowindex]") ?? [];
  const shownHeights = [...elements].map((element) => element.getBoundingClientRect().height);
  // Every change of the estimate moves all rows, so it is made only once for each width.
  if (uiState.estimate?.width !== app.width && shownHeights.length >= MIN_ROWS_FOR_ESTIMATE) {
    uiState.estimate = { width: app.width, height: [...shownHeights].sort((a, b) => a - b)[shownHeights.length >> 1] };
    uiState.rowHeights.clear();
  }
  shownHeights.forEach((height, i) => uiState.rowHeights.set(uiState.shownKeys[i], height));
  const keys = new Set(rows.map(({ key }) => key));
  for (const key of uiState.rowHeights.keys()) if (!keys.has(key)) uiState.rowHeights.delete(key);
  const defaultHeight = uiState.estimate?.height ?? (isNarrowScreen(app) ? TOUCH_ROW_HEIGHT_PX : ROW_HEIGHT_PX);
  return rows.map(({ key }) => uiState.rowHeights.get(key) ?? defaultHeight);
}

/**
 * Returns the distance from the top of the viewport to a table's first row.
 * @param {string} tableId
 */
function tableBodyTop(tableId) {
  const body = document.getElementById(tableId)?.querySelector("tbody");
  return body ? body.getBoundingClientRect().top : 0;
}

let isScrollWatched = false;

/**
 * Installs, once, a scroll listener that redraws virtualised tables.
 * @param {App} app
 */
function redrawOnScroll(app) {
  if (isScrollWatched) return;
  isScrollWatched = true;
  addEventListener(
    "scroll",
    () => {
      if (document.querySelector("tbody.virtualised")) app.redraw();
    },
    { passive: true },
  );
}

/**
 * Moves the focus to the next or previous row when an arrow key is pressed.
 * @param {KeyboardEvent} event
 */
function onArrowKey(event) {
  const siblingProperty = { ArrowDown: "nextElementSibling", ArrowUp: "previousElementSibling" }[event.key];
  const row = /** @type {Element} */ (event.target).closest("tbody tr");
  if (!siblingProperty || !row) return;
  const nextRow = /** @type {Element | null} */ (/** @type {any} */ (row)[siblingProperty]);
  const target = /** @type {HTMLElement | null | undefined} */ (nextRow?.querySelector("a, button"));
  if (!target) return;
  event.preventDefault();
  target.focus();
}

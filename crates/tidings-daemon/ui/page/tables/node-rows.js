/** Renders nodes as table rows. Adjacent nodes that failed at about the same time can be merged into one row. */

import { isLiveInMaintenance } from "../cluster.js";
import { nodeUrl, statusIcon } from "../components.js";
import { h } from "../dom.js";
import { formatList, formatTime, shortName } from "../format.js";
import { formatRange, splitIntoSequences } from "./grouping.js";
import { STATE_LABELS } from "./node-columns.js";
import { rowHoverHandlers } from "./nodes-sidebar.js";
import { isNarrowScreen } from "./table.js";

/** @import { Content } from "../dom.js" */
/** @import { App } from "../main.js" */
/** @import { NodeColumn, NodeRow } from "./node-columns.js" */
/** @import { TableRow } from "./table.js" */

/** Nodes that failed within this time of each other count as having failed together. */
const FAILED_TOGETHER_WINDOW_MS = 5_000;
/** Node names are shortened to this many characters. */
const MAX_NAME_CHARS = 24;

/**
 * Returns a node's state. A live node may instead be "behind" (it lacks writes) or "in maintenance".
 * @param {NodeRow} row
 */
export const rowState = (row) => (row.state === "live" && row.missingWrites ? "behind" : row.state);

/** @type {Record<string, (row: NodeRow, isPhone: boolean) => Content>} */
const CELL_RENDERERS = {
  name: (row, isPhone) => [
    isPhone ? [statusIcon(rowState(row)), h("span", { class: "sr-only" }, rowStateLabel(row))] : null,
    h("a", { class: "name", href: nodeUrl(row.name), title: row.name }, shortName(row.name, MAX_NAME_CHARS)),
    row.isSelf ? h("small", null, " this agent") : null,
  ],
  state: (row) => [statusIcon(rowState(row)), h("span", { class: row.severity ? "strong" : null }, rowStateLabel(row))],
};

/**
 * Returns the word shown for a node's state, or "behind" for a live node that lacks writes.
 * @param {NodeRow} row
 */
const rowStateLabel = (row) =>
  row.state === "live" && row.missingWrites ? "behind" : isLiveInMaintenance(row) ? "in maintenance" : STATE_LABELS[row.state];

/**
 * Returns the columns shown on a phone: the name, the zone (if the full table shows it), and the column that the table is sorted
 * by.
 * @param {NodeColumn[]} columns
 * @param {string} sort
 */
export function phoneColumns(columns, sort) {
  const sortColumnId = sort.replace(/^-/, "");
  const fixedColumnIds = ["name", "zone"];
  return columns.filter(
    (column) =>
      fixedColumnIds.includes(column.id) || column.id === (fixedColumnIds.includes(sortColumnId) ? "contact" : sortColumnId),
  );
}

/**
 * Returns the table row of one node.
 * @param {App} app
 * @param {NodeColumn[]} columns
 * @param {NodeRow} row
 * @returns {TableRow}
 */
export function nodeTableRow(app, columns, row) {
  const renderCell = (/** @type {NodeColumn} */ column) =>
    h(
      "td",
      { key: column.id, class: column.isNoWrap ? "nowrap" : null },
      CELL_RENDERERS[column.id]?.(row, isNarrowScreen(app)) ?? (column.render ?? column.text)(row),
    );
  return { key: row.name, props: rowHoverHandlers(app, row.name), cells: () => columns.map(renderCell) };
}

/**
 * Returns the table rows for the nodes. Adjacent nodes that failed at about the same time share one row, until the user expands
 * that row.
 * @param {App} app
 * @param {NodeColumn[]} columns
 * @param {NodeRow[]} rows
 * @param {Set<string>} expandedMergedRows the merged rows that the user has expanded, by first node name
 */
export function mergeRowsOfSimultaneousFailures(app, columns, rows, expandedMergedRows) {
  const failedTogether = (/** @type {NodeRow} */ a, /** @type {NodeRow} */ b) =>
    b.nameIndex === a.nameIndex + 1 &&
    a.state === b.state &&
    a.release === b.release &&
    a.zone === b.zone &&
    Math.abs((a.since ?? 0) - (b.since ?? 0)) < FAILED_TOGETHER_WINDOW_MS;
  return splitIntoSequences(rows, failedTogether).flatMap((adjacentRows) => {
    const { name } = adjacentRows[0];
    if (adjacentRows.length === 1 || expandedMergedRows.has(name))
      return adjacentRows.map((row) => nodeTableRow(app, columns, row));
    return [
      rowForNodesFailedTogether(app, columns, adjacentRows, () => {
        expandedMergedRows.add(name);
        app.redraw();
      }),
    ];
  });
}

/**
 * Returns a single table row for several adjacent nodes that failed together. Its cells show ranges of names, times and
 * addresses.
 * @param {App} app
 * @param {NodeColumn[]} columns
 * @param {NodeRow[]} adjacentRows
 * @param {() => void} expand
 * @returns {TableRow}
 */
function rowForNodesFailedTogether(app, columns, adjacentRows, expand) {
  const first = adjacentRows[0];
  const last = adjacentRows[adjacentRows.length - 1];
  const failureTimes = adjacentRows.map((row) => row.since ?? 0).sort((a, b) => a - b);
  const hostAddress = (/** @type {NodeRow} */ row) => row.address.replace(/:\d+$/, "");
  const nameRange = [shortName(first.name, MAX_NAME_CHARS), h("small", null, ` to ${shortName(last.name, MAX_NAME_CHARS)}`)];
  /** @type {Record<string, () => Content>} */
  const rangeCells = {
    name: () => [
      isNarrowScreen(app) ? statusIcon(first.state) : null,
      h("button", { type: "button", class: "expand-toggle", "aria-expanded": "false", onclick: expand }, nameRange),
    ],
    since: () => formatRange(formatTime(failureTimes[0], app.now), formatTime(failureTimes[failureTimes.length - 1], app.now)),
    services: () => formatList([...new Set(adjacentRows.flatMap((row) => row.services))].sort()),
    address: () => formatRange(hostAddress(first), hostAddress(last)),
  };
  const renderCell = (/** @type {NodeColumn} */ column) =>
    rangeCells[column.id]?.() ?? CELL_RENDERERS[column.id]?.(first, false) ?? (column.render ?? column.text)(first);
  return { key: `${first.name} and more`, cells: () => columns.map((column) => h("td", { key: column.id }, renderCell(column))) };
}

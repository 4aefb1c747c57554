/** Renders nodes as table rows. Consecutive nodes that failed together can be merged into one row. */

import { nodeUrl, statusIcon } from "../components.js";
import { h } from "../dom.js";
import { formatList, formatTime, shortName } from "../format.js";
import { formatRange, splitIntoRuns } from "./grouping.js";
import { STATE_LABELS } from "./node-columns.js";
import { rowHoverHandlers } from "./nodes-sidebar.js";
import { isNarrowScreen } from "./table.js";

/** @import { Content } from "../dom.js" */
/** @import { App } from "../main.js" */
/** @import { NodeColumn, NodeRow } from "./node-columns.js" */
/** @import { TableRow } from "./table.js" */

/** Nodes that failed within this time of each other count as having failed together. */
const SAME_FAILURE_MS = 5_000;
/** Node names are shortened to this many characters. */
const MAX_NAME_CHARS = 24;

/**
 * Returns a node's state, or "behind" for a live node that lacks writes.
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
const rowStateLabel = (row) => (row.state === "live" && row.missingWrites ? "behind" : STATE_LABELS[row.state]);

/**
 * Returns the columns shown on a phone: the name, the zone if it has a column, and the column that the table is sorted by.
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
 * Returns table rows in which each run of nodes that failed together is merged into one row, until the user expands it.
 * @param {App} app
 * @param {NodeColumn[]} columns
 * @param {NodeRow[]} rows
 * @param {Record<string, boolean>} expandedRuns keyed by the name of the run's first node
 */
export function mergeFailedRuns(app, columns, rows, expandedRuns) {
  const failedTogether = (/** @type {NodeRow} */ a, /** @type {NodeRow} */ b) =>
    b.nameIndex === a.nameIndex + 1 &&
    a.state === b.state &&
    a.release === b.release &&
    a.zone === b.zone &&
    Math.abs((a.since ?? 0) - (b.since ?? 0)) < SAME_FAILURE_MS;
  return splitIntoRuns(rows, failedTogether).flatMap((run) => {
    const { name } = run[0];
    if (run.length === 1 || expandedRuns[name]) return run.map((row) => nodeTableRow(app, columns, row));
    return [
      mergedRunRow(app, columns, run, () => {
        expandedRuns[name] = true;
        app.redraw();
      }),
    ];
  });
}

/**
 * Returns one row for a run of nodes, with ranges of names, times and addresses.
 * @param {App} app
 * @param {NodeColumn[]} columns
 * @param {NodeRow[]} run
 * @param {() => void} expand
 * @returns {TableRow}
 */
function mergedRunRow(app, columns, run, expand) {
  const first = run[0];
  const last = run[run.length - 1];
  const failureTimes = run.map((row) => row.since ?? 0).sort((a, b) => a - b);
  const hostAddress = (/** @type {NodeRow} */ row) => row.address.replace(/:\d+$/, "");
  const nameRange = [shortName(first.name, MAX_NAME_CHARS), h("small", null, ` to ${shortName(last.name, MAX_NAME_CHARS)}`)];
  /** @type {Record<string, () => Content>} */
  const rangeCells = {
    name: () => [
      isNarrowScreen(app) ? statusIcon(first.state) : null,
      h("button", { type: "button", class: "expand-toggle", "aria-expanded": "false", onclick: expand }, nameRange),
    ],
    since: () => formatRange(formatTime(failureTimes[0], app.now), formatTime(failureTimes[failureTimes.length - 1], app.now)),
    services: () => formatList([...new Set(run.flatMap((row) => row.services))].sort()),
    address: () => formatRange(hostAddress(first), hostAddress(last)),
  };
  const renderCell = (/** @type {NodeColumn} */ column) =>
    rangeCells[column.id]?.() ?? CELL_RENDERERS[column.id]?.(first, false) ?? (column.render ?? column.text)(first);
  return { key: `${first.name} and more`, cells: () => columns.map((column) => h("td", { key: column.id }, renderCell(column))) };
}

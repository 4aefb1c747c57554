/** Implements the Nodes screen, a table of all nodes that is grouped by zone in larger clusters. */

import { renderHeadline } from "../components.js";
import { renderDemoControls, renderNarration } from "../demo.js";
import { h } from "../dom.js";
import { columnWidths, searchRows } from "../tables/columns.js";
import { groupRowsByName, groupingMode, isGroupExpanded } from "../tables/grouping.js";
import { STATE_LABELS, describeFailedProbes, nodeColumns, nodeRows, nodesHeadline, zoneColumn } from "../tables/node-columns.js";
import { mergeRowsOfSimultaneousFailures, nodeTableRow, phoneColumns } from "../tables/node-rows.js";
import { renderSidebar, sidebarFeeds } from "../tables/nodes-sidebar.js";
import { isNarrowScreen, renderTable, sortAgainButton, sortRowsStably, sortableHeaders } from "../tables/table.js";
import { timelineColumn } from "../tables/timeline-column.js";
import { filterButtons, groupingToggle, searchField } from "../tables/toolbar.js";
import { buildTrack, currentTimeWindow, nodeHistory, summariseNodes } from "../timeline.js";
import * as zoneRows from "../tables/zone-rows.js";
import { formatNumber } from "../format.js";

/** @import { App } from "../main.js" */
/** @import { NodeColumn, NodeRow } from "../tables/node-columns.js" */

/**
 * @typedef NodeListing The rows and columns that the screen shows.
 * @property {NodeRow[]} allRows
 * @property {NodeRow[]} rows the rows that match the filter, sorted
 * @property {NodeColumn[]} columns
 * @property {string} sort
 * @property {boolean} isFiltered whether a search or a state filter is active
 */

/**
 * Returns the names of the API endpoints that the Nodes screen has to poll.
 * @param {App} app
 */
export const requiredFeeds = (app) => ["views", ...(shouldPollFailureEvidence(app) ? ["evidence"] : []), ...sidebarFeeds(app)];

/**
 * Returns whether the screen has to poll the agent's failure detection data. It does if some node is not answering.
 * @param {App} app
 */
const shouldPollFailureEvidence = ({ members, self }) =>
  [...members.values()].some((member) => member.name !== self && !member.answers);

/**
 * Renders the Nodes screen.
 * @param {App} app
 */
export function render(app) {
  const allRows = nodeRows(app);
  const { state = "", find: query = "", by: grouping = "zone", sort = "name" } = app.route.params;
  const timeWindow = currentTimeWindow(app);
  const isLargeTable = groupingMode(allRows.length) !== "flat";
  const hasZones = allRows.some((row) => row.zone);
  const isGrouped = isLargeTable && hasZones && grouping === "zone";
  const [nameColumn, ...detailColumns] = nodeColumns(app.now);
  const columns = [
    nameColumn,
    ...(hasZones && !isGrouped ? [zoneColumn] : []),
    ...detailColumns,
    timelineColumn(timeWindow, (/** @type {NodeRow} */ row) =>
      buildTrack(timeWindow, [nodeHistory(timeWindow, row)], summariseNodes),
    ),
  ];
  const rowsInState = allRows.filter((row) => !state || STATE_LABELS[row.state] === state);
  const { rows, movedCount } = sortRowsStably(
    app,
    "nodes",
    searchRows(rowsInState, columns, query),
    columns,
    sort,
    (row) => row.name,
  );
  const isFiltered = Boolean(state || query);
  const failingNodeRows = allRows.filter((row) => row.state === "unreachable" || row.state === "suspected");
  const stateCounts = ["unreachable", "suspected", "departed"].map(
    (label) => /** @type {const} */ ([label, allRows.filter((row) => STATE_LABELS[row.state] === label).length]),
  );
  const listing = { allRows, rows, columns, sort, isFiltered };
  // The table is rendered only after the members have loaded, because the rows would jump once their zones are known.
  const renderListing = () => (isGrouped ? renderZoneTables(app, listing) : renderFlatTable(app, listing));
  return h(
    "div",
    { class: "with-sidebar" },
    h(
      "section",
      { "aria-label": "Nodes" },
      renderHeadline(nodesHeadline(allRows)),
      app.demo ? renderNarration(app.demo) : null,
      failingNodeRows.length === 1
        ? h("p", null, describeFailedProbes(failingNodeRows[0].contactAgeMs, app.evidence.get(failingNodeRows[0].name)))
        : null,
      app.demo ? renderDemoControls(app, app.demo) : null,
      isLargeTable || isFiltered
        ? h(
            "div",
            { class: "toolbar" },
            searchField(app, "Name, address, service"),
            filterButtons(app, "state", allRows.length, stateCounts),
            sortAgainButton(app, "nodes", movedCount),
            isLargeTable && hasZones ? groupingToggle(app, "by", "zone", "name") : null,
          )
        : null,
      !app.members.size
        ? null
        : rows.length
          ? renderListing()
          : h("p", { class: "muted" }, "No nodes match your search or filter."),
    ),
    renderSidebar(app, `${formatNumber(allRows.length)} nodes on a circle, with the latest writes as rings`),
  );
}

/** The longest state label needs a column of this width. */
const MIN_STATE_COLUMN_PX = 116;

/**
 * Returns the width of the table, in pixels.
 * @param {App} app
 */
const tableWidth = ({ width }) => width - 96 - (width < 1300 ? 0 : 364);

/**
 * Renders the nodes as one table without zone groups.
 * @param {App} app
 * @param {NodeListing} renderListing
 */
function renderFlatTable(app, { allRows, rows, columns, sort }) {
  const visibleColumns = isNarrowScreen(app) ? phoneColumns(columns, sort) : columns;
  const widthPercents = columnWidths(allRows, columns);
  // Long names and zones can squeeze fixed columns until their texts overlap. The browser's own layout wraps the names instead.
  const isStateColumnTooNarrow =
    (widthPercents[columns.findIndex(({ id }) => id === "state")] / 100) * tableWidth(app) < MIN_STATE_COLUMN_PX;
  const widths = isNarrowScreen(app) || isStateColumnTooNarrow ? undefined : widthPercents;
  return renderTable(app, {
    id: "nodes",
    label: "Nodes",
    headers: sortableHeaders(app, visibleColumns, sort, "name"),
    widths,
    rows: rows.map((row) => nodeTableRow(app, visibleColumns, row)),
  });
}

/**
 * Returns the columns with the title of the name column replaced.
 * @param {NodeColumn[]} columns
 * @param {string} title
 */
const withNameColumnTitle = (columns, title) => columns.map((column) => (column.id === "name" ? { ...column, title } : column));

/**
 * Renders the nodes grouped by zone. A very large cluster gets a second table with the nodes that are not live.
 * @param {App} app
 * @param {NodeListing} renderListing
 */
function renderZoneTables(app, { allRows, rows, columns, sort, isFiltered }) {
  const uiState = (app.uiState.nodes ??= { expandedZones: new Map(), expandedMergedRows: new Set() });
  const tableWidthPx = tableWidth(app);
  const visibleColumns = isNarrowScreen(app) ? phoneColumns(columns, sort) : columns;
  const zones = groupRowsByName(rows, (row) => row.zone).map((zone) => {
    const hasProblem = isFiltered || zone.rows.some((row) => row.severity);
    return {
      ...zone,
      isOpen: isGroupExpanded({
        userChoice: uiState.expandedZones.get(zone.name),
        hasProblem,
        rowCount: isFiltered ? rows.length : allRows.length,
      }),
    };
  });
  const areAllCollapsed = zones.every((zone) => !zone.isOpen);
  const widths = areAllCollapsed ? zoneRows.collapsedColumnWidths(zones, tableWidthPx) : columnWidths(allRows, columns);
  const stripWidth = (tableWidthPx * (100 - widths[0] - widths[1])) / 100;
  const zoneRow = (/** @type {typeof zones[0]} */ zone) =>
    zoneRows.zoneTableRow(app, zone, {
      isOpen: zone.isOpen,
      stripWidth,
      toggle: () => {
        uiState.expandedZones.set(zone.name, !zone.isOpen);
        app.redraw();
      },
    });
  const memberRows = (/** @type {typeof zones[0]} */ zone) =>
    zone.isOpen ? zone.rows.map((row) => nodeTableRow(app, visibleColumns, row)) : [];
  const tableProps = { id: "nodes", label: "Nodes by zone" };
  const tables = isNarrowScreen(app)
    ? [
        renderTable(app, {
          ...tableProps,
          headers: [h("th", { scope: "col" }, "Zone"), h("th", { scope: "col" }, "Nodes (block: has a problem)")],
          rows: zones.map(zoneRow),
        }),
        zones
          .filter((zone) => zone.isOpen)
          .map((zone) =>
            renderTable(app, {
              id: `zone ${zone.name}`,
              label: `Nodes in ${zone.name}`,
              headers: sortableHeaders(app, withNameColumnTitle(visibleColumns, zone.name), sort, "name"),
              rows: memberRows(zone),
            }),
          ),
      ]
    : renderTable(app, {
        ...tableProps,
        headers: areAllCollapsed ? zoneRows.collapsedHeaders : sortableHeaders(app, columns, sort, "name"),
        widths,
        rows: zones.flatMap((zone) => [zoneRow(zone), ...memberRows(zone)]),
      });
  const failingNodeRows = rows.filter((row) => row.state === "unreachable" || row.state === "suspected");
  if (groupingMode(allRows.length) !== "folded" || isFiltered || !failingNodeRows.length) return tables;
  return [
    tables,
    renderNotLiveTable(app, failingNodeRows, {
      allRows,
      columns,
      visibleColumns,
      expandedMergedRows: uiState.expandedMergedRows,
    }),
  ];
}

/**
 * Renders the table of nodes that are not live, in which nodes that failed together share a row.
 * @param {App} app
 * @param {NodeRow[]} failingNodeRows
 * @param {{allRows: NodeRow[], columns: NodeColumn[], visibleColumns: NodeColumn[], expandedMergedRows: Set<string>}} options
 */
function renderNotLiveTable(app, failingNodeRows, { allRows, columns, visibleColumns, expandedMergedRows }) {
  const headers = visibleColumns.map(({ id, title }) => h("th", { key: id, scope: "col" }, id === "name" ? "Not live" : title));
  // The address column has to fit ranges such as "10.6.0.51 to .74".
  const widenedColumns = columns.map((column) => (column.id === "address" ? { ...column, widthChars: 19 } : column));
  failingNodeRows.sort((a, b) => a.nameIndex - b.nameIndex);
  return renderTable(app, {
    id: "not-live",
    label: "Nodes that are not live",
    headers,
    widths: isNarrowScreen(app) ? undefined : columnWidths(allRows, widenedColumns),
    rows: mergeRowsOfSimultaneousFailures(app, visibleColumns, failingNodeRows, expandedMergedRows),
  });
}

/** Implements the Services screen, a table of all services with the least healthy first. */

import { listNodes } from "../cluster.js";
import { renderHeadline, serviceUrl, severityBadge, statusIcon } from "../components.js";
import { h } from "../dom.js";
import { formatList } from "../format.js";
import { columnWidths, searchRows } from "../tables/columns.js";
import {
  SERVICE_FILTERS,
  abbreviateCommonPrefix,
  formatLiveCount,
  serviceColumns,
  serviceRows,
  servicesHeadline,
  withDisplayedSince,
} from "../tables/service-columns.js";
import { isNarrowScreen, renderTable, sortAgainButton, sortRowsStably, sortableHeaders } from "../tables/table.js";
import { timelineColumn } from "../tables/timeline-column.js";
import { timeContext } from "../tables/timestamps.js";
import { filterButtons, groupingToggle, searchField } from "../tables/toolbar.js";
import { buildTrack, currentTimeWindow, serviceHistoryLookup, summariseInstances } from "../timeline.js";

/** @import { Content } from "../dom.js" */
/** @import { App } from "../main.js" */
/** @import { ServiceRow } from "../tables/service-columns.js" */

export const requiredFeeds = () => [];

/**
 * Renders the Services screen.
 * @param {App} app
 */
export function render(app) {
  if (!app.services) return renderHeadline(["Loading services…"]);
  if (!app.services.length) return renderEmptyState();
  const { find: query = "", health = "", sort = "health" } = app.route.params;
  const nodeByName = new Map(listNodes(app).map((node) => [node.name, node]));
  const timeWindow = currentTimeWindow(app);
  const historiesOf = serviceHistoryLookup(timeWindow, listNodes(app));
  const allRows = serviceRows(
    withDisplayedSince(app.services, listNodes(app)),
    new Map([...nodeByName].map(([name, node]) => [name, node.state])),
  );
  const columns = [
    ...serviceColumns(timeContext(app)),
    timelineColumn(timeWindow, (/** @type {ServiceRow} */ row) => buildTrack(timeWindow, historiesOf(row), summariseInstances)),
  ];
  const matchesFilter = SERVICE_FILTERS.find(([filter]) => filter === health)?.[2] ?? (() => true);
  const { rows, movedCount } = sortRowsStably(
    app,
    "services",
    searchRows(allRows.filter(matchesFilter), columns, query),
    columns,
    sort,
    (row) => row.name,
  );
  const filterCounts = SERVICE_FILTERS.map(
    ([filter, label, predicate]) => /** @type {const} */ ([filter, allRows.filter(predicate).length, label]),
  );
  const visibleColumns = isNarrowScreen(app) ? columns.slice(0, 2) : columns;
  const tableRows = rows.map((row) => ({
    key: row.name,
    className: "tall",
    cells: () =>
      visibleColumns.map(({ id, text, render: renderCell = text }) =>
        h("td", { key: id }, CELL_RENDERERS[id]?.(row) ?? renderCell(row)),
      ),
  }));
  return [
    renderHeadline(servicesHeadline(allRows)),
    h(
      "div",
      { class: "toolbar" },
      searchField(app, "Service, node, tag"),
      filterButtons(app, "health", allRows.length, filterCounts),
      sortAgainButton(app, "services", movedCount),
      groupingToggle(app, "sort", "health", "service"),
    ),
    rows.length
      ? renderTable(app, {
          id: "services",
          label: "Services",
          headers: sortableHeaders(app, visibleColumns, sort, "health"),
          widths: isNarrowScreen(app) ? undefined : columnWidths(allRows, columns),
          rows: tableRows,
        })
      : h("p", { class: "muted" }, "No services match your search or filter."),
  ];
}

/**
 * Returns the state that selects a service's icon.
 * @param {ServiceRow} row
 */
function serviceIconState({ severity, isChecked, liveCount }) {
  if (severity) return severity;
  if (!liveCount) return "maintenance";
  return isChecked ? "passing" : "unchecked";
}

/** @type {Record<string, (row: ServiceRow) => Content>} */
const CELL_RENDERERS = {
  service: (row) => [statusIcon(serviceIconState(row)), h("a", { class: "name", href: serviceUrl(row.name) }, row.name)],
  health: (row) => severityBadge(row.severity, formatLiveCount(row)),
  zones: (row) => h("span", { class: "muted" }, abbreviateCommonPrefix(row.zones)),
  tags: (row) => h("span", { class: "muted" }, formatList(row.tags)),
};

/** Renders an explanation of services for a cluster that has none yet. */
function renderEmptyState() {
  return [
    renderHeadline(["No services are registered."]),
    h(
      "p",
      null,
      "Register a service on the node where it runs, and clients can then look up its address on any node. For example:",
    ),
    h("pre", { class: "command", tabindex: 0 }, "tidings service register web --address :8080"),
  ];
}

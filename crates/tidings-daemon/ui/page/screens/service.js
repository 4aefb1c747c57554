/** Implements the screen of one service: its instances with their latest checks, and actions for the instances of this agent. */

import { listNodes } from "../cluster.js";
import { nodeUrl, renderHeadline, statusIcon } from "../components.js";
import { renderDestructiveButton } from "../confirmation.js";
import { h } from "../dom.js";
import { formatNumber, formatTime, shortName } from "../format.js";
import { routeUrl } from "../routes.js";
import { columnWidths, sortRows } from "../tables/columns.js";
import {
  describeCheckSchedule,
  formatCheckOutput,
  instanceColumns,
  instanceRows,
  summariseHealthCheck,
} from "../tables/instance-columns.js";
import { serviceHeadline } from "../tables/service-columns.js";
import { isNarrowScreen, renderTable, sortableHeaders } from "../tables/table.js";
import { summariseSingleInstance } from "../tables/timeline-column.js";
import { timeContext } from "../tables/timestamps.js";
import { renderTimelineChart } from "../timeline-chart.js";
import { buildTrack, currentTimeWindow, instanceHistory } from "../timeline.js";

/** @import { Content } from "../dom.js" */
/** @import { App } from "../main.js" */
/** @import { InstanceRow } from "../tables/instance-columns.js" */
/** @import { TableRow } from "../tables/table.js" */

/** When the screen opens, at most this many failing instances have their details expanded. */
const MAX_AUTO_EXPANDED_INSTANCES = 3;
/** The footer links to the pages of at most this many other agents. */
const MAX_PAGE_LINKS = 6;
/** The timeline shows at most this many instances. */
const MAX_TIMELINE_INSTANCES = 12;

export const requiredFeeds = () => ["checks"];

/**
 * Renders the screen of the service named in the URL.
 * @param {App} app
 */
export function render(app) {
  const { name, params } = app.route;
  const instances = (app.services ?? []).filter((instance) => instance.service === name);
  const breadcrumbs = h("p", { class: "breadcrumbs" }, h("a", { href: "#/services" }, "Services"), ` / ${name}`);
  if (!instances.length)
    return [breadcrumbs, renderHeadline([app.services ? `There is no service ${name}.` : "Asking for services."], "name")];
  const checkByInstance = new Map(
    (app.checks ?? []).map((instance) => [`${instance.service} ${instance.node} ${instance.id}`, instance.check]),
  );
  const checkedInstances = instances.map((instance) => ({
    ...instance,
    check: checkByInstance.get(`${instance.service} ${instance.node} ${instance.id}`),
  }));
  const nodeStates = new Map(listNodes(app).map((node) => [node.name, node.state]));
  const rows = instanceRows(checkedInstances, nodeStates, app.self);
  const { sort = "health" } = params;
  const columns = instanceColumns(timeContext(app));
  const visibleColumns = isNarrowScreen(app) ? columns.filter(({ id }) => id === "node" || id === "check") : columns;
  const autoExpandedRows = rows.filter((row) => row.iconState === "failing").slice(0, MAX_AUTO_EXPANDED_INSTANCES);
  const tableRows = sortRows(rows, columns, sort).flatMap((row) =>
    instanceTableRows(app, row, {
      columns: visibleColumns,
      isAutoExpanded: autoExpandedRows.includes(row),
      instanceCount: rows.length,
    }),
  );
  return [
    breadcrumbs,
    renderHeadline([serviceHeadline(name, checkedInstances, nodeStates)], "name"),
    renderTable(app, {
      id: "instances",
      label: `Instances of ${name}`,
      headers: sortableHeaders(app, visibleColumns, sort, "health"),
      widths: isNarrowScreen(app) ? undefined : columnWidths(rows, columns),
      rows: tableRows,
    }),
    renderServiceTimeline(app, rows),
    renderOtherAgentLinks(app, rows),
  ];
}

/**
 * Returns the table row of an instance, followed by its detail row if it is expanded.
 * @param {App} app
 * @param {InstanceRow} row
 * @param {{columns: import("../tables/columns.js").Column<InstanceRow>[], isAutoExpanded: boolean, instanceCount: number}} options
 * @returns {TableRow[]}
 */
function instanceTableRows(app, row, { columns, isAutoExpanded, instanceCount }) {
  const uiState = (app.uiState.instances ??= {});
  const key = `${row.service} ${row.node} ${row.id}`;
  const isOpen = uiState[key] ?? isAutoExpanded;
  const toggle = () => {
    uiState[key] = !isOpen;
    app.redraw();
  };
  /** @type {Record<string, () => Content>} */
  const cellRenderers = {
    node: () => [
      isNarrowScreen(app) ? [statusIcon(row.iconState), h("span", { class: "sr-only" }, row.label)] : null,
      h("button", { type: "button", class: "expand-toggle", "aria-expanded": String(isOpen), onclick: toggle }, row.name),
      row.isSelf ? h("small", null, " this agent") : null,
    ],
    // An expanded row shows the full check below it, so this cell shows the time instead.
    ...(isOpen && isNarrowScreen(app) && row.since
      ? { check: () => `since ${formatTime(Date.parse(row.since ?? ""), app.now)}` }
      : {}),
    health: () => [statusIcon(row.iconState), h("span", { class: row.severity ? "strong" : null }, row.label)],
  };
  const mainRow = {
    key,
    className: isOpen ? "tall open" : "tall",
    cells: () =>
      columns.map(({ id, text, isNoWrap }) =>
        h("td", { key: id, class: isNoWrap ? "nowrap" : null }, cellRenderers[id]?.() ?? text(row)),
      ),
  };
  const detailRow = {
    key: `${key} more`,
    className: "more",
    cells: () =>
      h(
        "td",
        { colspan: columns.length },
        h("div", { class: "details" }, renderLastHealthCheck(row, app.now), renderInstanceActions(app, row, instanceCount)),
      ),
  };
  return isOpen ? [mainRow, detailRow] : [mainRow];
}

/**
 * Renders the full output of an instance's latest health check, or the reason why the output is unavailable.
 * @param {InstanceRow} row
 * @param {number} now
 */
function renderLastHealthCheck(row, now) {
  const { check } = row;
  if (check?.state !== "answered") {
    if (check || row.checked === false) return h("p", null, `Its last check is not known: ${summariseHealthCheck(row, now)}.`);
    return h("p", null, row.reason ? `Not live: ${row.reason}.` : "Nothing is known of its checks.");
  }
  return h(
    "div",
    null,
    h("pre", { tabindex: 0, role: "group", "aria-label": "Last check" }, formatCheckOutput(check, row.reason)),
    h("p", { class: "muted" }, describeCheckSchedule(check)),
  );
}

/**
 * Renders the maintenance and deregister buttons for a local instance, or a link to the node that owns a remote one.
 * @param {App} app
 * @param {InstanceRow} row
 * @param {number} instanceCount
 */
function renderInstanceActions(app, row, instanceCount) {
  const { service, id, node, health } = row;
  if (!row.isSelf)
    return h("p", null, "It can be changed at its own node, ", h("a", { href: nodeUrl(node) }, shortName(node)), ".");
  const path = `v1/services/${encodeURIComponent(service)}/${encodeURIComponent(id)}`;
  const refreshAfter = (/** @type {Promise<unknown>} */ request) =>
    request.finally(() => {
      app.refreshFeed("services");
      app.refreshFeed("checks");
    });
  const isInMaintenance = health === "maintenance";
  return renderDestructiveButton(app, `deregister ${path}`, {
    openLabel: "Deregister…",
    hint: isInMaintenance
      ? "It is in maintenance: callers that ask Tidings avoid it."
      : "In maintenance, callers that ask Tidings avoid it.",
    title: `Deregister ${service} on ${row.name}?`,
    consequences: [
      instanceCount === 1
        ? `All nodes forget the only instance of ${service} at once.`
        : `All nodes forget 1 of ${formatNumber(instanceCount)} instances at once.`,
      "It comes back if its program registers again.",
      isInMaintenance ? "In maintenance, nobody is sent to it." : "To take it out for a while, use maintenance.",
    ],
    confirmLabel: "Deregister",
    run: () => refreshAfter(app.mutate("DELETE", path)),
    alternative: {
      label: isInMaintenance ? "End maintenance" : "Use maintenance",
      run: () => refreshAfter(app.mutate("PUT", `${path}/maintenance`, isInMaintenance ? "off" : "on")),
    },
  });
}

/**
 * Renders the timeline chart with one row per instance.
 * @param {App} app
 * @param {InstanceRow[]} rows
 */
function renderServiceTimeline(app, rows) {
  const timeWindow = currentTimeWindow(app);
  const nodeByName = new Map(listNodes(app).map((node) => [node.name, node]));
  const chartRows = rows.slice(0, MAX_TIMELINE_INSTANCES).map((row) => {
    const track = buildTrack(timeWindow, [instanceHistory(timeWindow, row, nodeByName.get(row.node))], summariseSingleInstance);
    return {
      name: row.name,
      state: row.iconState,
      severity: row.severity,
      statusText: row.label,
      href: nodeUrl(row.node),
      track,
    };
  });
  const problemTimes = rows.flatMap((row) => (row.severity && row.since ? [Date.parse(row.since)] : []));
  return renderTimelineChart(app, timeWindow, [{ name: app.route.name, rows: chartRows }], {
    problemSince: problemTimes.length ? Math.min(...problemTimes) : null,
  });
}

/**
 * Renders links to the pages of the other agents that run instances of the service, because an instance can be changed only on
 * its own agent.
 * @param {App} app
 * @param {InstanceRow[]} rows
 */
function renderOtherAgentLinks(app, rows) {
  const otherNodes = [
    ...new Set(rows.filter((row) => !row.isSelf && row.iconState !== "unreachable").map((row) => row.node)),
  ].sort();
  if (!otherNodes.length) return null;
  const agentLink = (/** @type {string} */ name) => {
    const api = app.members.get(name)?.api;
    return h(
      "a",
      { key: name, href: api ? `${location.protocol}//${api}/${routeUrl("services", app.route.name)}` : nodeUrl(name) },
      shortName(name),
    );
  };
  const links = otherNodes.slice(0, MAX_PAGE_LINKS).flatMap((name, i) => [i ? ", " : "", agentLink(name)]);
  const omittedCount = otherNodes.length - MAX_PAGE_LINKS;
  return h(
    "footer",
    { class: "muted" },
    "Each agent changes its own instances. For another one, open the page of its node: ",
    links,
    omittedCount > 0 ? ` and ${formatNumber(omittedCount)} more` : "",
  );
}

/** Implements the screen of one service: its instances with their latest checks, and actions for the instances of this agent. */

import { hasDeparted, isDraining, listNodes, outOfServiceLabel } from "../cluster.js";
import { copyButton, nodeUrl, renderHeadline, statusIcon } from "../components.js";
import { renderDestructiveButton } from "../confirmation.js";
import { h } from "../dom.js";
import { formatNumber, formatTime, quoteName, shortName } from "../format.js";
import { memberPageUrl, routeUrl } from "../routes.js";
import { columnWidths, sortRows } from "../tables/columns.js";
import {
  describeCheckSchedule,
  formatCheckOutput,
  instanceColumns,
  instanceRows,
  isInNodeMaintenance,
  maintenanceCommand,
  summariseHealthCheck,
} from "../tables/instance-columns.js";
import { serviceHeadline, withDisplayedSince } from "../tables/service-columns.js";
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
    return [
      breadcrumbs,
      renderHeadline([app.services ? `There is no service named ${quoteName(name)}.` : "Loading services…"], "name"),
    ];
  const checkByInstance = new Map(
    (app.checks ?? []).map((instance) => [`${instance.service} ${instance.node} ${instance.id}`, instance.check]),
  );
  const checkedInstances = instances.map((instance) => ({
    ...instance,
    check: checkByInstance.get(`${instance.service} ${instance.node} ${instance.id}`),
  }));
  const nodeStates = new Map(listNodes(app).map((node) => [node.name, node.state]));
  const rows = instanceRows(withDisplayedSince(checkedInstances, listNodes(app)), nodeStates, app.self);
  const { sort = "health" } = params;
  const columns = instanceColumns(timeContext(app));
  const visibleColumns = isNarrowScreen(app) ? columns.filter(({ id }) => id === "node" || id === "check") : columns;
  const autoExpandedRows = rows.filter((row) => row.iconState === "failing").slice(0, MAX_AUTO_EXPANDED_INSTANCES);
  const tableRows = sortRows(rows, columns, sort).flatMap((row) =>
    instanceTableRows(app, row, {
      columns: visibleColumns,
      // This agent's own instances start expanded, so that their buttons are visible.
      isAutoExpanded: row.isSelf || autoExpandedRows.includes(row),
      instanceCount: instances.filter((instance) => !hasDeparted(instance)).length,
    }),
  );
  return [
    breadcrumbs,
    renderHeadline([serviceHeadline(name, checkedInstances, nodeStates)], "name"),
    renderTable(app, {
      id: "instances",
      label: `Instances of ${quoteName(name)}`,
      headers: sortableHeaders(app, visibleColumns, sort, "health"),
      widths: isNarrowScreen(app) ? undefined : columnWidths(rows, columns),
      rows: tableRows,
    }),
    renderServiceTimeline(app, rows),
    renderRemoteInstanceFooter(app, rows),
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
    const reasonText = row.reason ? `This instance is not live: ${row.reason}. ` : "";
    if (row.checked === false || check?.state === "none") return h("p", null, `${reasonText}This instance has no health check.`);
    const causeText = check ? `, because ${summariseHealthCheck(row, now)}` : "";
    return h("p", null, `${reasonText}The result of the last health check is not available${causeText}.`);
  }
  return h(
    "div",
    null,
    h("pre", { tabindex: 0, role: "group", "aria-label": "Last check" }, formatCheckOutput(check, row.reason)),
    h("p", { class: "muted" }, describeCheckSchedule(check)),
  );
}

/**
 * Renders the maintenance and deregister buttons for a local instance, or instructions for an instance on another node.
 * @param {App} app
 * @param {InstanceRow} row
 * @param {number} instanceCount
 */
function renderInstanceActions(app, row, instanceCount) {
  const { service, id, health } = row;
  if (!row.isSelf) return renderRemoteInstanceHelp(app, row);
  const path = `v1/services/${encodeURIComponent(service)}/${encodeURIComponent(id)}`;
  const refreshAfter = (/** @type {Promise<unknown>} */ request) =>
    request.finally(() => {
      app.refreshFeed("services");
      app.refreshFeed("checks");
    });
  const isInMaintenance = health === "maintenance";
  const maintenance = isInNodeMaintenance(row)
    ? { subject: "This instance's node", endLabel: "End node maintenance", path: "v1/maintenance" }
    : { subject: "This instance", endLabel: isDraining(row) ? "End the drain" : "End maintenance", path: `${path}/maintenance` };
  return renderDestructiveButton(app, `deregister ${path}`, {
    openLabel: "Deregister…",
    hint: isInMaintenance
      ? `${maintenance.subject} is ${outOfServiceLabel([row])}, so lookups of live instances skip it.`
      : "Maintenance takes this instance out of service without deregistering it.",
    title: `Deregister ${quoteName(service)} on ${row.name}?`,
    consequences: [
      instanceCount === 1
        ? "The service's only instance will be removed immediately."
        : `1 of ${formatNumber(instanceCount)} instances will be removed immediately.`,
      "Its program can register it again.",
      isInMaintenance ? "Lookups already skip this instance." : "For a temporary break, use maintenance.",
    ],
    confirmLabel: "Deregister",
    run: () => refreshAfter(app.mutate("DELETE", path)),
    alternative: {
      label: isInMaintenance ? maintenance.endLabel : "Start maintenance",
      run: () => refreshAfter(app.mutate("PUT", maintenance.path, isInMaintenance ? "off" : "on")),
    },
  });
}

/**
 * Renders the ways to change an instance that is registered on another node: a command, and a link to that node's page if a
 * browser can reach it.
 * @param {App} app
 * @param {InstanceRow} row
 */
function renderRemoteInstanceHelp(app, row) {
  const nodeLink = h("a", { href: nodeUrl(row.node) }, shortName(row.node));
  if (app.demo)
    return h(
      "p",
      null,
      "In the demo, ",
      nodeLink,
      ` has no API. Try maintenance on the instance on ${shortName(app.self)}, or make an instance fail under `,
      h("a", { href: "#/nodes" }, "Nodes"),
      ".",
    );
  const member = app.members.get(row.node);
  const pageUrl = memberPageUrl(member);
  const command = maintenanceCommand(row, member);
  // Without `ssh` or `--api`, the command would reach whichever agent has the default API address.
  const needsApiFlag = !command.startsWith("ssh ") && !member?.api;
  return h(
    "div",
    null,
    h(
      "p",
      null,
      "Only the agent on ",
      nodeLink,
      ` can change this instance. To ${row.health === "maintenance" ? "end" : "start"} ${isDraining(row) ? "the drain" : "maintenance"}, run this command`,
      needsApiFlag ? [", adding ", h("code", null, "--api"), " with that agent's API address:"] : ":",
    ),
    h("pre", { tabindex: 0, role: "group", "aria-label": "Maintenance command" }, command),
    h(
      "p",
      { class: "actions" },
      copyButton(app, "Copy the command", command),
      pageUrl
        ? h(
            "a",
            { class: "button", href: `${pageUrl}${routeUrl("services", row.service)}` },
            `Open the page of ${shortName(row.node, 16)}`,
          )
        : null,
    ),
  );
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
 * Renders a footer that explains how to change an instance on another node, if the service has such an instance.
 * @param {App} app
 * @param {InstanceRow[]} rows
 */
function renderRemoteInstanceFooter(app, rows) {
  if (app.demo || rows.every((row) => row.isSelf)) return null;
  return h(
    "footer",
    { class: "muted" },
    "An agent can change only the instances on its own node. For an instance on another node, select its name in the table to see the command to run.",
  );
}

/**
 * Implements the screen of one node: its state, the observations behind that state (such as failed probes), its services and
 * keys, and its timeline.
 */

import { isLiveInMaintenance, listNodes } from "../cluster.js";
import { copyButton, definitionList, renderHeadline } from "../components.js";
import { describeOwnedData, renderDestructiveButton } from "../confirmation.js";
import { renderNodeDemoControls } from "../demo.js";
import { h } from "../dom.js";
import { formatDuration, formatTime, pluralise, quoteName, shortName } from "../format.js";
import { memberPageUrl, routeUrl } from "../routes.js";
import { describeStateAgreement, livenessFactRows } from "../tables/evidence.js";
import { STATE_LABELS } from "../tables/node-columns.js";
import { renderNodeHistory } from "../tables/node-history.js";
import { renderNodeKeys, renderNodeServices } from "../tables/node-resources.js";
import { displayHealth } from "../tables/service-columns.js";
import { summariseSingleInstance } from "../tables/timeline-column.js";
import { renderTimelineChart } from "../timeline-chart.js";
import { buildTrack, currentTimeWindow, instanceHistory, nodeHistory, summariseNodes } from "../timeline.js";

/** @import { ClusterNode } from "../cluster.js" */
/** @import { App } from "../main.js" */

/** The timeline shows at most this many of the node's services. */
const MAX_TIMELINE_SERVICES = 6;

/**
 * Returns the names of the API endpoints to poll for this screen. For a node that the cluster has forgotten, only its history is
 * available.
 * @param {App} app
 */
export const requiredFeeds = (app) => ["history", ...(app.state.snapshot.nodes.has(app.route.name) ? ["evidence", "views"] : [])];

/**
 * Renders the screen of the node named in the URL.
 * @param {App} app
 */
export function render(app) {
  const { name } = app.route;
  const nodes = listNodes(app);
  const node = nodes.find((node) => node.name === name);
  const lastCrumb = node?.zone ? h("a", { href: routeUrl("nodes", "", { find: node.zone }) }, node.zone) : shortName(name);
  const breadcrumbs = h("p", { class: "breadcrumbs" }, h("a", { href: "#/nodes" }, "Nodes"), " / ", lastCrumb);
  if (!node) {
    const explanation = app.history?.length
      ? "The cluster has forgotten this node, either automatically or because someone removed it."
      : `${shortName(app.self)} does not know a node with this name.`;
    return [
      breadcrumbs,
      renderHeadline([`There is no node named ${quoteName(name)}.`], "name"),
      h("p", null, explanation),
      h("footer", { class: "foot" }, renderNodeHistory(app, name)),
    ];
  }
  return [
    breadcrumbs,
    h(
      "div",
      { class: "two-columns" },
      h(
        "div",
        null,
        renderHeadline([nodeHeadline(node)], "name"),
        h("p", null, describeState(app, node, nodes)),
        definitionList(livenessFactRows(app, node, nodes)),
        renderNodeActions(app, node),
        app.demo ? renderNodeDemoControls(app, app.demo, name) : null,
      ),
      h("div", null, renderNodeServices(app, node), renderNodeKeys(app, node)),
    ),
    renderNodeTimeline(app, node),
    h(
      "footer",
      { class: "foot" },
      renderNodeHistory(app, name),
      node.state === "live" || name === app.self ? null : renderRemoveButton(app, node),
    ),
  ];
}

/**
 * Returns the headline of a node's screen, which gives the node's state or the number of writes that it lacks.
 * @param {ClusterNode} node
 */
function nodeHeadline(node) {
  const { name, state, missingWrites, severity } = node;
  if (state === "departed") return `${shortName(name)} has departed.`;
  if (state === "live" && missingWrites)
    return { text: `${shortName(name)} is ${pluralise(missingWrites, "write")} behind.`, severity };
  return {
    text: `${shortName(name)} is ${STATE_LABELS[state]}${isLiveInMaintenance(node) ? ", but in maintenance" : ""}.`,
    severity,
  };
}

/**
 * Returns sentences that say since when the node has been in its state, and which other nodes agree.
 * @param {App} app
 * @param {ClusterNode} node
 * @param {ClusterNode[]} nodes
 */
function describeState(app, node, nodes) {
  const sinceText =
    node.since === null
      ? ""
      : `${isLiveInMaintenance(node) ? "Live" : "In this state"} since ${formatTime(node.since, app.now)} (${formatDuration(app.now - node.since)}).`;
  const reasonText = node.maintenanceReason ? ` (${node.maintenanceReason})` : "";
  return [
    isLiveInMaintenance(node) ? `Maintenance${reasonText} keeps this node's instances out of service.` : "",
    sinceText,
    describeStateAgreement(app, node, nodes),
    node.name === app.self ? "This node serves the page that you are viewing." : "",
  ]
    .filter(Boolean)
    .join(" ");
}

/**
 * Renders the buttons that copy a node's address and open its own page.
 * @param {App} app
 * @param {ClusterNode} node
 */
function renderNodeActions(app, { name, state }) {
  const member = app.members.get(name);
  const pageUrl = name === app.self || state !== "live" ? null : memberPageUrl(member);
  if (!member) return null;
  return h(
    "p",
    { class: "actions" },
    copyButton(app, "Copy address", member.address, true),
    pageUrl ? h("a", { class: "button", href: `${pageUrl}${routeUrl("")}` }, "Open this node's web page") : null,
  );
}

/**
 * Renders the timeline chart of the node and its services.
 * @param {App} app
 * @param {ClusterNode} node
 */
function renderNodeTimeline(app, node) {
  const timeWindow = currentTimeWindow(app);
  const instances = (app.services ?? []).filter((instance) => instance.node === node.name).slice(0, MAX_TIMELINE_SERVICES);
  const nodeStates = new Map([[node.name, node.state]]);
  const serviceRows = instances.map((instance) => {
    const { state, label, severity } = displayHealth(instance, nodeStates);
    return {
      name: instance.service,
      state,
      severity,
      statusText: label,
      href: routeUrl("services", instance.service),
      track: buildTrack(timeWindow, [instanceHistory(timeWindow, instance, node)], summariseSingleInstance),
    };
  });
  const track = buildTrack(timeWindow, [nodeHistory(timeWindow, node)], summariseNodes);
  const rows = [
    { name: shortName(node.name), state: node.state, severity: node.severity, statusText: STATE_LABELS[node.state], track },
  ];
  const problemSince = node.severity && node.since !== null ? node.since : null;
  return renderTimelineChart(
    app,
    timeWindow,
    [{ name: "Node", rows }, ...(serviceRows.length ? [{ name: "Services", rows: serviceRows }] : [])],
    {
      problemSince,
    },
  );
}

/**
 * Renders the button that makes all nodes forget a node that is no longer live.
 * @param {App} app
 * @param {ClusterNode} node
 */
function renderRemoveButton(app, { name }) {
  const keyCount = [...(app.state.snapshot.keys.get(name)?.keys() ?? [])].filter((key) => !key.startsWith("service/")).length;
  const ownedData = describeOwnedData({
    keys: keyCount,
    services: (app.services ?? []).filter((instance) => instance.node === name).length,
  });
  const forgottenInMs = app.members.get(name)?.forgotten_in_ms;
  return renderDestructiveButton(app, `remove ${name}`, {
    isLink: true,
    openLabel: "Remove this node…",
    title: `Remove ${shortName(name)}?`,
    consequences: [
      ownedData ? `The cluster will forget this node and its ${ownedData}.` : "The cluster will forget this node.",
      "If the node is still running, it will rejoin.",
      forgottenInMs === undefined ? "" : `If you do nothing, the node will be forgotten in ${formatDuration(forgottenInMs)}.`,
    ].filter(Boolean),
    confirmLabel: "Remove",
    run: () => app.mutate("DELETE", `v1/members/${encodeURIComponent(name)}`),
  });
}

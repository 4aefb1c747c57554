/**
 * Renders two tables on a node's screen: the node's service instances, and the node's keys. Each instance is shown with the
 * overall health of its service.
 */

import { groupByService } from "../cluster.js";
import { serviceUrl, severityBadge, statusIcon } from "../components.js";
import { h } from "../dom.js";
import { formatDuration, formatKey, formatNumber, formatValuePreview, pluralise, shortName, truncate } from "../format.js";
import { formatExpiry, metadataLookup, refreshMetadata, writtenAt } from "../key-metadata.js";
import { routeUrl } from "../routes.js";
import { compareNaturally } from "./columns.js";
import { displayHealth } from "./service-columns.js";
import { isNarrowScreen, renderTable } from "./table.js";
import { formatTimestamp, timeContext } from "./timestamps.js";

/** @import { ClusterNode } from "../cluster.js" */
/** @import { App } from "../main.js" */

/** Each table shows at most this many rows. */
const MAX_ROWS = 8;

/**
 * Renders a column header, aligned to the right for a numeric column.
 * @param {string} title
 * @param {boolean} [isNumber]
 */
const headerCell = (title, isNumber) => h("th", { scope: "col", class: isNumber ? "number" : null }, title);

/**
 * Renders the table of the service instances on a node.
 * @param {App} app
 * @param {ClusterNode} node
 */
export function renderNodeServices(app, node) {
  const instances = (app.services ?? []).filter((instance) => instance.node === node.name);
  if (!instances.length) return null;
  const serviceByName = new Map(groupByService(app.services ?? []).map((service) => [service.name, service]));
  const nodeStates = new Map([[node.name, node.state]]);
  const isNodeDown = node.state !== "live";
  const referenceTimes = timeContext(app);
  const rows = instances.slice(0, MAX_ROWS).map((instance) => {
    const { state, label, severity } = displayHealth(instance, nodeStates);
    const service = serviceByName.get(instance.service);
    const lastKnownHealth = displayHealth({ ...instance, doubtful: false }, new Map()).label;
    const since = formatTimestamp(instance.since, referenceTimes);
    const liveBadge =
      service &&
      severityBadge(service.severity, `${formatNumber(service.liveCount)} of ${formatNumber(service.instances.length)} live`);
    const cells = [
      h("td", null, h("a", { class: "name", href: serviceUrl(instance.service) }, instance.service), ` :${instance.port}`),
      h("td", null, statusIcon(state), h("span", { class: severity && !isNodeDown ? "strong" : null }, label)),
      isNarrowScreen(app) ? null : h("td", null, isNodeDown ? lastKnownHealth : since),
      h("td", null, liveBadge),
    ];
    return { key: `${instance.service} ${instance.id}`, cells: () => cells };
  });
  const headers = [
    headerCell("Service"),
    headerCell("Health"),
    ...(isNarrowScreen(app) ? [] : [headerCell(isNodeDown ? "Last known health" : "Since")]),
    headerCell("All instances"),
  ];
  return [
    renderTable(app, { id: "own-services", label: `Services on ${node.name}`, headers, rows }),
    instances.length > MAX_ROWS
      ? h(
          "p",
          { class: "muted" },
          h("a", { href: routeUrl("services", "", { find: node.name }) }, `All ${formatNumber(instances.length)} services`),
        )
      : null,
  ];
}

/**
 * Renders the table of a node's keys.
 * @param {App} app
 * @param {ClusterNode} node
 */
export function renderNodeKeys(app, node) {
  const entries = [...(app.state.snapshot.keys.get(node.name)?.values() ?? [])].sort((a, b) => compareNaturally(a.key, b.key));
  // The keys of service instances are omitted, because the table of services already shows them.
  const userKeys = entries.filter(({ key }) => !key.startsWith("service/"));
  const shownEntries = userKeys.slice(0, MAX_ROWS);
  const lookUpMetadata = metadataLookup(app);
  const referenceTimes = timeContext(app);
  refreshMetadata(app, shownEntries);
  const forgottenInMs = app.members.get(node.name)?.forgotten_in_ms;
  const rows = shownEntries.map((entry) => ({
    key: entry.key,
    cells: () => [
      h(
        "td",
        null,
        h(
          "a",
          { class: "name", href: routeUrl("keys", "", { find: `${node.name} ${entry.key}` }) },
          truncate(formatKey(entry.key), 40),
        ),
      ),
      h("td", null, entry.isBinary ? "(binary)" : formatValuePreview(entry.text, 40)),
      isNarrowScreen(app) ? null : h("td", { class: "number" }, formatNumber(entry.version)),
      h(
        "td",
        { class: "number" },
        [
          lookUpMetadata(entry) || entry.writtenAt
            ? formatTimestamp(writtenAt(entry, lookUpMetadata(entry)), referenceTimes)
            : "",
          formatExpiry(lookUpMetadata(entry), app.now),
        ]
          .filter(Boolean)
          .join(", "),
      ),
    ],
  }));
  const headers = [
    headerCell("Key"),
    headerCell("Value"),
    ...(isNarrowScreen(app) ? [] : [headerCell("Version", true)]),
    headerCell("Written", true),
  ];
  return [
    shownEntries.length ? renderTable(app, { id: "own-keys", label: `Keys of ${node.name}`, headers, rows }) : null,
    userKeys.length > MAX_ROWS
      ? h(
          "p",
          { class: "muted" },
          h("a", { href: routeUrl("keys", "", { find: node.name }) }, `All ${pluralise(userKeys.length, "key")}`),
        )
      : null,
    !entries.length
      ? h("p", { class: "muted" }, `${shortName(node.name)} has no keys.`)
      : forgottenInMs === undefined
        ? null
        : h(
            "p",
            { class: "muted" },
            `In ${formatDuration(forgottenInMs)}, the cluster will forget ${shortName(node.name)} and delete its keys.`,
          ),
  ];
}

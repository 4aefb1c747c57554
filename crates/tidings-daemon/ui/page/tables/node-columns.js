/** Defines the rows, columns and headline of the table of nodes. */

import { describeNodesInMaintenance, groupBy, isLiveInMaintenance, listNodes } from "../cluster.js";
import { formatList, formatNumber, formatRoughDuration, formatTime, pluralise, shortName } from "../format.js";

/** @import { ClusterNode, Severity } from "../cluster.js" */
/** @import { Evidence } from "../facts.js" */
/** @import { App } from "../main.js" */

/**
 * @typedef NodeRowDetails The fields that a table row adds to a node.
 * @property {number | null} contactAgeMs the time since the last contact
 * @property {string[]} services
 * @property {string} address
 * @property {string} release
 * @property {boolean} isSelf
 * @property {number} nameIndex the node's index among all nodes sorted by name
 *
 * @typedef {ClusterNode & NodeRowDetails} NodeRow
 * @typedef {import("./columns.js").Column<NodeRow>} NodeColumn
 */

/** Maps each node state to the word used for it on the page and in URLs. */
export const STATE_LABELS = { live: "live", suspected: "suspected", unreachable: "unreachable", departed: "departed" };

/**
 * Returns one row per node, sorted by name.
 * @param {App} app
 * @returns {NodeRow[]}
 */
export function nodeRows(app) {
  /** @type {Map<string, Set<string>>} */
  const servicesByNode = new Map();
  for (const { node, service } of app.services ?? [])
    servicesByNode.set(node, (servicesByNode.get(node) ?? new Set()).add(service));
  return listNodes(app).map((node, nameIndex) => {
    const member = app.members.get(node.name);
    return {
      ...node,
      contactAgeMs: msSinceContact(app, node),
      services: [...(servicesByNode.get(node.name) ?? [])].sort(),
      address: member?.address ?? "",
      release: member?.release ?? "",
      isSelf: node.name === app.self,
      nameIndex,
    };
  });
}

/**
 * Returns the time since the last contact with a node. For a live node, this is the value that the agent last reported. The time
 * since that report is not added, because there may have been another contact.
 * @param {App} app
 * @param {ClusterNode} node
 */
export function msSinceContact({ members, evidence, now, self }, { name, state }) {
  if (name === self) return 0;
  const member = members.get(name);
  const reportedMs = member?.last_contact_ms ?? evidence.get(name)?.quiet_ms;
  if (reportedMs === undefined || state === "departed") return null;
  return state === "live" || member?.lastContactAt === undefined ? reportedMs : now - member.lastContactAt;
}

/**
 * Returns the columns of the table of nodes.
 * @type {(now: number) => import("./columns.js").Column<NodeRow>[]}
 */
export const nodeColumns = (now) => [
  {
    id: "name",
    title: "Name",
    text: (row) => `${row.name}${row.isSelf ? " this agent" : ""}`,
    sortValue: (row) => row.name,
    searchText: (row) => `${row.name}\n${row.zone}`,
  },
  {
    id: "state",
    title: "State",
    text: (row) => `    ${STATE_LABELS[row.state]}`,
    searchText: (row) => `${STATE_LABELS[row.state]}${isLiveInMaintenance(row) ? " in maintenance" : ""}`,
    sortValue: (row) => ["unreachable", "suspected", "live", "departed"].indexOf(row.state),
    widthChars: 16,
    isNoWrap: true,
  },
  {
    id: "since",
    title: "Since",
    text: (row) => (row.since === null ? "" : formatTime(row.since, now)),
    sortValue: (row) => row.since,
    widthChars: 14,
    isNoWrap: true,
  },
  {
    id: "contact",
    title: "Last contact",
    text: (row) => (row.contactAgeMs === null ? "" : row.isSelf ? "now" : `${formatRoughDuration(row.contactAgeMs)} ago`),
    sortValue: (row) => row.contactAgeMs,
    widthChars: 13,
    isNoWrap: true,
  },
  { id: "services", title: "Services", text: (row) => row.services.join(", ") },
  { id: "address", title: "Address", text: (row) => row.address, isNoWrap: true },
  { id: "release", title: "Release", text: (row) => row.release },
];

/**
 * This column shows the zone in tables that are not grouped by zone.
 * @type {import("./columns.js").Column<NodeRow>}
 */
export const zoneColumn = { id: "zone", title: "Zone", text: (row) => row.zone };

/**
 * Returns the one or two sentences of the headline above the table.
 * @param {ClusterNode[]} nodes
 * @returns {(string | {text: string, severity: Severity})[]}
 */
export function nodesHeadline(nodes) {
  const presentNodes = nodes.filter((node) => node.state !== "departed");
  const unreachableNodes = presentNodes.filter((node) => node.state === "unreachable");
  const suspectedNodes = presentNodes.filter((node) => node.state === "suspected");
  const [affectedNodes, state, severity] = unreachableNodes.length
    ? [unreachableNodes, "unreachable", "alarm"]
    : [suspectedNodes, "suspected", "warn"];
  if (!affectedNodes.length) {
    if (presentNodes.length === 1) return ["This cluster has only one node.", ...describeNodesInMaintenance(nodes)];
    return [
      presentNodes.length === 2 ? "Both nodes are live." : `All ${formatNumber(presentNodes.length)} nodes are live.`,
      ...describeNodesInMaintenance(nodes),
    ];
  }
  const text =
    affectedNodes.length === 1
      ? `${shortName(affectedNodes[0].name)} is ${state}.`
      : `${formatNumber(affectedNodes.length)} of ${pluralise(presentNodes.length, "node")} are ${state}.`;
  return [
    { text, severity: /** @type {Severity} */ (severity) },
    ...describeFailureScope(presentNodes, affectedNodes, unreachableNodes.length ? suspectedNodes : []),
  ];
}

/**
 * Returns a sentence that names the zone with most of the failed nodes. If there is no such zone, the sentence describes the
 * other nodes.
 * @param {ClusterNode[]} presentNodes
 * @param {ClusterNode[]} affectedNodes
 * @param {ClusterNode[]} suspectedNodes
 */
function describeFailureScope(presentNodes, affectedNodes, suspectedNodes) {
  const [[zone, affectedInZone]] = groupBy(affectedNodes, (node) => node.zone).sort((a, b) => b[1].length - a[1].length);
  const zoneSize = presentNodes.filter((node) => node.zone === zone).length;
  if (zone && affectedNodes.length > 1 && zoneSize < presentNodes.length) {
    if (affectedInZone.length === affectedNodes.length)
      return [affectedInZone.length === zoneSize ? `That is every node in ${zone}.` : `They are all in ${zone}.`];
    if (affectedInZone.length * 2 > affectedNodes.length)
      return [`${formatNumber(affectedInZone.length)} of them are in ${zone}.`];
  }
  if (suspectedNodes.length)
    return [
      suspectedNodes.length === 1
        ? `${shortName(suspectedNodes[0].name)} is suspected.`
        : `${formatNumber(suspectedNodes.length)} more are suspected.`,
    ];
  const otherCount = presentNodes.length - affectedNodes.length;
  return otherCount
    ? [
        otherCount === 1
          ? "The other node is live."
          : `The other ${formatNumber(otherCount)} ${affectedNodes.length === 1 ? "nodes " : ""}are live.`,
      ]
    : [];
}

/**
 * Describes the last contact with a node, and which nodes have had their probes of it fail since then.
 * @param {number | null} contactAgeMs
 * @param {Evidence | undefined} evidence
 */
export function describeFailedProbes(contactAgeMs, evidence) {
  const contactText = contactAgeMs === null ? "" : `Last contact ${formatRoughDuration(contactAgeMs)} ago.`;
  const accusers = evidence?.accusers ?? [];
  if (!accusers.length) return contactText;
  const failedProbes = accusers.reduce((sum, { failed }) => sum + failed, 0);
  const verb = accusers.length === 1 ? "has" : "have";
  const timesText = failedProbes === 1 ? "once" : `${formatNumber(failedProbes)} times`;
  return `${contactText} Since then, ${formatList(accusers.map((accuser) => shortName(accuser.name)))} ${verb} probed the node ${timesText} without a reply.`.trim();
}

/** Builds the model that all screens share: nodes, zones and services, each with the severity of its problems. */

import { formatNumber, shortName, truncate } from "./format.js";
import { versionsBehindByNode } from "./views.js";

/** @import { Instance } from "./endpoints.js" */
/** @import { ClusterKnowledge } from "./facts.js" */

/**
 * @typedef {"alarm" | "warn" | ""} Severity The severity of a problem. The empty string means that there is none.
 * @typedef {"live" | "suspected" | "unreachable" | "departed"} DisplayState
 *
 * @typedef ClusterNode A node as the screens show it.
 * @property {string} name
 * @property {DisplayState} state
 * @property {string} zone empty if the node has no zone
 * @property {number | null} since when the node entered its state; `null` if unknown
 * @property {number} missingWrites how many writes the node lacks that should have reached it
 * @property {boolean} isCatchingUp whether the node lacks writes because it has only just become live, which is not a problem
 * @property {string} [maintenanceReason] present, but possibly empty, while the node is in maintenance
 * @property {Severity} severity
 *
 * @typedef Zone A zone with its nodes.
 * @property {string} name empty for the nodes without a zone
 * @property {ClusterNode[]} nodes excludes departed nodes
 * @property {number} liveCount
 * @property {Severity} severity
 *
 * @typedef Service A service with its instances.
 * @property {string} name
 * @property {Instance[]} instances excludes those of departed nodes
 * @property {Instance[]} listedInstances includes those of departed nodes
 * @property {number} liveCount
 * @property {boolean} isChecked whether any instance has a health check
 * @property {Severity} severity
 */

/** A node that has just become live may lack writes for this long without counting as behind. */
export const CATCH_UP_GRACE_MS = 30_000;
/** A node has this key while it is in maintenance. The value is the reason, which may be empty. */
const NODE_MAINTENANCE_KEY = "service/_maintenance";
const MAX_REASON_CHARS = 300;
/** Nodes gossip this text as the `reason` of a drained instance, whose health is `maintenance`. */
const DRAINED_REASON = "it was drained";
/** The `reason` of every instance on a departed node, whatever its health. */
const DEPARTED_REASON = "its node has departed";
/** Stands in for the `reason` of a period that may have been either a drain or maintenance. */
export const UNRECORDED_REASON = "the reason was not recorded";
const SEVERITY_ORDER = ["alarm", "warn", ""];
const { compare } = new Intl.Collator("en", { numeric: true });

/**
 * Groups items by the key that `getKey` returns, preserving their order.
 * @template T
 * @param {T[]} items
 * @param {(item: T) => string} getKey
 * @returns {[string, T[]][]}
 */
export function groupBy(items, getKey) {
  /** @type {Map<string, T[]>} */
  const groups = new Map();
  for (const item of items) {
    const group = groups.get(getKey(item));
    if (group) group.push(item);
    else groups.set(getKey(item), [item]);
  }
  return [...groups];
}

/**
 * Compares two items so that the more severe one sorts first.
 * @param {{severity: Severity}} a
 * @param {{severity: Severity}} b
 */
export const compareBySeverity = (a, b) => SEVERITY_ORDER.indexOf(a.severity) - SEVERITY_ORDER.indexOf(b.severity);

/**
 * Compares two items by name in natural order, so that api-2 sorts before api-10.
 * @param {{name: string}} a
 * @param {{name: string}} b
 */
export const compareByName = (a, b) => compare(a.name, b.name);

/**
 * Returns the highest severity among `items`.
 * @param {{severity: Severity}[]} items
 * @returns {Severity}
 */
export const worstSeverity = (items) => [...items].sort(compareBySeverity)[0]?.severity ?? "";

/**
 * Returns when a node entered its current state, or `null` if that is unknown.
 * @param {Pick<ClusterKnowledge, "members">} knowledge
 * @param {{name: string, since: number | null}} node
 * @returns {number | null}
 */
function stateEnteredAt({ members }, node) {
  const member = members.get(node.name);
  const timestamp = Date.parse(member?.suspected_since ?? member?.since ?? "");
  return Number.isNaN(timestamp) ? node.since : timestamp;
}

/**
 * Caches the node list for the current frame, because several components need it and sorting a thousand names is slow.
 * @type {WeakMap<ClusterKnowledge, {now: number, nodes: ClusterNode[]}>}
 */
const nodeCache = new WeakMap();

/**
 * Returns all nodes sorted by name, including departed ones.
 * @param {ClusterKnowledge} knowledge
 * @returns {ClusterNode[]}
 */
export function listNodes(knowledge) {
  const cached = nodeCache.get(knowledge);
  if (cached?.now === knowledge.now) return cached.nodes;
  const nodes = buildNodes(knowledge);
  nodeCache.set(knowledge, { now: knowledge.now, nodes });
  return nodes;
}

/**
 * Builds the sorted list of nodes from the event stream, the member list, and each node's report of the writes that it lacks.
 * @param {ClusterKnowledge} knowledge
 * @returns {ClusterNode[]}
 */
function buildNodes(knowledge) {
  const { state, members, services, self, views } = knowledge;
  const versionsBehind = versionsBehindByNode(views, state);
  // Agents that do not report the zones of members still report them on service instances.
  const zoneByNode = new Map((services ?? []).map((instance) => [instance.node, instance.zone]));
  const nodes = [...state.snapshot.nodes.values()].map((node) => {
    const member = members.get(node.name);
    const isSuspected =
      node.state === "live" && node.name !== self && member?.state !== "unreachable" && member?.answers === false;
    const since = stateEnteredAt(knowledge, node);
    const missingWrites = node.state === "live" ? (versionsBehind.get(node.name) ?? 0) : 0;
    const isCatchingUp = missingWrites > 0 && since !== null && knowledge.now - since < CATCH_UP_GRACE_MS;
    const displayState = /** @type {DisplayState} */ (isSuspected ? "suspected" : node.state);
    const maintenanceKey = state.snapshot.keys.get(node.name)?.get(NODE_MAINTENANCE_KEY);
    /** @type {Severity} */
    let severity = "";
    if (displayState === "unreachable") severity = "alarm";
    else if (displayState === "suspected" || (missingWrites && !isCatchingUp)) severity = "warn";
    return {
      name: node.name,
      state: displayState,
      zone: member?.zone ?? zoneByNode.get(node.name) ?? "",
      since,
      missingWrites: isCatchingUp ? 0 : missingWrites,
      isCatchingUp,
      maintenanceReason: maintenanceKey && truncate(maintenanceKey.text, MAX_REASON_CHARS),
      severity,
    };
  });
  return nodes.sort(compareByName);
}

/**
 * Groups the nodes that have not departed by zone, and sorts the zones by name.
 * @param {ClusterNode[]} nodes
 * @returns {Zone[]}
 */
export function groupByZone(nodes) {
  const presentNodes = nodes.filter((node) => node.state !== "departed");
  return groupBy(presentNodes, (node) => node.zone)
    .map(([name, zoneNodes]) => ({
      name,
      nodes: zoneNodes,
      liveCount: zoneNodes.filter((node) => node.state !== "unreachable").length,
      severity: worstSeverity(zoneNodes),
    }))
    .sort(compareByName);
}

/**
 * Returns whether an instance's node has departed. The agent lists such an instance until it forgets the node.
 * @param {{reason?: string}} instance
 */
export const hasDeparted = ({ reason }) => reason === DEPARTED_REASON;

/**
 * Builds a service from all its listed instances. An instance that is in maintenance or has departed does not raise the severity,
 * because it was taken out on purpose. It is an alarm, however, if all instances have departed.
 * @param {string} name
 * @param {Instance[]} listedInstances
 * @returns {Service}
 */
export function buildService(name, listedInstances) {
  const instances = listedInstances.filter((instance) => !hasDeparted(instance));
  const liveCount = instances.filter((instance) => instance.live).length;
  const hasProblem = !instances.length || instances.some((instance) => !instance.live && instance.health !== "maintenance");
  return {
    name,
    instances,
    listedInstances,
    liveCount,
    isChecked: instances.some((instance) => instance.checked !== false),
    severity: !hasProblem ? "" : liveCount ? "warn" : "alarm",
  };
}

/**
 * Groups instances by service, and sorts the services by severity and then by name.
 * @param {Instance[]} instances
 * @returns {Service[]}
 */
export function groupByService(instances) {
  return groupBy(instances, (instance) => instance.service)
    .map(([name, listedInstances]) => buildService(name, listedInstances))
    .sort((a, b) => compareBySeverity(a, b) || compareByName(a, b));
}

/**
 * Returns whether an instance is draining, or whether a change starts a drain.
 * @param {{health?: string, reason?: string}} instance
 */
export const isDraining = ({ health, reason }) => health === "maintenance" && reason === DRAINED_REASON;

/**
 * Returns the most specific label that fits all of `instances`, whose health must be `maintenance`.
 * @param {{reason?: string}[]} instances
 * @returns {"draining" | "in maintenance" | "out of service"}
 */
export function outOfServiceLabel(instances) {
  if (instances.every(({ reason }) => reason !== DRAINED_REASON && reason !== UNRECORDED_REASON)) return "in maintenance";
  return instances.every(({ reason }) => reason === DRAINED_REASON) ? "draining" : "out of service";
}

/**
 * Returns whether a node is live and in maintenance. For any other node, the page cannot know whether that still holds.
 * @param {ClusterNode} node
 */
export const isLiveInMaintenance = (node) => node.state === "live" && node.maintenanceReason !== undefined;

/**
 * Returns one sentence about the nodes that are in maintenance, or no sentence if there are none.
 * @param {ClusterNode[]} nodes
 * @returns {string[]}
 */
export function describeNodesInMaintenance(nodes) {
  const names = nodes.filter(isLiveInMaintenance).map((node) => shortName(node.name));
  if (!names.length) return [];
  return [`${names.length === 1 ? `${names[0]} is` : `${formatNumber(names.length)} nodes are`} in maintenance.`];
}

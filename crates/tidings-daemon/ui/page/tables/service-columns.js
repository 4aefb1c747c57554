/** Defines the rows, columns, filters and headlines of the service screens. */

import { buildService, groupBy, groupByService, outOfServiceLabel } from "../cluster.js";
import { formatList, formatNumber, pluralise, quoteName, shortName, truncate } from "../format.js";
import { compareNaturally } from "./columns.js";
import { formatTimestamp } from "./timestamps.js";

/** @import { Service, Severity } from "../cluster.js" */
/** @import { Instance } from "../endpoints.js" */

/**
 * @typedef {Service & {problems: string, zones: string[], tags: string[], lastChangeAt: number | null}} ServiceRow
 */

/** The table shows at most this many characters of failure reasons. */
const MAX_REASON_CHARS = 80;
/** Maps the result of a health check to its label. An instance without a health check is never labelled as passing. */
const HEALTH_LABELS = { passing: "passing", failing: "failing", unchecked: "no check" };

/**
 * Returns the health to display for an instance. If the instance's node is not live, the node's state overrides the last health
 * check result.
 * @param {Instance} instance
 * @param {Map<string, string>} nodeStates states by node name
 * @returns {{state: string, label: string, severity: Severity}}
 */
export function displayHealth(instance, nodeStates) {
  const nodeState = nodeStates.get(instance.node) ?? "live";
  if (nodeState === "unreachable") return { state: "unreachable", label: "node unreachable", severity: "alarm" };
  if (nodeState === "suspected") return { state: "suspected", label: "node suspected", severity: "warn" };
  if (nodeState === "departed") return { state: "departed", label: "node departed", severity: "" };
  if (instance.doubtful) return { state: "unknown", label: "doubtful (health uncertain)", severity: "warn" };
  const state = instance.health === "passing" && instance.checked === false ? "unchecked" : instance.health;
  return {
    state,
    label: state === "maintenance" ? outOfServiceLabel([instance]) : HEALTH_LABELS[state],
    severity: state === "failing" ? "warn" : "",
  };
}

/**
 * Returns the instances with `since` set to the start of the health that `displayHealth` shows. The API's `since` refers only to
 * the result of the health check.
 * @param {Instance[]} instances
 * @param {import("../cluster.js").ClusterNode[]} nodes
 * @returns {Instance[]}
 */
export function withDisplayedSince(instances, nodes) {
  const outageStarts = new Map(nodes.filter((node) => node.state !== "live").map((node) => [node.name, node.since]));
  return instances.map((instance) => {
    if (!outageStarts.has(instance.node) && !instance.doubtful) return instance;
    const outageStart = outageStarts.get(instance.node);
    return { ...instance, since: outageStart ? new Date(outageStart).toISOString() : undefined, healthSince: instance.since };
  });
}

/**
 * Returns one row per service, sorted by severity and then by name.
 * @param {Instance[]} instances
 * @param {Map<string, string>} nodeStates states by node name
 * @returns {ServiceRow[]}
 */
export function serviceRows(instances, nodeStates) {
  return groupByService(instances).map((service) => {
    const changeTimes = service.listedInstances
      .map((instance) => Date.parse(instance.since ?? ""))
      .filter((at) => !Number.isNaN(at));
    return {
      ...service,
      problems: describeProblems(service.instances.length ? service.instances : service.listedInstances, nodeStates),
      zones: distinctSorted(service.instances.map((instance) => instance.zone ?? "")),
      tags: distinctSorted(service.instances.flatMap((instance) => formatTags(instance))),
      lastChangeAt: changeTimes.length ? Math.max(...changeTimes) : null,
    };
  });
}

/**
 * Returns an instance's tags as `key=value` strings.
 * @param {Instance} instance
 */
export const formatTags = ({ tags }) => Object.entries(tags ?? {}).map(([key, value]) => `${key}=${value}`);

/**
 * Returns the distinct non-empty values in natural order.
 * @param {string[]} values
 */
const distinctSorted = (values) => [...new Set(values.filter(Boolean))].sort(compareNaturally);

/**
 * Summarises the problems of a service's instances, such as failing health checks, unreachable nodes or unknown health.
 * @param {Instance[]} instances
 * @param {Map<string, string>} nodeStates
 */
export function describeProblems(instances, nodeStates) {
  const instancesInState = (/** @type {string} */ state) =>
    instances.filter((instance) => displayHealth(instance, nodeStates).state === state);
  const nodePhrases = (/** @type {string} */ state, /** @type {string} */ label) => {
    const nodeCount = new Set(instancesInState(state).map((instance) => instance.node)).size;
    return nodeCount ? [`${pluralise(nodeCount, "node")} ${label}`] : [];
  };
  const failingInstances = instancesInState("failing");
  const inMaintenance = instancesInState("maintenance");
  const unchecked = instancesInState("unchecked");
  const reasons = distinctSorted(failingInstances.map((instance) => instance.reason ?? ""));
  const failingPhrases = failingInstances.length
    ? [
        `${formatNumber(failingInstances.length)} failing${reasons.length ? `: ${truncate(formatList(reasons, 2), MAX_REASON_CHARS)}` : ""}`,
      ]
    : [];
  const unknownHealthInstances = instancesInState("unknown");
  const unknownHealthPhrases = unknownHealthInstances.length
    ? [
        `${formatNumber(unknownHealthInstances.length)} doubtful (health uncertain): ${truncate(unknownHealthInstances[0].reason ?? "", MAX_REASON_CHARS)}`,
      ]
    : [];
  const maintenancePhrases = groupBy(inMaintenance, (instance) => outOfServiceLabel([instance])).map(
    ([label, group]) => `${formatNumber(group.length)} ${label}`,
  );
  const uncheckedPhrases = unchecked.length
    ? [unchecked.length === instances.length ? "no check" : `${formatNumber(unchecked.length)} without a check`]
    : [];
  return [
    ...nodePhrases("unreachable", "unreachable"),
    ...nodePhrases("suspected", "suspected"),
    ...failingPhrases,
    ...unknownHealthPhrases,
    ...nodePhrases("departed", "departed"),
    ...maintenancePhrases,
    ...uncheckedPhrases,
  ].join(", ");
}

/**
 * Formats how many of a service's instances are live. If all are, but none has a health check, it shows only their number,
 * because their health is unknown.
 * @param {Service} row
 */
export function formatLiveCount({ instances, liveCount, isChecked }) {
  if (!isChecked && liveCount === instances.length) return pluralise(instances.length, "instance");
  return `${formatNumber(liveCount)} of ${formatNumber(instances.length)} live`;
}

/**
 * Joins names, omitting their common prefix from all but the first: "eu-1a, b, c".
 * @param {string[]} names
 */
export function abbreviateCommonPrefix(names) {
  const [first = "", ...otherNames] = names;
  let prefixLength = first.length;
  for (const name of otherNames) while (!name.startsWith(first.slice(0, prefixLength))) prefixLength--;
  // The prefix must not end inside a word or a number.
  const charClass = (/** @type {string} */ char) => (/\d/.test(char) ? "digit" : /\p{L}/u.test(char) ? "letter" : char);
  const splitsWord = (/** @type {string} */ name) =>
    name.length > prefixLength && charClass(name[prefixLength]) === charClass(name[prefixLength - 1]);
  while (prefixLength > 0 && names.some(splitsWord)) prefixLength--;
  return [first, ...otherNames.map((name) => name.slice(prefixLength) || name)].join(", ");
}

/**
 * Returns the columns of the table of services.
 * @type {(changeTimes: import("./timestamps.js").TimeContext) => import("./columns.js").Column<ServiceRow>[]}
 */
export const serviceColumns = (timeContext) => [
  { id: "service", title: "Service", text: (row) => `     ${row.name}`, sortValue: (row) => row.name },
  { id: "health", title: "Live", text: formatLiveCount, sortValue: (row) => ["alarm", "warn", ""].indexOf(row.severity) },
  { id: "why", title: "Problems", text: (row) => row.problems },
  { id: "zones", title: "Zones", text: (row) => abbreviateCommonPrefix(row.zones), searchText: (row) => row.zones.join(" ") },
  {
    id: "tags",
    title: "Tags",
    text: (row) => formatList(row.tags, 3),
    searchText: (row) => [...row.tags, ...row.instances.map((instance) => instance.node)].join(" "),
  },
  {
    id: "changed",
    title: "Last change",
    text: (row) => formatTimestamp(row.lastChangeAt, timeContext),
    sortValue: (row) => row.lastChangeAt,
  },
];

/**
 * Each filter consists of its value in the URL, its button label, and its predicate.
 * @type {[string, string, (row: ServiceRow) => boolean][]}
 */
export const SERVICE_FILTERS = [
  ["partly", "Not all live", (row) => !row.liveCount || row.liveCount < row.instances.length],
  ["failing", "Failing", (row) => row.instances.some((instance) => instance.health === "failing")],
  ["maintenance", "Maintenance or drain", (row) => row.instances.some((instance) => instance.health === "maintenance")],
  ["unchecked", "No check", (row) => row.instances.some((instance) => instance.checked === false)],
];

/**
 * Returns "Both" for a count of two, and otherwise a phrase such as "All 5".
 * @param {number} count
 */
const formatBothOrAll = (count) => (count === 2 ? "Both" : `All ${formatNumber(count)}`);

/**
 * Returns the headline of the Services screen.
 * @param {ServiceRow[]} rows
 * @returns {(string | {text: string, severity: Severity})[]}
 */
export function servicesHeadline(rows) {
  const downServices = rows.filter((row) => row.severity === "alarm");
  const degradedServices = rows.filter((row) => row.severity === "warn");
  const instances = rows.flatMap((row) => row.instances);
  if (downServices.length) {
    const text =
      downServices.length === 1
        ? `Service ${quoteName(downServices[0].name)} has no live instance.`
        : `${formatNumber(downServices.length)} services have no live instance.`;
    const degradedText =
      degradedServices.length === 1
        ? `Service ${quoteName(degradedServices[0].name)} is only partly live.`
        : `${formatNumber(degradedServices.length)} other services are only partly live.`;
    return [{ text, severity: "alarm" }, ...(degradedServices.length ? [degradedText] : [])];
  }
  if (degradedServices.length) {
    const [{ name, liveCount, instances: serviceInstances }] = degradedServices;
    const text =
      degradedServices.length === 1
        ? `${formatNumber(liveCount)} of ${formatNumber(serviceInstances.length)} instances of ${quoteName(name)} ${liveCount === 1 ? "is" : "are"} live.`
        : `${formatNumber(degradedServices.length)} of ${pluralise(rows.length, "service")} are only partly live.`;
    return [{ text, severity: "warn" }];
  }
  const liveCount = instances.filter((instance) => instance.live).length;
  if (liveCount < instances.length)
    return [
      `${formatNumber(liveCount)} of ${pluralise(instances.length, "instance")} ${liveCount === 1 ? "is" : "are"} live.`,
      `${formatNumber(instances.length - liveCount)} ${instances.length - liveCount === 1 ? "is" : "are"} ${outOfServiceLabel(instances.filter((instance) => !instance.live))}.`,
    ];
  return [
    instances.length === 1
      ? `Service ${quoteName(rows[0].name)} is live.`
      : `${formatBothOrAll(instances.length)} instances are live.`,
  ];
}

/**
 * Returns the headline of the screen of one service.
 * @param {string} name
 * @param {Instance[]} listedInstances
 * @param {Map<string, string>} nodeStates
 * @returns {{text: string, severity: Severity}}
 */
export function serviceHeadline(name, listedInstances, nodeStates) {
  const { instances, liveCount, severity } = buildService(name, listedInstances);
  const countInState = (/** @type {string} */ state) =>
    instances.filter((instance) => displayHealth(instance, nodeStates).state === state).length;
  if (severity === "alarm") return { text: `Service ${quoteName(name)} has no live instance.`, severity };
  const failingCount = countInState("failing");
  if (failingCount && failingCount === instances.length - liveCount)
    return {
      text: `${formatNumber(failingCount)} of ${formatNumber(instances.length)} instances of ${quoteName(name)} ${failingCount === 1 ? "is" : "are"} failing.`,
      severity,
    };
  if (severity)
    return {
      text: `${formatNumber(liveCount)} of ${formatNumber(instances.length)} instances of ${quoteName(name)} ${liveCount === 1 ? "is" : "are"} live.`,
      severity,
    };
  if (countInState("unchecked") === instances.length)
    return { text: `Service ${quoteName(name)} has ${pluralise(instances.length, "instance")} and no health check.`, severity };
  if (liveCount < instances.length)
    return {
      text: `${formatNumber(liveCount)} of ${formatNumber(instances.length)} instances of ${quoteName(name)} ${liveCount === 1 ? "is" : "are"} live. The rest are ${outOfServiceLabel(instances.filter((instance) => !instance.live))}.`,
      severity,
    };
  if (instances.length === 1) return { text: `Service ${quoteName(name)} is live on ${shortName(instances[0].node)}.`, severity };
  return {
    text: `${formatBothOrAll(instances.length)} instances of ${quoteName(name)} ${countInState("unchecked") ? "are live" : "are passing"}.`,
    severity,
  };
}

/** Defines the rows and columns of the table of a service's instances, and formats the results of their latest health checks. */

import { compareBySeverity } from "../cluster.js";
import { formatDuration, formatRoughDuration, pluralise, quoteForShell, shortName, truncate } from "../format.js";
import { compareNaturally } from "./columns.js";
import { displayHealth, formatTags } from "./service-columns.js";
import { formatTimestamp } from "./timestamps.js";

/** @import { CheckResult, Instance } from "../endpoints.js" */

/**
 * @typedef {Instance & {name: string, iconState: string, label: string, severity: import("../cluster.js").Severity, isSelf: boolean}} InstanceRow
 */

/** A table cell shows at most this many characters of a health check's output. */
const MAX_OUTPUT_CHARS = 80;

/**
 * Returns one row per instance, sorted by severity and then by node name.
 * @param {Instance[]} instances
 * @param {Map<string, string>} nodeStates states by node name
 * @param {string} self
 * @returns {InstanceRow[]}
 */
export function instanceRows(instances, nodeStates, self) {
  const isOnlyOneOnNode = (/** @type {Instance} */ instance) =>
    instances.filter(({ node }) => node === instance.node).length === 1;
  return instances
    .map((instance) => {
      const { state, label, severity } = displayHealth(instance, nodeStates);
      const name = `${shortName(instance.node)}${isOnlyOneOnNode(instance) ? "" : ` ${instance.id}`}`;
      return { ...instance, name, iconState: state, label, severity, isSelf: instance.node === self };
    })
    .sort((a, b) => compareBySeverity(a, b) || compareNaturally(a.name, b.name));
}

/**
 * Formats an instance's address and port, with brackets around an IPv6 address.
 * @param {Instance} instance
 */
const formatEndpoint = ({ address, port }) => `${address.includes(":") ? `[${address}]` : address}:${port}`;

/**
 * Summarises the result of an instance's latest health check in one line.
 * @param {InstanceRow} row
 * @param {number} now
 */
export function summariseHealthCheck({ check, reason, checked, health }, now) {
  if (checked === false || check?.state === "none") return "no check";
  if (check?.state === "silent") return "the node did not reply";
  if (check?.state === "older") return "the node does not report its checks";
  if (!check?.at) return health === "failing" ? (reason ?? "") : "";
  const firstLine = (check.output ?? "").split("\n", 1)[0];
  // A check that could not run has neither passed nor failed.
  const notRunText = firstLine ? `the check could not run: ${firstLine}` : "the check could not run";
  const outcome =
    check.passed === undefined ? notRunText : check.passed ? firstLine || "passed" : (reason ?? (firstLine || "failed"));
  return `${formatRoughDuration(now - Date.parse(check.at))} ago: ${truncate(outcome, MAX_OUTPUT_CHARS)}`;
}

/**
 * Formats a health check's target (such as its URL), failure reason and output as preformatted text.
 * @param {CheckResult} check
 * @param {string} [reason]
 */
export function formatCheckOutput({ what: target = "", took_ms: tookMs, output = "", passed }, reason = "") {
  const requestLine = [/^https?:/.test(target) ? `GET ${target}` : target, tookMs === undefined ? "" : `${Math.round(tookMs)} ms`]
    .filter(Boolean)
    .join("      ");
  return [requestLine, passed !== false || output.startsWith(reason) ? "" : reason, output].filter(Boolean).join("\n");
}

/**
 * Describes how often a health check runs, and how many times in a row it has failed.
 * @param {CheckResult} check
 */
export function describeCheckSchedule({ every_ms: intervalMs, failures }) {
  return [
    intervalMs ? `Checked every ${formatDuration(intervalMs)}.` : "",
    failures ? `${pluralise(failures, "failure")} in a row.` : "",
  ]
    .filter(Boolean)
    .join(" ");
}

/**
 * Returns the columns of the table of instances.
 * @type {(timeContext: import("./timestamps.js").TimeContext) => import("./columns.js").Column<InstanceRow>[]}
 */
export const instanceColumns = (timeContext) => [
  { id: "node", title: "Instance", text: (row) => `${row.name}${row.isSelf ? " this agent" : ""}`, sortValue: (row) => row.name },
  {
    id: "health",
    title: "Health",
    text: (row) => `    ${row.label}`,
    sortValue: (row) => ["alarm", "warn", ""].indexOf(row.severity),
  },
  {
    id: "since",
    title: "Since",
    isNoWrap: true,
    text: (row) => formatTimestamp(row.since, timeContext),
    sortValue: (row) => row.since,
  },
  { id: "check", title: "Last check", text: (row) => summariseHealthCheck(row, timeContext.now) },
  { id: "address", title: "Address", text: formatEndpoint, isNoWrap: true },
  { id: "zone", title: "Zone", text: (row) => row.zone ?? "" },
  { id: "tags", title: "Tags", text: (row) => formatTags(row).join(", ") },
];

/**
 * Returns whether an instance is out of service because its whole node is in maintenance.
 * @param {Pick<Instance, "reason">} instance
 */
export function isInNodeMaintenance({ reason }) {
  return reason?.startsWith("its node is in maintenance") ?? false;
}

/**
 * Returns the shell command that starts or ends maintenance for an instance on another node. The command uses `ssh` if that node
 * is on another machine, because an agent's API listens on loopback by default.
 * @param {Pick<Instance, "service" | "id" | "health" | "reason">} instance
 * @param {{address: string, api?: string} | undefined} member the instance's node
 */
export function maintenanceCommand({ service, id, health, reason }, member) {
  const apiArgs = member?.api ? ["--api", member.api] : [];
  const args = isInNodeMaintenance({ reason })
    ? ["maintenance", "off"]
    : ["service", "maintenance", service, health === "maintenance" ? "off" : "on", "--id", id];
  const command = `tidings ${[...args, ...apiArgs].map(quoteForShell).join(" ")}`;
  const host = member?.address.replace(/:\d+$/, "").replace(/^\[(.*)\]$/, "$1");
  if (!host || /^(127\.|::1$)/.test(host)) return command;
  // The command is quoted a second time, because both the local and the remote shell parse it.
  return `ssh ${quoteForShell(host)} ${quoteForShell(command)}`;
}

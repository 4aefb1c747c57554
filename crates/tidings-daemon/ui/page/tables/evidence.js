/**
 * Describes what is known about one node's liveness: how other nodes see it, its last contact, the failed probes of it, and which
 * nodes failed at the same time.
 */

import { nodeUrl } from "../components.js";
import { h } from "../dom.js";
import { formatDuration, formatList, formatNumber, formatRoughDuration, formatTime, pluralise, shortName } from "../format.js";
import { STATE_LABELS, msSinceContact } from "./node-columns.js";
import { crashReasons } from "./node-history.js";

/** @import { ClusterNode } from "../cluster.js" */
/** @import { Content } from "../dom.js" */
/** @import { App } from "../main.js" */

/** Nodes that failed within this time of each other may have failed for the same reason. */
const FAILED_TOGETHER_WINDOW_MS = 10_000;
/** A list names at most this many nodes. */
const MAX_LISTED_NODES = 6;

/**
 * Returns a sentence that says whether the other nodes see `node` in the same state as this agent does. Only the nodes that
 * answered the agent's query count.
 * @param {Pick<App, "views" | "self">} app
 * @param {ClusterNode} node
 * @param {ClusterNode[]} nodes
 */
export function describeStateAgreement({ views, self }, node, nodes) {
  if (!views) return "";
  const localState = node.state === "suspected" ? "live" : node.state;
  const observers = nodes.filter((otherNode) => otherNode.state === "live" && otherNode.name !== node.name);
  const answeredNodes = observers.filter((node) => node.name === self || views.nodes.get(node.name)?.state === "answered");
  const stateSeenBy = (/** @type {string} */ name) =>
    name === self ? localState : (views.nodes.get(name)?.not_live?.[node.name] ?? "live");
  const disagreeingNodes = answeredNodes.filter((node) => stateSeenBy(node.name) !== localState);
  if (answeredNodes.length < 2) return "";
  // A view does not say whom its sender suspects, so it can neither confirm a suspicion nor show that the node is live.
  if (!disagreeingNodes.length && node.state === "suspected")
    return `None of the ${formatNumber(answeredNodes.length)} nodes that replied has marked this node as unreachable yet.`;
  const observerKind = node.state === "live" ? "other" : "live";
  if (!disagreeingNodes.length)
    return answeredNodes.length === observers.length
      ? `All ${formatNumber(answeredNodes.length)} ${observerKind} nodes see the same state.`
      : `All ${formatNumber(answeredNodes.length)} nodes that replied see the same state.`;
  const [state] = new Set(disagreeingNodes.map((node) => stateSeenBy(node.name)));
  const label =
    state === "live" && node.state === "unreachable"
      ? "live or suspected"
      : (STATE_LABELS[/** @type {keyof typeof STATE_LABELS} */ (state)] ?? state);
  return `${formatList(disagreeingNodes.map((node) => shortName(node.name)))} ${disagreeingNodes.length === 1 ? "sees" : "see"} this node as ${label}.`;
}

/**
 * Returns the nodes that have reported failed probes of `node`. The agent keeps these reports only briefly, so the function falls
 * back on earlier responses and on the node's history.
 * @param {Pick<App, "evidence" | "evidenceSamples" | "history">} app
 * @param {ClusterNode} node
 */
export function findFailedProbeReporters({ evidence, evidenceSamples, history }, { name, state }) {
  const currentProbeReporters = evidence.get(name)?.accusers ?? [];
  if (currentProbeReporters.length || state !== "unreachable") return currentProbeReporters;
  // The crash watch needs no reports of failed probes, so earlier ones belong to another incident.
  if (history?.at(-1)?.crash) return [];
  const earlierProbeReporters = evidenceSamples.findLast((sample) => sample.evidence.accusers.length)?.evidence.accusers;
  return earlierProbeReporters ?? history?.findLast((change) => change.state === "unreachable")?.accusers ?? [];
}

/**
 * Returns the label and value of each liveness fact on a node's screen, such as the last contact and the failed probes.
 * @param {App} app
 * @param {ClusterNode} node
 * @param {ClusterNode[]} nodes
 * @returns {[string, Content][]}
 */
export function livenessFactRows(app, node, nodes) {
  const contactAgeMs = msSinceContact(app, node);
  const accusers = [...findFailedProbeReporters(app, node)].sort((a, b) => b.failed - a.failed);
  const member = app.members.get(node.name);
  const failedProbes = accusers.reduce((sum, accuser) => sum + accuser.failed, 0);
  const isUnreachable = node.state === "unreachable";
  const contactText =
    contactAgeMs === null
      ? "unknown"
      : isUnreachable
        ? `${formatTime(app.now - contactAgeMs, app.now)}, ${formatDuration(contactAgeMs)} ago`
        : `${formatRoughDuration(contactAgeMs)} ago`;
  const lagByOwner = Object.entries(app.views?.nodes.get(node.name)?.behind ?? {}).sort((a, b) => b[1] - a[1]);
  /** @type {[string, Content][]} */
  const rows = [];
  if (node.name !== app.self && node.state !== "departed") rows.push(["Last contact", contactText]);
  const crash = isUnreachable ? app.history?.at(-1)?.crash : undefined;
  if (crash) rows.push(["Cause", crashReasons(crash).join("; ")]);
  if (failedProbes) {
    const failedProbesByReporter = accusers.map((accuser) => `${accuser.failed} from ${shortName(accuser.name)}`);
    rows.push([
      "Failed probes",
      `${formatNumber(failedProbes)} since the last contact: ${formatList(failedProbesByReporter, MAX_LISTED_NODES)}`,
    ]);
  } else if (node.state === "live" && node.name !== app.self) {
    rows.push(["Failed probes", "none"]);
  }
  if (isUnreachable) rows.push(...failedTogetherRows(node, nodes));
  if (node.missingWrites) {
    const writesByOwner = lagByOwner.map(([owner, versions]) => `${formatNumber(versions)} from ${shortName(owner)}`);
    rows.push(["Not yet received", `${pluralise(node.missingWrites, "write")}: ${formatList(writesByOwner, MAX_LISTED_NODES)}`]);
  }
  if (shortName(node.name) !== node.name) rows.push(["Full name", node.name]);
  if (member)
    rows.push([
      "Address",
      [
        member.address,
        ...(member.release ? [`release ${member.release}`] : []),
        `started ${formatTime(member.generation, app.now)}`,
      ].join(", "),
    ]);
  return rows;
}

/**
 * Returns a row that names the nodes that became unreachable at about the same time as `node`.
 * @param {ClusterNode} node
 * @param {ClusterNode[]} nodes
 * @returns {[string, Content][]}
 */
function failedTogetherRows(node, nodes) {
  const { since } = node;
  if (since === null) return [];
  const failedTogether = nodes.filter(
    (otherNode) =>
      otherNode.name !== node.name &&
      otherNode.state === "unreachable" &&
      otherNode.since !== null &&
      Math.abs(otherNode.since - since) <= FAILED_TOGETHER_WINDOW_MS,
  );
  if (!failedTogether.length) return [["Failed at the same time", "no other node"]];
  const failureTimeSpreadMs = Math.max(1_000, ...failedTogether.map((node) => Math.abs((node.since ?? since) - since)));
  const links = failedTogether
    .slice(0, MAX_LISTED_NODES)
    .flatMap(({ name }, i) => [
      i ? (i === failedTogether.length - 1 ? " and " : ", ") : "",
      h("a", { key: name, href: nodeUrl(name) }, shortName(name)),
    ]);
  const omittedCount = failedTogether.length - MAX_LISTED_NODES;
  return [
    [
      "Failed at the same time",
      [
        links,
        omittedCount > 0 ? ` and ${formatNumber(omittedCount)} more` : "",
        `, within ${formatDuration(Math.ceil(failureTimeSpreadMs / 1_000) * 1_000)}`,
      ],
    ],
  ];
}

/**
 * Analyses the nodes' answers in `/v1/views`. It finds the nodes that lack writes, the nodes that did not answer, and the nodes
 * that some peers see as live and others as unreachable.
 */

import { formatList, formatNumber, formatRoughDuration, formatTime, pluralise, shortName } from "../format.js";
import { PROPAGATION_GRACE_MS, listReplicaLags } from "../views.js";

/** @import { ClusterNode } from "../cluster.js" */
/** @import { App } from "../main.js" */
/** @import { StoreState } from "../store.js" */

/**
 * @typedef LaggingNode A node that lacks writes that should have reached it.
 * @property {string} name
 * @property {number} missingWrites
 * @property {[string, number][]} owners the number of missing writes per owner, largest first
 * @property {{ms: number, isLowerBound: boolean} | null} oldest the age of the oldest missing write; with `isLowerBound`, the
 *   write is older than that
 *
 * @typedef {{name: string, state: string, reason: string}} UnansweredNode
 * @typedef {{name: string, seenUnreachableBy: string[], seenLiveBy: string[]}} DisputedNode A node that some nodes see as
 *   unreachable and others as live.
 */

/**
 * Returns the age of the oldest write that a node lacks, given that it lacks the last `missingCount` writes of the node `owner`.
 * Write times are known only for the last few seconds.
 * @param {StoreState} state
 * @param {string} owner
 * @param {number} missingCount
 * @param {number} now
 */
function oldestMissingWriteAge(state, owner, missingCount, now) {
  const recentWrites = state.recentWrites.get(owner) ?? [];
  const maxVersion = recentWrites.reduce((max, [version]) => Math.max(max, version), 0);
  const oldestMissing = recentWrites.find(([version]) => version > maxVersion - missingCount);
  if (!recentWrites.length || !oldestMissing) return null;
  return { ms: now - oldestMissing[1], isLowerBound: recentWrites[0][0] > maxVersion - missingCount + 1 };
}

/**
 * Returns the nodes that lack writes, starting with the node that lacks the most.
 * @param {Pick<App, "views" | "state" | "now">} app
 * @returns {LaggingNode[]}
 */
export function laggingNodes({ views, state, now }) {
  if (!views) return [];
  /** @type {Map<string, [string, number][]>} */
  const ownersByNode = new Map();
  for (const { node, owner, versions, isRecent } of listReplicaLags(views, state))
    if (!isRecent) ownersByNode.set(node, [...(ownersByNode.get(node) ?? []), [owner, versions]]);
  const lagging = [...ownersByNode].map(([name, owners]) => {
    const ages = owners
      .map(([owner, writeCount]) => oldestMissingWriteAge(state, owner, writeCount, now))
      .filter((age) => age !== null);
    const oldest = ages.sort((a, b) => b.ms - a.ms)[0] ?? null;
    return {
      name,
      missingWrites: owners.reduce((sum, [, writeCount]) => sum + writeCount, 0),
      owners: owners.sort((a, b) => b[1] - a[1]),
      oldest,
    };
  });
  return lagging.sort((a, b) => b.missingWrites - a.missingWrites);
}

/**
 * Returns the nodes that did not report which writes they have, each with the reason.
 * @param {Pick<App, "views" | "self" | "now">} app
 * @param {ClusterNode[]} nodes
 * @returns {UnansweredNode[]}
 */
export function unansweredNodes({ views, self, now }, nodes) {
  return nodes.flatMap(({ name, state, since }) => {
    const viewState = views?.nodes.get(name)?.state;
    if (state === "departed" || name === self || (viewState === "answered" && state !== "unreachable")) return [];
    if (state !== "live") return [{ name, state, reason: since === null ? state : `${state} since ${formatTime(since, now)}` }];
    return [{ name, state: "silent", reason: "did not reply" }];
  });
}

/**
 * Returns the nodes that some nodes see as live and others as unreachable.
 * @param {Pick<App, "views" | "self">} app
 * @param {ClusterNode[]} nodes
 * @returns {DisputedNode[]}
 */
export function disputedNodes({ views, self }, nodes) {
  const answeredViews = [...(views?.nodes.values() ?? [])].filter((view) => view.state === "answered");
  const locallyUnreachableNames = nodes.filter((node) => node.state === "unreachable").map((node) => node.name);
  const candidateNames = new Set([
    ...locallyUnreachableNames,
    ...answeredViews.flatMap((view) =>
      Object.entries(view.not_live ?? {}).flatMap(([name, state]) => (state === "unreachable" ? [name] : [])),
    ),
  ]);
  return [...candidateNames].flatMap((name) => {
    const otherViews = answeredViews.filter((view) => view.name !== name && view.name !== self);
    const seesUnreachable = (/** @type {typeof answeredViews[0]} */ view) => view.not_live?.[name] === "unreachable";
    const seenUnreachableBy = [
      ...(locallyUnreachableNames.includes(name) ? [self] : []),
      ...otherViews.filter(seesUnreachable).map((view) => view.name),
    ];
    const seenLiveBy = [
      ...(locallyUnreachableNames.includes(name) || name === self ? [] : [self]),
      ...otherViews.filter((view) => !(name in (view.not_live ?? {}))).map((view) => view.name),
    ];
    return seenUnreachableBy.length && seenLiveBy.length ? [{ name, seenUnreachableBy, seenLiveBy }] : [];
  });
}

/**
 * Returns the headline of the Lag screen.
 * @param {LaggingNode[]} lagging
 * @param {UnansweredNode[]} unanswered
 * @param {number} upToDateCount the number of nodes that have all writes
 * @returns {(string | {text: string, severity: "warn"})[]}
 */
export function lagHeadline(lagging, unanswered, upToDateCount) {
  const unansweredSuffix = unanswered.length ? `, ${formatNumber(unanswered.length)} could not be queried.` : ".";
  if (!lagging.length && !unanswered.length)
    return [
      upToDateCount === 1
        ? "This cluster has only one node."
        : upToDateCount === 2
          ? "Both nodes are in sync."
          : `All ${formatNumber(upToDateCount)} nodes are in sync.`,
    ];
  const agreementText = `${pluralise(upToDateCount, "node is in sync", "nodes are in sync")}${unansweredSuffix}`;
  if (!lagging.length) return [agreementText];
  const [worstNode] = lagging;
  const text =
    lagging.length === 1
      ? `${shortName(worstNode.name)} is ${pluralise(worstNode.missingWrites, "write")} behind.`
      : `${formatNumber(lagging.length)} nodes are behind.`;
  return [{ text, severity: "warn" }, agreementText];
}

/**
 * Returns a sentence saying that the nodes agree about which nodes are live. The sentence covers only the nodes that answered,
 * because the others may disagree, for example across a partition.
 * @param {number} answeredCount how many nodes answered, including this one
 * @param {number} unansweredCount how many could not be asked
 * @returns {string}
 */
export function describeLivenessAgreement(answeredCount, unansweredCount) {
  if (!unansweredCount)
    return `${answeredCount === 2 ? "Both" : `All ${formatNumber(answeredCount)}`} nodes agree on which nodes are live.`;
  if (answeredCount < 2) return "No other node replied, so this agent cannot compare its member list with theirs.";
  return `The ${formatNumber(answeredCount)} nodes that replied agree on which nodes are live.`;
}

/**
 * Formats the age of the oldest write that a node lacks.
 * @param {LaggingNode} node
 */
export function formatOldestMissingWriteAge({ oldest }) {
  if (oldest === null) return "unknown";
  return `${oldest.isLowerBound ? "more than " : ""}${formatRoughDuration(Math.max(oldest.ms, PROPAGATION_GRACE_MS))} ago`;
}

/**
 * Formats a node's missing writes as a list of the nodes that wrote them, each with a count.
 * @param {LaggingNode} node
 * @param {number} [maxNames]
 */
export const formatLagByOwner = ({ owners }, maxNames = 4) =>
  formatList(
    owners.map(([owner, writeCount]) => `${shortName(owner)} (${formatNumber(writeCount)})`),
    maxNames,
  );

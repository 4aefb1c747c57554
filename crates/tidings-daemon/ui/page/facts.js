/**
 * Collects facts about the cluster, such as which nodes are live. `verdict.js` uses them to decide which problems the Overview
 * screen reports.
 */

import { groupByService, listNodes } from "./cluster.js";
import { formatAgo, formatList, pluralise, shortName } from "./format.js";

/**
 * @typedef Evidence The observations that suggest that a node has failed, such as failed probes.
 * @property {number} phi
 * @property {number} threshold
 * @property {number} quiet_ms
 * @property {{name: string, failed: number}[]} accusers
 *
 * @typedef ClusterKnowledge The part of `App` that describes the cluster, from which the page derives its problem reports.
 * @property {import("./store.js").StoreState} state
 * @property {string} self
 * @property {number} now
 * @property {number} roundIntervalMs
 * @property {import("./views.js").ClusterViews | undefined} views
 * @property {Map<string, Evidence>} evidence
 * @property {Map<string, Partial<import("./endpoints.js").Member>>} members
 * @property {any} status
 * @property {import("./endpoints.js").Instance[] | null} services
 * @property {import("./endpoints.js").Instance[] | null} [checks] the instances of the failing service, with their checks
 * @property {import("./endpoints.js").Timeline} [timeline]
 * @property {import("./connection.js").ConnectionState} [connection]
 * @property {() => void} [enterToken]
 * @property {number} [clockOffset]
 * @property {() => void} [reconnect]
 *
 * @typedef ClusterFacts The nodes and services of the cluster, sorted into categories such as live and unreachable.
 * @property {ClusterKnowledge} knowledge
 * @property {import("./cluster.js").ClusterNode[]} presentNodes all nodes that have not departed
 * @property {import("./cluster.js").ClusterNode[]} unreachableNodes
 * @property {import("./cluster.js").ClusterNode[]} liveNodes includes suspected nodes
 * @property {import("./cluster.js").Service[]} services
 */

/**
 * Sorts the known nodes and services into categories, such as live, suspected and unreachable nodes.
 * @param {ClusterKnowledge} knowledge
 * @returns {ClusterFacts}
 */
export function collectFacts(knowledge) {
  const presentNodes = listNodes(knowledge).filter((node) => node.state !== "departed");
  const unreachableNodes = presentNodes.filter((node) => node.state === "unreachable");
  return {
    knowledge,
    presentNodes,
    unreachableNodes,
    liveNodes: presentNodes.filter((node) => node.state !== "unreachable"),
    services: groupByService(knowledge.services ?? []),
  };
}

/**
 * Returns the verb phrase for a headline such as "All 7 nodes are in sync". It is "are in sync" if every live node has reported that it is up
 * to date, and "are live" otherwise.
 * @param {ClusterFacts} facts
 * @returns {"are in sync" | "are live"}
 */
export function inSyncOrLivePhrase({ knowledge, liveNodes }) {
  const hasAnswered = (/** @type {string} */ name) =>
    name === knowledge.self || knowledge.views?.nodes.get(name)?.state === "answered";
  return liveNodes.every((node) => !node.severity && !node.isCatchingUp && hasAnswered(node.name)) ? "are in sync" : "are live";
}

/**
 * Returns sentences about the last contact with a node and the probes that have failed since.
 * @param {ClusterKnowledge} knowledge
 * @param {string} name
 * @returns {string[]}
 */
export function describeContactAndFailedProbes({ evidence, members, now }, name) {
  const nodeEvidence = evidence.get(name);
  const lastContactAt = members.get(name)?.lastContactAt;
  const msSinceLastContact = nodeEvidence?.quiet_ms ?? (lastContactAt === undefined ? undefined : now - lastContactAt);
  const failedProbes = (nodeEvidence?.accusers ?? []).reduce((sum, accuser) => sum + accuser.failed, 0);
  const failedProberNames = (nodeEvidence?.accusers ?? []).map((accuser) => shortName(accuser.name));
  return [
    msSinceLastContact === undefined ? "" : `Last contact ${formatAgo(msSinceLastContact)}.`,
    failedProbes ? `Since then, ${pluralise(failedProbes, "probe")} from ${formatList(failedProberNames)} got no reply.` : "",
  ].filter(Boolean);
}

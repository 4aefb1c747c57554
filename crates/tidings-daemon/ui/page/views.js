/**
 * Interprets `/v1/views`, in which each node reports its own state, to work out which nodes have which writes and which are
 * behind.
 */

import { versionsWrittenSince } from "./store.js";

/** @import { StoreState, WriteBatch } from "./store.js" */

/**
 * @typedef NodeView One node's answer.
 * @property {string} name
 * @property {"answered" | "silent" | "older"} state `older` means that the node's release does not support the query
 * @property {boolean} [agrees]
 * @property {Record<string, number>} [behind] the number of versions that the node lacks, by owner
 * @property {Record<string, string>} [not_live] the states of the nodes that this node does not consider live
 * @property {number} [lastHeardAt] when the node answered
 *
 * @typedef ClusterViews The answers of all nodes to one query.
 * @property {number} requestedAt when the agent sent the query
 * @property {Map<string, NodeView>} nodes
 *
 * @typedef ReplicaLag The versions of one owner that a node lacks.
 * @property {string} node
 * @property {string} owner
 * @property {number} versions
 * @property {boolean} isRecent whether all missing versions are recent enough to be still in flight
 */

/** A write younger than this is still propagating, so a node that lacks it does not count as behind. */
export const PROPAGATION_GRACE_MS = 2_000;

/** A node's previous answer stays valid for this long if the node is silent, because a single datagram may be lost. */
const VIEW_VALIDITY_MS = 7_000;

/**
 * Parses a response, keeping the recent previous answer of each node that was silent.
 * @param {{at: string, nodes: NodeView[]}} body
 * @param {ClusterViews | null} [previousViews]
 * @returns {ClusterViews}
 */
export function parseViews(body, previousViews) {
  const requestedAt = Date.parse(body.at);
  const nodes = body.nodes.map((view) => {
    const previousView = previousViews?.nodes.get(view.name);
    if (view.state === "silent" && previousView?.lastHeardAt && requestedAt - previousView.lastHeardAt < VIEW_VALIDITY_MS)
      return previousView;
    return view.state === "silent" ? view : { ...view, lastHeardAt: requestedAt };
  });
  return { requestedAt, nodes: new Map(nodes.map((view) => [view.name, view])) };
}

/**
 * Returns one lag for each node and each owner whose versions that node lacks.
 * @param {ClusterViews} views
 * @param {StoreState} state
 * @returns {ReplicaLag[]}
 */
export function listLags(views, state) {
  return [...views.nodes.values()].flatMap((view) =>
    Object.entries(view.behind ?? {}).map(([owner, versions]) => {
      const isRecent = versions <= versionsWrittenSince(state, owner, views.requestedAt - PROPAGATION_GRACE_MS);
      return { node: view.name, owner, versions, isRecent };
    }),
  );
}

/**
 * Returns the total number of missing versions for each node that is behind.
 * @param {ClusterViews | null | undefined} views
 * @param {StoreState} state
 * @returns {Map<string, number>}
 */
export function versionsBehindByNode(views, state) {
  const totals = new Map();
  for (const lag of views ? listLags(views, state) : []) {
    if (!lag.isRecent) totals.set(lag.node, (totals.get(lag.node) ?? 0) + lag.versions);
  }
  return totals;
}

/**
 * Records which nodes have confirmed each write batch, and forgets batches that are no longer shown.
 * @param {Map<number, Set<string>>} confirmedWrites node names by batch id
 * @param {ClusterViews} views
 * @param {StoreState} state
 */
export function recordConfirmedWrites(confirmedWrites, views, state) {
  const batchIds = new Set(state.writeBatches.map((batch) => batch.id));
  for (const id of confirmedWrites.keys()) if (!batchIds.has(id)) confirmedWrites.delete(id);
  const maxVersionByOwner = new Map(
    [...state.snapshot.keys].map(([owner, keys]) => {
      const versions = [...keys.values()].map((entry) => entry.version);
      const recentVersions = (state.recentWrites.get(owner) ?? []).map(([version]) => version);
      return [owner, [...versions, ...recentVersions].reduce((max, version) => Math.max(max, version), 0)];
    }),
  );
  for (const batch of state.writeBatches) {
    const confirmedNodes = confirmedWrites.get(batch.id) ?? new Set();
    confirmedWrites.set(batch.id, confirmedNodes);
    // A node may lose writes in a crash, so it has to confirm them again.
    for (const name of confirmedNodes) if (state.snapshot.nodes.get(name)?.state !== "live") confirmedNodes.delete(name);
    for (const view of views.nodes.values()) {
      if (view.state !== "answered" || confirmedNodes.has(view.name)) continue;
      // An answer says nothing about writes made after it.
      if ((batch.writtenAt ?? 0) > (view.lastHeardAt ?? 0)) continue;
      const hasVersion = (/** @type {[string, number]} */ [owner, version]) => {
        const versionsBehind = view.behind?.[owner] ?? 0;
        return versionsBehind === 0 || version <= (maxVersionByOwner.get(owner) ?? 0) - versionsBehind;
      };
      if ([...batch.versionByOwner].every(hasVersion)) confirmedNodes.add(view.name);
    }
  }
}

/**
 * Returns whether a node has a write batch. A node that is not live has none, because it can be neither queried nor read from. A
 * live node that does not support the query is assumed to have everything.
 * @param {{state: StoreState, self: string, views: ClusterViews | null | undefined, confirmedWrites: Map<number, Set<string>>}} app
 * @param {WriteBatch} batch
 * @param {string} name
 */
export function nodeHasWrite({ state, self, views, confirmedWrites }, batch, name) {
  if (state.snapshot.nodes.get(name)?.state !== "live") return false;
  if (name === self || name === batch.owner || !views || views.nodes.get(name)?.state === "older") return true;
  return confirmedWrites.get(batch.id)?.has(name) ?? false;
}

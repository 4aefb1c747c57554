/**
 * Interprets `/v1/views`, which holds each node's view: its own report of the writes that it lacks and the peers that it
 * considers not live. From these reports, the module works out which nodes have which writes.
 */

import { versionsWrittenSince } from "./store.js";

/** @import { StoreState, WriteBatch } from "./store.js" */

/**
 * @typedef NodeView One node's report of the writes that it lacks and the peers that it considers not live.
 * @property {string} name
 * @property {"answered" | "silent"} state
 * @property {boolean} [agrees]
 * @property {Record<string, number>} [behind] the number of versions that the node lacks, by owner
 * @property {Record<string, string>} [not_live] the states of the nodes that this node does not consider live
 * @property {number} [lastHeardAt] when the node answered
 *
 * @typedef ClusterViews The reports of all nodes, from one request to `/v1/views`.
 * @property {number} requestedAt when the agent sent the query
 * @property {Map<string, NodeView>} nodes
 *
 * @typedef ReplicaLag The number of writes made by the node `owner` that `node` has not received.
 * @property {string} node
 * @property {string} owner
 * @property {number} versions
 * @property {boolean} isRecent whether all missing versions are recent enough to be still in flight
 */

/** A write younger than this is still propagating, so a node that lacks it does not count as behind. */
export const PROPAGATION_GRACE_MS = 2_000;

/** If a node does not answer a query, its previous answer stays valid for this long, because a single datagram may be lost. */
const PREVIOUS_ANSWER_VALIDITY_MS = 7_000;

/**
 * Parses a response from `/v1/views`. A node that did not answer this time keeps its previous answer, if that answer is recent.
 * @param {{at: string, nodes: NodeView[]}} body
 * @param {ClusterViews | null} [previousViews]
 * @returns {ClusterViews}
 */
export function parseViews(body, previousViews) {
  const requestedAt = Date.parse(body.at);
  const nodes = body.nodes.map((view) => {
    const previousView = previousViews?.nodes.get(view.name);
    if (
      view.state === "silent" &&
      previousView?.lastHeardAt &&
      requestedAt - previousView.lastHeardAt < PREVIOUS_ANSWER_VALIDITY_MS
    )
      return previousView;
    return view.state === "silent" ? view : { ...view, lastHeardAt: requestedAt };
  });
  return { requestedAt, nodes: new Map(nodes.map((view) => [view.name, view])) };
}

/**
 * Returns one entry for each pair of nodes in which one node lacks writes made by the other.
 * @param {ClusterViews} views
 * @param {StoreState} state
 * @returns {ReplicaLag[]}
 */
export function listReplicaLags(views, state) {
  return [...views.nodes.values()].flatMap((view) =>
    Object.entries(view.behind ?? {}).map(([owner, versions]) => {
      const isRecent = versions <= versionsWrittenSince(state, owner, views.requestedAt - PROPAGATION_GRACE_MS);
      return { node: view.name, owner, versions, isRecent };
    }),
  );
}

/**
 * Returns the total number of missing writes for each node that lacks any. Writes that may still be in flight are not counted.
 * @param {ClusterViews | undefined} views
 * @param {StoreState} state
 * @returns {Map<string, number>}
 */
export function versionsBehindByNode(views, state) {
  const totals = new Map();
  for (const lag of views ? listReplicaLags(views, state) : []) {
    if (!lag.isRecent) totals.set(lag.node, (totals.get(lag.node) ?? 0) + lag.versions);
  }
  return totals;
}

/**
 * Identifies the current run of a node. A node may lose writes in a restart, so it then has to confirm them again.
 * @param {StoreState} state
 * @param {string} name
 */
const incarnationOf = (state, name) => `${name} ${state.snapshot.nodes.get(name)?.generation}`;

/**
 * Records which nodes have reported that they have each batch of writes. Drops the records of batches that are no longer shown.
 * @param {Map<number, Set<string>>} confirmedWrites incarnations by batch id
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
    for (const view of views.nodes.values()) {
      if (view.state !== "answered" || confirmedNodes.has(incarnationOf(state, view.name))) continue;
      // An answer says nothing about writes made after it.
      if ((batch.writtenAt ?? 0) > (view.lastHeardAt ?? 0)) continue;
      const hasVersion = (/** @type {[string, number]} */ [owner, version]) => {
        const versionsBehind = view.behind && Object.hasOwn(view.behind, owner) ? view.behind[owner] : 0;
        return versionsBehind === 0 || version <= (maxVersionByOwner.get(owner) ?? 0) - versionsBehind;
      };
      if ([...batch.versionByOwner].every(hasVersion)) confirmedNodes.add(incarnationOf(state, view.name));
    }
  }
}

/**
 * Returns whether a node has received a batch of writes. A node that is not live counts if it made or confirmed the writes
 * before.
 * @param {{state: StoreState, self: string, confirmedWrites: Map<number, Set<string>>}} app
 * @param {WriteBatch} batch
 * @param {string} name
 */
export function nodeHasWrite({ state, self, confirmedWrites }, batch, name) {
  return name === self || name === batch.owner || Boolean(confirmedWrites.get(batch.id)?.has(incarnationOf(state, name)));
}

/**
 * Returns whether the page cannot tell if a node has a batch of writes. A node that does not answer may have received any write
 * made before it stopped being live.
 * @param {Parameters<typeof nodeHasWrite>[0] & {views: ClusterViews | undefined}} app
 * @param {WriteBatch} batch
 * @param {import("./cluster.js").ClusterNode} node
 */
export function isReceiptUnknown(app, batch, { name, state, since }) {
  if (nodeHasWrite(app, batch, name)) return false;
  if (state === "unreachable") return batch.writtenAt === null || since === null || batch.writtenAt <= since;
  return app.views?.nodes.get(name)?.state !== "answered";
}

/** What the nodes hold, as they say themselves: who has which write, and who is behind on whom. */

import { writtenSince } from "./store.js";

/**
 * @typedef {import("./store.js").State} State
 * @typedef {import("./store.js").Circle} Circle
 *
 * @typedef View What one node answered.
 * @property {string} name
 * @property {"answered" | "silent" | "older"} state `older` is a release that can't be asked
 * @property {boolean} [agrees]
 * @property {Record<string, number>} [behind] how many versions it lacks of which owner
 * @property {Record<string, string>} [not_live] whom it does not take for live
 * @property {number} [heardAt] when it answered
 *
 * @typedef Views
 * @property {number} at when the agent began to ask
 * @property {Map<string, View>} nodes
 *
 * @typedef Lag That a node lacks something of an owner.
 * @property {string} node
 * @property {string} owner
 * @property {number} versions
 * @property {boolean} isNews whether all of it was written a moment ago
 */

/** Up to this age a write is on its way, and nobody is behind for lacking it, in milliseconds. */
export const MOMENT = 2_000;

/** For how long an answer stands for a node that is silent after it: one datagram may be lost, in milliseconds. */
const STANDS = 7_000;

/**
 * @param {{at: string, nodes: View[]}} body
 * @param {Views | null} [former]
 * @returns {Views}
 */
export function read(body, former) {
  const at = Date.parse(body.at);
  const nodes = body.nodes.map((view) => {
    const before = former?.nodes.get(view.name);
    if (view.state === "silent" && before?.heardAt && at - before.heardAt < STANDS) return before;
    return view.state === "silent" ? view : { ...view, heardAt: at };
  });
  return { at, nodes: new Map(nodes.map((view) => [view.name, view])) };
}

/**
 * All that any node lacks.
 * @param {Views} views
 * @param {State} state
 * @returns {Lag[]}
 */
export function lags(views, state) {
  return [...views.nodes.values()].flatMap((view) =>
    Object.entries(view.behind ?? {}).map(([owner, versions]) => {
      const isNews = versions <= writtenSince(state, owner, views.at - MOMENT);
      return { node: view.name, owner, versions, isNews };
    }),
  );
}

/**
 * How many versions each node lacks that is behind.
 * @param {Views | null | undefined} views
 * @param {State} state
 * @returns {Map<string, number>}
 */
export function behind(views, state) {
  const all = new Map();
  for (const lag of views ? lags(views, state) : []) {
    if (!lag.isNews) all.set(lag.node, (all.get(lag.node) ?? 0) + lag.versions);
  }
  return all;
}

/**
 * Notes which nodes have said that they have which write.
 * @param {Map<number, Set<string>>} had by the id of the circle
 * @param {Views} views
 * @param {State} state
 */
export function confirm(had, views, state) {
  const ids = new Set(state.circles.map((circle) => circle.id));
  for (const id of had.keys()) if (!ids.has(id)) had.delete(id);
  const top = new Map(
    [...state.scene.keys].map(([owner, keys]) => {
      const versions = [...keys.values()].map((entry) => entry.version);
      const recent = (state.recent.get(owner) ?? []).map(([version]) => version);
      return [owner, [...versions, ...recent].reduce((most, version) => Math.max(most, version), 0)];
    }),
  );
  for (const circle of state.circles) {
    const names = had.get(circle.id) ?? new Set();
    had.set(circle.id, names);
    // Nobody knows what a node has after a crash until it says that.
    for (const name of names) if (state.scene.nodes.get(name)?.state !== "live") names.delete(name);
    for (const view of views.nodes.values()) {
      if (view.state !== "answered" || names.has(view.name)) continue;
      // What was written since the node was asked is not in its answer.
      if ((circle.at ?? 0) > (view.heardAt ?? 0)) continue;
      const has = (/** @type {[string, number]} */ [owner, version]) => {
        const behind = view.behind?.[owner] ?? 0;
        return behind === 0 || version <= (top.get(owner) ?? 0) - behind;
      };
      if ([...circle.writes].every(has)) names.add(view.name);
    }
  }
}

/**
 * Whether a node has a write. One that is not live has none: nobody can ask it, nor read there. Where nodes can't be asked, each that
 * is live counts as having all.
 * @param {{state: State, self: string, views: Views | null | undefined, had: Map<number, Set<string>>}} app
 * @param {Circle} circle
 * @param {string} name
 */
export function holds({ state, self, views, had }, circle, name) {
  if (state.scene.nodes.get(name)?.state !== "live") return false;
  if (name === self || name === circle.owner || !views || views.nodes.get(name)?.state === "older") return true;
  return had.get(circle.id)?.has(name) ?? false;
}

/** Tests how events are applied to the store. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { allEntries, applyEvents, createStore, versionsWrittenSince } from "../../page/store.js";

const START_TIME = Date.parse("2026-01-01T00:00:00Z");

/**
 * Builds an event of the node `api-1` that happens `offsetMs` after the start time.
 * @param {string} type
 * @param {object} [fields]
 * @param {number} [offsetMs]
 */
const buildEvent = (type, fields = {}, offsetMs = 0) => ({
  type,
  node: "api-1",
  generation: 1,
  at: new Date(START_TIME + offsetMs).toISOString(),
  ...fields,
});
const setEvent = (/** @type {string} */ key, /** @type {number} */ version, offsetMs = 0) =>
  buildEvent("set", { key, version, value: "v" }, offsetMs);

/** @param {import("../../page/store.js").ClusterEvent[]} events */
function storeAfter(events) {
  const state = createStore();
  applyEvents(state, events);
  return state;
}
const keyNames = (/** @type {import("../../page/store.js").StoreState} */ state) =>
  allEntries(state.snapshot).map((entry) => entry.key);

test("a snapshot takes effect only when it is complete", () => {
  const state = storeAfter([buildEvent("joined"), buildEvent("live"), setEvent("a", 2)]);
  assert.deepEqual([state.isSynced, keyNames(state)], [false, []]);
  applyEvents(state, [buildEvent("synced")]);
  assert.deepEqual([state.isSynced, state.self, keyNames(state)], [true, "api-1", ["a"]]);
  assert.equal(state.snapshot.nodes.get("api-1")?.since, null, "nobody saw it come");
});

test("keys that are missing from the snapshot after a gap are dropped", () => {
  const state = storeAfter([buildEvent("live"), setEvent("a", 1), setEvent("b", 2), buildEvent("synced"), buildEvent("gap")]);
  assert.deepEqual(keyNames(state), ["a", "b"], "the former state stands until the next one is whole");
  applyEvents(state, [buildEvent("live"), setEvent("b", 2), setEvent("c", 3), buildEvent("synced")]);
  assert.deepEqual(keyNames(state), ["b", "c"]);
  assert.deepEqual(
    state.writeBatches.map((batch) => batch.key),
    ["c", "b", "a"],
  );
});

test("writes within half a second form one batch", () => {
  const state = storeAfter([
    buildEvent("live"),
    buildEvent("synced"),
    setEvent("a", 1),
    setEvent("b", 2, 499),
    setEvent("c", 3, 1_000),
    setEvent("d", 3, 1_600),
  ]);
  assert.deepEqual(
    state.writeBatches.map(({ key, writeCount }) => [key, writeCount]),
    [
      ["d", 2],
      ["b", 2],
    ],
    "one version is one write",
  );
  applyEvents(state, [buildEvent("deleted", { key: "c", version: 4 }, 3_000), { ...setEvent("a", 5, 9_000), changed: false }]);
  assert.deepEqual([state.writeBatches[0].key, state.writeBatches[0].isRemoval, state.writeBatches.length], ["c", true, 3]);
  assert.equal(versionsWrittenSince(state, "api-1", START_TIME + 1_000), 2);
});

test("the store tracks a node that becomes unreachable, recovers and is forgotten", () => {
  const state = storeAfter([
    buildEvent("live"),
    setEvent("a", 1),
    buildEvent("synced"),
    buildEvent("unreachable", { phi: 8 }, 1_000),
  ]);
  assert.deepEqual(state.snapshot.nodes.get("api-1"), {
    name: "api-1",
    state: "unreachable",
    generation: 1,
    since: START_TIME + 1_000,
  });
  applyEvents(state, [buildEvent("live", {}, 2_000)]);
  assert.equal(state.snapshot.nodes.get("api-1")?.state, "live");
  applyEvents(state, [buildEvent("forgotten", {}, 3_000)]);
  assert.deepEqual([state.snapshot.nodes.size, keyNames(state)], [0, []]);
  assert.deepEqual(
    state.changes.map((change) => change.type),
    ["forgotten", "live", "unreachable"],
  );
});

test("long values are kept whole, so that a search finds their end", () => {
  const state = storeAfter([buildEvent("set", { key: "k", version: 1, value: "v".repeat(5_000) }), buildEvent("synced")]);
  const [entry] = allEntries(state.snapshot);
  assert.deepEqual([entry.text.length, entry.sizeBytes], [5_000, 5_001]);
});

test("the state of an agent that has not joined is shown, and a later synced keeps it", () => {
  const state = storeAfter([buildEvent("live"), setEvent("a", 1), buildEvent("partial")]);
  assert.equal(state.isSynced, true);
  applyEvents(state, [setEvent("b", 2), buildEvent("synced")]);
  assert.equal([...state.snapshot.keys.values()][0].size, 2);
});

import assert from "node:assert/strict";
import { test } from "node:test";

import { begin, entries, take, writtenSince } from "../../page/store.js";

const AT = Date.parse("2026-01-01T00:00:00Z");

/**
 * An event of `api-1`, so many milliseconds after the first one.
 * @param {string} type
 * @param {object} [fields]
 * @param {number} [after]
 */
const event = (type, fields = {}, after = 0) => ({
  type,
  node: "api-1",
  generation: 1,
  at: new Date(AT + after).toISOString(),
  ...fields,
});
const set = (/** @type {string} */ key, /** @type {number} */ version, after = 0) =>
  event("set", { key, version, value: "v" }, after);

/** @param {import("../../page/store.js").Event[]} events */
function after(events) {
  const state = begin();
  take(state, events);
  return state;
}
const keys = (/** @type {import("../../page/store.js").State} */ state) => entries(state.scene).map((entry) => entry.key);

test("the state counts once it is whole", () => {
  const state = after([event("joined"), event("live"), set("a", 2)]);
  assert.deepEqual([state.isSynced, keys(state)], [false, []]);
  take(state, [event("synced")]);
  assert.deepEqual([state.isSynced, state.self, keys(state)], [true, "api-1", ["a"]]);
  assert.equal(state.scene.nodes.get("api-1")?.since, null, "nobody saw it come");
});

test("what is not told again after a gap is gone", () => {
  const state = after([event("live"), set("a", 1), set("b", 2), event("synced"), event("gap")]);
  assert.deepEqual(keys(state), ["a", "b"], "the former state stands until the next one is whole");
  take(state, [event("live"), set("b", 2), set("c", 3), event("synced")]);
  assert.deepEqual(keys(state), ["b", "c"]);
  assert.deepEqual(
    state.circles.map((circle) => circle.key),
    ["c", "b", "a"],
  );
});

test("writes within half a second are one circle", () => {
  const state = after([event("live"), event("synced"), set("a", 1), set("b", 2, 499), set("c", 3, 1_000), set("d", 3, 1_600)]);
  assert.deepEqual(
    state.circles.map(({ key, count }) => [key, count]),
    [
      ["d", 2],
      ["b", 2],
    ],
    "one version is one write",
  );
  take(state, [event("deleted", { key: "c", version: 4 }, 3_000), { ...set("a", 5, 9_000), changed: false }]);
  assert.deepEqual([state.circles[0].key, state.circles[0].isGone, state.circles.length], ["c", true, 3]);
  assert.equal(writtenSince(state, "api-1", AT + 1_000), 2);
});

test("nodes go, come back and are forgotten", () => {
  const state = after([event("live"), set("a", 1), event("synced"), event("unreachable", { phi: 8 }, 1_000)]);
  assert.deepEqual(state.scene.nodes.get("api-1"), { name: "api-1", state: "unreachable", generation: 1, since: AT + 1_000 });
  take(state, [event("live", {}, 2_000)]);
  assert.equal(state.scene.nodes.get("api-1")?.state, "live");
  take(state, [event("forgotten", {}, 3_000)]);
  assert.deepEqual([state.scene.nodes.size, keys(state)], [0, []]);
  assert.deepEqual(
    state.changes.map((change) => change.type),
    ["forgotten", "live", "unreachable"],
  );
});

test("long values are cut, and counted whole", () => {
  const state = after([event("set", { key: "k", version: 1, value: "v".repeat(5_000) }), event("synced")]);
  const [entry] = entries(state.scene);
  assert.deepEqual([entry.text.length, entry.size], [300, 5_001]);
});

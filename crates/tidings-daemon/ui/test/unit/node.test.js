import assert from "node:assert/strict";
import { test } from "node:test";

import { changes, reasonsOf, summary } from "../../page/tables/node-history.js";
import { agreement } from "../../page/tables/evidence.js";

test("what spoke for a change is told as `tidings why` tells it", () => {
  const accusers = ["ann", "bob"].map((name) => ({ name, failed: 2 }));
  const lost = { cause: "unanswered attempts", accusers, quiet_ms: 2_100 };
  assert.deepEqual(reasonsOf("cid", lost), ["failed probes: 2 of ann and 2 of bob", "last contact 2 s before"]);
  assert.deepEqual(reasonsOf("cid", { heard_through: "ann" }), ["ann had contact with it"]);
  assert.deepEqual(reasonsOf("cid", { heard_through: "cid" }), ["it answered"]);
  assert.deepEqual(
    ["silence", "unanswered attempts"].map((cause) => reasonsOf("cid", { cause })),
    [["silence"], ["failed probes"]],
  );
  assert.deepEqual(reasonsOf("cid", {}), []);
});

test("earlier changes are told without the state that lasts, and with how long each took", () => {
  const at = (/** @type {number} */ seconds) => new Date(seconds * 1_000).toISOString();
  const history = [
    [10, "joined"],
    [10.2, "live"],
    [60, "unreachable"],
    [101, "live"],
    [200, "restarted"],
    [300, "unreachable"],
  ].map(([time, state]) => ({ at: at(Number(time)), state: String(state) }));
  const all = changes(/** @type {any} */ ({ history, state: { changes: [] } }), "a");
  assert.deepEqual(
    all.map((one) => one.state),
    ["unreachable", "restarted", "live", "unreachable", "joined"],
  );
  assert.deepEqual(
    summary(all).map((one) => one.text),
    ["restarted", "unreachable for 41 s", "joined"],
  );
});

test("nodes that could not be asked are not counted as agreeing", () => {
  const node = (/** @type {string} */ name, state = "live") =>
    /** @type {any} */ ({ name, state, zone: "", since: 0, behind: 0, level: "" });
  const all = [node("a"), node("b"), node("c"), node("d", "unreachable")];
  const seen = (/** @type {Record<string, string>} */ c) => {
    const nodes = new Map([
      ["b", { name: "b", state: "answered", not_live: { d: "unreachable" } }],
      ["c", { name: "c", state: "answered", not_live: c }],
    ]);
    return agreement(/** @type {any} */ ({ self: "a", views: { nodes } }), all[3], all);
  };
  assert.equal(seen({ d: "unreachable" }), "All 3 live nodes see it so.");
  assert.equal(seen({}), "c sees it as live or suspected.");
  const silent = new Map([
    ["b", { name: "b", state: "answered", not_live: { d: "unreachable" } }],
    ["c", { name: "c", state: "silent" }],
  ]);
  assert.equal(
    agreement(/** @type {any} */ ({ self: "a", views: { nodes: silent } }), all[3], all),
    "All 2 nodes that answered see it so.",
  );
});

test("other nodes are not said to share a suspicion, which their views cannot show", () => {
  const all = /** @type {any[]} */ (["live", "live", "suspected"].map((state, i) => ({ name: "abc"[i], state })));
  const views = { nodes: new Map([["b", { name: "b", state: "answered", not_live: {} }]]) };
  assert.equal(
    agreement(/** @type {any} */ ({ self: "a", views }), all[2], all),
    "None of the 2 nodes that answered has marked it unreachable yet.",
  );
});

/** Tests the state history and the liveness details, such as failed probes, on the screen of one node. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { describeStateAgreement } from "../../page/tables/evidence.js";
import { nodeTransitions, summariseTransitions, transitionReasons } from "../../page/tables/node-history.js";

test("the reasons for a state change are worded as in `tidings why`", () => {
  const accusers = ["ann", "bob"].map((name) => ({ name, failed: 2 }));
  const transition = { cause: "unanswered attempts", accusers, quiet_ms: 2_100 };
  assert.deepEqual(transitionReasons("cid", transition), [
    "failed probes: 2 from ann and 2 from bob",
    "last contact 2 s earlier",
  ]);
  assert.deepEqual(transitionReasons("cid", { heard_through: "ann" }), ["ann reported contact with the node"]);
  assert.deepEqual(transitionReasons("cid", { heard_through: "cid" }), ["the node replied"]);
  assert.deepEqual(
    ["silence", "unanswered attempts"].map((cause) => transitionReasons("cid", { cause })),
    [["silence"], ["failed probes"]],
  );
  assert.deepEqual(transitionReasons("cid", {}), []);
  assert.deepEqual(
    transitionReasons("cid", { cause: "unanswered attempts", crash: { watch_closed: false, confirmed_by: "bob" } }),
    ["the process appears to have ended", "gossip port refused UDP and TCP, confirmed by bob"],
  );
});

test("the history summary omits the ongoing fault and gives the duration of past ones", () => {
  const isoTime = (/** @type {number} */ seconds) => new Date(seconds * 1_000).toISOString();
  const history = [
    [10, "joined"],
    [10.2, "live"],
    [60, "unreachable"],
    [101, "live"],
    [200, "restarted"],
    [300, "unreachable"],
  ].map(([time, state]) => ({ at: isoTime(Number(time)), state: String(state) }));
  const transitions = nodeTransitions(/** @type {any} */ ({ history, state: { changes: [] } }), "a");
  assert.deepEqual(
    transitions.map((transition) => transition.state),
    ["unreachable", "restarted", "live", "unreachable", "joined"],
  );
  assert.deepEqual(
    summariseTransitions(transitions).map((transition) => transition.text),
    ["restarted", "unreachable for 41 s", "joined"],
  );
});

test("nodes that could not be queried are not counted as agreeing", () => {
  const buildNode = (/** @type {string} */ name, state = "live") =>
    /** @type {any} */ ({ name, state, zone: "", since: 0, missingWrites: 0, severity: "" });
  const allNodes = [buildNode("a"), buildNode("b"), buildNode("c"), buildNode("d", "unreachable")];
  const agreementTextFor = (/** @type {Record<string, string>} */ notLiveAtC) => {
    const nodes = new Map([
      ["b", { name: "b", state: "answered", not_live: { d: "unreachable" } }],
      ["c", { name: "c", state: "answered", not_live: notLiveAtC }],
    ]);
    return describeStateAgreement(/** @type {any} */ ({ self: "a", views: { nodes } }), allNodes[3], allNodes);
  };
  assert.equal(agreementTextFor({ d: "unreachable" }), "All 3 live nodes see the same state.");
  assert.equal(agreementTextFor({}), "c sees this node as live or suspected.");
  const viewsWithSilentNode = new Map([
    ["b", { name: "b", state: "answered", not_live: { d: "unreachable" } }],
    ["c", { name: "c", state: "silent" }],
  ]);
  assert.equal(
    describeStateAgreement(/** @type {any} */ ({ self: "a", views: { nodes: viewsWithSilentNode } }), allNodes[3], allNodes),
    "All 2 nodes that replied see the same state.",
  );
});

test("other nodes are not said to share a suspicion, which their views cannot show", () => {
  const nodes = /** @type {any[]} */ (["live", "live", "suspected"].map((state, i) => ({ name: "abc"[i], state })));
  const views = { nodes: new Map([["b", { name: "b", state: "answered", not_live: {} }]]) };
  assert.equal(
    describeStateAgreement(/** @type {any} */ ({ self: "a", views }), nodes[2], nodes),
    "None of the 2 nodes that replied has marked this node as unreachable yet.",
  );
});

/** Tests the analysis of replication lag, the headline of the Nodes screen, and the drawing that shows one mark per node. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { createStore } from "../../page/store.js";
import {
  describeLivenessAgreement,
  disputedNodes,
  formatOldestMissingWriteAge,
  lagHeadline,
  laggingNodes,
  unansweredNodes,
} from "../../page/tables/lag-analysis.js";
import { describeFailedProbes, nodesHeadline } from "../../page/tables/node-columns.js";
import { downsampleKeepingWorstNodes } from "../../page/tables/node-strip.js";
import { parseViews } from "../../page/views.js";

const NOW = Date.parse("2026-01-01T00:01:00Z");
const buildNode = (/** @type {string} */ name, state = "live", zone = "") =>
  /** @type {any} */ ({ name, state, zone, since: NOW - 60_000, missingWrites: 0, severity: state === "live" ? "" : "alarm" });
/**
 * Builds the state of a page served by the node `a`.
 * @param {any[]} nodes
 * @param {[string, [number, number][]][]} [recentWrites]
 */
const buildApp = (nodes, recentWrites = []) => {
  const views = parseViews({ at: new Date(NOW).toISOString(), nodes });
  return /** @type {any} */ ({
    self: "a",
    now: NOW,
    members: new Map(),
    views,
    state: { ...createStore(), recentWrites: new Map(recentWrites) },
  });
};
const headlineText = (/** @type {(string | {text: string})[]} */ sentences) =>
  sentences.map((line) => (typeof line === "string" ? line : line.text)).join(" ");

test("a node is behind only if it lacks writes older than the grace period, and its oldest missing write is dated", () => {
  const writes = /** @type {[number, number][]} */ ([
    [5, NOW - 9_000],
    [6, NOW - 5_000],
    [7, NOW - 4_000],
    [8, NOW - 100],
  ]);
  const [worstNode, ...otherNodes] = laggingNodes(
    buildApp(
      [
        { name: "b", state: "answered", behind: { a: 3, c: 9 } },
        { name: "c", state: "answered", behind: { a: 1 } },
      ],
      [["a", writes]],
    ),
  );
  assert.deepEqual(
    [worstNode.name, worstNode.missingWrites, worstNode.owners, otherNodes.length],
    [
      "b",
      12,
      [
        ["c", 9],
        ["a", 3],
      ],
      0,
    ],
  );
  assert.equal(formatOldestMissingWriteAge(worstNode), "5 s ago");
  assert.equal(formatOldestMissingWriteAge({ ...worstNode, oldest: null }), "unknown");
});

test("nodes that did not answer are listed and not counted as agreeing", () => {
  const nodes = [
    buildNode("a"),
    buildNode("b"),
    buildNode("c", "unreachable"),
    buildNode("d"),
    buildNode("e"),
    buildNode("f", "departed"),
  ];
  const unanswered = unansweredNodes(
    buildApp([
      { name: "b", state: "answered" },
      { name: "d", state: "silent" },
      { name: "e", state: "silent" },
    ]),
    nodes,
  );
  assert.deepEqual(
    unanswered.map(({ name, state }) => `${name} ${state}`),
    ["c unreachable", "d silent", "e silent"],
  );
  assert.equal(headlineText(lagHeadline([], unanswered, 2)), "2 nodes are in sync, 3 could not be queried.");
  assert.equal(headlineText(lagHeadline([], [], 7)), "All 7 nodes are in sync.");
});

test("a node is disputed if some nodes see it as live and others as unreachable", () => {
  const views = [
    { name: "b", state: "answered", not_live: { c: "unreachable" } },
    { name: "d", state: "answered", not_live: {} },
    { name: "c", state: "answered", not_live: {} },
  ];
  assert.deepEqual(disputedNodes(buildApp(views), [buildNode("a"), buildNode("b"), buildNode("c"), buildNode("d")]), [
    { name: "c", seenUnreachableBy: ["b"], seenLiveBy: ["a", "d"] },
  ]);
  assert.deepEqual(
    disputedNodes(buildApp(views.slice(0, 1)), [buildNode("a"), buildNode("b"), buildNode("c", "unreachable")]),
    [],
  );
});

test("this agent is named once in a disagreement, although its own view is among the answers", () => {
  const views = [
    { name: "a", state: "answered", not_live: { c: "unreachable" } },
    { name: "b", state: "answered", not_live: {} },
  ];
  assert.deepEqual(disputedNodes(buildApp(views), [buildNode("a"), buildNode("b"), buildNode("c", "unreachable")]), [
    { name: "c", seenUnreachableBy: ["a"], seenLiveBy: ["b"] },
  ]);
});

test("agreement on who is live is claimed only for the nodes that answered", () => {
  assert.equal(describeLivenessAgreement(3, 4), "The 3 nodes that replied agree on which nodes are live.");
  assert.match(describeLivenessAgreement(1, 6), /^No other node replied/);
  assert.equal(describeLivenessAgreement(7, 0), "All 7 nodes agree on which nodes are live.");
  assert.equal(describeLivenessAgreement(2, 0), "Both nodes agree on which nodes are live.");
});

test("the headline of the Nodes screen counts the affected nodes and names their zone", () => {
  const [a, b, c] = ["x", "x", "y"].map((zone, i) => buildNode(`n${i}`, "live", zone));
  const asUnreachable = (/** @type {any} */ node) => ({ ...node, state: "unreachable" });
  assert.equal(headlineText(nodesHeadline([a, b, c])), "All 3 nodes are live.");
  assert.equal(headlineText(nodesHeadline([a, b, asUnreachable(c)])), "n2 is unreachable. The other 2 nodes are live.");
  assert.equal(
    headlineText(nodesHeadline([asUnreachable(a), asUnreachable(b), c])),
    "2 of 3 nodes are unreachable. That is every node in x.",
  );
  assert.equal(
    headlineText(nodesHeadline([asUnreachable(a), b, asUnreachable(c)])),
    "2 of 3 nodes are unreachable. The other node is live.",
  );
  assert.equal(
    headlineText(nodesHeadline([a, { ...b, state: "suspected" }, { ...c, state: "departed" }])),
    "n1 is suspected. The other node is live.",
  );
  assert.equal(
    describeFailedProbes(4_000, { phi: 1, threshold: 8, quiet_ms: 4_000, accusers: [{ name: "b", failed: 1 }] }),
    "Last contact 4 s ago. Since then, b has probed the node once without a reply.",
  );
  assert.equal(describeFailedProbes(null, undefined), "");
});

test("a strip that is too narrow for all nodes shows the worst node of each bucket", () => {
  const nodes = Array.from({ length: 10 }, (_, i) => ({
    state: i === 5 ? "unreachable" : "live",
    severity: /** @type {"alarm" | ""} */ (i === 5 ? "alarm" : ""),
  }));
  assert.deepEqual(
    downsampleKeepingWorstNodes(nodes, 4).map((node) => node.state),
    ["live", "unreachable", "live", "live"],
  );
  assert.equal(downsampleKeepingWorstNodes(nodes, 10).length, 10);
});

/** Tests how the Overview describes the last outage of a healthy cluster. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { computeVerdict } from "../../page/verdict.js";
import { NOW, buildKnowledge, textContent } from "../fixtures.js";

/** @import { TimelineChange } from "../../page/endpoints.js" */

const secondsAgo = (/** @type {number} */ seconds) => new Date(NOW - seconds * 1_000).toISOString();

/**
 * Builds a state change of a node that happened `seconds` ago.
 * @param {number} seconds
 * @param {string} name
 * @param {string} was
 * @param {string} state
 * @returns {TimelineChange}
 */
const nodeChange = (seconds, name, was, state) => ({ at: secondsAgo(seconds), node: name, was, state });

/**
 * Builds a health change of the service `pay` on a node.
 * @param {number} seconds
 * @param {string} name
 * @param {string} was
 * @param {string} health
 * @returns {TimelineChange}
 */
const payChange = (seconds, name, was, health) => ({ at: secondsAgo(seconds), node: name, service: "pay", id: "1", was, health });

/**
 * Builds the changes of a node that was unreachable from `from` until `to` seconds ago.
 * @param {string} name
 * @param {number} from
 * @param {number} to
 */
const outageChanges = (name, from, to) => [
  nodeChange(from, name, "live", "unreachable"),
  nodeChange(to, name, "unreachable", "live"),
];

/**
 * Returns the text that the Overview shows below the headline of a healthy cluster.
 * @param {TimelineChange[]} changes
 * @param {{uptime?: number, omitted?: number}} [agent]
 */
function recoveryText(changes, { uptime = 86_400, omitted = 0 } = {}) {
  const sorted = [...changes].sort((a, b) => a.at.localeCompare(b.at));
  const timeline = {
    at: secondsAgo(0),
    began: secondsAgo(uptime),
    changes: sorted,
    omitted,
    counts: { every_ms: 10_000, values: [] },
  };
  return textContent(
    computeVerdict({ ...buildKnowledge({ a: "live", b: "live", c: "live" }, { services: ["pay a"] }), timeline }).details,
  );
}

test("the time since an outage counts from its end", () => {
  const partition = ["d", "e", "f", "g"].flatMap((name, i) => outageChanges(name, 49 - i / 2, 11));
  assert.equal(recoveryText(partition), "Recovered 11 s ago. 4 nodes were unreachable for 38 s.");
  assert.equal(recoveryText(outageChanges("b", 2_000, 1_810)), "Recovered 30 min ago. b was unreachable for 3 min 10 s.");
});

test("only the last outage is described, with everything that overlaps it", () => {
  assert.equal(
    recoveryText([...outageChanges("b", 900, 800), ...outageChanges("c", 30, 20)]),
    "Recovered 20 s ago. c was unreachable for 10 s.",
  );
  assert.equal(
    recoveryText([...outageChanges("b", 70, 25), ...outageChanges("c", 30, 20)]),
    "Recovered 20 s ago. 2 nodes were unreachable for up to 45 s.",
  );
  assert.equal(
    recoveryText([...outageChanges("b", 50, 35), ...outageChanges("b", 30, 25)]),
    "Recovered 25 s ago. b was unreachable 2 times for up to 15 s.",
  );
});

test("recoveries of failing instances and suspected nodes are reported too", () => {
  const failureChanges = (/** @type {string} */ name) => [
    payChange(40, name, "passing", "failing"),
    payChange(10, name, "failing", "passing"),
  ];
  assert.equal(recoveryText(failureChanges("b")), "Recovered 10 s ago. Service “pay” on b was failing for 30 s.");
  assert.equal(
    recoveryText([...failureChanges("b"), ...failureChanges("c"), ...outageChanges("c", 20, 5)]),
    "Recovered 5 s ago. c was unreachable for 15 s. 2 instances were failing for 30 s.",
  );
  const suspected = nodeChange(20, "b", "live", "suspected");
  assert.equal(
    recoveryText([suspected, nodeChange(8, "b", "suspected", "live")]),
    "Recovered 8 s ago. b was suspected for up to 12 s.",
  );
  assert.equal(
    recoveryText([suspected, nodeChange(17, "b", "suspected", "unreachable"), nodeChange(8, "b", "unreachable", "restarted")]),
    "Recovered 8 s ago. b was unreachable for 9 s.",
  );
});

test("removing a failed node or instance is not reported as a recovery", () => {
  const removed = nodeChange(10, "d", "unreachable", "forgotten");
  assert.equal(
    recoveryText([nodeChange(40, "d", "live", "unreachable"), removed]),
    "The last failure ended 10 s ago. d was unreachable for 30 s, and then was forgotten.",
  );
  const failing = payChange(40, "d", "passing", "failing");
  assert.equal(
    recoveryText([failing, payChange(10, "d", "failing", "deregistered")]),
    "The last failure ended 10 s ago. Service “pay” on d was failing for 30 s, and then was deregistered.",
  );
  assert.match(
    recoveryText([failing, nodeChange(10, "d", "live", "departed")]),
    /^The last failure ended 10 s ago\. Service “pay” on d was failing for 30 s/,
  );
});

test("a timeline that lacks the start or the end of a fault gives no duration", () => {
  assert.equal(
    recoveryText([nodeChange(40, "b", "live", "unreachable")]),
    "The last failure ended moments ago. b was unreachable.",
  );
  assert.equal(
    recoveryText([nodeChange(10, "b", "unreachable", "live")]),
    "Recovered 10 s ago. b was unreachable for an unknown time.",
  );
});

test("an agent claims nothing about the time before it started", () => {
  const recentlyStarted = { uptime: 30 };
  assert.equal(recoveryText([], recentlyStarted), "Nothing has failed since a started, 30 s ago.");
  assert.equal(recoveryText(outageChanges("b", 900, 800), recentlyStarted), "Nothing has failed since a started, 30 s ago.");
  // b returned while the agent was stopped, and the agent learned of that when it started.
  assert.equal(recoveryText(outageChanges("b", 900, 29.5), recentlyStarted), "Nothing has failed since a started, 30 s ago.");
  assert.equal(
    recoveryText(outageChanges("b", 900, 10), recentlyStarted),
    "Recovered 10 s ago. b was unreachable for an unknown time.",
  );
});

test("waiting for a first check is no failure, and dropped changes may have been failures", () => {
  const unchecked = { ...payChange(20, "b", "passing", "failing"), reason: "the health check has not run yet" };
  assert.equal(recoveryText([unchecked, payChange(19.9, "b", "failing", "passing")]), "Nothing has failed in the last hour.");
  assert.equal(
    recoveryText([unchecked, payChange(5, "b", "failing", "passing")]),
    "Recovered 5 s ago. Service “pay” on b was failing for 15 s.",
  );
  assert.equal(recoveryText([], { omitted: 3 }), "");
});

import assert from "node:assert/strict";
import { test } from "node:test";

import { verdict } from "../../page/verdict.js";
import { NOW, known, textOf } from "../fixtures.js";

/** @typedef {import("../../page/endpoints.js").Change} Change */

const before = (/** @type {number} */ seconds) => new Date(NOW - seconds * 1_000).toISOString();

/** A change of a node, so many seconds ago. @param {number} seconds @param {string} name @param {string} was @param {string} state @returns {Change} */
const node = (seconds, name, was, state) => ({ at: before(seconds), node: name, was, state });

/** A change of the service `pay` on a node. @param {number} seconds @param {string} name @param {string} was @param {string} health @returns {Change} */
const pay = (seconds, name, was, health) => ({ at: before(seconds), node: name, service: "pay", id: "1", was, health });

/** A node that was unreachable between two times. @param {string} name @param {number} from @param {number} to */
const outage = (name, from, to) => [node(from, name, "live", "unreachable"), node(to, name, "unreachable", "live")];

/** What Overview says below the headline of a healthy cluster. @param {Change[]} changes @param {{uptime?: number, omitted?: number}} [agent] */
function summary(changes, { uptime = 86_400, omitted = 0 } = {}) {
  const sorted = [...changes].sort((a, b) => a.at.localeCompare(b.at));
  const timeline = { at: before(0), began: before(uptime), changes: sorted, omitted, counts: { every_ms: 10_000, values: [] } };
  return textOf(verdict({ ...known({ a: "live", b: "live", c: "live" }), timeline }).say);
}

test("the time since an outage counts from its end", () => {
  const split = ["d", "e", "f", "g"].flatMap((name, i) => outage(name, 49 - i / 2, 11));
  assert.equal(summary(split), "Recovered 11 s ago. 4 nodes were unreachable for 38 s.");
  assert.equal(summary(outage("b", 2_000, 1_810)), "Recovered 30 min ago. b was unreachable for 3 min 10 s.");
});

test("only the last outage is described, with everything that overlaps it", () => {
  assert.equal(summary([...outage("b", 900, 800), ...outage("c", 30, 20)]), "Recovered 20 s ago. c was unreachable for 10 s.");
  assert.equal(
    summary([...outage("b", 70, 25), ...outage("c", 30, 20)]),
    "Recovered 20 s ago. 2 nodes were unreachable for up to 45 s.",
  );
  assert.equal(
    summary([...outage("b", 50, 35), ...outage("b", 30, 25)]),
    "Recovered 25 s ago. b was unreachable 2 times for up to 15 s.",
  );
});

test("failing instances and suspected nodes recover, too", () => {
  const failing = (/** @type {string} */ name) => [pay(40, name, "passing", "failing"), pay(10, name, "failing", "passing")];
  assert.equal(summary(failing("b")), "Recovered 10 s ago. pay on b was failing for 30 s.");
  assert.equal(
    summary([...failing("b"), ...failing("c"), ...outage("c", 20, 5)]),
    "Recovered 5 s ago. c was unreachable for 15 s. 2 instances were failing for 30 s.",
  );
  const suspected = node(20, "b", "live", "suspected");
  assert.equal(summary([suspected, node(8, "b", "suspected", "live")]), "Recovered 8 s ago. b was suspected for up to 12 s.");
  assert.equal(
    summary([suspected, node(17, "b", "suspected", "unreachable"), node(8, "b", "unreachable", "restarted")]),
    "Recovered 8 s ago. b was unreachable for 9 s.",
  );
});

test("removing what failed is not a recovery", () => {
  const removed = node(10, "d", "unreachable", "forgotten");
  assert.equal(
    summary([node(40, "d", "live", "unreachable"), removed]),
    "The last failure ended 10 s ago. d was unreachable for 30 s, and then was removed.",
  );
  const failing = pay(40, "d", "passing", "failing");
  assert.equal(
    summary([failing, pay(10, "d", "failing", "deregistered")]),
    "The last failure ended 10 s ago. pay on d was failing for 30 s, and then was deregistered.",
  );
  assert.match(
    summary([failing, node(10, "d", "live", "departed")]),
    /^The last failure ended 10 s ago\. pay on d was failing for 30 s/,
  );
});

test("a timeline that lacks the start or the end of a fault gives no duration", () => {
  assert.equal(summary([node(40, "b", "live", "unreachable")]), "The last failure ended moments ago. b was unreachable.");
  assert.equal(summary([node(10, "b", "unreachable", "live")]), "Recovered 10 s ago. b was unreachable for an unknown time.");
});

test("an agent claims nothing about the time before it started", () => {
  const young = { uptime: 30 };
  assert.equal(summary([], young), "Nothing has failed since a started, 30 s ago.");
  assert.equal(summary(outage("b", 900, 800), young), "Nothing has failed since a started, 30 s ago.");
  // b returned while the agent was stopped, and the agent learned of that when it started.
  assert.equal(summary(outage("b", 900, 29.5), young), "Nothing has failed since a started, 30 s ago.");
  assert.equal(summary(outage("b", 900, 10), young), "Recovered 10 s ago. b was unreachable for an unknown time.");
});

test("waiting for a first check is no failure, and dropped changes may have been failures", () => {
  const unchecked = { ...pay(20, "b", "passing", "failing"), reason: "it was not checked yet" };
  assert.equal(summary([unchecked, pay(19.9, "b", "failing", "passing")]), "Nothing has failed in the last hour.");
  assert.equal(summary([unchecked, pay(5, "b", "failing", "passing")]), "Recovered 5 s ago. pay on b was failing for 15 s.");
  assert.equal(summary([], { omitted: 3 }), "");
});

/** Tests the geometry of the cluster circle. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { ringPath } from "../../page/circle.js";
import { findIndexRanges, orderOnRing, rumorHops } from "../../page/geometry.js";

test("a run wraps around from the last index to the first", () => {
  const runsIn = (/** @type {string} */ pattern) =>
    findIndexRanges(pattern.length, (index) => pattern[index] === "x").map(({ from, length }) => [from, length]);
  assert.deepEqual(runsIn("xx.x"), [[3, 3]]);
  assert.deepEqual(runsIn(".xx.x."), [
    [1, 2],
    [4, 1],
  ]);
  assert.deepEqual(runsIn("xxx"), [[0, 3]]);
  assert.deepEqual(runsIn("..."), []);
});

test("a ring is closed if all nodes have the write, and otherwise has one arc per run of nodes that do", () => {
  const countArcs = (/** @type {number} */ nodeCount, /** @type {(index: number) => boolean} */ hasWrite) =>
    (ringPath(nodeCount, hasWrite, 300).match(/M/g) ?? []).length;
  assert.match(
    ringPath(5, () => true, 300),
    /Z$/,
  );
  assert.equal(
    countArcs(100, (index) => index !== 7),
    1,
  );
  assert.equal(
    countArcs(100, (index) => index !== 7 && index !== 50),
    2,
  );
  assert.equal(
    countArcs(1_000, (index) => index === 7),
    1,
  );
  assert.equal(
    countArcs(5, () => false),
    0,
  );
});

test("nodes are ordered by ring position, or by name if they have none", () => {
  const orderedNames = (/** @type {{name: string, place?: number}[]} */ nodes, unreachableNames = new Set()) =>
    orderOnRing(nodes, unreachableNames).map((node) => node.name);
  const nodes = ["api-10", "api-2", "api-1", "db-1"].map((name) => ({ name }));
  assert.deepEqual(orderedNames(nodes), ["api-1", "api-2", "api-10", "db-1"]);
  assert.deepEqual(orderedNames(nodes, new Set(["api-1", "api-10"])), ["api-1", "api-10", "api-2", "db-1"]);
  assert.deepEqual(orderedNames(nodes.map((node, i) => ({ ...node, place: i }))), ["api-10", "api-2", "api-1", "db-1"]);
});

test("a rumor reaches every ring position in a few hops", () => {
  assert.deepEqual(rumorHops(10, 0), [0, 1, 2, 2, 1, 2, 1, 2, 2, 1]);
  assert.ok(Math.max(...rumorHops(1_000, 17)) <= 10);
  assert.deepEqual(rumorHops(1, 0), [0]);
});

import assert from "node:assert/strict";
import { test } from "node:test";

import { judgeInstances, judgeNodes, lastHour, lineOf, ofInstance, ofNode } from "../../page/timeline.js";
import { NOW, known } from "../fixtures.js";

const MINUTE = 60_000;
const ago = (/** @type {number} */ minutes) => new Date(NOW - minutes * MINUTE).toISOString();

/**
 * The hour of an agent that keeps these changes.
 * @param {Partial<import("../../page/endpoints.js").Change>[]} changes
 * @param {number} [began] how many minutes ago the agent started
 */
function hourOf(changes, began = 600) {
  const timeline = { at: ago(0), began: ago(began), changes, omitted: 0, counts: { every_ms: 10_000, values: [] } };
  return lastHour(/** @type {any} */ ({ ...known({ a: "live" }), timeline, opened: NOW, route: { params: {} } }));
}

const node = (/** @type {string} */ name, state = "live", /** @type {number | null} */ since = null) =>
  /** @type {import("../../page/cluster.js").Node} */ ({
    name,
    state,
    since,
    zone: "",
    behind: 0,
    isCatchingUp: false,
    level: "",
  });
/** Blocks in minutes before now. @param {import("../../page/timeline.js").Line} line */
const blocks = ({ blocks }) =>
  blocks.map(({ from, to, level, texts }) => [
    Math.round((NOW - from) / MINUTE),
    Math.round((NOW - to) / MINUTE),
    level,
    texts[0],
  ]);

test("a line is whole where nothing was wrong", () => {
  const hour = hourOf([]);
  const line = lineOf(
    hour,
    ["a", "b"].map((name) => ofNode(hour, node(name))),
    judgeNodes,
  );
  assert.deepEqual([line.from, line.blocks, line.marks], [hour.from, [], []]);
});

test("nodes that fail together are one block, and so is a node that comes back", () => {
  const changes = [
    { at: ago(40), node: "a", state: "unreachable", was: "live" },
    { at: ago(30), node: "a", state: "live", was: "unreachable" },
    { at: ago(10), node: "a", state: "unreachable", was: "live" },
    { at: ago(9.98), node: "b", state: "unreachable", was: "live" },
  ];
  const hour = hourOf(changes);
  const line = lineOf(
    hour,
    ["a", "b", "c"].map((name) => ofNode(hour, node(name, name === "c" ? "live" : "unreachable"))),
    judgeNodes,
  );
  assert.deepEqual(blocks(line), [
    [40, 30, "alarm", "a unreachable"],
    [10, 0, "alarm", "a, b unreachable"],
  ]);
});

test("what began before the hour fills it from its start", () => {
  const hour = hourOf([{ at: ago(20), node: "a", state: "live", was: "unreachable" }]);
  assert.deepEqual(blocks(lineOf(hour, [ofNode(hour, node("a"))], judgeNodes)), [[60, 20, "alarm", "a unreachable"]]);
  assert.deepEqual(blocks(lineOf(hour, [ofNode(hour, node("b", "unreachable", NOW - 300 * MINUTE))], judgeNodes)), [
    [60, 0, "alarm", "b unreachable"],
  ]);
});

test("there is no line where the agent was not running, and it says that it started", () => {
  const hour = hourOf([], 30);
  const line = lineOf(hour, [ofNode(hour, node("a"))], judgeNodes);
  assert.deepEqual([line.from, line.marks], [NOW - 30 * MINUTE, [{ at: NOW - 30 * MINUTE, isGone: false, text: "a started" }]]);
  assert.equal(hourOf([], 0.5).to - hourOf([], 0.5).from, MINUTE);
});

test("an instance is gone while its node is, and in maintenance it is not wrong", () => {
  const changes = [
    { at: ago(50), node: "a", service: "pay", id: "1", health: "maintenance", was: "passing" },
    { at: ago(40), node: "a", service: "pay", id: "1", health: "passing", was: "maintenance" },
    { at: ago(30), node: "a", service: "pay", id: "1", health: "failing", was: "passing", reason: "timeout" },
    { at: ago(25), node: "a", service: "pay", id: "1", health: "passing", was: "failing" },
    { at: ago(10), node: "a", state: "unreachable", was: "live" },
  ];
  const hour = hourOf(changes);
  const instance = (/** @type {string} */ node) => /** @type {any} */ ({ service: "pay", id: "1", node, health: "passing" });
  const parts = [ofInstance(hour, instance("a"), node("a", "unreachable")), ofInstance(hour, instance("b"), node("b"))];
  assert.deepEqual(blocks(lineOf(hour, parts, judgeInstances)), [
    [50, 40, "rest", "1 in maintenance"],
    [30, 25, "warn", "a fails: timeout"],
    [10, 0, "warn", "1 of 2 live"],
  ]);
  assert.deepEqual(blocks(lineOf(hour, parts.slice(0, 1), judgeInstances)).slice(1), [
    [30, 25, "alarm", "no live instance"],
    [10, 0, "alarm", "no live instance"],
  ]);
});

/** Tests how the state changes from `/v1/timeline` become the rows of the timeline chart. */

import assert from "node:assert/strict";
import { test } from "node:test";

import {
  buildTrack,
  currentTimeWindow,
  instanceHistory,
  nodeHistory,
  summariseInstances,
  summariseNodes,
} from "../../page/timeline.js";
import { NOW, buildKnowledge } from "../fixtures.js";

const MINUTE = 60_000;
const minutesAgo = (/** @type {number} */ minutes) => new Date(NOW - minutes * MINUTE).toISOString();

/**
 * Returns the time window of an agent whose timeline has these changes.
 * @param {Partial<import("../../page/endpoints.js").TimelineChange>[]} changes
 * @param {number} [uptimeMinutes]
 */
function windowWithChanges(changes, uptimeMinutes = 600) {
  const timeline = {
    at: minutesAgo(0),
    began: minutesAgo(uptimeMinutes),
    changes,
    omitted: 0,
    counts: { every_ms: 10_000, values: [] },
  };
  return currentTimeWindow(
    /** @type {any} */ ({ ...buildKnowledge({ a: "live" }), timeline, openedAt: NOW, route: { params: {} } }),
  );
}

const buildNode = (/** @type {string} */ name, state = "live", /** @type {number | null} */ since = null) =>
  /** @type {import("../../page/cluster.js").ClusterNode} */ ({
    name,
    state,
    since,
    zone: "",
    missingWrites: 0,
    isCatchingUp: false,
    severity: "",
  });
/**
 * Returns the problem periods of a chart row, with their start and end in minutes before now.
 * @param {import("../../page/timeline.js").Track} track
 */
const blocksInMinutes = ({ blocks }) =>
  blocks.map(({ from, to, severity, labels }) => [
    Math.round((NOW - from) / MINUTE),
    Math.round((NOW - to) / MINUTE),
    severity,
    labels[0],
  ]);

test("a track has no blocks or marks if nothing happened", () => {
  const timeWindow = windowWithChanges([]);
  const track = buildTrack(
    timeWindow,
    ["a", "b"].map((name) => nodeHistory(timeWindow, buildNode(name))),
    summariseNodes,
  );
  assert.deepEqual([track.from, track.blocks, track.marks], [timeWindow.from, [], []]);
});

test("each outage is one block, even if its nodes fail a moment apart", () => {
  const changes = [
    { at: minutesAgo(40), node: "a", state: "unreachable", was: "live" },
    { at: minutesAgo(30), node: "a", state: "live", was: "unreachable" },
    { at: minutesAgo(10), node: "a", state: "unreachable", was: "live" },
    { at: minutesAgo(9.98), node: "b", state: "unreachable", was: "live" },
  ];
  const timeWindow = windowWithChanges(changes);
  const track = buildTrack(
    timeWindow,
    ["a", "b", "c"].map((name) => nodeHistory(timeWindow, buildNode(name, name === "c" ? "live" : "unreachable"))),
    summariseNodes,
  );
  assert.deepEqual(blocksInMinutes(track), [
    [40, 30, "alarm", "a unreachable"],
    [10, 0, "alarm", "a, b unreachable"],
  ]);
});

test("an outage that began before the window is drawn from the start of the window", () => {
  const timeWindow = windowWithChanges([{ at: minutesAgo(20), node: "a", state: "live", was: "unreachable" }]);
  assert.deepEqual(blocksInMinutes(buildTrack(timeWindow, [nodeHistory(timeWindow, buildNode("a"))], summariseNodes)), [
    [60, 20, "alarm", "a unreachable"],
  ]);
  assert.deepEqual(
    blocksInMinutes(
      buildTrack(timeWindow, [nodeHistory(timeWindow, buildNode("b", "unreachable", NOW - 300 * MINUTE))], summariseNodes),
    ),
    [[60, 0, "alarm", "b unreachable"]],
  );
});

test("a track begins when the agent started, with a mark for the start", () => {
  const timeWindow = windowWithChanges([], 30);
  const track = buildTrack(timeWindow, [nodeHistory(timeWindow, buildNode("a"))], summariseNodes);
  assert.deepEqual(
    [track.from, track.marks],
    [NOW - 30 * MINUTE, [{ at: NOW - 30 * MINUTE, isRemoval: false, text: "a started" }]],
  );
  assert.equal(windowWithChanges([], 0.5).to - windowWithChanges([], 0.5).from, MINUTE);
});

test("an instance is down while its node is unreachable, and maintenance is not a fault", () => {
  const changes = [
    { at: minutesAgo(50), node: "a", service: "pay", id: "1", health: "maintenance", was: "passing" },
    { at: minutesAgo(40), node: "a", service: "pay", id: "1", health: "passing", was: "maintenance" },
    { at: minutesAgo(30), node: "a", service: "pay", id: "1", health: "failing", was: "passing", reason: "timeout" },
    { at: minutesAgo(25), node: "a", service: "pay", id: "1", health: "passing", was: "failing" },
    { at: minutesAgo(10), node: "a", state: "unreachable", was: "live" },
  ];
  const timeWindow = windowWithChanges(changes);
  const buildInstance = (/** @type {string} */ node) => /** @type {any} */ ({ service: "pay", id: "1", node, health: "passing" });
  const histories = [
    instanceHistory(timeWindow, buildInstance("a"), buildNode("a", "unreachable")),
    instanceHistory(timeWindow, buildInstance("b"), buildNode("b")),
  ];
  assert.deepEqual(blocksInMinutes(buildTrack(timeWindow, histories, summariseInstances)), [
    [50, 40, "maintenance", "1 in maintenance"],
    [30, 25, "warn", "a is failing: timeout"],
    [10, 0, "warn", "1 of 2 live"],
  ]);
  assert.deepEqual(blocksInMinutes(buildTrack(timeWindow, histories.slice(0, 1), summariseInstances)).slice(1), [
    [30, 25, "alarm", "no live instance"],
    [10, 0, "alarm", "no live instance"],
  ]);
});

test("a short wait for the first health check after a restart is not drawn as a failure", () => {
  const instance = /** @type {any} */ ({ service: "web", id: "1", node: "a", health: "passing" });
  const unchecked = {
    ...instance,
    at: minutesAgo(5),
    health: "failing",
    was: "passing",
    reason: "the health check has not run yet",
  };
  const passedAfter = (/** @type {number} */ ms) => ({ ...instance, at: minutesAgo(5 - ms / MINUTE), was: "failing" });
  const countBlocks = (/** @type {import("../../page/timeline.js").TimeWindow} */ timeWindow) =>
    buildTrack(timeWindow, [instanceHistory(timeWindow, instance, undefined)], summariseInstances).blocks.length;
  assert.equal(countBlocks(windowWithChanges([unchecked, passedAfter(30)])), 0);
  assert.equal(countBlocks({ ...windowWithChanges([passedAfter(30)], 5), startedNode: "a" }), 0);
  assert.equal(countBlocks(windowWithChanges([unchecked, passedAfter(MINUTE)])), 1);
  assert.equal(countBlocks(windowWithChanges([{ ...unchecked, reason: "status 503" }, passedAfter(30)])), 1);
});

test("a departure is a problem for a service only if no instance is left", () => {
  const timeWindow = windowWithChanges([{ at: minutesAgo(10), node: "b", state: "departed", was: "live" }]);
  const histories = [buildNode("a"), buildNode("b", "departed")].map((node) =>
    instanceHistory(timeWindow, /** @type {any} */ ({ service: "web", node: node.name, id: "1", health: "passing" }), node),
  );
  assert.deepEqual(buildTrack(timeWindow, histories, summariseInstances).blocks, []);
  const [block] = buildTrack(timeWindow, histories.slice(1), summariseInstances).blocks;
  assert.deepEqual([block.from, block.severity, block.labels[0]], [NOW - 10 * MINUTE, "alarm", "no instance left"]);
});

test("the time before a node joined is not drawn as a departure", () => {
  const timeWindow = windowWithChanges([{ at: minutesAgo(10), node: "b", state: "live" }]);
  const instance = /** @type {any} */ ({ service: "web", node: "b", id: "1", health: "passing" });
  const history = instanceHistory(timeWindow, instance, buildNode("b"));
  assert.deepEqual(buildTrack(timeWindow, [history], summariseInstances).blocks, []);
});

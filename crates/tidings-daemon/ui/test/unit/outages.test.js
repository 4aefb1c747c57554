/** Tests how the page shows outages and failed checks. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

import { listNodes } from "../../page/cluster.js";
import { CHECK_MESSAGE_REWRITES, presentChanges, presentInstance } from "../../page/responses.js";
import { withDisplayedSince } from "../../page/tables/service-columns.js";
import { currentWriteRate, placeSideLabels } from "../../page/timeline-chart.js";
import { nodeHasWrite, recordConfirmedWrites } from "../../page/views.js";
import { NOW, buildKnowledge } from "../fixtures.js";

const secondsAgo = (/** @type {number} */ seconds) => new Date(NOW - seconds * 1_000).toISOString();

test("an instance is shown as unreachable since its node was lost", () => {
  const knowledge = buildKnowledge({ a: "live", b: "unreachable" }, { services: ["web a", "web b"] });
  const instances = knowledge.services.map((instance) => ({ ...instance, since: secondsAgo(50) }));
  const times = withDisplayedSince(instances, listNodes(knowledge)).map((instance) => instance.since);
  assert.deepEqual(times, [secondsAgo(50), secondsAgo(19)]);
});

test("the write rate is 0 once the last write is old", () => {
  const rateAfter = (/** @type {number} */ seconds) => {
    const values = [{ at: secondsAgo(seconds), writes: 7, live: 1, suspected: 0, unreachable: 0 }];
    return currentWriteRate({ at: secondsAgo(0), counts: { every_ms: 10_000, values } });
  };
  assert.deepEqual([15, 90].map(rateAfter), [0.7, 0]);
});

test("the labels of an outage and a restart read in order, wherever they are", () => {
  for (let start = 0; start < 780; start += 5) {
    const restart = { start: start - 6, end: start + 8, text: "restarted" };
    const labels = placeSideLabels([restart, { start, end: start + 1, text: "unreachable", isBlock: true }], 800);
    const story = labels.sort((a, b) => a.left - b.left).map((label) => label.text);
    assert.equal(story[0], "unreachable", `at ${start}`);
    if (start === 400) assert.deepEqual(story, ["unreachable", "restarted"]);
  }
});

test("a ring stays closed beside a node that had the write, until that node restarts", () => {
  const knowledge = buildKnowledge({ a: "live", b: "live", c: "live" });
  const { state, views, confirmedWrites } = knowledge;
  const [batch] = state.writeBatches;
  const node = state.snapshot.nodes.get("b");
  assert.ok(views && node);
  recordConfirmedWrites(confirmedWrites, views, state);
  node.state = "unreachable";
  views.nodes.delete("b");
  recordConfirmedWrites(confirmedWrites, views, state);
  assert.equal(nodeHasWrite(knowledge, batch, "b"), true);
  assert.equal(nodeHasWrite(knowledge, { ...batch, id: -1 }, "b"), false);
  assert.equal(nodeHasWrite(knowledge, { ...batch, id: -1, owner: "b" }, "b"), true);
  Object.assign(node, { state: "live", generation: 2 });
  assert.equal(nodeHasWrite(knowledge, batch, "b"), false);
});

test("failures are worded as on the command line", () => {
  const source = readFileSync(new URL("../../../../tidings-api/src/bodies/health_check.rs", import.meta.url), "utf8");
  const pairs = [...source.split("#[cfg(test)]")[0].matchAll(/^ {4}\("(.*)", "(.*)"\),$/gm)].map((match) => match.slice(1));
  assert.deepEqual(CHECK_MESSAGE_REWRITES, pairs);
  const [instance] = buildKnowledge({ a: "live" }, { services: ["web a"] }).services;
  assert.equal(presentInstance({ ...instance, reason: "it takes no connection" }).reason, "the health check cannot connect");
});

test("services that share a label keep their own names", () => {
  const [instance] = buildKnowledge({ a: "live" }, { services: ["api a"] }).services;
  assert.equal(presentInstance({ ...instance, original_name: "订单-api" }).service, "订单-api");
  const change = { at: secondsAgo(1), node: "a", service: "api", id: "1" };
  const changes = presentChanges([
    { ...change, health: "passing", original_name: "订单-api" },
    { ...change, health: "deregistered" },
    { ...change, health: "passing" },
  ]);
  assert.deepEqual(
    changes.map(({ service }) => service),
    ["订单-api", "订单-api", "api"],
  );
});

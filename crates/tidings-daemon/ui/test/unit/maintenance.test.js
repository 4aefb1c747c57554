/** Tests how the timeline chart tells a drain from maintenance. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { buildTrack, instanceHistory, summariseInstances } from "../../page/timeline.js";
import { buildKnowledge } from "../fixtures.js";

const DRAINED = { health: "maintenance", reason: "it was drained" };

/**
 * Returns the labels in the timeline of one instance.
 * @param {object} currentState
 * @param {Omit<import("../../page/timeline.js").TimedChange, "node">[]} changes
 */
function blockLabels(currentState, changes) {
  const [instance] = buildKnowledge({ a: "live" }, { services: ["web a"] }).services;
  const timeWindow = {
    from: 0,
    to: 60_000,
    knownSince: 0,
    startedNode: "",
    changes: new Map([["web a", changes.map((change) => ({ ...change, node: "a" }))]]),
  };
  const history = instanceHistory(timeWindow, { ...instance, ...currentState }, undefined);
  return buildTrack(timeWindow, [history], summariseInstances).blocks.flatMap((block) => block.labels);
}

test("a drain and maintenance have different labels", () => {
  assert.deepEqual(blockLabels(DRAINED, [{ at: 20_000, was: "passing", ...DRAINED }]), ["1 draining"]);
  assert.deepEqual(blockLabels(DRAINED, []), ["1 draining"]);
  assert.deepEqual(blockLabels({ health: "maintenance" }, []), ["1 in maintenance"]);
});

test("a period that may have been either is labelled as neither", () => {
  assert.deepEqual(blockLabels({}, [{ at: 20_000, was: "maintenance", health: "passing" }]), ["1 out of service"]);
  assert.deepEqual(blockLabels({ health: "maintenance" }, [{ at: 20_000, was: "passing", ...DRAINED }]), ["1 out of service"]);
});

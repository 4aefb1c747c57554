/** Tests how the nodes' answers in `/v1/views` confirm that writes have reached them. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { applyEvents } from "../../page/store.js";
import { nodeHasWrite, parseViews, recordConfirmedWrites } from "../../page/views.js";
import { NOW, buildKnowledge } from "../fixtures.js";

const answeredView = (/** @type {string} */ name, behind = {}) => ({ name, state: /** @type {const} */ ("answered"), behind });

test("a node counts as having a write only after its view confirms it", () => {
  const app = buildKnowledge(
    { a: "live", b: "live", c: "live", d: "live" },
    { views: [answeredView("b"), answeredView("c", { a: 1 })] },
  );
  const [batch] = app.state.writeBatches;
  if (app.views) recordConfirmedWrites(app.confirmedWrites, app.views, app.state);
  assert.deepEqual(
    ["a", "b", "c", "d"].map((name) => nodeHasWrite(app, batch, name)),
    [true, true, false, false],
  );
});

test("a view that is carried over does not confirm later writes", () => {
  const app = buildKnowledge({ a: "live", b: "live" }, { views: [answeredView("b")] });
  applyEvents(app.state, [
    { type: "set", node: "a", generation: 1, at: new Date(NOW + 1_000).toISOString(), key: "later", version: 6, value: "" },
  ]);
  const laterViews = parseViews({ at: new Date(NOW + 2_000).toISOString(), nodes: [{ name: "b", state: "silent" }] }, app.views);
  recordConfirmedWrites(app.confirmedWrites, laterViews, app.state);
  assert.deepEqual(
    app.state.writeBatches.map((batch) => [batch.key, nodeHasWrite(app, batch, "b")]),
    [
      ["later", false],
      ["k", true],
    ],
  );
  assert.equal(
    parseViews({ at: new Date(NOW + 9_000).toISOString(), nodes: [{ name: "b", state: "silent" }] }, laterViews).nodes.get("b")
      ?.state,
    "silent",
  );
});

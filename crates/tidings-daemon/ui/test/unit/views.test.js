import assert from "node:assert/strict";
import { test } from "node:test";

import { take } from "../../page/store.js";
import { confirm, holds, read } from "../../page/views.js";
import { NOW, known } from "../fixtures.js";

const answered = (/** @type {string} */ name, behind = {}) => ({ name, state: /** @type {const} */ ("answered"), behind });

test("an arc is closed only where the node has said that it has the write", () => {
  const app = known({ a: "live", b: "live", c: "live", d: "live" }, { views: [answered("b"), answered("c", { a: 1 })] });
  const [circle] = app.state.circles;
  if (app.views) confirm(app.had, app.views, app.state);
  assert.deepEqual(
    ["a", "b", "c", "d"].map((name) => holds(app, circle, name)),
    [true, true, false, false],
  );
  const unasked = known({ a: "live", b: "live", c: "unreachable" }, { isOlder: true });
  assert.deepEqual(
    ["a", "b", "c"].map((name) => holds(unasked, unasked.state.circles[0], name)),
    [true, true, false],
  );
});

test("an unreachable node leaves a gap at once, and until it has said what it has", () => {
  const app = known({ a: "live", b: "live" }, { views: [answered("b")] });
  const views = app.views ?? assert.fail();
  const [circle] = app.state.circles;
  const becomes = (/** @type {string} */ type) =>
    take(app.state, [{ type, node: "b", generation: 1, at: new Date(NOW).toISOString() }]);
  confirm(app.had, views, app.state);
  assert.equal(holds(app, circle, "b"), true);
  becomes("unreachable");
  assert.equal(holds(app, circle, "b"), false);
  confirm(app.had, { ...views, nodes: new Map() }, app.state);
  becomes("live");
  assert.equal(holds(app, circle, "b"), false);
  confirm(app.had, views, app.state);
  assert.equal(holds(app, circle, "b"), true);
});

test("an answer that still stands says nothing of later writes", () => {
  const app = known({ a: "live", b: "live" }, { views: [answered("b")] });
  take(app.state, [
    { type: "set", node: "a", generation: 1, at: new Date(NOW + 1_000).toISOString(), key: "later", version: 6, value: "" },
  ]);
  const later = read({ at: new Date(NOW + 2_000).toISOString(), nodes: [{ name: "b", state: "silent" }] }, app.views);
  confirm(app.had, later, app.state);
  assert.deepEqual(
    app.state.circles.map((circle) => [circle.key, holds({ ...app, views: later }, circle, "b")]),
    [
      ["later", false],
      ["k", true],
    ],
  );
  assert.equal(
    read({ at: new Date(NOW + 9_000).toISOString(), nodes: [{ name: "b", state: "silent" }] }, later).nodes.get("b")?.state,
    "silent",
  );
});

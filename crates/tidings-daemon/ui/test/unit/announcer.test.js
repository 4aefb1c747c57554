import assert from "node:assert/strict";
import { test } from "node:test";

import { voice } from "../../page/announcer.js";

test("a headline is said at once, and the next one five seconds later at the earliest", () => {
  const say = voice();
  const said = [
    [0, "a"],
    [10, "b"],
    [4_999, "c"],
    [5_000, "c"],
    [5_001, "d"],
    [60_000, "d"],
  ].map(([at, headline]) => say(String(headline), Number(at)));
  assert.deepEqual(said, ["a", "a", "a", "c", "c", "d"]);
});

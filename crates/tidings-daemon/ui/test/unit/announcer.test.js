/** Tests the throttling of announcements to screen readers. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { createAnnouncer } from "../../page/announcer.js";

test("the first headline is announced at once, and later ones at most every five seconds", () => {
  const announce = createAnnouncer();
  const announcements = [
    [0, "a"],
    [10, "b"],
    [4_999, "c"],
    [5_000, "c"],
    [5_001, "d"],
    [60_000, "d"],
  ].map(([at, headline]) => announce(String(headline), Number(at)));
  assert.deepEqual(announcements, ["a", "a", "a", "c", "c", "d"]);
});

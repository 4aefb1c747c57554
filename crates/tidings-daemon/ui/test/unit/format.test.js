import assert from "node:assert/strict";
import { afterEach, test } from "node:test";

import { ago, brief, clip, compare, list, sentence, size, span } from "../../page/format.js";

afterEach(() => compare([]));

test("the domain that all nodes share is left out of their names", () => {
  compare(["web-1.eu.example", "web-2.eu.example", "db"]);
  assert.deepEqual([brief("web-1.eu.example"), brief("db")], ["web-1", "db"]);
  // Without their domains, these would look the same, or like addresses that they are not.
  for (const names of [
    ["db.eu.example", "db.us.example"],
    ["db", "db.eu.example"],
    ["10.0.0.1", "10.0.0.2"],
    ["web.eu.example"],
  ]) {
    compare(names);
    assert.deepEqual(
      names.map((name) => brief(name)),
      names,
    );
  }
});

test("a long name is cut in its middle, since names differ at their ends", () => {
  assert.equal(brief("ip-10-20-30-117", 11), "ip-10…0-117");
  assert.equal(brief("web-1", 5), "web-1");
});

test("numbers are said as people do", () => {
  assert.deepEqual([0, 300, 14_400, 60_000, 130_000, 86_000_000].map(span), [
    "0.0 s",
    "0.3 s",
    "14 s",
    "1 min",
    "2 min 10 s",
    "23 h 53 min",
  ]);
  assert.deepEqual([ago(100), ago(5_000)], ["just now", "5 s ago"]);
  assert.deepEqual([131, 1_300, 70_000, 3_000_000].map(size), ["131 B", "1.3 KiB", "68 KiB", "2.9 MiB"]);
  assert.deepEqual([list(["a"]), list(["a", "b"]), list(["a", "b", "c", "d"])], ["a", "a and b", "a, b and 2 more"]);
  assert.deepEqual([clip("é".repeat(5), 3), clip("abc", 3)], ["éé…", "abc"]);
  assert.deepEqual([sentence("api-1 is late"), sentence("the disk is full.")], ["api-1 is late.", "The disk is full."]);
});

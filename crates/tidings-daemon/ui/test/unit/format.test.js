/** Tests the formatting of names, durations, sizes and lists. */

import assert from "node:assert/strict";
import { afterEach, test } from "node:test";

import {
  detectCommonDomain,
  formatAgo,
  formatBytes,
  formatDuration,
  formatList,
  formatValuePreview,
  shortName,
  toSentence,
  truncate,
} from "../../page/format.js";

afterEach(() => detectCommonDomain([]));

test("the domain that all nodes share is omitted from their names", () => {
  detectCommonDomain(["web-1.eu.example", "web-2.eu.example", "db"]);
  assert.deepEqual([shortName("web-1.eu.example"), shortName("db")], ["web-1", "db"]);
  // Without their domains, these names would be ambiguous or misleading.
  for (const names of [
    ["db.eu.example", "db.us.example"],
    ["db", "db.eu.example"],
    ["10.0.0.1", "10.0.0.2"],
    ["web.eu.example"],
  ]) {
    detectCommonDomain(names);
    assert.deepEqual(
      names.map((name) => shortName(name)),
      names,
    );
  }
});

test("a long name is shortened in the middle, because names differ at their ends", () => {
  assert.equal(shortName("ip-10-20-30-117", 11), "ip-10…0-117");
  assert.equal(shortName("web-1", 5), "web-1");
});

test("durations, sizes, lists and sentences are formatted for people to read", () => {
  assert.deepEqual([0, 300, 14_400, 60_000, 130_000, 86_000_000].map(formatDuration), [
    "0.0 s",
    "0.3 s",
    "14 s",
    "1 min",
    "2 min 10 s",
    "23 h 53 min",
  ]);
  assert.deepEqual([formatAgo(100), formatAgo(5_000)], ["just now", "5 s ago"]);
  assert.deepEqual([131, 1_300, 70_000, 3_000_000].map(formatBytes), ["131 B", "1.3 KiB", "68 KiB", "2.9 MiB"]);
  assert.deepEqual(
    [formatList(["a"]), formatList(["a", "b"]), formatList(["a", "b", "c", "d"])],
    ["a", "a and b", "a, b and 2 more"],
  );
  assert.deepEqual([truncate("é".repeat(5), 3), truncate("abc", 3)], ["éé…", "abc"]);
  assert.deepEqual([toSentence("api-1 is late"), toSentence("the disk is full.")], ["api-1 is late.", "The disk is full."]);
});

test("a value's preview shows the whitespace that a browser would hide", () => {
  assert.deepEqual(
    ["on", "on\n", "on ", "a b\r\n\tc", "one two three"].map((value) => formatValuePreview(value, 10)),
    ["on", "on\\n", "on␣", "a b\\r\\n\\tc", "one two t…"],
  );
});

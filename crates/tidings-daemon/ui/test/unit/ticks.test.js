import assert from "node:assert/strict";
import { test } from "node:test";

import { chooseTicks } from "../../page/ticks.js";

const [MINUTE, HOUR] = [60_000, 3_600_000];

/** The labels of an axis in a time zone. @param {string} zone @param {string} end @param {number} span */
function labels(zone, end, span) {
  process.env.TZ = zone;
  return chooseTicks(Date.parse(end) - span, Date.parse(end))
    .map(({ label }) => label)
    .join(" ");
}

test("each span has ticks on round times", () => {
  const end = "2026-01-01T04:17:10Z";
  assert.equal(labels("UTC", end, MINUTE), "04:16:10 04:16:20 04:16:30 04:16:40 04:16:50 04:17:00");
  assert.equal(labels("UTC", end, 10 * MINUTE), "04:08 04:10 04:12 04:14 04:16");
  assert.equal(labels("UTC", end, HOUR), "03:20 03:30 03:40 03:50 04:00 04:10");
  assert.equal(labels("UTC", end, 24 * HOUR), "08:00 12:00 16:00 20:00 00:00 04:00");
});

test("a tick stands exactly at the time of its label", () => {
  process.env.TZ = "UTC";
  const to = Date.parse("2026-01-01T04:17:10Z");
  for (const span of [MINUTE, 10 * MINUTE, HOUR]) {
    for (const { at, label } of chooseTicks(to - span, to)) assert.equal(at, Date.parse(`2026-01-01T${label}Z`));
  }
});

test("ticks are round in local time, also across a change to daylight saving time", () => {
  assert.equal(labels("Asia/Kathmandu", "2026-01-01T04:17:10Z", 10 * MINUTE), "09:54 09:56 09:58 10:00 10:02");
  assert.equal(labels("Asia/Kathmandu", "2026-01-01T04:17:10Z", 24 * HOUR), "12:00 16:00 20:00 00:00 04:00 08:00");
  assert.equal(labels("Europe/Berlin", "2026-03-29T11:30:00Z", 24 * HOUR), "16:00 20:00 00:00 04:00 08:00 12:00");
});

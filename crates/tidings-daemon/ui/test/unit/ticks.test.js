/** Tests the choice of ticks on the time axis. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { chooseTicks } from "../../page/ticks.js";

const MINUTE = 60_000;
const HOUR = 3_600_000;

/**
 * Returns the labels of a time axis in a time zone, joined by spaces.
 * @param {string} timeZone
 * @param {string} end
 * @param {number} durationMs
 */
function axisLabels(timeZone, end, durationMs) {
  process.env.TZ = timeZone;
  return chooseTicks(Date.parse(end) - durationMs, Date.parse(end))
    .map(({ label }) => label)
    .join(" ");
}

test("each span has ticks on round times", () => {
  const end = "2026-01-01T04:17:10Z";
  assert.equal(axisLabels("UTC", end, MINUTE), "04:16:10 04:16:20 04:16:30 04:16:40 04:16:50 04:17:00");
  assert.equal(axisLabels("UTC", end, 10 * MINUTE), "04:08 04:10 04:12 04:14 04:16");
  assert.equal(axisLabels("UTC", end, HOUR), "03:20 03:30 03:40 03:50 04:00 04:10");
  assert.equal(axisLabels("UTC", end, 24 * HOUR), "08:00 12:00 16:00 20:00 00:00 04:00");
});

test("each tick is placed exactly at the time of its label", () => {
  process.env.TZ = "UTC";
  const to = Date.parse("2026-01-01T04:17:10Z");
  for (const durationMs of [MINUTE, 10 * MINUTE, HOUR]) {
    for (const { at, label } of chooseTicks(to - durationMs, to)) assert.equal(at, Date.parse(`2026-01-01T${label}Z`));
  }
});

test("ticks are round in local time, also across a change to daylight saving time", () => {
  assert.equal(axisLabels("Asia/Kathmandu", "2026-01-01T04:17:10Z", 10 * MINUTE), "09:54 09:56 09:58 10:00 10:02");
  assert.equal(axisLabels("Asia/Kathmandu", "2026-01-01T04:17:10Z", 24 * HOUR), "12:00 16:00 20:00 00:00 04:00 08:00");
  assert.equal(axisLabels("Europe/Berlin", "2026-03-29T11:30:00Z", 24 * HOUR), "16:00 20:00 00:00 04:00 08:00 12:00");
});

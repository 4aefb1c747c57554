/** The column for the last hour: a line that is whole while all is well. */

import { track } from "../timeline-chart.js";
import { judgeInstances } from "../timeline.js";

/**
 * @typedef {import("../timeline.js").Hour} Hour
 * @typedef {import("../timeline.js").Line} Line
 */

/** Its width, in letters and in pixels. */
const [LETTERS, PIXELS] = [13, 112];

/**
 * It is sorted by how long something was wrong.
 * @template T
 * @param {Hour} hour
 * @param {(row: T) => Line} of
 * @returns {import("./columns.js").Column<T>}
 */
export function hours(hour, of) {
  const wrong = (/** @type {T} */ row) =>
    of(row).blocks.reduce((sum, { from, to, level }) => sum + (level === "rest" ? 0 : to - from), 0);
  return {
    id: "hour",
    title: "Last hour",
    text: () => "",
    value: (row) => -wrong(row),
    show: (row) => track(hour, of(row), PIXELS),
    width: LETTERS,
  };
}

/**
 * What it means that one instance is not live: others may serve, so that it is an alarm only if its node is gone.
 * @param {import("../timeline.js").Wrong} wrong
 */
export function judgeOne(wrong) {
  const [failing] = wrong.of("failing");
  if (failing) return { level: /** @type {const} */ ("warn"), texts: [failing.reason ?? "failing", "failing"] };
  if (wrong.counts.away) return { level: /** @type {const} */ ("alarm"), texts: ["node unreachable", "unreachable"] };
  return { ...judgeInstances(wrong), texts: ["in maintenance"] };
}

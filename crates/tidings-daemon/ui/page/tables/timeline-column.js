/** Defines the table column that shows a miniature timeline of each row's problems. */

import { outOfServiceLabel } from "../cluster.js";
import { renderTrack } from "../timeline-chart.js";
import { describeTimeWindow, summariseInstances } from "../timeline.js";

/** @import { TimeWindow, Track } from "../timeline.js" */

const WIDTH_CHARS = 13;
const WIDTH_PX = 112;

/**
 * Returns the timeline column, titled with the period that it shows. Sorting by this column orders
 * the rows by the total duration of their problems.
 * @template T
 * @param {TimeWindow} timeWindow
 * @param {(row: T) => Track} getTrack
 * @returns {import("./columns.js").Column<T>}
 */
export function timelineColumn(timeWindow, getTrack) {
  const problemDuration = (/** @type {T} */ row) =>
    getTrack(row).blocks.reduce((sum, { from, to, severity }) => sum + (severity === "maintenance" ? 0 : to - from), 0);
  return {
    id: "hour",
    title: `Last ${describeTimeWindow(timeWindow).replace("minutes", "min")}`,
    text: () => "",
    sortValue: (row) => -problemDuration(row),
    render: (row) => renderTrack(timeWindow, getTrack(row), WIDTH_PX),
    widthChars: WIDTH_CHARS,
  };
}

/**
 * Returns the severity and labels for a period in the timeline of one service instance. A failing health check is only a warning,
 * because other instances may still serve. An unreachable node is an alarm.
 * @param {import("../timeline.js").ConditionTally} tally
 */
export function summariseSingleInstance(tally) {
  const [failingInstance] = tally.subjectsIn("failing");
  if (failingInstance)
    return { severity: /** @type {const} */ ("warn"), labels: [failingInstance.reason ?? "failing", "failing"] };
  if (tally.counts.unreachable) return { severity: /** @type {const} */ ("alarm"), labels: ["node unreachable", "unreachable"] };
  if (!tally.presentCount) return { severity: /** @type {const} */ (""), labels: [] };
  return { ...summariseInstances(tally), labels: [outOfServiceLabel(tally.subjectsIn("maintenance"))] };
}

/** Chooses the ticks of a time axis. */

/** @typedef {{at: number, label: string}} Tick */

const SECOND = 1_000;
const MINUTE = 60_000;
const HOUR = 3_600_000;
/** These are the possible intervals between ticks. Each divides a day, so that the ticks fall on the same times every day. */
const TICK_INTERVALS = [
  10 * SECOND,
  30 * SECOND,
  MINUTE,
  2 * MINUTE,
  5 * MINUTE,
  10 * MINUTE,
  30 * MINUTE,
  HOUR,
  2 * HOUR,
  4 * HOUR,
];
const MAX_TICKS = 6;

/**
 * Returns ticks on round local times between `from` and `to`. A label omits the seconds only if they are zero for every tick.
 * @param {number} from
 * @param {number} to
 * @returns {Tick[]}
 */
export function chooseTicks(from, to) {
  const tickInterval =
    TICK_INTERVALS.find((candidate) => candidate * MAX_TICKS >= to - from) ?? TICK_INTERVALS[TICK_INTERVALS.length - 1];
  // A round time in UTC need not be round locally, and the offset can change within the span, so each candidate is tested.
  const candidateStepMs = Math.min(tickInterval, MINUTE);
  const ticks = [];
  for (let at = Math.ceil(from / candidateStepMs) * candidateStepMs; at < to; at += candidateStepMs) {
    const date = new Date(at);
    const clockParts = [date.getHours(), date.getMinutes(), date.getSeconds()];
    if ((clockParts[0] * HOUR + clockParts[1] * MINUTE + clockParts[2] * SECOND) % tickInterval !== 0) continue;
    const labelParts = tickInterval < MINUTE ? clockParts : clockParts.slice(0, 2);
    ticks.push({ at, label: labelParts.map((part) => String(part).padStart(2, "0")).join(":") });
  }
  return ticks;
}

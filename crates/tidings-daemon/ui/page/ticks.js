/** Chooses the ticks of a time axis. */

/** @typedef {{at: number, label: string}} Tick */

const [SECOND, MINUTE, HOUR] = [1_000, 60_000, 3_600_000];
/** The possible distances between ticks. Each divides a day, so that the ticks fall on the same times every day. */
const STEPS = [10 * SECOND, 30 * SECOND, MINUTE, 2 * MINUTE, 5 * MINUTE, 10 * MINUTE, 30 * MINUTE, HOUR, 2 * HOUR, 4 * HOUR];
const MAX_TICKS = 6;

/**
 * Returns ticks on round local times between `from` and `to`. A label omits the seconds only if they are zero for every tick.
 * @param {number} from
 * @param {number} to
 * @returns {Tick[]}
 */
export function chooseTicks(from, to) {
  const step = STEPS.find((candidate) => candidate * MAX_TICKS >= to - from) ?? STEPS[STEPS.length - 1];
  // A round time in UTC need not be round locally, and the offset can change within the span, so each candidate is tested.
  const stride = Math.min(step, MINUTE);
  const ticks = [];
  for (let at = Math.ceil(from / stride) * stride; at < to; at += stride) {
    const date = new Date(at);
    const parts = [date.getHours(), date.getMinutes(), date.getSeconds()];
    if ((parts[0] * HOUR + parts[1] * MINUTE + parts[2] * SECOND) % step !== 0) continue;
    const shown = step < MINUTE ? parts : parts.slice(0, 2);
    ticks.push({ at, label: shown.map((part) => String(part).padStart(2, "0")).join(":") });
  }
  return ticks;
}

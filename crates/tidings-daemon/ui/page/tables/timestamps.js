/** Formats the time at which something last changed. A change without a timestamp happened before the agent started. */

import { formatTime } from "../format.js";

/**
 * The current time, and the agent's start time if the agent reports it.
 * @typedef {{now: number, agentStartedAt: number | null}} TimeContext
 */

/**
 * Returns the reference times that `formatTimestamp` needs.
 * @param {import("../main.js").App} app
 * @returns {TimeContext}
 */
export const timeContext = ({ now, timeline }) => ({ now, agentStartedAt: Date.parse(timeline?.began ?? "") || null });

/**
 * Formats a timestamp. A `null` timestamp is shown as "before" followed by the agent's start time.
 * @param {string | number | null | undefined} at
 * @param {TimeContext} context
 */
export function formatTimestamp(at, { now, agentStartedAt }) {
  const timestamp = typeof at === "string" ? Date.parse(at) : at;
  if (timestamp) return formatTime(timestamp, now);
  return agentStartedAt === null ? "" : `before ${formatTime(agentStartedAt, now)}`;
}

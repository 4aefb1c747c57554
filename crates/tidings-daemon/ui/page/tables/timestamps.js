/** Says when something came to be as it is. What the agent met when it started was so before. */

import { clock } from "../format.js";

/** @typedef {{now: number, began: number | null}} Times `began` is since when the agent knows, if it says that */

/** @param {import("../main.js").App} app @returns {Times} */
export const timesOf = ({ now, timeline }) => ({ now, began: Date.parse(timeline?.began ?? "") || null });

/**
 * @param {string | number | null | undefined} at
 * @param {Times} times
 */
export function when(at, { now, began }) {
  const time = typeof at === "string" ? Date.parse(at) : at;
  if (time) return clock(time, now);
  return began === null ? "" : `before ${clock(began, now)}`;
}

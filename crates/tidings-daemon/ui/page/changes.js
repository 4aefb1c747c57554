/** Says in words what changed. */

import { brief } from "./format.js";

/** @typedef {import("./endpoints.js").Change} Change */

/** What a node did. @type {Record<string, string>} */
const NODE = {
  joined: "joined",
  live: "is live again",
  suspected: "is suspected",
  unreachable: "is unreachable",
  departed: "left",
  restarted: "restarted",
  forgotten: "was removed",
};

/** What passing means after each health. @type {Record<string, string>} */
const PASSES = { failing: "passes again", maintenance: "is out of maintenance" };

/** @param {Change} change */
function text({ node, state = "", service, health = "", was = "", reason }) {
  if (service === undefined)
    return `${brief(node)} ${state === "live" && was === "suspected" ? "answers again" : (NODE[state] ?? state)}`;
  const who = `${service} on ${brief(node)}`;
  if (health === "passing") return `${who} ${PASSES[was] ?? "was registered"}`;
  if (health === "maintenance") return `${who} is in maintenance`;
  return health === "failing" ? `${who} fails${reason ? `: ${reason}` : ""}` : `${who} was ${health}`;
}

/**
 * All changes that the agent keeps, or else those of nodes since the page was opened, the oldest first.
 * @param {Pick<import("./main.js").App, "timeline" | "state">} app
 * @returns {Change[]}
 */
export function changesOf({ timeline, state }) {
  if (timeline) return timeline.changes;
  /** @type {Map<string, string>} */
  const last = new Map();
  return [...state.changes].reverse().flatMap(({ at, node, type }) => {
    const was = last.get(node) ?? BEFORE[type];
    last.set(node, type);
    // What joined or restarted is live.
    return type === "live" && was !== "unreachable" && was !== "departed"
      ? []
      : [{ at: new Date(at).toISOString(), node, state: type, was }];
  });
}

/** What a node was before the first thing that is known of it. @type {Record<string, string>} */
const BEFORE = { unreachable: "live", departed: "live", restarted: "live", live: "unreachable", forgotten: "unreachable" };

/**
 * Changes in words, the newest first.
 * @param {Change[]} changes
 * @returns {{at: number, text: string}[]}
 */
export const inWords = (changes) => changes.map((change) => ({ at: Date.parse(change.at), text: text(change) })).reverse();

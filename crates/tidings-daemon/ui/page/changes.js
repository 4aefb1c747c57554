/** Describes state changes of nodes and instances in words. */

import { outOfServiceLabel } from "./cluster.js";
import { formatInstance, formatKey, pluralise, quoteName, shortName, truncate } from "./format.js";

/** @import { TimelineChange } from "./endpoints.js" */

/** A change of more shared keys gives only their number and prefix. */
const MAX_NAMED_SHARED_KEYS = 2;

/**
 * Maps a node's new state to the phrase that describes the change.
 * @type {Record<string, string>}
 */
const NODE_STATE_PHRASES = {
  joined: "joined",
  live: "is live again",
  suspected: "is suspected",
  unreachable: "is unreachable",
  departed: "departed",
  restarted: "restarted",
  forgotten: "was forgotten",
};

/**
 * Maps an instance's previous health to the phrase that says that its health check now passes.
 * @type {Record<string, string>}
 */
const PASSING_PHRASES = { failing: "is passing again", maintenance: "is back in service" };

/**
 * Returns a phrase such as "api-1 restarted" or "“pay” on api-6 is passing again".
 * @param {TimelineChange} change
 */
function describeChange({ node, state = "", service, health = "", was = "", reason }) {
  if (service === undefined)
    return `${shortName(node)} ${state === "live" && was === "suspected" ? "is no longer suspected" : (NODE_STATE_PHRASES[state] ?? state)}`;
  const subject = formatInstance(service, node);
  if (health === "passing") return `${subject} ${PASSING_PHRASES[was] ?? "was registered"}`;
  if (health === "maintenance") return `${subject} is ${outOfServiceLabel([{ reason }])}`;
  return health === "failing" ? `${subject} is failing${reason ? `: ${reason}` : ""}` : `${subject} was ${health}`;
}

/**
 * Returns the state changes of nodes and instances from `/v1/timeline`, oldest first. If the agent lacks that endpoint, returns
 * the node changes seen since the page was opened.
 * @param {Pick<import("./facts.js").ClusterKnowledge, "timeline" | "state">} app
 * @returns {TimelineChange[]}
 */
export function recentChanges({ timeline, state }) {
  if (timeline) return timeline.changes;
  /** @type {Map<string, string>} */
  const lastStateByNode = new Map();
  return [...state.changes].reverse().flatMap(({ at, node, type }) => {
    const previousState = lastStateByNode.get(node) ?? ASSUMED_PREVIOUS_STATE[type];
    lastStateByNode.set(node, type);
    // The `live` event that follows a join or a restart adds nothing.
    return type === "live" && previousState !== "unreachable" && previousState !== "departed"
      ? []
      : [{ at: new Date(at).toISOString(), node, state: type, was: previousState }];
  });
}

/**
 * Maps the first event seen for a node to the state that the node presumably had before it.
 * @type {Record<string, string>}
 */
const ASSUMED_PREVIOUS_STATE = {
  unreachable: "live",
  departed: "live",
  restarted: "live",
  live: "unreachable",
  forgotten: "unreachable",
};

/**
 * Returns the time and description of each change, newest first.
 * @param {TimelineChange[]} changes
 * @returns {{at: number, text: string}[]}
 */
export const describeChanges = (changes) =>
  changes.map((change) => ({ at: Date.parse(change.at), text: describeChange(change) })).reverse();

/** @param {import("./endpoints.js").KeySummary} keys */
function describeSharedKeys({ count, names, prefix }) {
  const quote = (/** @type {string} */ name) => quoteName(truncate(formatKey(name), 40));
  if (count <= MAX_NAMED_SHARED_KEYS) return `the shared ${count > 1 ? "keys" : "key"} ${names.map(quote).join(" and ")}`;
  return `${pluralise(count, "shared key")}${prefix ? ` under ${quote(prefix)}` : `, such as ${quote(names[0])}`}`;
}

/**
 * Returns the time and description of each change of the shared keys, newest first.
 * @param {import("./endpoints.js").SharedChange[]} changes
 * @returns {{at: number, text: string}[]}
 */
export const describeSharedChanges = (changes) =>
  changes
    .map(({ at, writer, set, deleted }) => {
      const parts = [set && `wrote ${describeSharedKeys(set)}`, deleted && `deleted ${describeSharedKeys(deleted)}`];
      const subject = writer ? shortName(writer) : "An unknown node";
      return { at: Date.parse(at), text: `${subject} ${parts.filter(Boolean).join(", and ")}` };
    })
    .reverse();

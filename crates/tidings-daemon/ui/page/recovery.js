/** Describes the most recent outage of a cluster that is healthy now: when it ended, what failed, and for how long. */

import { TOGETHER } from "./timeline.js";
import { ago, brief, count, rough, span } from "./format.js";

/**
 * @typedef {import("./endpoints.js").Change} Change
 * @typedef {import("./endpoints.js").Timeline} Timeline
 *
 * @typedef Fault A period during which one node or instance was unreachable, suspected or failing.
 * @property {Change} change identifies the node or instance
 * @property {string} state
 * @property {number | null} from `null` if the timeline does not contain the start
 * @property {number} to
 * @property {string | null} outcome the state that ended it; `null` if the timeline, which is polled, does not contain the end yet
 */

const HOUR = 3_600_000;
/** The states that count as faults, the most severe first. */
const FAULTS = ["unreachable", "suspected", "failing"];
/** The ways in which a fault can end without a recovery. @type {Record<string, string>} */
const REMOVALS = {
  departed: "left",
  forgotten: "was removed",
  deregistered: "was deregistered",
  maintenance: "went into maintenance",
};
/** How long a starting agent takes to meet its peers, in milliseconds. */
const STARTUP = 5_000;
/** An instance is `failing` with this reason until its first check, which is no fault if the check passes promptly. */
const [UNCHECKED, FIRST_CHECK] = ["it was not checked yet", 2_000];
/** Faults whose durations differ by less than this are reported with one duration, in milliseconds. */
const SIMILAR = 5_000;

/** @param {Change} change */
const subjectOf = ({ node, service, id }) => JSON.stringify([node, service, id]);

/**
 * Says when the last outage ended and what it was, or else for how long nothing is known to have failed.
 * @param {Pick<import("./facts.js").Known, "timeline" | "now" | "self">} known
 * @returns {string} empty if the agent cannot tell
 */
export function describeRecovery({ timeline, now, self }) {
  if (!timeline) return "";
  const outage = findLastOutage(findFaults(timeline, now));
  if (!outage.length) {
    // The changes that were dropped may have been failures.
    if (timeline.omitted) return "";
    const uptime = now - Date.parse(timeline.began);
    return uptime < HOUR
      ? `Nothing has failed since ${brief(self)} started, ${ago(uptime)}.`
      : "Nothing has failed in the last hour.";
  }
  // Suspicion usually precedes unreachability, so such a node is reported only once.
  const unreachable = new Set(outage.filter(({ state }) => state === "unreachable").map(({ change }) => change.node));
  const reported = outage.filter(({ state, change }) => state !== "suspected" || !unreachable.has(change.node));
  const groups = FAULTS.map((state) => reported.filter((fault) => fault.state === state)).filter((faults) => faults.length);
  return [describeEnd(outage, now), ...groups.map(describeFaults)].join(" ");
}

/**
 * Pairs the changes that start faults with those that end them.
 * @param {Timeline} timeline
 * @param {number} now
 * @returns {Fault[]}
 */
function findFaults({ changes, began }, now) {
  const startedAt = Date.parse(began);
  /** @type {Fault[]} */
  const faults = [];
  /** @type {Map<string, Fault>} */
  const open = new Map();
  for (const change of changes) {
    const at = Date.parse(change.at);
    // An earlier run of the agent saved this change, and nobody watched the cluster between the two runs.
    if (at < startedAt) continue;
    const state = change.state ?? change.health ?? "";
    const was = change.was ?? "";
    // Right after its start, the agent only learns that a fault from its earlier run ended at some unknown time.
    if (!open.has(subjectOf(change)) && FAULTS.includes(was) && at - startedAt > STARTUP) {
      faults.push({ change, state: was, from: null, to: at, outcome: state });
    }
    // The instances of a node disappear with it, without changes of their own.
    const isNodeGone = change.service === undefined && state in REMOVALS;
    const ended = isNodeGone
      ? [...open.values()].filter((fault) => fault.change.node === change.node)
      : [open.get(subjectOf(change))];
    for (const fault of ended) {
      if (!fault) continue;
      Object.assign(fault, { to: at, outcome: state });
      open.delete(subjectOf(fault.change));
    }
    if (FAULTS.includes(state)) {
      const fault = { change, state, from: at, to: now, outcome: null };
      faults.push(fault);
      open.set(subjectOf(change), fault);
    }
  }
  return faults.filter(
    ({ change, from, to, outcome }) => change.reason !== UNCHECKED || (outcome !== null && to - (from ?? to) > FIRST_CHECK),
  );
}

/**
 * Returns the fault that ended last, and all that are linked to it by overlaps or short gaps. The latest end comes first.
 * @param {Fault[]} faults
 * @returns {Fault[]}
 */
function findLastOutage(faults) {
  const outage = [];
  let start = Infinity;
  for (const fault of [...faults].sort((a, b) => b.to - a.to)) {
    if (outage.length && fault.to < start - TOGETHER) break;
    outage.push(fault);
    start = Math.min(start, fault.from ?? fault.to);
  }
  return outage;
}

/**
 * Says when an outage ended. Removing a failed node or instance ends an outage, but is not a recovery.
 * @param {Fault[]} outage the latest end first
 * @param {number} now
 * @returns {string}
 */
function describeEnd(outage, now) {
  const [{ to, outcome }] = outage;
  if (outcome === null) return "The last failure ended moments ago.";
  const when = now - to < 60_000 ? ago(now - to) : `${rough(now - to)} ago`;
  return outage.some((fault) => (fault.outcome ?? "") in REMOVALS) ? `The last failure ended ${when}.` : `Recovered ${when}.`;
}

/**
 * Says what was in one state, and for how long: "4 nodes were unreachable for 38 s."
 * @param {Fault[]} faults all with the same state, the latest end first
 * @returns {string}
 */
function describeFaults(faults) {
  const [{ change, state, outcome }] = faults;
  const subjects = new Set(faults.map((fault) => subjectOf(fault.change))).size;
  const isNode = change.service === undefined;
  if (subjects > 1) return `${count(subjects, isNode ? "node" : "instance")} were ${state}${describeDuration(faults)}.`;
  const name = isNode ? brief(change.node) : `${change.service} on ${brief(change.node)}`;
  const times = faults.length > 1 ? ` ${faults.length} times` : "";
  const removal = REMOVALS[outcome ?? ""];
  return `${name} was ${state}${times}${describeDuration(faults)}${removal ? `, and then ${removal}` : ""}.`;
}

/**
 * @param {Fault[]} faults all with the same state
 * @returns {string} such as " for 38 s"; empty while the end of a fault is not known
 */
function describeDuration(faults) {
  if (faults.some(({ outcome }) => outcome === null)) return "";
  if (faults.some(({ from }) => from === null)) return " for an unknown time";
  const durations = faults.map(({ from, to }) => to - (from ?? to));
  const longest = Math.max(...durations);
  // The agent samples suspicions, so it notices the end of one up to ten seconds late.
  const isExact = faults[0].state !== "suspected" && longest - Math.min(...durations) < SIMILAR;
  return ` for ${isExact ? "" : "up to "}${span(longest)}`;
}

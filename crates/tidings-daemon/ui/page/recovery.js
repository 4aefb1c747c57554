/** Describes the most recent outage of a cluster that is healthy now: when it ended, what failed, and for how long. */

import { isDraining } from "./cluster.js";
import {
  formatAgo,
  formatDuration,
  formatInstance,
  formatList,
  formatRoughDuration,
  pluralise,
  quoteName,
  shortName,
} from "./format.js";
import { FIRST_CHECK_GRACE_MS, NOT_CHECKED_REASON, SAME_EVENT_WINDOW_MS, currentTimeWindow, goneServices } from "./timeline.js";

/** @import { Timeline, TimelineChange } from "./endpoints.js" */

/**
 * @typedef Fault A period during which one node or instance was unreachable, suspected or failing.
 * @property {TimelineChange} change identifies the node or instance
 * @property {string} state
 * @property {number | null} from `null` if the timeline does not contain the start
 * @property {number} to
 * @property {string | null} outcome the state that ended the fault; `null` if the last polled timeline does not contain the end
 *   yet
 */

const HOUR = 3_600_000;
/** A node or an instance in one of these states has a fault. The most severe state comes first. */
const FAULT_STATES = ["unreachable", "suspected", "failing"];
/**
 * A fault can end because the node or instance is removed, rather than because it recovers. This maps each such final state to
 * the phrase that describes it.
 * @type {Record<string, string>}
 */
const REMOVAL_PHRASES = {
  departed: "departed",
  forgotten: "was forgotten",
  deregistered: "was deregistered",
  maintenance: "went into maintenance",
  draining: "was drained",
};
/** A starting agent takes about this long to meet its peers. */
const STARTUP_MS = 5_000;
/** Faults whose durations differ by less than this are reported with a single duration. */
const SIMILAR_DURATION_MS = 5_000;

/**
 * Returns a string that identifies the node or instance that a change is about.
 * @param {TimelineChange} change
 */
const faultSubjectKey = ({ node, service, id }) => JSON.stringify([node, service, id]);

/**
 * Describes the last outage and when it ended. If no outage is known, says how long the cluster has run without one. An outage
 * that has left a service without any instance has not ended.
 * @param {import("./facts.js").ClusterKnowledge} knowledge
 * @returns {string} empty if the agent cannot tell
 */
export function describeRecovery(knowledge) {
  const { timeline, now, self } = knowledge;
  if (!timeline) return "";
  const lostNames = goneServices(knowledge, currentTimeWindow(knowledge)).flatMap(({ name, isLost }) =>
    isLost ? quoteName(name) : [],
  );
  const lossText = lostNames.length
    ? `${formatList(lostNames)} ${lostNames.length === 1 ? "has" : "have"} no instance left.`
    : "";
  const outage = findLastOutage(findFaults(timeline, now));
  if (!outage.length && !lossText) {
    // The changes that were dropped may have been failures.
    if (timeline.omitted) return "";
    const uptime = now - Date.parse(timeline.began);
    return uptime < HOUR
      ? `Nothing has failed since ${shortName(self)} started, ${formatAgo(uptime)}.`
      : "Nothing has failed in the last hour.";
  }
  // Suspicion usually precedes unreachability, so such a node is reported only once.
  const unreachableNames = new Set(outage.filter(({ state }) => state === "unreachable").map(({ change }) => change.node));
  const reportedFaults = outage.filter(({ state, change }) => state !== "suspected" || !unreachableNames.has(change.node));
  const groups = FAULT_STATES.map((state) => reportedFaults.filter((fault) => fault.state === state)).filter(
    (faults) => faults.length,
  );
  return [lossText || describeOutageEnd(outage, now), ...groups.map(describeFaults)].join(" ");
}

/**
 * Returns the faults (periods in which a node or an instance was unhealthy), by pairing the state change that starts each fault
 * with the one that ends it.
 * @param {Timeline} timeline
 * @param {number} now
 * @returns {Fault[]}
 */
function findFaults({ changes, began }, now) {
  const startedAt = Date.parse(began);
  /** @type {Fault[]} */
  const faults = [];
  /** @type {Map<string, Fault>} */
  const openFaults = new Map();
  for (const change of changes) {
    const changedAt = Date.parse(change.at);
    // An earlier run of the agent saved this change, and nobody watched the cluster between the two runs.
    if (changedAt < startedAt) continue;
    const state = change.state ?? change.health ?? "";
    const outcome = isDraining(change) ? "draining" : state;
    const previousState = change.was ?? "";
    // Right after its start, the agent only learns that a fault from its earlier run ended at some unknown time.
    if (!openFaults.has(faultSubjectKey(change)) && FAULT_STATES.includes(previousState) && changedAt - startedAt > STARTUP_MS) {
      faults.push({ change, state: previousState, from: null, to: changedAt, outcome });
    }
    // The instances of a node disappear with it, without changes of their own.
    const isNodeGone = change.service === undefined && state in REMOVAL_PHRASES;
    const endedFaults = isNodeGone
      ? [...openFaults.values()].filter((fault) => fault.change.node === change.node)
      : [openFaults.get(faultSubjectKey(change))];
    for (const fault of endedFaults) {
      if (!fault) continue;
      Object.assign(fault, { to: changedAt, outcome });
      openFaults.delete(faultSubjectKey(fault.change));
    }
    if (FAULT_STATES.includes(state)) {
      const fault = { change, state, from: changedAt, to: now, outcome: null };
      faults.push(fault);
      openFaults.set(faultSubjectKey(change), fault);
    }
  }
  return faults.filter(
    ({ change, from, to, outcome }) =>
      change.reason !== NOT_CHECKED_REASON || (outcome !== null && to - (from ?? to) > FIRST_CHECK_GRACE_MS),
  );
}

/**
 * Returns the faults that make up the last outage: the fault that ended last, and all faults connected to it by overlaps or short
 * gaps in time. They are sorted by end time, latest first.
 * @param {Fault[]} faults
 * @returns {Fault[]}
 */
function findLastOutage(faults) {
  const outage = [];
  let outageStart = Infinity;
  for (const fault of [...faults].sort((a, b) => b.to - a.to)) {
    if (outage.length && fault.to < outageStart - SAME_EVENT_WINDOW_MS) break;
    outage.push(fault);
    outageStart = Math.min(outageStart, fault.from ?? fault.to);
  }
  return outage;
}

/**
 * Says when an outage ended. Removing a failed node or instance ends an outage, but is not a recovery.
 * @param {Fault[]} outage the faults of the outage, sorted by end time, latest first
 * @param {number} now
 * @returns {string}
 */
function describeOutageEnd(outage, now) {
  const [{ to, outcome }] = outage;
  if (outcome === null) return "The last failure ended moments ago.";
  const ageText = now - to < 60_000 ? formatAgo(now - to) : `${formatRoughDuration(now - to)} ago`;
  return outage.some((fault) => (fault.outcome ?? "") in REMOVAL_PHRASES)
    ? `The last failure ended ${ageText}.`
    : `Recovered ${ageText}.`;
}

/**
 * Describes which nodes or instances were in one state, and for how long: "4 nodes were unreachable for 38 s."
 * @param {Fault[]} faults faults with the same state, sorted by end time, latest first
 * @returns {string}
 */
function describeFaults(faults) {
  const [{ change, state, outcome }] = faults;
  const subjectCount = new Set(faults.map((fault) => faultSubjectKey(fault.change))).size;
  const isNode = change.service === undefined;
  if (subjectCount > 1)
    return `${pluralise(subjectCount, isNode ? "node" : "instance")} were ${state}${describeDuration(faults)}.`;
  const name = isNode ? shortName(change.node) : `Service ${formatInstance(change.service ?? "", change.node)}`;
  const repeatText = faults.length > 1 ? ` ${faults.length} times` : "";
  const removalPhrase = REMOVAL_PHRASES[outcome ?? ""];
  return `${name} was ${state}${repeatText}${describeDuration(faults)}${removalPhrase ? `, and then ${removalPhrase}` : ""}.`;
}

/**
 * Returns a phrase for how long the faults lasted.
 * @param {Fault[]} faults all with the same state
 * @returns {string} such as " for 38 s"; empty while the end of a fault is not known
 */
function describeDuration(faults) {
  if (faults.some(({ outcome }) => outcome === null)) return "";
  if (faults.some(({ from }) => from === null)) return " for an unknown time";
  const durations = faults.map(({ from, to }) => to - (from ?? to));
  const longestMs = Math.max(...durations);
  // The agent samples suspicions, so it notices the end of one up to ten seconds late.
  const hasSingleDuration = faults[0].state !== "suspected" && longestMs - Math.min(...durations) < SIMILAR_DURATION_MS;
  return ` for ${hasSingleDuration ? "" : "up to "}${formatDuration(longestMs)}`;
}

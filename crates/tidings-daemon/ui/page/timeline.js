/**
 * Turns the state changes from `/v1/timeline` into tracks, the rows that `timeline-chart.js` draws. A track shows when a node,
 * zone or service had a problem, and when something joined, departed or restarted.
 */

import { recentChanges } from "./changes.js";
import { UNRECORDED_REASON, groupBy, hasDeparted, listNodes, outOfServiceLabel } from "./cluster.js";
import { formatNumber, shortName } from "./format.js";

/** @import { ClusterNode, Severity } from "./cluster.js" */
/** @import { Instance } from "./endpoints.js" */
/** @import { ClusterKnowledge } from "./facts.js" */
/** @import { App } from "./main.js" */

/**
 * @typedef {"live" | "suspected" | "failing" | "unreachable" | "maintenance" | "departed" | "absent"} Condition
 *
 * @typedef SubjectHistory The states that one node or instance went through, for the timeline chart.
 * @property {string} name
 * @property {{at: number, condition: Condition, reason?: string}[]} steps oldest first
 * @property {TrackMark[]} marks
 *
 * @typedef TrackBlock A period with a problem or maintenance, drawn as a block in a row of the timeline chart.
 * @property {number} from
 * @property {number} to
 * @property {Severity | "maintenance"} severity
 * @property {string[]} labels alternative descriptions, longest first
 * @property {string} [sideLabel] the label shown next to the block if none fits inside it
 * @property {{rank: number, label: string}} [peak] describes a series of blocks in which this one has the highest `rank`
 *
 * @typedef TrackMark An event in the timeline chart, drawn as a ring for an arrival and as a dot for a departure.
 * @property {number} at
 * @property {boolean} isRemoval
 * @property {string} name
 * @property {string} verb
 *
 * @typedef Track The problem periods and events that one row of the timeline chart shows.
 * @property {number} from the start of the known history, or the later time at which the first node or instance appeared
 * @property {number} [to] when the last node or instance disappeared, if none is left
 * @property {TrackBlock[]} blocks
 * @property {{at: number, isRemoval: boolean, text: string}[]} marks
 *
 * @typedef TimeWindow The period that the chart shows, with the changes in it.
 * @property {number} from
 * @property {number} to
 * @property {number} knownSince when the agent began observing the cluster; when the page was opened, if the agent keeps no
 *   timeline
 * @property {string} startedNode the name of the agent's node if the agent started within the window; otherwise empty
 * @property {Map<string, TimedChange[]>} changes keyed by node name, or by service and node, such as `pay api-6`
 *
 * @typedef {Omit<import("./endpoints.js").TimelineChange, "at"> & {at: number}} TimedChange
 */

const SECOND = 1_000;
const MINUTE = 60_000;
const HOUR = 3_600_000;
const DAY = 86_400_000;
/** A problem period shorter than this is merged into an adjacent period that is at least as bad. */
const MIN_BLOCK_DURATION_MS = 10 * SECOND;
/** Events within this time of each other are treated as one event. */
export const SAME_EVENT_WINDOW_MS = 10 * SECOND;
/** An instance is `failing` with this reason until its first health check has run. */
export const NOT_CHECKED_REASON = "the health check has not run yet";
/**
 * A new instance is `failing` until its first health check passes. That does not count as a fault if it lasts at most this long.
 */
export const FIRST_CHECK_GRACE_MS = 2_000;

/**
 * Maps a node's state to the `Condition` that the timeline chart shows for it.
 * @type {Record<string, Condition>}
 */
const CONDITION_BY_NODE_STATE = {
  joined: "live",
  live: "live",
  restarted: "live",
  suspected: "suspected",
  unreachable: "unreachable",
  departed: "absent",
  forgotten: "absent",
};
/**
 * Maps an instance's health to the `Condition` that the timeline chart shows for it.
 * @type {Record<string, Condition>}
 */
const CONDITION_BY_HEALTH = { passing: "live", failing: "failing", maintenance: "maintenance", deregistered: "absent" };

/** @type {Condition[]} */
const FAULTY_CONDITIONS = ["suspected", "failing", "unreachable"];

/**
 * Returns the map key for `TimeWindow.changes`, which identifies the node or instance that a change is about.
 * @param {{service?: string, node: string}} change
 */
const subjectKey = ({ service, node }) => (service === undefined ? node : `${service} ${node}`);

/**
 * Returns the period that the timeline chart shows. This is the last hour, or the last day if the user chose that. The period is
 * shorter if the agent started recently.
 * @param {ClusterKnowledge & Partial<Pick<App, "route" | "openedAt">>} app
 * @returns {TimeWindow}
 */
export function currentTimeWindow(app) {
  // The window advances in steps of ten seconds.
  const to = Math.ceil(app.now / SAME_EVENT_WINDOW_MS) * SAME_EVENT_WINDOW_MS;
  const observedSince = app.timeline ? Date.parse(app.timeline.began) : (app.openedAt ?? app.now);
  const selectedMs = app.route?.params.span === "day" ? DAY : HOUR;
  const durationMs = [MINUTE, 10 * MINUTE, HOUR].find((candidateMs) => to - observedSince <= candidateMs) ?? selectedMs;
  const parseTimes = (/** @type {import("./endpoints.js").TimelineChange[]} */ changes) =>
    changes.map((change) => ({ ...change, at: Date.parse(change.at) }));
  // Changes saved by an earlier run of the agent are dropped, because the states between the two runs are unknown.
  const knownChanges = parseTimes(recentChanges(app)).filter(({ at }) => at >= observedSince);
  const knownSince = Math.max(observedSince, to - durationMs);
  // A change just before the window decides the state at its start.
  const changesBySubject = groupBy(
    knownChanges.map((change) => ({ ...change, at: Math.max(change.at, knownSince) })),
    subjectKey,
  );
  return {
    from: to - durationMs,
    to,
    knownSince,
    startedNode: app.timeline && observedSince > to - durationMs ? app.self : "",
    changes: new Map(changesBySubject),
  };
}

/**
 * Returns the condition of a node or instance before its first known change.
 * @param {TimedChange | undefined} firstChange
 * @param {Condition} currentCondition
 * @param {number | null} since when the current condition began
 * @param {number} knownSince
 * @returns {Condition}
 */
function initialCondition(firstChange, currentCondition, since, knownSince) {
  if (firstChange)
    return CONDITION_BY_NODE_STATE[firstChange.was ?? ""] ?? CONDITION_BY_HEALTH[firstChange.was ?? ""] ?? "absent";
  if (since === null || since <= knownSince) return currentCondition;
  return currentCondition === "live" ? "absent" : "live";
}

/**
 * Returns the states that a node went through during the period that the chart shows.
 * @param {TimeWindow} timeWindow
 * @param {import("./cluster.js").ClusterNode} node
 * @returns {SubjectHistory}
 */
export function nodeHistory({ changes, knownSince, startedNode }, node) {
  const nodeChanges = changes.get(node.name) ?? [];
  const currentCondition = CONDITION_BY_NODE_STATE[node.state];
  /** @type {SubjectHistory["steps"]} */
  const steps = [
    { at: knownSince, condition: initialCondition(nodeChanges[0], currentCondition, node.since, knownSince) },
    ...nodeChanges.map(({ at, state = "" }) => ({ at, condition: CONDITION_BY_NODE_STATE[state] ?? currentCondition })),
  ];
  // The event stream reports a change before the polled timeline does.
  if (steps[steps.length - 1].condition !== currentCondition)
    steps.push({ at: Math.max(node.since ?? knownSince, steps[steps.length - 1].at), condition: currentCondition });
  const markVerbs = { joined: "joined", restarted: "restarted", departed: "departed" };
  const marks = nodeChanges.flatMap(({ at, state }) => {
    const verb = markVerbs[/** @type {keyof typeof markVerbs} */ (state)];
    return verb && at > knownSince ? [{ at, isRemoval: state === "departed", name: shortName(node.name), verb }] : [];
  });
  if (node.name === startedNode) marks.push({ at: knownSince, isRemoval: false, name: shortName(node.name), verb: "started" });
  return { name: shortName(node.name), steps, marks };
}

/**
 * Returns the nodes that the timeline mentions, but that the cluster has since forgotten.
 * @param {TimeWindow} timeWindow
 * @param {Map<string, ClusterNode>} nodeByName
 * @returns {ClusterNode[]}
 */
export function forgottenNodes({ changes }, nodeByName) {
  return [...changes.values()].flatMap((subjectChanges) => {
    const { node: name, service, at } = subjectChanges[subjectChanges.length - 1];
    if (service !== undefined || nodeByName.has(name)) return [];
    return [{ name, state: "departed", zone: "", since: at, missingWrites: 0, isCatchingUp: false, severity: "" }];
  });
}

/**
 * Returns a function that gives the histories of a service's instances, including those that are no longer registered. Without
 * those, replacing a failed instance would erase its outage.
 * @param {TimeWindow} timeWindow
 * @param {ClusterNode[]} nodes
 * @returns {(service: Pick<import("./cluster.js").Service, "name" | "listedInstances">) => SubjectHistory[]}
 */
export function serviceHistoryLookup(timeWindow, nodes) {
  const nodeByName = new Map(nodes.map((node) => [node.name, node]));
  const forgotten = new Map(forgottenNodes(timeWindow, nodeByName).map((node) => [node.name, node]));
  const instanceChanges = [...timeWindow.changes.values()].flat().filter(({ service }) => service !== undefined);
  const changesByService = new Map(groupBy(instanceChanges, ({ service = "" }) => service));
  const instanceId = (/** @type {{node: string, id?: string}} */ { node, id }) => `${node} ${id}`;
  return ({ name, listedInstances }) => {
    const lastChanges = new Map((changesByService.get(name) ?? []).map((change) => [instanceId(change), change]));
    for (const instance of listedInstances) lastChanges.delete(instanceId(instance));
    const formerInstances = [...lastChanges.values()].map(({ node, id = "" }) => {
      // The deregistration may not be in the timeline yet.
      const since = new Date(forgotten.get(node)?.since ?? timeWindow.to).toISOString();
      return { service: name, node, id, health: "deregistered", since };
    });
    return [...listedInstances, ...formerInstances].map((instance) =>
      instanceHistory(timeWindow, instance, nodeByName.get(instance.node) ?? forgotten.get(instance.node)),
    );
  };
}

/**
 * Returns the services that had a problem in the window and are no longer registered. A service is lost if its last instance was
 * removed during an outage. That outage continues, whereas the track of any other service ends with its last instance.
 * @param {ClusterKnowledge} knowledge
 * @param {TimeWindow} timeWindow
 * @returns {{name: string, track: Track, isLost: boolean}[]}
 */
export function goneServices(knowledge, timeWindow) {
  if (!knowledge.services) return [];
  const names = new Set([...timeWindow.changes.values()].flatMap(([{ service }]) => service ?? []));
  for (const { service } of knowledge.services) names.delete(service);
  const historiesOf = serviceHistoryLookup(timeWindow, listNodes(knowledge));
  return [...names].flatMap((name) => {
    const track = buildTrack(timeWindow, historiesOf({ name, listedInstances: [] }), summariseInstances);
    const goneAt = track.to ?? timeWindow.to;
    const problems = track.blocks.filter(({ from, severity }) => from < goneAt && severity !== "maintenance");
    const isLost = problems.some(({ to, severity }) => to >= goneAt && severity === "alarm");
    if (!isLost) track.blocks = track.blocks.filter(({ from }) => from < goneAt);
    return problems.length ? [{ name, track, isLost }] : [];
  });
}

/**
 * Returns the states that an instance went through. They come from the instance's health check, except while the instance's node
 * is unreachable or has departed.
 * @param {TimeWindow} timeWindow
 * @param {Pick<Instance, "service" | "node" | "id" | "since" | "healthSince" | "reason"> & {health: string}} instance
 * @param {import("./cluster.js").ClusterNode | undefined} node
 * @returns {SubjectHistory}
 */
export function instanceHistory(timeWindow, instance, node) {
  const instanceChanges = (timeWindow.changes.get(`${instance.service} ${instance.node}`) ?? []).filter(
    ({ id }) => id === undefined || id === instance.id,
  );
  const currentCondition = CONDITION_BY_HEALTH[instance.health];
  const since = Date.parse(("healthSince" in instance ? instance.healthSince : instance.since) ?? "") || null;
  const firstCondition = initialCondition(instanceChanges[0], currentCondition, since, timeWindow.knownSince);
  const firstReason = instanceChanges.length ? UNRECORDED_REASON : instance.reason;
  const checkSteps = [
    {
      at: timeWindow.knownSince,
      condition: firstCondition,
      reason: firstCondition === "maintenance" ? firstReason : undefined,
    },
    ...instanceChanges.map(({ at, health = "", reason }) => ({
      at,
      condition: CONDITION_BY_HEALTH[health] ?? currentCondition,
      reason,
    })),
  ];
  const previous = checkSteps[checkSteps.length - 1];
  if (previous.condition !== currentCondition)
    checkSteps.push({
      at: Math.max(since ?? timeWindow.knownSince, previous.at),
      condition: currentCondition,
      reason: instance.reason,
    });
  // The agent records no change when maintenance replaces a drain, or the reverse.
  else if (
    currentCondition === "maintenance" &&
    !hasDeparted(instance) &&
    outOfServiceLabel([previous]) !== outOfServiceLabel([instance])
  )
    previous.reason = UNRECORDED_REASON;
  // An agent starts with its own instances unchecked, before its timeline begins.
  const startsUnchecked = instance.node === timeWindow.startedNode;
  const steps = hideWaitsForFirstCheck(checkSteps, startsUnchecked);
  const isRegistration = (/** @type {TimedChange} */ { at, health, was }) =>
    health === "passing" && at > timeWindow.knownSince && (was === undefined || was === "deregistered");
  const marks = instanceChanges
    .filter(isRegistration)
    .map(({ at }) => ({ at, isRemoval: false, name: shortName(instance.node), verb: "registered" }));
  return {
    name: shortName(instance.node),
    steps: node ? mergeCheckAndNodeHistories(steps, nodeHistory(timeWindow, node).steps) : steps,
    marks,
  };
}

/**
 * Replaces each short wait for an instance's first health check with the result of that check, so that the restart of an agent
 * does not look like a failure of its services.
 * @param {SubjectHistory["steps"]} steps
 * @param {boolean} startsUnchecked whether the first step precedes the first check
 */
function hideWaitsForFirstCheck(steps, startsUnchecked) {
  return steps.map((step, i) => {
    const next = steps[i + 1];
    const isUnchecked = step.condition === "failing" && (step.reason === NOT_CHECKED_REASON || (i === 0 && startsUnchecked));
    return isUnchecked && next && next.at - step.at <= FIRST_CHECK_GRACE_MS ? { ...next, at: step.at } : step;
  });
}

/**
 * Merges two sequences of state changes, those of an instance's health check and those of its node, into one sequence for the
 * instance.
 * @param {SubjectHistory["steps"]} checkSteps
 * @param {SubjectHistory["steps"]} nodeSteps
 */
function mergeCheckAndNodeHistories(checkSteps, nodeSteps) {
  const mergedSteps = [
    ...checkSteps.map((step) => ({ ...step, isNode: false })),
    ...nodeSteps.map((step) => ({ ...step, isNode: true })),
  ].sort((a, b) => a.at - b.at);
  let checkStep = checkSteps[0];
  let nodeStep = nodeSteps[0];
  return mergedSteps.map((step) => {
    if (step.isNode) nodeStep = step;
    else checkStep = step;
    let { condition } = checkStep;
    if (nodeStep.condition === "unreachable" && condition !== "maintenance" && condition !== "absent") condition = "unreachable";
    else if (nodeStep.condition === "absent" && condition !== "absent") {
      const hasYetToJoin = nodeSteps.length > 1 && step.at < nodeSteps[1].at;
      condition = hasYetToJoin ? "absent" : "departed";
    }
    return { at: step.at, condition, reason: checkStep.reason };
  });
}

/**
 * Builds the timeline of one chart row from the state histories of several nodes or instances.
 * @param {TimeWindow} timeWindow
 * @param {SubjectHistory[]} histories
 * @param {(tally: ConditionTally) => BlockSummary} summarise returns the severity and labels for the conditions at one time
 * @returns {Track}
 */
export function buildTrack({ from, to, knownSince }, histories, summarise) {
  const steps = histories
    .flatMap((history) => history.steps.map((step) => ({ ...step, name: history.name, history })))
    .sort((a, b) => a.at - b.at);
  /** @type {Map<SubjectHistory, typeof steps[number]>} */
  const latestSteps = new Map();
  const counts = { live: 0, suspected: 0, failing: 0, unreachable: 0, maintenance: 0, departed: 0, absent: 0 };
  /** @type {Set<SubjectHistory>} */
  const faulty = new Set();
  /** @type {Period[]} */
  const periods = [];
  /** @type {number | undefined} */
  let absentSince;
  steps.forEach((step, i) => {
    const previousStep = latestSteps.get(step.history);
    if (previousStep) counts[previousStep.condition]--;
    counts[step.condition]++;
    latestSteps.set(step.history, step);
    if (FAULTY_CONDITIONS.includes(step.condition)) faulty.add(step.history);
    else faulty.delete(step.history);
    const stepEnd = Math.min(to, steps[i + 1]?.at ?? to);
    const presentCount = histories.length - counts.absent - counts.departed;
    absentSince = counts.absent === histories.length ? (absentSince ?? step.at) : undefined;
    const hasBegun = periods.length > 0 || absentSince === undefined;
    if (stepEnd <= from || stepEnd <= step.at || !hasBegun) return;
    const summary = summarise({
      counts,
      presentCount,
      subjectsIn: (condition) => [...latestSteps.values()].filter((step) => step.condition === condition),
    });
    const block = { from: Math.max(from, step.at), to: stepEnd, ...summary };
    appendPeriod(periods, { block, faulty: new Set(faulty), liveCount: counts.live + counts.suspected }, stepEnd === to);
  });
  return {
    from: Math.max(knownSince, periods[0]?.block.from ?? to),
    to: absentSince,
    blocks: periods.map(({ block }) => block).filter((block) => block.severity),
    marks: mergeMarks(histories.flatMap((history) => history.marks).filter(({ at }) => at >= from)),
  };
}

/**
 * @typedef {Pick<TrackBlock, "severity" | "labels" | "sideLabel" | "peak">} BlockSummary
 *
 * @typedef ConditionTally The number of nodes or instances in each condition at one time.
 * @property {Record<Condition, number>} counts
 * @property {number} presentCount
 * @property {(condition: Condition) => {name: string, reason?: string}[]} subjectsIn
 *
 * @typedef Period A block, with the facts that decide whether it may stand for its neighbour.
 * @property {TrackBlock} block
 * @property {Set<SubjectHistory>} faulty
 * @property {number} liveCount
 */

/**
 * Appends a period to a track. A brief problem is merged into an adjacent one that includes it, which avoids slivers when nodes
 * fail or recover moments apart. No merge makes a period look milder, or attributes it to other nodes.
 * @param {Period[]} periods
 * @param {Period} period
 * @param {boolean} isOngoing
 */
function appendPeriod(periods, period, isOngoing) {
  const previous = periods.at(-1);
  if (!previous) return void periods.push(period);
  const absorbs = (/** @type {Period} */ worse, /** @type {Period} */ { block, faulty, liveCount }) =>
    block.to - block.from < MIN_BLOCK_DURATION_MS &&
    (block.severity === "warn" || block.severity === "alarm") &&
    (worse.block.severity === block.severity || worse.block.severity === "alarm") &&
    worse.liveCount <= liveCount &&
    [...faulty].every((history) => worse.faulty.has(history));
  const looksSame = previous.block.severity === period.block.severity && previous.block.labels[0] === period.block.labels[0];
  if (looksSame || (!isOngoing && absorbs(previous, period))) {
    previous.block.to = period.block.to;
  } else if (absorbs(period, previous)) {
    period.block.from = previous.block.from;
    periods[periods.length - 1] = period;
  } else {
    periods.push(period);
  }
}

/**
 * Merges timeline events of the same kind, such as joins, that occur at about the same time into one mark.
 * @param {TrackMark[]} marks
 */
function mergeMarks(marks) {
  /** @type {(TrackMark & {names: string[]})[]} */
  const groups = [];
  for (const mark of marks.sort((a, b) => a.at - b.at)) {
    const previous = groups.findLast((group) => group.verb === mark.verb);
    if (previous && mark.at - previous.at < SAME_EVENT_WINDOW_MS) previous.names.push(mark.name);
    else groups.push({ ...mark, names: [mark.name] });
  }
  return groups.map(({ at, isRemoval, names, verb }) => {
    const distinctNames = [...new Set(names)];
    return {
      at,
      isRemoval,
      text: `${distinctNames.length > 2 ? formatNumber(distinctNames.length) : distinctNames.join(", ")} ${verb}`.trim(),
    };
  });
}

/**
 * Returns the severity and labels that describe a group of nodes during one period of the timeline.
 * @param {ConditionTally} tally
 * @returns {BlockSummary}
 */
export function summariseNodes({ counts, subjectsIn }) {
  const condition = counts.unreachable ? "unreachable" : "suspected";
  const affectedCount = counts[condition];
  if (!affectedCount) return { severity: "", labels: [] };
  const names = affectedCount > 3 ? [] : subjectsIn(condition).map((node) => node.name);
  const namedLabels = names.length ? [`${names.join(", ")} ${condition}`] : [];
  return {
    severity: counts.unreachable ? "alarm" : "warn",
    labels: [...namedLabels, `${formatNumber(affectedCount)} ${condition}`, condition],
    peak: { rank: affectedCount, label: `up to ${formatNumber(affectedCount)} ${condition}` },
  };
}

/**
 * Returns the severity and labels that describe a group of service instances during one period of the timeline.
 * @param {ConditionTally} tally
 * @returns {BlockSummary}
 */
export function summariseInstances({ counts, presentCount, subjectsIn }) {
  if (!presentCount) return { severity: "alarm", labels: ["no instance left", "none left"] };
  const liveCount = counts.live + counts.suspected;
  const faultyCount = counts.unreachable + counts.failing;
  if (!faultyCount && !counts.maintenance) return { severity: "", labels: [] };
  if (!faultyCount)
    return {
      severity: "maintenance",
      labels: [`${formatNumber(counts.maintenance)} ${outOfServiceLabel(subjectsIn("maintenance"))}`],
    };
  const labels = [`${formatNumber(liveCount)} of ${formatNumber(presentCount)} live`];
  if (!liveCount) return { severity: "alarm", labels: ["no live instance", "none live"] };
  const [sideLabel] = labels;
  const [firstFailing] = subjectsIn("failing");
  if (faultyCount === 1 && firstFailing?.reason) labels.unshift(`${firstFailing.name} is failing: ${firstFailing.reason}`);
  return { severity: "warn", sideLabel, labels, peak: { rank: -liveCount, label: `down to ${sideLabel}` } };
}

/**
 * Names the period that a chart shows, such as "10 minutes" or "hour".
 * @param {Pick<TimeWindow, "from" | "to">} timeWindow
 */
export const describeTimeWindow = ({ from, to }) =>
  ({ [MINUTE]: "minute", [10 * MINUTE]: "10 minutes", [HOUR]: "hour", [DAY]: "day" })[to - from];

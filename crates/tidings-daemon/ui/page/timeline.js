/** What the last hour was like for a node, a zone or a service: when something was wrong, and what came, went or changed. */

import { changesOf } from "./changes.js";
import { groups } from "./cluster.js";
import { brief, figure } from "./format.js";

/**
 * @typedef {import("./main.js").App} App
 * @typedef {import("./cluster.js").Level} Level
 * @typedef {import("./endpoints.js").Instance} Instance
 *
 * @typedef {"live" | "suspected" | "failing" | "away" | "resting" | "absent"} How `away` is unreachable, and `resting` in maintenance
 *
 * @typedef Part One of those that a line stands for, and how it was from some time on.
 * @property {string} name
 * @property {{at: number, how: How, reason?: string}[]} steps the oldest first
 * @property {Mark[]} marks
 *
 * @typedef Block A time when something was wrong, or in maintenance.
 * @property {number} from
 * @property {number} to
 * @property {Level | "rest"} level
 * @property {string[]} texts what it was, the longest first
 * @property {string} [beside] what stands beside it, where there is no room in it
 *
 * @typedef Mark Something that happened: a ring for what came, a dot for what left.
 * @property {number} at
 * @property {boolean} isGone
 * @property {string} name
 * @property {string} did
 *
 * @typedef Line
 * @property {number} from since when it is known
 * @property {Block[]} blocks
 * @property {{at: number, isGone: boolean, text: string}[]} marks
 *
 * @typedef Hour The time that is shown.
 * @property {number} from
 * @property {number} to
 * @property {number} began since when the agent, or this page, knows
 * @property {string} started the node whose agent started within that time, if one did
 * @property {Map<string, Change[]>} changes by node, and by node and service: `pay api-6`
 *
 * @typedef {{at: number, state?: string, health?: string, was?: string, reason?: string, id?: string}} Change
 */

const [SECOND, MINUTE, HOUR, DAY] = [1_000, 60_000, 3_600_000, 86_400_000];
/** What is shorter than this is no block of its own beside another one. */
const SHORT = 10 * SECOND;
/** What happens within this time is one thing. */
export const TOGETHER = 10 * SECOND;

/** How a node is in each state. @type {Record<string, How>} */
const NODE = {
  joined: "live",
  live: "live",
  restarted: "live",
  suspected: "suspected",
  unreachable: "away",
  departed: "absent",
  forgotten: "absent",
};
/** How an instance is with each health. @type {Record<string, How>} */
const INSTANCE = { passing: "live", failing: "failing", maintenance: "resting", deregistered: "absent" };

/** @param {import("./endpoints.js").Change} change */
const subject = ({ service, node }) => (service === undefined ? node : `${service} ${node}`);

/**
 * The last hour, or the last day if that was chosen, or less if the agent has just started.
 * @param {App} app
 * @returns {Hour}
 */
export function lastHour(app) {
  // It moves on once in ten seconds.
  const to = Math.ceil(app.now / TOGETHER) * TOGETHER;
  const since = app.timeline ? Date.parse(app.timeline.began) : app.opened;
  const chosen = app.route.params.span === "day" ? DAY : HOUR;
  const span = [MINUTE, 10 * MINUTE, HOUR].find((one) => to - since <= one) ?? chosen;
  const timed = (/** @type {import("./endpoints.js").Change[]} */ own) => own.map((one) => ({ ...one, at: Date.parse(one.at) }));
  // An agent also tells what an earlier run of it has saved. Nobody knows how the others were between the two.
  const all = groups(changesOf(app), subject).map(
    ([name, own]) => /** @type {const} */ ([name, timed(own).filter(({ at }) => at >= since)]),
  );
  return {
    from: to - span,
    to,
    began: Math.max(since, to - span),
    started: app.timeline && since > to - span ? app.self : "",
    changes: new Map(all),
  };
}

/**
 * How something was before its first change that is known.
 * @param {Change | undefined} first
 * @param {How} now
 * @param {number | null} since when it came to be as it is now
 * @param {number} began
 * @returns {How}
 */
function before(first, now, since, began) {
  if (first) return NODE[first.was ?? ""] ?? INSTANCE[first.was ?? ""] ?? "absent";
  return since === null || since <= began ? now : now === "live" ? "absent" : "live";
}

/**
 * @param {Hour} hour
 * @param {import("./cluster.js").Node} node
 * @returns {Part}
 */
export function ofNode({ changes, began, started }, node) {
  const own = changes.get(node.name) ?? [];
  const now = NODE[node.state];
  /** @type {Part["steps"]} */
  const steps = [
    { at: began, how: before(own[0], now, node.since, began) },
    ...own.map(({ at, state = "" }) => ({ at, how: NODE[state] ?? now })),
  ];
  // The events tell of a change before the timeline does.
  if (steps[steps.length - 1].how !== now)
    steps.push({ at: Math.max(node.since ?? began, steps[steps.length - 1].at), how: now });
  const said = { joined: "joined", restarted: "restarted", departed: "left" };
  const marks = own.flatMap(({ at, state }) => {
    const did = said[/** @type {keyof typeof said} */ (state)];
    return did && at > began ? [{ at, isGone: state === "departed", name: brief(node.name), did }] : [];
  });
  if (node.name === started) marks.push({ at: began, isGone: false, name: brief(node.name), did: "started" });
  return { name: brief(node.name), steps, marks };
}

/**
 * An instance is as its check says, and away while its node is.
 * @param {Hour} hour
 * @param {Instance} instance
 * @param {import("./cluster.js").Node | undefined} node
 * @returns {Part}
 */
export function ofInstance(hour, instance, node) {
  const own = (hour.changes.get(`${instance.service} ${instance.node}`) ?? []).filter(
    ({ id }) => id === undefined || id === instance.id,
  );
  const now = INSTANCE[instance.health];
  const since = Date.parse(instance.since ?? "") || null;
  const checks = [
    { at: hour.began, how: before(own[0], now, since, hour.began) },
    ...own.map(({ at, health = "", reason }) => ({ at, how: INSTANCE[health] ?? now, reason })),
  ];
  const last = checks[checks.length - 1];
  if (last.how !== now) checks.push({ at: Math.max(since ?? hour.began, last.at), how: now, reason: instance.reason });
  const isNew = (/** @type {Change} */ { at, health, was }) =>
    health === "passing" && at > hour.began && (was === undefined || was === "deregistered");
  const marks = own.filter(isNew).map(({ at }) => ({ at, isGone: false, name: brief(instance.node), did: "registered" }));
  return { name: brief(instance.node), steps: node ? joint(checks, ofNode(hour, node).steps) : checks, marks };
}

/**
 * How an instance was, from how its check and its node were.
 * @param {Part["steps"]} checks
 * @param {Part["steps"]} node
 */
function joint(checks, node) {
  const all = [...checks.map((step) => ({ ...step, isNode: false })), ...node.map((step) => ({ ...step, isNode: true }))].sort(
    (a, b) => a.at - b.at,
  );
  let [own, host] = [checks[0], node[0]];
  return all.map((step) => {
    if (step.isNode) host = step;
    else own = step;
    const isGone = host.how === "away" || (host.how === "absent" && own.how !== "absent");
    return { at: step.at, how: /** @type {How} */ (isGone && own.how !== "resting" ? "away" : own.how), reason: own.reason };
  });
}

/**
 * The line of several nodes or instances.
 * @param {Hour} hour
 * @param {Part[]} parts
 * @param {(wrong: Wrong) => Judged} judge what it means that some of them are not live
 * @returns {Line}
 */
export function lineOf({ from, to, began }, parts, judge) {
  const steps = parts
    .flatMap((part) => part.steps.map((step) => ({ ...step, name: part.name, part })))
    .sort((a, b) => a.at - b.at);
  /** @type {Map<Part, typeof steps[number]>} */
  const now = new Map();
  const counts = { live: 0, suspected: 0, failing: 0, away: 0, resting: 0, absent: 0 };
  /** @type {Block[]} */
  const blocks = [];
  steps.forEach((step, i) => {
    const former = now.get(step.part);
    if (former) counts[former.how]--;
    counts[step.how]++;
    now.set(step.part, step);
    const until = Math.min(to, steps[i + 1]?.at ?? to);
    if (until <= from || until === step.at) return;
    const said = judge({
      counts,
      present: parts.length - counts.absent,
      of: (how) => [...now.values()].filter((one) => one.how === how),
    });
    extend(blocks, { from: Math.max(from, step.at), to: until, ...said }, until === to);
  });
  return {
    from: Math.max(from, began),
    blocks: blocks.filter((block) => block.level),
    marks: together(parts.flatMap((part) => part.marks).filter(({ at }) => at >= from)),
  };
}

/**
 * @typedef {Pick<Block, "level" | "texts" | "beside">} Judged
 *
 * @typedef Wrong How many are how.
 * @property {Record<How, number>} counts
 * @property {number} present
 * @property {(how: How) => {name: string, reason?: string}[]} of
 */

/**
 * Adds a block, as a part of the last one where that is about the same: some nodes fail, or come back, a moment after the others.
 * @param {Block[]} blocks
 * @param {Block} next
 * @param {boolean} isNow
 */
function extend(blocks, next, isNow) {
  const last = blocks[blocks.length - 1];
  const isBrief = (/** @type {Block} */ block) => block.to - block.from < SHORT;
  const isPassing = !isNow && isBrief(next);
  const isOne = last && (last.level === next.level || (last.level && next.level && (isPassing || isBrief(last))));
  if (!isOne) blocks.push(next);
  else Object.assign(last, isPassing && !isBrief(last) ? { to: next.to } : { ...next, from: last.from });
}

/**
 * Marks that come together are one.
 * @param {Mark[]} marks
 */
function together(marks) {
  /** @type {(Mark & {names: string[]})[]} */
  const all = [];
  for (const mark of marks.sort((a, b) => a.at - b.at)) {
    const last = all.findLast((one) => one.did === mark.did);
    if (last && mark.at - last.at < TOGETHER) last.names.push(mark.name);
    else all.push({ ...mark, names: [mark.name] });
  }
  return all.map(({ at, isGone, names, did }) => {
    const who = [...new Set(names)];
    return { at, isGone, text: `${who.length > 2 ? figure(who.length) : who.join(", ")} ${did}`.trim() };
  });
}

/** What it means that nodes are not live. @param {Wrong} wrong @returns {Judged} */
export function judgeNodes({ counts, of }) {
  const [how, word] = counts.away
    ? /** @type {const} */ (["away", "unreachable"])
    : /** @type {const} */ (["suspected", "suspected"]);
  const number = counts[how];
  if (!number) return { level: "", texts: [] };
  const names =
    number > 3
      ? []
      : [
          `${of(how)
            .map((one) => one.name)
            .join(", ")} ${word}`,
        ];
  return { level: counts.away ? "alarm" : "warn", texts: [...names, `${figure(number)} ${word}`, word] };
}

/** What it means that instances are not live. @param {Wrong} wrong @returns {Judged} */
export function judgeInstances({ counts, present, of }) {
  const live = counts.live + counts.suspected;
  const wrong = counts.away + counts.failing;
  if (!wrong) return { level: counts.resting ? "rest" : "", texts: [`${figure(counts.resting)} in maintenance`] };
  const texts = [`${figure(live)} of ${figure(present)} live`];
  const [beside] = texts;
  const [first] = of("failing");
  if (wrong === 1 && first?.reason) texts.unshift(`${first.name} fails: ${first.reason}`);
  return { level: live ? "warn" : "alarm", beside, texts: live ? texts : ["no live instance", "none live"] };
}

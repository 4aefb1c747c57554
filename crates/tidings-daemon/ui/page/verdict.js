/** Says in a sentence what is wrong, and then what is known of it. It claims nothing that could be otherwise. */

import { alone, noSeed } from "./single-node.js";
import { CATCHES_UP } from "./cluster.js";
import { agreement, factsOf, probes } from "./facts.js";
import { failing, withoutInstance } from "./failing-services.js";
import { unreachable } from "./unreachable.js";
import { describeRecovery } from "./recovery.js";
import { brief, clock, count, figure, list, sentence, span } from "./format.js";

/**
 * @typedef {import("./facts.js").Evidence} Evidence
 * @typedef {import("./dom.js").Part} Part
 * @typedef {import("./cluster.js").Level} Level
 * @typedef {import("./facts.js").Known} Known
 * @typedef {import("./facts.js").Facts} Facts
 *
 * @typedef Action A button: it leads somewhere, or copies a text. None changes anything.
 * @property {string} label
 * @property {string} [to]
 * @property {string} [copy]
 * @property {() => void} [act]
 *
 * @typedef Finding Something that is known.
 * @property {string} text a sentence that can be the headline
 * @property {string} [short] the same for the title of a tab
 * @property {boolean} [isWhole] whether `also` says more than that something else is wrong
 * @property {Level} level
 * @property {string} [also] what may follow it as a headline
 * @property {Part[]} [say] sentences
 * @property {[string, Part][]} [rows] what it can be, and what to do
 * @property {Part} [note]
 * @property {Action[]} [actions]
 * @property {number | null} [began]
 *
 * @typedef Verdict
 * @property {{text: string, level: Level}[]} headline
 * @property {Part[]} say
 * @property {[string, Part][]} rows
 * @property {Part} note
 * @property {Action[]} actions
 * @property {number | null} began since when something is wrong, if that is known
 * @property {string} short what is wrong, for the title of a tab; the empty text if nothing is
 * @property {boolean} isWell
 */

/** How many buttons there are at most. */
const BUTTONS = 3;

/** @param {Known} known @returns {Verdict} */
export function verdict(known) {
  const facts = factsOf(known);
  const found = [noAnswer, noSeed, unreachable, withoutInstance, failing, suspected, unanswered, late, warnings].flatMap(
    (find) => find(facts) ?? [],
  );
  const [first, ...rest] = found.length ? found : [alone(facts) ?? calm(facts)];
  const second = first.isWhole ? undefined : rest.find((one) => one.level === "alarm" && first.level === "alarm");
  const headline = [{ text: first.text, level: first.level }];
  if (second) headline.push({ text: second.text, level: second.level });
  else if (first.also) headline.push({ text: first.also, level: "" });
  // Without its agent, the page knows nothing else.
  const others = first.short === "no answer" ? [] : rest.flatMap((one) => (one === second ? (one.say ?? []) : [one.text]));
  return {
    headline,
    say: [...(first.say ?? []), ...others],
    rows: first.rows ?? [],
    note: first.note ?? null,
    actions: [...(first.actions ?? []), ...(second?.actions ?? [])].slice(0, BUTTONS),
    began: first.began ?? null,
    short: first.short ?? (found.length ? "warning" : ""),
    isWell: !found.length,
  };
}

/** The page has lost its agent. @param {Facts} facts @returns {Finding | null} */
function noAnswer({ known: { link, self, now, ahead = 0, reconnect } }) {
  if (!link || link.isOpen || !link.failed) return null;
  const wait = link.retryAt === null ? 0 : Math.ceil((link.retryAt + ahead - now) / 1000);
  const heard = link.heardAt === null ? null : link.heardAt + ahead;
  return {
    text: `No answer from ${brief(self) || "the agent"}.`,
    short: "no answer",
    level: "alarm",
    isWhole: true,
    say: [
      heard === null
        ? "This page can't reach its agent."
        : `What you see is from ${clock(heard, now)}, ${span(now - heard)} ago, and may have changed.`,
      wait > 0 ? `Trying again in ${wait} s.` : "Trying again.",
      "If the agent was stopped, start it again: the page goes on by itself.",
    ],
    actions: [{ label: "Try now", act: reconnect }],
  };
}

/** @param {Facts} facts @returns {Finding | null} */
function suspected(facts) {
  const { known, all } = facts;
  const some = all.filter((node) => node.state === "suspected");
  if (!some.length) return null;
  const names = some.map((node) => brief(node.name));
  const [first] = some;
  const rest = all.length - some.length;
  const text =
    some.length > 2
      ? `${figure(some.length)} nodes are suspected.`
      : `${list(names)} ${some.length === 1 ? "is" : "are"} suspected.`;
  const isMost = some.length >= rest;
  return {
    text,
    short: `${figure(some.length)} suspected`,
    level: "warn",
    also: rest > 1 ? `The other ${figure(rest)} nodes are live.` : undefined,
    say:
      some.length === 1
        ? probes(known, first.name)
        : [
            `${list(names, 4)} did not answer.`,
            isMost ? "That is half of the nodes or more: perhaps it is this machine or its network." : "",
          ],
    actions: [
      {
        label: some.length === 1 ? `Open ${names[0]}` : "Show them",
        to: some.length === 1 ? `#/nodes/${encodeURIComponent(first.name)}` : "#/nodes?state=suspected",
      },
    ],
    began: Date.parse(known.members.get(first.name)?.suspected_since ?? "") || null,
  };
}

/**
 * Nodes that run, and whose last answers did not arrive. Once that can't be chance, the agent warns of their links instead.
 * @param {Facts} facts
 * @returns {Finding | null}
 */
function unanswered(facts) {
  const {
    known: { self, status },
    live,
  } = facts;
  const isLive = (/** @type {string} */ name) => live.some((node) => node.name === name && node.state === "live");
  const some = /** @type {{name: string, answers: number, since: string}[]} */ (status?.unanswered ?? []).filter((one) =>
    isLive(one.name),
  );
  if (!some.length || warned(facts).some((text) => text.includes("not answer this node"))) return null;
  const [first] = some;
  const names = some.map((one) => brief(one.name));
  return {
    text:
      some.length === 1
        ? `${figure(first.answers)} answers in a row from ${names[0]} did not arrive.`
        : `The last answers of ${figure(some.length)} nodes did not arrive.`,
    short: "answers missing",
    level: "warn",
    also: `Others reach ${some.length === 1 ? "it" : "them"}.`,
    rows: [["If that lasts", `UDP between ${list(names)} and ${brief(self)} does not get through.`]],
    began: Date.parse(first.since) || null,
  };
}

/** @param {Facts} facts @returns {Finding | null} */
function late(facts) {
  const some = facts.all.filter((node) => node.behind).sort((a, b) => b.behind - a.behind);
  if (!some.length) return null;
  const [first] = some;
  const lacks = Object.entries(facts.known.views?.nodes.get(first.name)?.behind ?? {}).sort(([, a], [, b]) => b - a);
  const text =
    some.length === 1
      ? `${brief(first.name)} is ${count(first.behind, "write")} behind.`
      : `${figure(some.length)} nodes are behind.`;
  const [[owner, number] = ["", 0], ...others] = lacks;
  const most = `${some.length === 1 ? "It" : brief(first.name)} lacks ${list([`${count(number, "write")} of ${brief(owner)}`, ...others.map(([name, own]) => `${figure(own)} of ${brief(name)}`)])}.`;
  return {
    text,
    short: `${figure(some.length)} behind`,
    level: "warn",
    say: lacks.length ? [most] : [],
    actions: [{ label: "Show who is behind", to: "#/lag" }],
  };
}

/** What the agent warns of, without what is said in another way. @param {Facts} facts @returns {string[]} */
function warned({ known, all, live }) {
  // An agent talks to each node once in about as many rounds as there are nodes. What it says of one that came back lately is older.
  const back = known.now - Math.max(CATCHES_UP, 2 * live.length * known.interval);
  const isOld = (/** @type {string} */ text) => live.some((node) => text.startsWith(`${node.name} `) && (node.since ?? 0) > back);
  const isDoubted = all.some((node) => ["suspected", "unreachable"].includes(node.state));
  const isSaid = (/** @type {string} */ text) =>
    (isDoubted && / do(es)? not answer: check whether|^no other node answers/.test(text)) ||
    (all.length === 1 && known.status?.seeds && text.startsWith("no seed has answered")) ||
    (known.services ?? []).some((one) => one.health === "failing" && text.startsWith(`${one.service} ${one.id} fails its check`));
  return /** @type {string[]} */ (known.status?.warnings ?? []).filter((text) => !isOld(text) && !isSaid(text));
}

/** @param {Facts} facts @returns {Finding[]} */
function warnings(facts) {
  return warned(facts).map((text) => {
    const [fact, fix] = text.split(/: (?=[^:]*$)/);
    // A name keeps its small letter.
    const isNamed = facts.all.some((node) => fact.startsWith(`${node.name} `));
    return { text: isNamed ? `${fact}.` : sentence(fact), level: "warn", rows: fix ? [["What to do", sentence(fix)]] : [] };
  });
}

/** Nothing is wrong. @param {Facts} facts @returns {Finding} */
function calm(facts) {
  const { known, live, services: groups } = facts;
  const instances = groups.flatMap((group) => group.instances);
  const resting = instances.filter((one) => one.health === "maintenance");
  const rest = instances.length - resting.length;
  const verb = instances.every((one) => one.checked) ? (rest === 1 ? "passes" : "pass") : rest === 1 ? "is live" : "are live";
  const all = (/** @type {number} */ number, /** @type {string} */ what) =>
    number === 1 ? `The only ${what}` : number === 2 ? `Both ${what}s` : `All ${figure(number)} ${what}s`;
  const which = resting.length ? count(rest, "instance") : all(rest, "instance");
  const back = live.filter((node) => node.isCatchingUp).map((node) => brief(node.name));
  const older = live.filter((node) => known.views?.nodes.get(node.name)?.state === "older").length;
  return {
    text: `${all(live.length, "node")} ${live.length === 1 ? "is live" : agreement(facts)}.`,
    level: "",
    also: rest ? `${which} ${verb}.` : undefined,
    say: [
      describeRecovery(known),
      resting.length ? `In maintenance: ${list(resting.map((one) => `${one.service} on ${brief(one.node)}`))}.` : "",
      back.length ? `Catching up: ${list(back)}.` : "",
      older ? `${count(older, "node runs", "nodes run")} a release that can't be asked what it has.` : "",
    ].filter(Boolean),
  };
}

/** Renders a node's past state changes, as a one-line summary that expands to a list with reasons. */

import { statusIcon } from "../components.js";
import { h } from "../dom.js";
import { formatDuration, formatList, formatRoughDuration, formatTime, shortName } from "../format.js";
import { STATE_LABELS } from "./node-columns.js";

/** @import { CrashEvidence, HistoryEntry } from "../endpoints.js" */
/** @import { App } from "../main.js" */

/**
 * @typedef {Omit<HistoryEntry, "at"> & {at: number}} NodeTransition
 */

/** The summary line shows at most this many changes. */
const MAX_SUMMARY_CHANGES = 3;
/** The expanded list shows at most this many changes. */
const MAX_LISTED_CHANGES = 16;
/** A `live` event within this time after a join or restart is part of that change. */
const MAX_JOIN_TO_LIVE_DELAY_MS = 1_000;

/**
 * Returns a node's state changes, newest first. They come from the agent's history, or else from the events that this page has
 * seen.
 * @param {Pick<App, "history" | "state">} app
 * @param {string} name
 * @returns {NodeTransition[]}
 */
export function nodeTransitions({ history, state }, name) {
  const observedByPage = state.changes
    .filter((change) => change.node === name)
    .map(({ at, type, cause }) => ({ at, state: type, cause }));
  const transitions = history
    ? [...history].reverse().map((transition) => ({ ...transition, at: Date.parse(transition.at) }))
    : observedByPage;
  return transitions.filter(
    (transition, i) =>
      transition.state !== "live" ||
      !["joined", "restarted"].includes(transitions[i + 1]?.state) ||
      transition.at - transitions[i + 1].at > MAX_JOIN_TO_LIVE_DELAY_MS,
  );
}

/**
 * Returns the reasons for a verdict of the crash watch.
 * @param {CrashEvidence} crash
 */
export function crashReasons({ watch_closed: wasWatchClosed, confirmed_by: confirmedBy }) {
  return [
    "the process appears to have ended",
    ...(wasWatchClosed ? ["watch connection closed"] : []),
    `gossip port refused UDP and TCP${confirmedBy ? `, confirmed by ${shortName(confirmedBy)}` : ""}`,
  ];
}

/**
 * Returns the reasons for a node's state change, such as failed probes.
 * @param {string} name
 * @param {Pick<HistoryEntry, "cause" | "crash" | "quiet_ms" | "accusers" | "heard_through">} change
 */
export function transitionReasons(name, { cause, crash, quiet_ms, accusers = [], heard_through: heardThrough }) {
  const reasons = [
    ...(crash ? crashReasons(crash) : []),
    accusers.length
      ? `failed probes: ${formatList(accusers.map((accuser) => `${accuser.failed} from ${shortName(accuser.name)}`))}`
      : null,
    quiet_ms === undefined ? null : `last contact ${formatDuration(quiet_ms)} earlier`,
    heardThrough === undefined
      ? null
      : heardThrough === name
        ? "the node replied"
        : `${shortName(heardThrough)} reported contact with the node`,
  ].filter((reason) => reason !== null);
  return reasons.length ? reasons : cause ? [cause === "unanswered attempts" ? "failed probes" : cause] : [];
}

/**
 * Summarises past changes, omitting a fault that is still ongoing. A fault and its recovery become one item, such as "unreachable
 * for 41 s".
 * @param {NodeTransition[]} transitions newest first
 * @returns {{at: number, text: string}[]}
 */
export function summariseTransitions(transitions) {
  return transitions.flatMap((transition, i) => {
    const nextTransition = transitions[i - 1];
    const label = STATE_LABELS[/** @type {keyof typeof STATE_LABELS} */ (transition.state)] ?? transition.state;
    // A recovery is already implied by the duration of its fault.
    if (transition.state === "live" && ["unreachable", "suspected"].includes(transitions[i + 1]?.state)) return [];
    if (!nextTransition && !["live", "joined", "restarted"].includes(transition.state)) return [];
    const isFault = ["unreachable", "suspected"].includes(transition.state);
    return [
      { at: transition.at, text: isFault ? `${label} for ${formatRoughDuration(nextTransition.at - transition.at)}` : label },
    ];
  });
}

/**
 * Renders a node's history, or nothing if no change is known.
 * @param {App} app
 * @param {string} name
 */
export function renderNodeHistory(app, name) {
  const transitions = nodeTransitions(app, name).slice(0, MAX_LISTED_CHANGES);
  if (!transitions.length) return null;
  const summaryLine = summariseTransitions(transitions)
    .slice(0, MAX_SUMMARY_CHANGES)
    .map(({ at, text }) => `${formatTime(at, app.now)} ${text}`)
    .join("  ·  ");
  const iconState = (/** @type {string} */ state) => (state === "joined" || state === "restarted" ? "live" : state);
  const renderItem = (/** @type {NodeTransition} */ transition) => {
    const reasons = transitionReasons(name, transition).join("; ");
    const label = STATE_LABELS[/** @type {keyof typeof STATE_LABELS} */ (transition.state)] ?? transition.state;
    return h(
      "li",
      { key: `${transition.at} ${transition.state}` },
      h("span", null, formatTime(transition.at, app.now)),
      h("span", null, statusIcon(iconState(transition.state)), " ", h("strong", null, label), reasons ? `: ${reasons}` : ""),
    );
  };
  return h(
    "details",
    { class: "node-history" },
    h("summary", null, h("strong", null, "History"), "  ", summaryLine),
    h("ul", null, transitions.map(renderItem)),
  );
}

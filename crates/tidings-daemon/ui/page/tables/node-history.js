/** What a node went through: in a line, and with the reasons. */

import { h } from "../dom.js";
import { sign } from "../components.js";
import { brief, clock, list, rough, span } from "../format.js";
import { WORDS } from "./node-columns.js";

/**
 * @typedef {import("../main.js").App} App
 * @typedef {import("../endpoints.js").Past} Past
 * @typedef {Omit<Past, "at"> & {at: number}} Change
 */

/** How many changes are in the line, and how many below it. */
const [SAID, LISTED] = [3, 16];
/** What joined or restarted is live within this time: that is one thing, in milliseconds. */
const AT_ONCE = 1_000;

/**
 * The changes of a node, the newest first: as the agent tells them, or as this page has seen them.
 * @param {Pick<App, "history" | "state">} app
 * @param {string} name
 * @returns {Change[]}
 */
export function changes({ history, state }, name) {
  const seen = state.changes.filter((change) => change.node === name).map(({ at, type, cause }) => ({ at, state: type, cause }));
  const all = history ? [...history].reverse().map((one) => ({ ...one, at: Date.parse(one.at) })) : seen;
  return all.filter(
    (one, i) => one.state !== "live" || !["joined", "restarted"].includes(all[i + 1]?.state) || one.at - all[i + 1].at > AT_ONCE,
  );
}

/**
 * What spoke for a change, in the words of `tidings why`.
 * @param {string} name
 * @param {Pick<Past, "cause" | "quiet_ms" | "accusers" | "heard_through">} change
 */
export function reasonsOf(name, { cause, quiet_ms, accusers = [], heard_through: through }) {
  const said = [
    accusers.length ? `failed probes: ${list(accusers.map((one) => `${one.failed} of ${brief(one.name)}`))}` : null,
    quiet_ms === undefined ? null : `last contact ${span(quiet_ms)} before`,
    through === undefined ? null : through === name ? "it answered" : `${brief(through)} had contact with it`,
  ].filter((one) => one !== null);
  return said.length ? said : cause ? [cause === "unanswered attempts" ? "failed probes" : cause] : [];
}

/**
 * Changes in a few words, without the state that lasts: "unreachable for 41 s" is two of them.
 * @param {Change[]} all the newest first
 * @returns {{at: number, text: string}[]}
 */
export function summary(all) {
  return all.flatMap((one, i) => {
    const then = all[i - 1];
    const word = WORDS[/** @type {keyof typeof WORDS} */ (one.state)] ?? one.state;
    // Of a state that has ended, its end is no news.
    if (one.state === "live" && ["unreachable", "suspected"].includes(all[i + 1]?.state)) return [];
    if (!then && !["live", "joined", "restarted"].includes(one.state)) return [];
    const isOver = ["unreachable", "suspected"].includes(one.state);
    return [{ at: one.at, text: isOver ? `${word} for ${rough(then.at - one.at)}` : word }];
  });
}

/**
 * @param {App} app
 * @param {string} name
 */
export function earlier(app, name) {
  const all = changes(app, name).slice(0, LISTED);
  if (!all.length) return null;
  const line = summary(all)
    .slice(0, SAID)
    .map(({ at, text }) => `${clock(at, app.now)} ${text}`)
    .join("  ·  ");
  const mark = (/** @type {string} */ state) => (state === "joined" || state === "restarted" ? "live" : state);
  const row = (/** @type {Change} */ one) => {
    const reasons = reasonsOf(name, one).join("; ");
    const word = WORDS[/** @type {keyof typeof WORDS} */ (one.state)] ?? one.state;
    return h(
      "li",
      { key: `${one.at} ${one.state}` },
      h("span", null, clock(one.at, app.now)),
      h("span", null, sign(mark(one.state)), " ", h("strong", null, word), reasons ? `: ${reasons}` : ""),
    );
  };
  return h(
    "details",
    { class: "earlier" },
    h("summary", null, h("strong", null, "Earlier"), "  ", line),
    h("ul", null, all.map(row)),
  );
}

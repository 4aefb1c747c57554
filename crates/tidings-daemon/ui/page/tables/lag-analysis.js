/** Who is behind on whose writes, who could not be asked, and about whom the nodes disagree. */

import { MOMENT, lags } from "../views.js";
import { brief, clock, count, figure, list, rough } from "../format.js";

/**
 * @typedef {import("../main.js").App} App
 * @typedef {import("../cluster.js").Node} Node
 * @typedef {import("../views.js").Views} Views
 * @typedef {import("../store.js").State} State
 *
 * @typedef Late A node that is behind.
 * @property {string} name
 * @property {number} writes
 * @property {[string, number][]} owners on whose writes, and how many: the most first
 * @property {{ms: number, isLonger: boolean} | null} oldest how old the oldest missing write is; `isLonger` if it is older than that
 *
 * @typedef {{name: string, state: string, why: string}} Unasked
 * @typedef {{name: string, lost: string[], live: string[]}} Disputed by whom a node is seen how
 */

/**
 * When an owner made the oldest of its last writes: that is known for those of the last seconds.
 * @param {State} state
 * @param {string} owner
 * @param {number} writes
 * @param {number} now
 */
function age(state, owner, writes, now) {
  const recent = state.recent.get(owner) ?? [];
  const top = recent.reduce((most, [version]) => Math.max(most, version), 0);
  const missing = recent.find(([version]) => version > top - writes);
  if (!recent.length || !missing) return null;
  return { ms: now - missing[1], isLonger: recent[0][0] > top - writes + 1 };
}

/**
 * The nodes that are behind, the furthest first.
 * @param {Pick<App, "views" | "state" | "now">} app
 * @returns {Late[]}
 */
export function late({ views, state, now }) {
  if (!views) return [];
  /** @type {Map<string, [string, number][]>} */
  const all = new Map();
  for (const { node, owner, versions, isNews } of lags(views, state))
    if (!isNews) all.set(node, [...(all.get(node) ?? []), [owner, versions]]);
  const found = [...all].map(([name, owners]) => {
    const ages = owners.map(([owner, writes]) => age(state, owner, writes, now)).filter((one) => one !== null);
    const oldest = ages.sort((a, b) => b.ms - a.ms)[0] ?? null;
    return {
      name,
      writes: owners.reduce((sum, [, writes]) => sum + writes, 0),
      owners: owners.sort((a, b) => b[1] - a[1]),
      oldest,
    };
  });
  return found.sort((a, b) => b.writes - a.writes);
}

/**
 * The nodes that could not be asked, and why.
 * @param {Pick<App, "views" | "self" | "members" | "now">} app
 * @param {Node[]} all
 * @returns {Unasked[]}
 */
export function unasked({ views, self, members, now }, all) {
  return all.flatMap(({ name, state, since }) => {
    const answer = views?.nodes.get(name)?.state;
    if (state === "departed" || name === self || (answer === "answered" && state !== "unreachable")) return [];
    const release = members.get(name)?.release;
    if (state !== "live") return [{ name, state, why: since === null ? state : `${state} since ${clock(since, now)}` }];
    if (answer === "older")
      return [
        {
          name,
          state: "older",
          why: release ? `runs release ${release}, which can't be asked` : "runs a release that can't be asked",
        },
      ];
    return [{ name, state: "silent", why: "did not answer" }];
  });
}

/**
 * The nodes that some see as live, and others do not.
 * @param {Pick<App, "views" | "self">} app
 * @param {Node[]} all
 * @returns {Disputed[]}
 */
export function disputed({ views, self }, all) {
  const asked = [...(views?.nodes.values() ?? [])].filter((view) => view.state === "answered");
  const own = all.filter((node) => node.state === "unreachable").map((node) => node.name);
  const names = new Set([
    ...own,
    ...asked.flatMap((view) =>
      Object.entries(view.not_live ?? {}).flatMap(([name, state]) => (state === "unreachable" ? [name] : [])),
    ),
  ]);
  return [...names].flatMap((name) => {
    const others = asked.filter((view) => view.name !== name && view.name !== self);
    const isLost = (/** @type {typeof asked[0]} */ view) => view.not_live?.[name] === "unreachable";
    const lost = [...(own.includes(name) ? [self] : []), ...others.filter(isLost).map((view) => view.name)];
    const live = [
      ...(own.includes(name) || name === self ? [] : [self]),
      ...others.filter((view) => !(name in (view.not_live ?? {}))).map((view) => view.name),
    ];
    return lost.length && live.length ? [{ name, lost, live }] : [];
  });
}

/**
 * @param {Late[]} late
 * @param {Unasked[]} unasked
 * @param {number} agree how many have all
 * @returns {(string | {text: string, level: "warn"})[]}
 */
export function headline(late, unasked, agree) {
  const other = unasked.length ? `, ${figure(unasked.length)} could not be asked.` : ".";
  if (!late.length && !unasked.length)
    return [
      agree === 1 ? "One node, and no other yet." : agree === 2 ? "Both nodes agree." : `All ${figure(agree)} nodes agree.`,
    ];
  const rest = `${count(agree, "node agrees", "nodes agree")}${other}`;
  if (!late.length) return [rest];
  const [first] = late;
  const text =
    late.length === 1
      ? `${brief(first.name)} is ${count(first.writes, "write")} behind.`
      : `${figure(late.length)} nodes are behind.`;
  return [{ text, level: "warn" }, rest];
}

/**
 * Says that no disagreement about liveness was found. Nodes that could not be asked may well disagree, as they do in a partition.
 * @param {number} answered how many nodes answered, including this one
 * @param {number} missing how many could not be asked
 * @returns {string}
 */
export function describeAgreement(answered, missing) {
  if (!missing) return `${answered === 2 ? "Both" : `All ${figure(answered)}`} nodes agree on who is live.`;
  if (answered < 2) return "No other node answered, so there is no view to compare with this agent's.";
  return `The ${figure(answered)} nodes that answered agree on who is live.`;
}

/** @param {Late} late */
export const oldest = ({ oldest: one }) =>
  one === null ? "not known" : `${one.isLonger ? "more than " : ""}${rough(Math.max(one.ms, MOMENT))} ago`;

/** @param {Late} late @param {number} [most] */
export const owners = ({ owners: all }, most = 4) =>
  list(
    all.map(([owner, writes]) => `${brief(owner)} ${figure(writes)}`),
    most,
  );

/** The nodes and services with what is wrong with each, in zones and groups, as all screens show them. */

import { behind } from "./views.js";

/**
 * @typedef {import("./facts.js").Known} Known
 * @typedef {import("./endpoints.js").Instance} Instance
 *
 * @typedef {"alarm" | "warn" | ""} Level how bad something is
 * @typedef {"live" | "suspected" | "unreachable" | "departed"} Seen
 *
 * @typedef Node
 * @property {string} name
 * @property {Seen} state
 * @property {string} zone the empty text if it has none
 * @property {number | null} since when it came to its state; `null` if that is not known
 * @property {number} behind how many writes it lacks that it should have
 * @property {boolean} isCatchingUp whether it lacks writes since it came a moment ago: that is nothing wrong
 * @property {Level} level
 *
 * @typedef Zone
 * @property {string} name the empty text for nodes without a zone
 * @property {Node[]} nodes without those that left
 * @property {number} live
 * @property {Level} level
 *
 * @typedef Service
 * @property {string} name
 * @property {Instance[]} instances
 * @property {number} live
 * @property {boolean} isChecked whether any instance has a check
 * @property {Level} level
 */

/** For how long a node that came back may lack writes, in milliseconds. */
export const CATCHES_UP = 30_000;
const LEVELS = ["alarm", "warn", ""];
const { compare } = new Intl.Collator("en", { numeric: true });

/**
 * Things by what `of` says of each, in the order in which they come.
 * @template T
 * @param {T[]} all
 * @param {(one: T) => string} of
 * @returns {[string, T[]][]}
 */
export function groups(all, of) {
  /** @type {Map<string, T[]>} */
  const found = new Map();
  for (const one of all) {
    const own = found.get(of(one));
    if (own) own.push(one);
    else found.set(of(one), [one]);
  }
  return [...found];
}

/** The worse of two levels comes first. @param {{level: Level}} a @param {{level: Level}} b */
export const byLevel = (a, b) => LEVELS.indexOf(a.level) - LEVELS.indexOf(b.level);

/** Names in the order that people expect: api-2 before api-10. @param {{name: string}} a @param {{name: string}} b */
export const byName = (a, b) => compare(a.name, b.name);

/** The worst of some levels. @param {{level: Level}[]} all @returns {Level} */
export const worst = (all) => [...all].sort(byLevel)[0]?.level ?? "";

/**
 * When a node came to its state, if anybody knows.
 * @param {Pick<Known, "members">} known
 * @param {{name: string, since: number | null}} node
 * @returns {number | null}
 */
function since({ members }, node) {
  const member = members.get(node.name);
  const at = Date.parse(member?.suspected_since ?? member?.since ?? "");
  return Number.isNaN(at) ? node.since : at;
}

/** The nodes of a moment: several drawings of it need them, and a thousand names take long to sort. @type {WeakMap<Known, {now: number, all: Node[]}>} */
const drawn = new WeakMap();

/**
 * All nodes by name, also those that left.
 * @param {Known} known
 * @returns {Node[]}
 */
export function nodes(known) {
  const last = drawn.get(known);
  if (last?.now === known.now) return last.all;
  const all = described(known);
  drawn.set(known, { now: known.now, all });
  return all;
}

/** @param {Known} known @returns {Node[]} */
function described(known) {
  const { state, members, services, self, views } = known;
  const late = behind(views, state);
  // Agents without zones in their members have them in the instances of their nodes.
  const zones = new Map((services ?? []).map((one) => [one.node, one.zone]));
  const all = [...state.scene.nodes.values()].map((node) => {
    const member = members.get(node.name);
    const isSuspected =
      node.state === "live" && node.name !== self && member?.state !== "unreachable" && member?.answers === false;
    const [begun, lacks] = [since(known, node), node.state === "live" ? (late.get(node.name) ?? 0) : 0];
    const isCatchingUp = lacks > 0 && begun !== null && known.now - begun < CATCHES_UP;
    const seen = /** @type {Seen} */ (isSuspected ? "suspected" : node.state);
    const level = /** @type {Level} */ (
      seen === "unreachable" ? "alarm" : seen === "suspected" || (lacks && !isCatchingUp) ? "warn" : ""
    );
    return {
      name: node.name,
      state: seen,
      zone: member?.zone ?? zones.get(node.name) ?? "",
      since: begun,
      behind: isCatchingUp ? 0 : lacks,
      isCatchingUp,
      level,
    };
  });
  return all.sort(byName);
}

/**
 * Nodes in their zones, by name.
 * @param {Node[]} all
 * @returns {Zone[]}
 */
export function zones(all) {
  const present = all.filter((node) => node.state !== "departed");
  return groups(present, (node) => node.zone)
    .map(([name, own]) => ({
      name,
      nodes: own,
      live: own.filter((node) => node.state !== "unreachable").length,
      level: worst(own),
    }))
    .sort(byName);
}

/**
 * Services with their instances, the worst first and then by name. One in maintenance was taken out on purpose: that is nothing wrong.
 * @param {Instance[]} instances
 * @returns {Service[]}
 */
export function services(instances) {
  return groups(instances, (one) => one.service)
    .map(([name, own]) => {
      const live = own.filter((one) => one.live).length;
      const isWrong = own.some((one) => !one.live && one.health !== "maintenance");
      const level = /** @type {Level} */ (!isWrong ? "" : live ? "warn" : "alarm");
      return { name, instances: own, live, isChecked: own.some((one) => one.checked !== false), level };
    })
    .sort((a, b) => byLevel(a, b) || byName(a, b));
}

/** What the table of services says of each, and of all. */

import { services } from "../cluster.js";
import { brief, clip, count, figure, list } from "../format.js";
import { byText } from "./columns.js";
import { when } from "./timestamps.js";

/**
 * @typedef {import("../endpoints.js").Instance} Instance
 * @typedef {import("../cluster.js").Level} Level
 * @typedef {import("../cluster.js").Service} Service
 * @typedef {Service & {why: string, zones: string[], tags: string[], changed: number | null}} Row
 */

/** How much of the reasons is in the table. */
const LETTERS = 80;
/** What a health is called: an instance without a check is never passing. */
export const HEALTH = { passing: "passing", failing: "failing", maintenance: "in maintenance", unchecked: "no check" };

/**
 * How an instance is. One that its node can't serve has that as its health, whatever its check said before.
 * @param {Instance} one
 * @param {Map<string, string>} states of the nodes
 * @returns {{state: string, word: string, level: Level}}
 */
export function healthOf(one, states) {
  const node = states.get(one.node) ?? "live";
  if (node === "unreachable") return { state: "unreachable", word: "node unreachable", level: "alarm" };
  if (node === "suspected") return { state: "suspected", word: "node suspected", level: "warn" };
  if (node === "departed") return { state: "departed", word: "node left", level: "" };
  if (one.doubtful) return { state: "unknown", word: "doubtful", level: "warn" };
  const state = one.health === "passing" && one.checked === false ? "unchecked" : one.health;
  return { state, word: HEALTH[state], level: state === "failing" ? "warn" : "" };
}

/**
 * @param {Instance[]} all
 * @param {Map<string, string>} states of the nodes
 * @returns {Row[]}
 */
export function rowsOf(all, states) {
  return services(all).map((service) => {
    const times = service.instances.map((one) => Date.parse(one.since ?? "")).filter((at) => !Number.isNaN(at));
    return {
      ...service,
      why: why(service.instances, states),
      zones: distinct(service.instances.map((one) => one.zone ?? "")),
      tags: distinct(service.instances.flatMap((one) => tagsOf(one))),
      changed: times.length ? Math.max(...times) : null,
    };
  });
}

/** @param {Instance} one */
export const tagsOf = ({ tags }) => Object.entries(tags ?? {}).map(([key, value]) => `${key}=${value}`);

/** @param {string[]} all */
const distinct = (all) => [...new Set(all.filter(Boolean))].sort(byText);

/**
 * Why instances are not live, or not known to pass.
 * @param {Instance[]} instances
 * @param {Map<string, string>} states
 */
export function why(instances, states) {
  const of = (/** @type {string} */ state) => instances.filter((one) => healthOf(one, states).state === state);
  const nodes = (/** @type {string} */ state, /** @type {string} */ word) => {
    const names = new Set(of(state).map((one) => one.node)).size;
    return names ? [`${count(names, "node")} ${word}`] : [];
  };
  const [failing, resting, unchecked] = [of("failing"), of("maintenance"), of("unchecked")];
  const reasons = distinct(failing.map((one) => one.reason ?? ""));
  const fails = failing.length
    ? [
        `${figure(failing.length)} ${failing.length === 1 ? "fails" : "fail"}${reasons.length ? `: ${clip(list(reasons, 2), LETTERS)}` : ""}`,
      ]
    : [];
  const doubtful = of("unknown");
  const doubts = doubtful.length ? [`${figure(doubtful.length)} doubtful: ${clip(doubtful[0].reason ?? "", LETTERS)}`] : [];
  const rests = resting.length ? [`${figure(resting.length)} in maintenance`] : [];
  const free = unchecked.length
    ? [unchecked.length === instances.length ? "no check" : `${figure(unchecked.length)} without a check`]
    : [];
  return [
    ...nodes("unreachable", "unreachable"),
    ...nodes("suspected", "suspected"),
    ...fails,
    ...doubts,
    ...nodes("departed", "left"),
    ...rests,
    ...free,
  ].join(", ");
}

/**
 * How many instances serve: where none has a check, nobody knows that.
 * @param {Service} row
 */
export function liveOf({ instances, live, isChecked, level }) {
  if (!isChecked && !level) return count(instances.length, "instance");
  return `${figure(live)} of ${figure(instances.length)} live`;
}

/**
 * Names without what they begin with alike: "eu-1a, b, c".
 * @param {string[]} names
 */
export function shortened(names) {
  const [first = "", ...others] = names;
  let same = first.length;
  for (const name of others) while (!name.startsWith(first.slice(0, same))) same--;
  // A word or a number stays whole.
  const kind = (/** @type {string} */ letter) => (/\d/.test(letter) ? "digit" : /\p{L}/u.test(letter) ? "letter" : letter);
  const isInside = (/** @type {string} */ name) => name.length > same && kind(name[same]) === kind(name[same - 1]);
  while (same > 0 && names.some(isInside)) same--;
  return [first, ...others.map((name) => name.slice(same) || name)].join(", ");
}

/** @type {(times: import("./timestamps.js").Times) => import("./columns.js").Column<Row>[]} */
export const columns = (times) => [
  { id: "service", title: "Service", text: (row) => `     ${row.name}`, value: (row) => row.name },
  { id: "health", title: "Live", text: liveOf, value: (row) => ["alarm", "warn", ""].indexOf(row.level) },
  { id: "why", title: "Why", text: (row) => row.why },
  { id: "zones", title: "Zones", text: (row) => shortened(row.zones), find: (row) => row.zones.join(" ") },
  {
    id: "tags",
    title: "Tags",
    text: (row) => list(row.tags, 3),
    find: (row) => [...row.tags, ...row.instances.map((one) => one.node)].join(" "),
  },
  { id: "changed", title: "Last change", text: (row) => when(row.changed, times), value: (row) => row.changed },
];

/** The kinds of services that can be chosen, as the address and as the page call them. @type {[string, string, (row: Row) => boolean][]} */
export const KINDS = [
  ["partly", "Not all live", (row) => row.live < row.instances.length],
  ["failing", "Failing", (row) => row.instances.some((one) => one.health === "failing")],
  ["maintenance", "Maintenance", (row) => row.instances.some((one) => one.health === "maintenance")],
  ["unchecked", "Unchecked", (row) => row.instances.some((one) => one.checked === false)],
];

/** @param {number} number */
const every = (number) => (number === 2 ? "Both" : `All ${figure(number)}`);

/**
 * @param {Row[]} rows
 * @returns {(string | {text: string, level: Level})[]}
 */
export function headline(rows) {
  const [gone, partly] = [rows.filter((row) => row.level === "alarm"), rows.filter((row) => row.level === "warn")];
  const all = rows.flatMap((row) => row.instances);
  if (gone.length) {
    const said =
      gone.length === 1 ? `${gone[0].name} has no live instance.` : `${figure(gone.length)} services have no live instance.`;
    const others =
      partly.length === 1 ? `${partly[0].name} has lost some.` : `${figure(partly.length)} other services have lost some.`;
    return [{ text: said, level: "alarm" }, ...(partly.length ? [others] : [])];
  }
  if (partly.length) {
    const [{ name, live, instances }] = partly;
    const said =
      partly.length === 1
        ? `${figure(live)} of ${figure(instances.length)} instances of ${name} ${live === 1 ? "is" : "are"} live.`
        : `${figure(partly.length)} of ${count(rows.length, "service")} have lost instances.`;
    return [{ text: said, level: "warn" }];
  }
  const live = all.filter((one) => one.live).length;
  if (live < all.length)
    return [
      `${figure(live)} of ${count(all.length, "instance")} ${live === 1 ? "is" : "are"} live.`,
      `${figure(all.length - live)} ${all.length - live === 1 ? "is" : "are"} in maintenance.`,
    ];
  return [all.length === 1 ? `${rows[0].name} is live.` : `${every(all.length)} instances are live.`];
}

/**
 * The sentence above the instances of one service.
 * @param {string} name
 * @param {Instance[]} all
 * @param {Map<string, string>} states
 * @returns {{text: string, level: Level}}
 */
export function headlineOf(name, all, states) {
  const of = (/** @type {string} */ state) => all.filter((one) => healthOf(one, states).state === state).length;
  const live = all.filter((one) => one.live).length;
  const isWrong = all.some((one) => !one.live && one.health !== "maintenance");
  const level = !isWrong ? "" : live ? "warn" : "alarm";
  if (level === "alarm") return { text: `${name} has no live instance.`, level };
  const failing = of("failing");
  if (failing && failing === all.length - live)
    return {
      text: `${figure(failing)} of ${figure(all.length)} instances of ${name} ${failing === 1 ? "fails" : "fail"}.`,
      level,
    };
  if (level)
    return { text: `${figure(live)} of ${figure(all.length)} instances of ${name} ${live === 1 ? "is" : "are"} live.`, level };
  if (of("unchecked") === all.length) return { text: `${name} has ${count(all.length, "instance")}, and no check.`, level };
  if (live < all.length)
    return {
      text: `${figure(live)} of ${figure(all.length)} instances of ${name} ${live === 1 ? "is" : "are"} live, the rest in maintenance.`,
      level,
    };
  if (all.length === 1) return { text: `${name} is live at ${brief(all[0].node)}.`, level };
  return { text: `${every(all.length)} instances of ${name} ${of("unchecked") ? "are live" : "pass"}.`, level };
}

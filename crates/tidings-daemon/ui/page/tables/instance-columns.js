/** What the table of a service says of each instance, and of its last check. */

import { byLevel } from "../cluster.js";
import { brief, clip, count, rough, span } from "../format.js";
import { byText } from "./columns.js";
import { healthOf, tagsOf } from "./service-columns.js";
import { when } from "./timestamps.js";

/**
 * @typedef {import("../endpoints.js").Instance} Instance
 * @typedef {import("../endpoints.js").Check} Check
 * @typedef {Instance & {name: string, mark: string, word: string, level: import("../cluster.js").Level, isSelf: boolean}} Row
 */

/** How much of what a check said is in a line. */
const LETTERS = 80;

/**
 * The worst first, and then by node.
 * @param {Instance[]} all
 * @param {Map<string, string>} states of the nodes
 * @param {string} self
 * @returns {Row[]}
 */
export function rowsOf(all, states, self) {
  const isAlone = (/** @type {Instance} */ one) => all.filter(({ node }) => node === one.node).length === 1;
  return all
    .map((one) => {
      const { state, word, level } = healthOf(one, states);
      const name = `${brief(one.node)}${isAlone(one) ? "" : ` ${one.id}`}`;
      return { ...one, name, mark: state, word, level, isSelf: one.node === self };
    })
    .sort((a, b) => byLevel(a, b) || byText(a.name, b.name));
}

/** @param {Instance} one */
const addressOf = ({ address, port }) => `${address.includes(":") ? `[${address}]` : address}:${port}`;

/**
 * The result of the last check in a line.
 * @param {Row} row
 * @param {number} now
 */
export function result({ check, reason, checked, health }, now) {
  if (checked === false || check?.state === "none") return "no check";
  if (check?.state === "silent") return "its node did not answer";
  if (check?.state === "older") return "its release can't be asked";
  if (!check?.at) return health === "failing" ? (reason ?? "") : "";
  const first = (check.output ?? "").split("\n", 1)[0];
  // A check that could not run is neither passed nor failed.
  const unknown = first ? `could not be checked: ${first}` : "could not be checked";
  const said = check.passed === undefined ? unknown : check.passed ? first || "passed" : (reason ?? (first || "failed"));
  return `${rough(now - Date.parse(check.at))} ago: ${clip(said, LETTERS)}`;
}

/**
 * What the check is, why it failed, and what it printed.
 * @param {Check} check
 * @param {string} [reason]
 */
export function printed({ what = "", took_ms: took, output = "", passed }, reason = "") {
  const asked = [/^https?:/.test(what) ? `GET ${what}` : what, took === undefined ? "" : `${Math.round(took)} ms`]
    .filter(Boolean)
    .join("      ");
  return [asked, passed !== false || output.startsWith(reason) ? "" : reason, output].filter(Boolean).join("\n");
}

/**
 * How often it is checked, and how often that has failed.
 * @param {Check} check
 */
export function rhythm({ every_ms: every, failures }) {
  return [every ? `Every ${span(every)}.` : "", failures ? `${count(failures, "failure")} in a row.` : ""]
    .filter(Boolean)
    .join(" ");
}

/** @type {(times: import("./timestamps.js").Times) => import("./columns.js").Column<Row>[]} */
export const columns = (times) => [
  { id: "node", title: "Instance", text: (row) => `${row.name}${row.isSelf ? " this agent" : ""}`, value: (row) => row.name },
  { id: "health", title: "Health", text: (row) => `    ${row.word}`, value: (row) => ["alarm", "warn", ""].indexOf(row.level) },
  { id: "since", title: "Since", isWhole: true, text: (row) => when(row.since, times), value: (row) => row.since },
  { id: "check", title: "Last check", text: (row) => result(row, times.now) },
  { id: "address", title: "Address", text: addressOf, isWhole: true },
  { id: "zone", title: "Zone", text: (row) => row.zone ?? "" },
  { id: "tags", title: "Tags", text: (row) => tagsOf(row).join(", ") },
];

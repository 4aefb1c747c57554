/** What the table of nodes says of each, and of all. */

import { groups, nodes } from "../cluster.js";
import { brief, clock, count, figure, list, rough } from "../format.js";

/**
 * @typedef {import("../main.js").App} App
 * @typedef {import("../cluster.js").Node} Node
 * @typedef {import("../cluster.js").Level} Level
 * @typedef {import("../verdict.js").Evidence} Evidence
 *
 * @typedef Facts
 * @property {number | null} contact how long ago its last contact was, in milliseconds
 * @property {string[]} services
 * @property {string} address
 * @property {string} release
 * @property {boolean} isSelf
 * @property {number} seat its place among all names
 *
 * @typedef {Node & Facts} Row
 */

/** The states in the words of the page, and in the address. */
export const WORDS = { live: "live", suspected: "suspected", unreachable: "unreachable", departed: "left" };

/**
 * All nodes by name.
 * @param {App} app
 * @returns {Row[]}
 */
export function rowsOf(app) {
  /** @type {Map<string, Set<string>>} */
  const services = new Map();
  for (const { node, service } of app.services ?? []) services.set(node, (services.get(node) ?? new Set()).add(service));
  return nodes(app).map((node, seat) => {
    const member = app.members.get(node.name);
    return {
      ...node,
      contact: contact(app, node),
      services: [...(services.get(node.name) ?? [])].sort(),
      address: member?.address ?? "",
      release: member?.release ?? "",
      isSelf: node.name === app.self,
      seat,
    };
  });
}

/**
 * How long ago a node was heard last. Of one that answers that is as the agent said it: since then, there may have been another contact.
 * @param {App} app
 * @param {Node} node
 */
export function contact({ members, evidence, now, self }, { name, state }) {
  if (name === self) return 0;
  const member = members.get(name);
  const told = member?.last_contact_ms ?? evidence.get(name)?.quiet_ms;
  if (told === undefined || state === "departed") return null;
  return state === "live" || member?.contactAt === undefined ? told : now - member.contactAt;
}

/** @type {(now: number) => import("./columns.js").Column<Row>[]} */
export const columns = (now) => [
  {
    id: "name",
    title: "Name",
    text: (row) => `${row.name}${row.isSelf ? " this agent" : ""}`,
    value: (row) => row.name,
    find: (row) => `${row.name}\n${row.zone}`,
  },
  {
    id: "state",
    title: "State",
    text: (row) => `    ${WORDS[row.state]}`,
    value: (row) => ["unreachable", "suspected", "live", "departed"].indexOf(row.state),
    width: 16,
    isWhole: true,
  },
  {
    id: "since",
    title: "Since",
    text: (row) => (row.since === null ? "" : clock(row.since, now)),
    value: (row) => row.since,
    width: 14,
    isWhole: true,
  },
  {
    id: "contact",
    title: "Last contact",
    text: (row) => (row.contact === null ? "" : row.isSelf ? "now" : `${rough(row.contact)} ago`),
    value: (row) => row.contact,
    width: 13,
    isWhole: true,
  },
  { id: "services", title: "Services", text: (row) => row.services.join(", ") },
  { id: "address", title: "Address", text: (row) => row.address, isWhole: true },
  { id: "release", title: "Release", text: (row) => row.release },
];

/** The column for the zone, in tables that are not grouped by zone. @type {import("./columns.js").Column<Row>} */
export const zoneColumn = { id: "zone", title: "Zone", text: (row) => row.zone };

/**
 * The sentence above the table, and the one that may follow it.
 * @param {Node[]} all
 * @returns {(string | {text: string, level: Level})[]}
 */
export function headline(all) {
  const present = all.filter((node) => node.state !== "departed");
  const lost = present.filter((node) => node.state === "unreachable");
  const doubted = present.filter((node) => node.state === "suspected");
  const [worst, state, level] = lost.length ? [lost, "unreachable", "alarm"] : [doubted, "suspected", "warn"];
  if (!worst.length)
    return [
      present.length === 1
        ? "One node, and no other yet."
        : present.length === 2
          ? "Both nodes are live."
          : `All ${figure(present.length)} nodes are live.`,
    ];
  const said =
    worst.length === 1
      ? `${brief(worst[0].name)} is ${state}.`
      : `${figure(worst.length)} of ${count(present.length, "node")} are ${state}.`;
  return [{ text: said, level: /** @type {Level} */ (level) }, ...where(present, worst, lost.length ? doubted : [])];
}

/**
 * Where most of what is wrong is, or else how the others are.
 * @param {Node[]} present
 * @param {Node[]} worst
 * @param {Node[]} doubted
 */
function where(present, worst, doubted) {
  const [[zone, own]] = groups(worst, (node) => node.zone).sort((a, b) => b[1].length - a[1].length);
  const inZone = present.filter((node) => node.zone === zone).length;
  if (zone && worst.length > 1 && inZone < present.length) {
    if (own.length === worst.length) return [own.length === inZone ? `They are all of ${zone}.` : `They are all in ${zone}.`];
    if (own.length * 2 > worst.length) return [`${figure(own.length)} of them are in ${zone}.`];
  }
  if (doubted.length)
    return [doubted.length === 1 ? `${brief(doubted[0].name)} is suspected.` : `${figure(doubted.length)} more are suspected.`];
  const rest = present.length - worst.length;
  return rest
    ? [rest === 1 ? "The other one is live." : `The other ${figure(rest)} ${worst.length === 1 ? "nodes " : ""}are live.`]
    : [];
}

/**
 * What speaks against a node: its last contact, and who has tried it since.
 * @param {number | null} contact
 * @param {Evidence | undefined} evidence
 */
export function tried(contact, evidence) {
  const last = contact === null ? "" : `Last contact ${rough(contact)} ago.`;
  const accusers = evidence?.accusers ?? [];
  if (!accusers.length) return last;
  const probes = accusers.reduce((sum, { failed }) => sum + failed, 0);
  const [have, it] = [accusers.length === 1 ? "has" : "have", probes === 1 ? "once" : `${figure(probes)} times`];
  return `${last} Since then, ${list(accusers.map((one) => brief(one.name)))} ${have} tried it ${it} without an answer.`.trim();
}

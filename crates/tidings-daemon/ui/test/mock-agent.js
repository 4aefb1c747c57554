/** An agent of an invented cluster: for sizes that no machine runs, and for states that are hard to bring about. */

import { DAY, pick, routes } from "./mock-routes.js";

/**
 * @typedef {import("../page/endpoints.js").Change} Change
 * @typedef {import("../page/endpoints.js").Seed} Seed
 *
 * @typedef Plan All times are milliseconds before now.
 * @property {number | string[]} nodes how many, or their names; the first one serves the page
 * @property {Record<string, string[]>} [zones] nodes by zone; without it, they are in a few zones by their order
 * @property {string[]} [lost] who is unreachable
 * @property {number} [lostFor]
 * @property {string[]} [left]
 * @property {string[]} [suspected]
 * @property {Record<string, Record<string, number>>} [behind] who lacks how many versions of whom
 * @property {Record<string, string[]>} [services] the nodes of each service
 * @property {Record<string, string>} [failing] what the check of an instance says, by service and node: `pay api-6`
 * @property {number} [failingFor]
 * @property {string[]} [maintenance] instances, as above
 * @property {string[]} [unchecked] services without checks
 * @property {(Omit<Change, "at"> & {ago: number})[]} [changes] what happened before, the oldest first
 * @property {Omit<Seed, "answered_at">[]} [seeds] seeds that never answered
 * @property {string[]} [warnings]
 * @property {number} [startedFor] how long the agent runs
 * @property {number} [rate] writes a second
 * @property {boolean} [isOlder] whether it is an agent of the first release
 *
 * @typedef {Required<Omit<Plan, "nodes" | "zones">> & {all: string[], began: number, zoneOf: (name: string) => string, entries: Entry[]}} Cluster
 * @typedef {{owner: string, key: string, value: string, version: number, generation: number, at: string}} Entry
 *
 * @typedef {import("node:http").ServerResponse} Response
 */

const KINDS = ["api", "web", "db", "cache", "edge", "auth", "queue", "mail"];
const SIZES = [10, 20, 600, 100, 10, 1_500, 30, 9_000, 12, 90];
/** What nodes have written. */
const ENTRIES = [
  ["config/limits", '{"rps": 400, "burst": 40}'],
  ["load/cpu", "0.41"],
  ["release/notes", "Checks have a time limit. ".repeat(30)],
  ["session/ana", '{"cart": [17, 4]}'],
  ["feature/search", "on"],
  ["color", "green"],
  ["config/region", "eu-1"],
  ["motd", "Deploys are frozen until Monday"],
  ["lease/report", "api-6"],
  ["config/routes", '{"/pay": "pay", "/search": "search"} '.repeat(130)],
];

/** @param {number} nodes */
const names = (nodes) =>
  Array.from({ length: nodes }, (_, i) => `${KINDS[i % KINDS.length]}-${Math.floor(i / KINDS.length) + 1}`);

/**
 * The zone of each node.
 * @param {string[]} all
 * @param {Record<string, string[]>} [zones]
 */
function zoned(all, zones) {
  const by = new Map(
    Object.entries(zones ?? {}).flatMap(([zone, own]) => own.map((name) => /** @type {const} */ ([name, zone]))),
  );
  const many = all.length > 200 ? 12 : all.length > 12 ? 3 : 2;
  return (/** @type {string} */ name) =>
    by.get(name) ?? `zone ${"abcdefghijkl"[Math.floor((all.indexOf(name) * many) / all.length)]}`;
}

/** @param {Plan} plan @returns {Cluster} */
function complete({ nodes, zones, ...plan }) {
  const all = typeof nodes === "number" ? names(nodes) : nodes;
  const none = {
    lost: [],
    left: [],
    suspected: [],
    behind: {},
    services: {},
    failing: {},
    maintenance: [],
    unchecked: [],
    changes: [],
    seeds: [],
    warnings: [],
  };
  const times = { lostFor: 14_000, failingFor: 14_000, startedFor: 3 * DAY, rate: 0 };
  const cluster = { ...none, ...times, isOlder: false, ...plan, all, began: Date.now(), zoneOf: zoned(all, zones) };
  return { ...cluster, entries: written(cluster) };
}

/**
 * What nodes had written before, each some minutes after the one before it.
 * @param {Omit<Cluster, "entries">} cluster
 * @returns {Entry[]}
 */
function written({ all, left, began, lostFor, startedFor }) {
  const owners = all.filter((name) => !left.includes(name)).slice(0, 32);
  return Array.from({ length: all.length > 1 ? 40 : 0 }, (_, i) => {
    const [key, value] = ENTRIES[i % ENTRIES.length];
    const at = new Date(began - lostFor - (40 - i) * 7 * 60_000).toISOString();
    return {
      owner: owners[i % owners.length],
      key,
      value,
      version: Math.floor(i / owners.length) + 1,
      generation: began - startedFor,
      at,
    };
  });
}

/** @param {Plan} plan */
export function invent(plan) {
  const cluster = complete(plan);
  const { all, lost, left, began, startedFor, rate, entries } = cluster;
  const answers = routes(cluster);
  /** @type {Set<Response>} */
  const readers = new Set();
  /** @type {Map<string, number>} */
  const versions = new Map(entries.map(({ owner, version }) => [owner, version]));
  let seq = 1;
  const data = (/** @type {object} */ event) =>
    `id: x-${seq}\ndata: ${JSON.stringify({ seq, at: new Date().toISOString(), generation: began - startedFor, ...event })}\n\n`;
  const next = (/** @type {string} */ node) => versions.set(node, (versions.get(node) ?? 0) + 1).get(node);

  /** Has a node write a key. @param {string} node @param {string} key @param {number} size */
  function write(node, key, size) {
    seq++;
    const event = data({ type: "set", node, key, value: "v".repeat(size), version: next(node) });
    for (const reader of readers) reader.write(event);
  }

  const writers = all.filter((name) => !lost.includes(name) && !left.includes(name)).slice(0, 32);
  /** @param {Response} reader */
  function tell(reader) {
    reader.writeHead(200, { "content-type": "text/event-stream" });
    for (const node of all) {
      const type = lost.includes(node) ? "unreachable" : left.includes(node) ? "departed" : "live";
      reader.write(data({ type: "joined", node }) + data({ type, node }));
    }
    for (const { owner: node, ...entry } of entries)
      reader.write(data({ type: "set", node, ...entry, at: new Date().toISOString() }));
    reader.write(data({ type: "synced", node: all[0] }));
    readers.add(reader);
    reader.on("close", () => readers.delete(reader));
  }
  // Most of them are small, and now and then there are larger ones.
  const size = () => SIZES[Math.floor(Date.now() / 500) % SIZES.length] / rate;
  if (rate) setInterval(() => write(writers[pick(seq, writers.length)], `load/${seq % 20}`, size()), 1000 / rate).unref();

  /** @type {import("./serve.js").Answer} */
  function answer(request, response) {
    const url = new URL(request.url ?? "/", "http://localhost");
    if (url.pathname === "/v1/events") return tell(response);
    const path = decodeURIComponent(url.pathname);
    const isKnown = path in answers;
    response.writeHead(isKnown ? 200 : 404, { "content-type": "application/json" });
    response.end(
      JSON.stringify(isKnown ? answers[path](url) : { type: "urn:tidings:problem:no-such-route", detail: "there is none" }),
    );
  }
  return { answer, write, all };
}

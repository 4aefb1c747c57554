/** Implements a mock agent, for cluster sizes that one machine cannot run and for states that are hard to produce. */

import { DAY, mockRoutes, seededRandom } from "./mock-routes.js";
import { createMockSharedKeys } from "./mock-shared-keys.js";

/** @import { Seed, TimelineChange } from "../page/endpoints.js" */
/** @import { ServerResponse } from "node:http" */

/**
 * @typedef Scenario The description of a mock cluster. All times are in milliseconds before now.
 * @property {number | string[]} nodes the number of nodes, or their names; the first node serves the page
 * @property {Record<string, string[]>} [zones] node names by zone; by default, the nodes are split into a few zones in order
 * @property {string[]} [unreachable]
 * @property {number} [unreachableFor]
 * @property {string[]} [departed]
 * @property {string[]} [suspected]
 * @property {Record<string, Record<string, number>>} [behind] the number of missing versions, by node and then by owner
 * @property {Record<string, string[]>} [services] the nodes of each service
 * @property {Record<string, string>} [failing] the output of each failing check, keyed by service and node, such as `pay api-6`
 * @property {number} [failingFor]
 * @property {string[]} [maintenance] the instances in maintenance, named as in `failing`
 * @property {string[]} [unchecked] services without checks
 * @property {(Omit<TimelineChange, "at"> & {ago: number})[]} [changes] earlier changes, oldest first
 * @property {Omit<Seed, "answered_at">[]} [seeds] seeds that never answered
 * @property {string[]} [warnings]
 * @property {import("./mock-shared-keys.js").MockSharedKeys | null} [sharedKeys] by default, the agent does not support them
 * @property {number} [uptime] how long the agent has been running
 * @property {number} [writesPerSecond]
 *
 * @typedef {Required<Omit<Scenario, "nodes" | "zones">> & {nodeNames: string[], createdAt: number, zoneForNode: (name: string) => string, entries: MockEntry[]}} MockCluster
 * @typedef {{owner: string, key: string, value: string, version: number, generation: number, at: string}} MockEntry
 */

const NAME_PREFIXES = ["api", "web", "db", "cache", "edge", "auth", "queue", "mail"];
const WRITE_SIZES = [10, 20, 600, 100, 10, 1_500, 30, 9_000, 12, 90];
/** The mock nodes have written these keys and values. */
const SAMPLE_ENTRIES = [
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

/**
 * Returns node names such as api-1, web-1 and db-1.
 * @param {number} nodeCount
 */
const generateNodeNames = (nodeCount) =>
  Array.from(
    { length: nodeCount },
    (_, i) => `${NAME_PREFIXES[i % NAME_PREFIXES.length]}-${Math.floor(i / NAME_PREFIXES.length) + 1}`,
  );

/**
 * Returns a function that gives the zone of a node.
 * @param {string[]} nodeNames
 * @param {Record<string, string[]>} [zones]
 */
function zoneLookup(nodeNames, zones) {
  const zoneByNode = new Map(
    Object.entries(zones ?? {}).flatMap(([zone, zoneNodes]) => zoneNodes.map((name) => /** @type {const} */ ([name, zone]))),
  );
  const zoneCount = nodeNames.length > 200 ? 12 : nodeNames.length > 12 ? 3 : 2;
  return (/** @type {string} */ name) =>
    zoneByNode.get(name) ?? `zone ${"abcdefghijkl"[Math.floor((nodeNames.indexOf(name) * zoneCount) / nodeNames.length)]}`;
}

/**
 * Fills in the defaults of a scenario.
 * @param {Scenario} scenario
 * @returns {MockCluster}
 */
function buildMockCluster({ nodes, zones, ...scenario }) {
  const nodeNames = typeof nodes === "number" ? generateNodeNames(nodes) : nodes;
  const emptyDefaults = {
    unreachable: [],
    departed: [],
    suspected: [],
    behind: {},
    services: {},
    failing: {},
    maintenance: [],
    unchecked: [],
    changes: [],
    seeds: [],
    warnings: [],
    sharedKeys: null,
  };
  const timeDefaults = { unreachableFor: 14_000, failingFor: 14_000, uptime: 3 * DAY, writesPerSecond: 0 };
  const cluster = {
    ...emptyDefaults,
    ...timeDefaults,
    ...scenario,
    nodeNames,
    createdAt: Date.now(),
    zoneForNode: zoneLookup(nodeNames, zones),
  };
  return { ...cluster, entries: initialEntries(cluster) };
}

/**
 * Returns the keys that the nodes wrote before the mock started, a few minutes apart.
 * @param {Omit<MockCluster, "entries">} cluster
 * @returns {MockEntry[]}
 */
function initialEntries({ nodeNames, departed, createdAt, unreachableFor, uptime }) {
  const owners = nodeNames.filter((name) => !departed.includes(name)).slice(0, 32);
  return Array.from({ length: nodeNames.length > 1 ? 40 : 0 }, (_, i) => {
    const [key, value] = SAMPLE_ENTRIES[i % SAMPLE_ENTRIES.length];
    const at = new Date(createdAt - unreachableFor - (40 - i) * 7 * 60_000).toISOString();
    return {
      owner: owners[i % owners.length],
      key,
      value,
      version: Math.floor(i / owners.length) + 1,
      generation: createdAt - uptime,
      at,
    };
  });
}

/**
 * Creates a mock agent for a scenario. Its `handleRequest` serves the API, including the event stream.
 * @param {Scenario} scenario
 */
export function createMockAgent(scenario) {
  const cluster = buildMockCluster(scenario);
  const { nodeNames, unreachable, departed, createdAt, uptime, writesPerSecond, entries } = cluster;
  const shared = createMockSharedKeys(cluster.sharedKeys ?? {}, nodeNames);
  const routes = mockRoutes(cluster, cluster.sharedKeys ? shared.status : undefined);
  /** @type {Set<ServerResponse>} */
  const subscribers = new Set();
  /** @type {Map<string, number>} */
  const versions = new Map(entries.map(({ owner, version }) => [owner, version]));
  let seq = 1;
  const formatEvent = (/** @type {object} */ event) =>
    `id: x-${seq}\ndata: ${JSON.stringify({ seq, at: new Date().toISOString(), generation: createdAt - uptime, ...event })}\n\n`;
  const nextVersion = (/** @type {string} */ node) => versions.set(node, (versions.get(node) ?? 0) + 1).get(node);

  /**
   * Sends the event for a node's write to all subscribers.
   * @param {string} node
   * @param {string} key
   * @param {number} size
   */
  function emitWrite(node, key, size) {
    seq++;
    const event = formatEvent({ type: "set", node, key, value: "v".repeat(size), version: nextVersion(node) });
    for (const subscriber of subscribers) subscriber.write(event);
  }

  const writers = nodeNames.filter((name) => !unreachable.includes(name) && !departed.includes(name)).slice(0, 32);
  /** @param {ServerResponse} subscriber */
  function streamEvents(subscriber) {
    subscriber.writeHead(200, { "content-type": "text/event-stream" });
    for (const node of nodeNames) {
      const type = unreachable.includes(node) ? "unreachable" : departed.includes(node) ? "departed" : "live";
      subscriber.write(formatEvent({ type: "joined", node }) + formatEvent({ type, node }));
    }
    for (const { owner: node, ...entry } of entries)
      subscriber.write(formatEvent({ type: "set", node, ...entry, at: new Date().toISOString() }));
    subscriber.write(formatEvent({ type: "synced", node: nodeNames[0] }));
    subscribers.add(subscriber);
    subscriber.on("close", () => subscribers.delete(subscriber));
  }
  // Most writes are small, with an occasional large one.
  const nextWriteSize = () => WRITE_SIZES[Math.floor(Date.now() / 500) % WRITE_SIZES.length] / writesPerSecond;
  if (writesPerSecond)
    setInterval(
      () => emitWrite(writers[seededRandom(seq, writers.length)], `load/${seq % 20}`, nextWriteSize()),
      1000 / writesPerSecond,
    ).unref();

  /** @type {import("./serve.js").RequestHandler} */
  function handleRequest(request, response) {
    const url = new URL(request.url ?? "/", "http://localhost");
    if (url.pathname === "/v1/events") return streamEvents(response);
    if (cluster.sharedKeys && url.pathname.startsWith("/v1/shared")) return shared.handleRequest(request, response);
    const path = decodeURIComponent(url.pathname);
    const hasRoute = path in routes;
    response.writeHead(hasRoute ? 200 : 404, { "content-type": "application/json" });
    response.end(
      JSON.stringify(hasRoute ? routes[path](url) : { type: "urn:tidings:problem:no-such-route", detail: "there is none" }),
    );
  }
  return { handleRequest, emitWrite, nodeNames, shared };
}

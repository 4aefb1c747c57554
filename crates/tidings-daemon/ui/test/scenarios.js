/** Defines named scenarios for the mock agent, used by tests, by the screenshots, and when working on the page. */

/** @import { Scenario } from "./mock-agent.js" */

const MINUTE = 60_000;
/**
 * Returns the names from `prefix-first` to `prefix-last`.
 * @param {string} prefix
 * @param {number} last
 * @param {number} [first]
 */
const numberedNames = (prefix, last, first = 1) => Array.from({ length: last - first + 1 }, (_, i) => `${prefix}-${first + i}`);

const SEVEN_NODES = {
  nodes: numberedNames("api", 7),
  zones: { "zone a": numberedNames("api", 3), "zone b": numberedNames("api", 7, 4) },
  services: {
    auth: ["api-1", "api-2", "api-4"],
    mail: ["api-1", "api-2", "api-4"],
    pay: ["api-1", "api-5", "api-6"],
    queue: ["api-2", "api-7"],
    thumbs: ["api-4", "api-7"],
    web: ["api-1", "api-2", "api-5", "api-6", "api-7"],
  },
  writesPerSecond: 41,
  changes: [
    { ago: 42.6 * MINUTE, node: "api-7", state: "restarted", was: "live" },
    {
      ago: 42.6 * MINUTE,
      node: "api-7",
      service: "web",
      id: "1",
      health: "failing",
      was: "passing",
      reason: "connection refused",
    },
    { ago: 41.9 * MINUTE, node: "api-7", service: "web", id: "1", health: "passing", was: "failing" },
  ],
};
const MAINTENANCE_CHANGES = [
  { ago: 37 * MINUTE, node: "api-4", service: "mail", id: "1", health: "maintenance", was: "passing" },
  { ago: 26 * MINUTE, node: "api-4", service: "mail", id: "1", health: "passing", was: "maintenance" },
];
const REGISTRATION_CHANGES = [
  { ago: 24 * MINUTE, node: "api-6", service: "pay", id: "1", health: "passing", tags: { version: "42" } },
];

const NAME_PREFIXES = ["api", "cache", "db", "search", "web"];
const SITES = ["ams", "fra", "nyc"];
const namesForPrefixes = (/** @type {string[]} */ prefixes, last = 12, first = 1) =>
  prefixes.flatMap((prefix) => numberedNames(prefix, last, first));
const RACKS = {
  "rack 1": ["db-1", "db-2", "web-1", "web-2", "web-3"],
  "rack 2": ["db-3", "db-4", "db-5", "web-4", "web-5", "web-6", "web-7"],
};
const LARGE_CLUSTER_ZONES = Object.fromEntries(
  SITES.flatMap((site) => numberedNames(site, 4).map((zone) => [zone, numberedNames(zone, site === "ams" ? 84 : 83)])),
);

/** @type {Record<string, Scenario>} */
export const SCENARIOS = {
  well: { ...SEVEN_NODES, changes: [...SEVEN_NODES.changes, ...MAINTENANCE_CHANGES] },
  crash: { ...SEVEN_NODES, unreachable: ["api-3", "api-5", "api-6"], unreachableFor: 11.2 * MINUTE },
  one: { ...SEVEN_NODES, unreachable: ["api-6"] },
  service: {
    ...SEVEN_NODES,
    changes: [...SEVEN_NODES.changes, ...REGISTRATION_CHANGES],
    failing: { "pay api-6": "503 Service Unavailable\n\ndb: too many connections (100 of 100)" },
    failingFor: 17.2 * MINUTE,
  },
  seed: {
    nodes: ["api-4"],
    uptime: 38_000,
    seeds: [{ address: "10.0.0.70:8434", attempts: 38, source: "`seed` in /etc/tidings/agent.toml, line 4" }],
    warnings: ["no seed has answered: 10.0.0.70:8434 never answered: check that it runs"],
  },
  alone: { nodes: ["api-1"], uptime: 38_000 },
  split: {
    nodes: Object.values(RACKS).flat(),
    zones: RACKS,
    unreachable: RACKS["rack 2"],
    unreachableFor: 5.8 * MINUTE,
    services: { cron: ["web-1", "web-2"], db: ["db-1", "db-2"], mail: ["db-4", "db-5"], web: numberedNames("web", 7) },
    writesPerSecond: 6,
  },
  zone: {
    nodes: ["api-2", ...namesForPrefixes(NAME_PREFIXES).filter((name) => name !== "api-2"), "cache-13"],
    zones: {
      "eu-1a": namesForPrefixes(NAME_PREFIXES, 4),
      "eu-1b": namesForPrefixes(NAME_PREFIXES, 8, 5),
      "eu-1c": [...namesForPrefixes(NAME_PREFIXES, 12, 9), "cache-13"],
    },
    departed: ["cache-13"],
    unreachable: namesForPrefixes(NAME_PREFIXES, 12, 9),
    unreachableFor: 9.3 * MINUTE,
    services: {
      api: namesForPrefixes(["api", "web"]),
      auth: numberedNames("api", 4),
      billing: numberedNames("db", 3),
      cache: namesForPrefixes(["cache", "search"]),
      pay: ["api-1", "api-2", "api-5", "api-6", "api-9", "api-10"],
      queue: numberedNames("db", 5),
      search: numberedNames("search", 12, 9),
      thumbs: numberedNames("web", 8, 5),
      vault: numberedNames("db", 7, 5),
      web: namesForPrefixes(["web", "db"]),
    },
    changes: [
      { ago: 51 * MINUTE, node: "web-4", state: "restarted", was: "live" },
      { ago: 33 * MINUTE, node: "api-6", service: "pay", id: "1", health: "failing", was: "passing", reason: "timeout" },
      { ago: 31.6 * MINUTE, node: "api-6", service: "pay", id: "1", health: "passing", was: "failing" },
      { ago: 27 * MINUTE, node: "cache-13", state: "departed", was: "live" },
    ],
    writesPerSecond: 60,
  },
  suspected: {
    nodes: numberedNames("api", 3),
    services: { pay: ["api-1", "api-2"], web: numberedNames("api", 3) },
    suspected: ["api-3"],
    writesPerSecond: 3,
  },
  behind: { ...SEVEN_NODES, behind: { "api-4": { "api-2": 198, "api-1": 12, "api-7": 4 } }, writesPerSecond: 1 },
  thousand: {
    nodes: [
      "ams-1-7",
      ...Object.values(LARGE_CLUSTER_ZONES)
        .flat()
        .filter((name) => name !== "ams-1-7"),
    ],
    zones: LARGE_CLUSTER_ZONES,
    unreachable: ["ams-3-53", ...numberedNames("fra-2", 64, 41)],
    unreachableFor: 9.3 * MINUTE,
    suspected: ["nyc-1-18"],
    departed: ["nyc-4-70"],
    services: {
      db: numberedNames("nyc-1", 40),
      search: numberedNames("fra-2", 50, 31),
      web: Object.values(LARGE_CLUSTER_ZONES).flatMap((zone) => zone.slice(0, 20)),
    },
    writesPerSecond: 200,
  },
};

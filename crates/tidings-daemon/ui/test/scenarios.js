/** States of invented clusters, by name, for pictures, tests, and whoever works on the page. */

/** @typedef {import("./mock-agent.js").Plan} Plan */

const MINUTE = 60_000;
/** @param {string} kind @param {number} to @param {number} [from] */
const named = (kind, to, from = 1) => Array.from({ length: to - from + 1 }, (_, i) => `${kind}-${from + i}`);

const SEVEN = {
  nodes: named("api", 7),
  zones: { "zone a": named("api", 3), "zone b": named("api", 7, 4) },
  services: {
    auth: ["api-1", "api-2", "api-4"],
    mail: ["api-1", "api-2", "api-4"],
    pay: ["api-1", "api-5", "api-6"],
    queue: ["api-2", "api-7"],
    thumbs: ["api-4", "api-7"],
    web: ["api-1", "api-2", "api-5", "api-6", "api-7"],
  },
  rate: 41,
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
const MAINTENANCE = [
  { ago: 37 * MINUTE, node: "api-4", service: "mail", id: "1", health: "maintenance", was: "passing" },
  { ago: 26 * MINUTE, node: "api-4", service: "mail", id: "1", health: "passing", was: "maintenance" },
];
const REGISTERED = [{ ago: 24 * MINUTE, node: "api-6", service: "pay", id: "1", health: "passing", tags: { version: "42" } }];

const KINDS = ["api", "cache", "db", "search", "web"];
const SITES = ["ams", "fra", "nyc"];
const of = (/** @type {string[]} */ kinds, to = 12, from = 1) => kinds.flatMap((kind) => named(kind, to, from));
const RACKS = {
  "rack 1": ["db-1", "db-2", "web-1", "web-2", "web-3"],
  "rack 2": ["db-3", "db-4", "db-5", "web-4", "web-5", "web-6", "web-7"],
};
const LARGE = Object.fromEntries(
  SITES.flatMap((site) => named(site, 4).map((zone) => [zone, named(zone, site === "ams" ? 84 : 83)])),
);

/** @type {Record<string, Plan>} */
export const SCENES = {
  well: { ...SEVEN, changes: [...SEVEN.changes, ...MAINTENANCE] },
  crash: { ...SEVEN, lost: ["api-3", "api-5", "api-6"], lostFor: 11.2 * MINUTE },
  one: { ...SEVEN, lost: ["api-6"] },
  service: {
    ...SEVEN,
    changes: [...SEVEN.changes, ...REGISTERED],
    failing: { "pay api-6": "503 Service Unavailable\n\ndb: too many connections (100 of 100)" },
    failingFor: 17.2 * MINUTE,
  },
  seed: {
    nodes: ["api-4"],
    startedFor: 38_000,
    seeds: [{ address: "10.0.0.70:8434", attempts: 38, source: "`seed` in /etc/tidings/agent.toml, line 4" }],
    warnings: ["no seed has answered: 10.0.0.70:8434 never answered: check that it runs"],
  },
  alone: { nodes: ["api-1"], startedFor: 38_000 },
  split: {
    nodes: Object.values(RACKS).flat(),
    zones: RACKS,
    lost: RACKS["rack 2"],
    lostFor: 5.8 * MINUTE,
    services: { cron: ["web-1", "web-2"], db: ["db-1", "db-2"], mail: ["db-4", "db-5"], web: named("web", 7) },
    rate: 6,
  },
  zone: {
    nodes: ["api-2", ...of(KINDS).filter((name) => name !== "api-2"), "cache-13"],
    zones: { "eu-1a": of(KINDS, 4), "eu-1b": of(KINDS, 8, 5), "eu-1c": [...of(KINDS, 12, 9), "cache-13"] },
    left: ["cache-13"],
    lost: of(KINDS, 12, 9),
    lostFor: 9.3 * MINUTE,
    services: {
      api: of(["api", "web"]),
      auth: named("api", 4),
      billing: named("db", 3),
      cache: of(["cache", "search"]),
      pay: ["api-1", "api-2", "api-5", "api-6", "api-9", "api-10"],
      queue: named("db", 5),
      search: named("search", 12, 9),
      thumbs: named("web", 8, 5),
      vault: named("db", 7, 5),
      web: of(["web", "db"]),
    },
    changes: [
      { ago: 51 * MINUTE, node: "web-4", state: "restarted", was: "live" },
      { ago: 33 * MINUTE, node: "api-6", service: "pay", id: "1", health: "failing", was: "passing", reason: "timeout" },
      { ago: 31.6 * MINUTE, node: "api-6", service: "pay", id: "1", health: "passing", was: "failing" },
      { ago: 27 * MINUTE, node: "cache-13", state: "departed", was: "live" },
    ],
    rate: 60,
  },
  suspected: {
    nodes: named("api", 3),
    services: { pay: ["api-1", "api-2"], web: named("api", 3) },
    suspected: ["api-3"],
    rate: 3,
  },
  behind: { ...SEVEN, behind: { "api-4": { "api-2": 198, "api-1": 12, "api-7": 4 } }, rate: 1 },
  thousand: {
    nodes: [
      "ams-1-7",
      ...Object.values(LARGE)
        .flat()
        .filter((name) => name !== "ams-1-7"),
    ],
    zones: LARGE,
    lost: ["ams-3-53", ...named("fra-2", 64, 41)],
    lostFor: 9.3 * MINUTE,
    suspected: ["nyc-1-18"],
    left: ["nyc-4-70"],
    services: {
      db: named("nyc-1", 40),
      search: named("fra-2", 50, 31),
      web: Object.values(LARGE).flatMap((zone) => zone.slice(0, 20)),
    },
    rate: 200,
  },
};

/** What the agent of an invented cluster answers, by route. */

/** @typedef {import("./mock-agent.js").Cluster} Cluster */

const HOUR = 3_600_000;
export const DAY = 24 * HOUR;
const iso = (/** @type {number} */ at) => new Date(at).toISOString();

/**
 * A number below `end` that looks random, and is the same each time.
 * @param {number} seed
 * @param {number} end
 */
export const pick = (seed, end) => Math.floor(((((Math.sin(seed * 12.9898) * 43_758.5453) % 1) + 1) % 1) * end);

/**
 * A write of the first node. The fourth one gets it late, in a round.
 * @param {Cluster} cluster
 */
function traced({ all, lost }) {
  const number = (/** @type {number} */ i) => Math.log(1 + i) * 5 + 20;
  const had = all
    .filter((name) => !lost.includes(name))
    .map((name, i) => ({
      name,
      after_ms: number(i) + pick(i, 60) / 10,
      by: "rumor",
      state: "answered",
      error_ms: 0.4,
      copies: 1,
      bytes: 24,
    }));
  Object.assign(had[0], { by: "own", after_ms: 0, copies: 0 });
  if (had[3]) Object.assign(had[3], { by: "round", after_ms: 812 });
  const expected = all.map((_, i) => ({
    nodes: i + 1,
    after_ms: number(i) + 3,
    least_ms: number(i) - 4,
    most_ms: number(i) + 10,
  }));
  const nodes = [...had.sort((a, b) => a.after_ms - b.after_ms), ...lost.map((name) => ({ name, state: "silent" }))];
  return {
    owner: all[0],
    key: "trace",
    generation: 1,
    version: 9,
    copies: had.length - 1,
    bytes: 24 * (had.length - 1),
    link_ms: 0.5,
    nodes,
    expected,
  };
}

/** When a node was lost: they fail within two seconds. @param {Cluster} cluster @param {string} name */
const lostAt = ({ began, lost, lostFor }, name) => began - lostFor + Math.min(2_000, lost.indexOf(name) * 700);

/** The state of a node, as `/v1/members` returns it. @param {Cluster} cluster @param {string} name */
const stateOf = ({ lost, left }, name) => (lost.includes(name) ? "unreachable" : left.includes(name) ? "departed" : "live");

/** @param {Cluster} cluster */
function members(cluster) {
  const { all, began, suspected, startedFor, isOlder, zoneOf } = cluster;
  const order = all.map((name, i) => ({ name, at: pick(i + 1, 1e9) })).sort((a, b) => a.at - b.at);
  const places = new Map(order.map(({ name }, place) => [name, place]));
  return all.map((name, i) => {
    const state = stateOf(cluster, name);
    const isSuspected = suspected.includes(name);
    const known = {
      name,
      address: `10.0.${i >> 8}.${(i + 7) % 256}:8434`,
      state,
      answers: state === "live" && !isSuspected,
      generation: began - startedFor,
      self: i === 0 || undefined,
    };
    if (isOlder) return known;
    const since = state === "unreachable" ? lostAt(cluster, name) : began - startedFor;
    const contact =
      state === "unreachable"
        ? Date.now() - since + 2_000
        : isSuspected
          ? Date.now() - began + 4_000
          : pick(Date.now() + i, 1_900);
    const more = isSuspected ? { suspected_since: iso(began - 2_000) } : {};
    return {
      ...known,
      ...more,
      place: places.get(name),
      since: iso(since),
      zone: zoneOf(name),
      release: "0.2.0",
      last_contact_ms: i ? contact : 0,
      api: `10.0.${i >> 8}.${(i + 7) % 256}:8435`,
    };
  });
}

/** @param {Cluster} cluster */
function instances(cluster) {
  const { services, failing, failingFor, maintenance, unchecked, all, began, startedFor, isOlder, zoneOf } = cluster;
  return Object.entries(services).flatMap(([service, nodes], port) =>
    nodes.map((node) => {
      const [output, state] = [failing[`${service} ${node}`], stateOf(cluster, node)];
      const health = output ? "failing" : maintenance.includes(`${service} ${node}`) ? "maintenance" : "passing";
      const reason =
        state === "live"
          ? output
            ? output.split("\n")[0]
            : health === "passing"
              ? undefined
              : "it is in maintenance"
          : `its node is ${state}`;
      const known = {
        service,
        id: "1",
        node,
        address: `10.0.0.${(all.indexOf(node) + 7) % 256}`,
        port: 8080 + port,
        tags: { version: "41" },
        weight: 1,
        zone: zoneOf(node),
        health,
        live: !reason,
        reason,
      };
      const since = output ? began - failingFor : began - startedFor + 120_000;
      return isOlder ? known : { ...known, since: iso(since), checked: !unchecked.includes(service) };
    }),
  );
}

/**
 * The instances of a service with their last checks.
 * @param {Cluster} cluster
 * @param {string} service
 */
function checked(cluster, service) {
  return instances(cluster)
    .filter((one) => one.service === service)
    .map((one, i) => {
      const output = cluster.failing[`${service} ${one.node}`];
      const state = stateOf(cluster, one.node) !== "live" ? "silent" : cluster.unchecked.includes(service) ? "none" : "answered";
      const result = {
        at: iso(Date.now() - 1_000 * (i + 2)),
        passed: !output,
        took_ms: 41,
        failures: output ? 204 : 0,
        output: output ?? "200 OK",
        what: `http://${one.address}:${one.port}/health`,
        every_ms: 5_000,
      };
      return { ...one, check: { state, ...(state === "answered" ? result : {}) } };
    });
}

/** @param {Cluster} cluster */
function timeline(cluster) {
  const { all, lost, left, suspected, failing, failingFor, changes, began, startedFor, rate, zoneOf } = cluster;
  const failed = Object.entries(failing).map(([name, output]) => {
    const [service, node] = name.split(" ");
    return {
      at: iso(began - failingFor),
      node,
      service,
      id: "1",
      health: "failing",
      was: "passing",
      reason: output.split("\n")[0],
      zone: zoneOf(node),
      tags: {},
    };
  });
  const past = changes.map(({ ago, ...change }) => ({ at: iso(began - ago), ...change }));
  const gone = [
    ...lost.map((node) => ({ at: iso(lostAt(cluster, node)), node, state: "unreachable", was: "live" })),
    ...suspected.map((node) => ({ at: iso(began - 2_000), node, state: "suspected", was: "live" })),
  ];
  const begin = Math.max(Date.now() - HOUR, began - startedFor);
  const values = Array.from({ length: Math.floor((Date.now() - begin) / 10_000) }, (_, i) => {
    const at = begin + i * 10_000;
    const away = lost.filter((name) => lostAt(cluster, name) <= at).length;
    const share = 1 - away / all.length;
    const writes = Math.round((rate || 4) * 10 * share * (0.7 + 0.25 * Math.sin(i / 17) + pick(i, 40) / 100));
    return { at: iso(at), writes, live: all.length - left.length - away, suspected: 0, unreachable: away };
  });
  return {
    at: iso(Date.now()),
    began: iso(began - startedFor),
    changes: [...past, ...failed, ...gone].sort((a, b) => (a.at < b.at ? -1 : 1)),
    omitted: 0,
    counts: { every_ms: 10_000, values },
  };
}

/**
 * @param {Cluster} cluster
 * @returns {Record<string, (url: URL) => unknown>}
 */
// eslint-disable-next-line max-lines-per-function -- This is one table of all routes.
export function routes(cluster) {
  const { all, lost, suspected, behind, seeds, warnings, began, startedFor, isOlder, entries } = cluster;
  const isLive = (/** @type {string} */ name) => stateOf(cluster, name) === "live";
  const accusers = all
    .filter(isLive)
    .slice(0, 7)
    .map((name, i) => ({ name, failed: 7 - (i % 4) }));
  const evidence = (/** @type {string} */ name) =>
    isLive(name) && !suspected.includes(name)
      ? { phi: 0, threshold: 8, quiet_ms: pick(Date.now() + all.indexOf(name), 1_900), accusers: [] }
      : {
          phi: 14,
          threshold: 8,
          quiet_ms: Date.now() - (isLive(name) ? began - 4_000 : lostAt(cluster, name) - 2_000),
          accusers: accusers.filter((one) => one.name !== name),
        };
  const view = (/** @type {string} */ name) => {
    if (!isLive(name)) return { name, state: "silent" };
    return {
      name,
      state: "answered",
      agrees: !behind[name],
      behind: behind[name] ?? {},
      not_live: Object.fromEntries(lost.map((one) => [one, "unreachable"])),
    };
  };
  const told = {
    "/v1/status"() {
      const rounds = Math.floor((Date.now() - began + startedFor) / 1000);
      const sent = { datagrams: rounds, datagram_bytes: rounds * 131, streams: 0, stream_bytes: 0 };
      const asked = seeds.map((seed) => ({ ...seed, attempts: rounds }));
      return {
        name: all[0],
        gossip: "10.0.0.7:8434",
        rounds,
        sent,
        received: sent,
        dropped: {},
        warnings,
        reasons: warnings,
        ...(isOlder ? {} : { seeds: asked }),
      };
    },
    "/v1/members": () => members(cluster),
    "/v1/kv"(/** @type {URL} */ { searchParams }) {
      const wanted = all.filter((name) => [null, name].includes(searchParams.get("owner")));
      return wanted.map((name) => ({
        name,
        state: stateOf(cluster, name),
        suspected: name === all[0] ? null : evidence(name),
        entries: entries.filter((one) => one.owner === name && one.key.startsWith(searchParams.get("prefix") ?? "")),
      }));
    },
    "/v1/services": () => instances(cluster),
  };
  if (isOlder) return told;
  const exchange = (/** @type {number} */ second) => {
    const [now, to] = [
      Math.floor(Date.now() / 1000) - second,
      all[1 + pick(Math.floor(Date.now() / 1000) - second, all.length - 1)],
    ];
    return { from: all[0], to, address: "10.0.0.7:8434", at: iso(now * 1000), answered: isLive(to) };
  };
  const past = (/** @type {string} */ name) => [
    { at: iso(began - 3 * DAY), state: "joined" },
    ...(lost.includes(name)
      ? [
          {
            at: iso(lostAt(cluster, name)),
            state: "unreachable",
            cause: "unanswered attempts",
            phi: 14,
            accusers,
            quiet_ms: 2_100,
          },
        ]
      : []),
  ];
  return {
    ...told,
    "/v1/timeline": () => timeline(cluster),
    "/v1/trace/trace": () => traced(cluster),
    "/v1/topics": () => [
      { topic: "releases", publishers: [{ node: all[0], seq: 7, at: iso(Date.now() - 14_000), kept: 2 }] },
      { topic: "alarms/disk", publishers: all.slice(0, 5).map((node, i) => ({ node, seq: 9 + i, kept: 0 })) },
    ],
    "/v1/exchanges": () => (all.length < 2 ? [] : Array.from({ length: 30 }, (_, second) => exchange(30 - second))),
    "/v1/views": () => ({
      at: iso(Date.now()),
      asker: all[0],
      nodes: all
        .slice(1)
        .filter((name) => stateOf(cluster, name) !== "departed")
        .map(view),
    }),
    ...Object.fromEntries(all.map((name) => [`/v1/members/${name}/history`, () => past(name)])),
    ...Object.fromEntries(Object.keys(cluster.services).map((name) => [`/v1/services/${name}`, () => checked(cluster, name)])),
  };
}

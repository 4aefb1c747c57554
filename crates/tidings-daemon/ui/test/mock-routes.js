/** Builds the API responses of the mock agent, route by route. */

/** @import { MockCluster } from "./mock-agent.js" */

const HOUR = 3_600_000;
export const DAY = 24 * HOUR;
const toIsoTime = (/** @type {number} */ at) => new Date(at).toISOString();

/**
 * Returns a pseudo-random integer below `limit` that depends only on `seed`.
 * @param {number} seed
 * @param {number} limit
 */
export const seededRandom = (seed, limit) => Math.floor(((((Math.sin(seed * 12.9898) * 43_758.5453) % 1) + 1) % 1) * limit);

/**
 * Returns a mock response that says when a write by the first node reached each other node. The fourth node receives the write
 * late, in a periodic gossip round.
 * @param {MockCluster} cluster
 */
function mockTrace({ nodeNames, unreachable }) {
  const expectedMs = (/** @type {number} */ i) => Math.log(1 + i) * 5 + 20;
  const reached = nodeNames
    .filter((name) => !unreachable.includes(name))
    .map((name, i) => ({
      name,
      after_ms: expectedMs(i) + seededRandom(i, 60) / 10,
      by: "rumor",
      state: "answered",
      error_ms: 0.4,
      copies: 1,
      bytes: 24,
    }));
  Object.assign(reached[0], { by: "own", after_ms: 0, copies: 0 });
  if (reached[3]) Object.assign(reached[3], { by: "round", after_ms: 812 });
  const expected = nodeNames.map((_, i) => ({
    nodes: i + 1,
    after_ms: expectedMs(i) + 3,
    least_ms: expectedMs(i) - 4,
    most_ms: expectedMs(i) + 10,
  }));
  const nodes = [...reached.sort((a, b) => a.after_ms - b.after_ms), ...unreachable.map((name) => ({ name, state: "silent" }))];
  return {
    owner: nodeNames[0],
    key: "trace",
    generation: 1,
    version: 9,
    copies: reached.length - 1,
    bytes: 24 * (reached.length - 1),
    link_ms: 0.5,
    nodes,
    expected,
  };
}

/**
 * Returns when a node became unreachable. All unreachable nodes fail within two seconds.
 * @param {MockCluster} cluster
 * @param {string} name
 */
const unreachableSince = ({ createdAt, unreachable, unreachableFor }, name) =>
  createdAt - unreachableFor + Math.min(2_000, unreachable.indexOf(name) * 700);

/**
 * Returns a node's state as `/v1/members` reports it.
 * @param {MockCluster} cluster
 * @param {string} name
 */
const memberState = ({ unreachable, departed }, name) =>
  unreachable.includes(name) ? "unreachable" : departed.includes(name) ? "departed" : "live";

/**
 * Returns the response of `/v1/members`.
 * @param {MockCluster} cluster
 */
function mockMembers(cluster) {
  const { nodeNames, createdAt, suspected, uptime, zoneForNode } = cluster;
  const ringOrder = nodeNames.map((name, i) => ({ name, at: seededRandom(i + 1, 1e9) })).sort((a, b) => a.at - b.at);
  const ringPositions = new Map(ringOrder.map(({ name }, place) => [name, place]));
  return nodeNames.map((name, i) => {
    const state = memberState(cluster, name);
    const isSuspected = suspected.includes(name);
    const since = state === "unreachable" ? unreachableSince(cluster, name) : createdAt - uptime;
    let lastContactMs = seededRandom(Date.now() + i, 1_900);
    if (state === "unreachable") lastContactMs = Date.now() - since + 2_000;
    else if (isSuspected) lastContactMs = Date.now() - createdAt + 4_000;
    const suspicion = isSuspected ? { suspected_since: toIsoTime(createdAt - 2_000) } : {};
    return {
      name,
      address: `10.0.${i >> 8}.${(i + 7) % 256}:8434`,
      state,
      answers: state === "live" && !isSuspected,
      generation: createdAt - uptime,
      self: i === 0 || undefined,
      ...suspicion,
      place: ringPositions.get(name),
      since: toIsoTime(since),
      zone: zoneForNode(name),
      release: "0.3.0",
      last_contact_ms: i ? lastContactMs : 0,
      api: `10.0.${i >> 8}.${(i + 7) % 256}:8435`,
    };
  });
}

/**
 * Returns the response of `/v1/services`.
 * @param {MockCluster} cluster
 */
function mockInstances(cluster) {
  const { services, failing, failingFor, maintenance, unchecked, nodeNames, createdAt, uptime, zoneForNode } = cluster;
  return Object.entries(services).flatMap(([service, nodes], serviceIndex) =>
    nodes.map((node) => {
      const output = failing[`${service} ${node}`];
      const state = memberState(cluster, node);
      const health = output ? "failing" : maintenance.includes(`${service} ${node}`) ? "maintenance" : "passing";
      let reason;
      if (state !== "live") reason = `its node is ${state}`;
      else if (output) reason = output.split("\n")[0];
      else if (health !== "passing") reason = "it is in maintenance";
      return {
        service,
        id: "1",
        node,
        address: `10.0.0.${(nodeNames.indexOf(node) + 7) % 256}`,
        port: 8080 + serviceIndex,
        tags: { version: "41" },
        weight: 1,
        zone: zoneForNode(node),
        health,
        live: !reason,
        reason,
        since: toIsoTime(output ? createdAt - failingFor : createdAt - uptime + 120_000),
        checked: !unchecked.includes(service),
      };
    }),
  );
}

/**
 * Returns the instances of a service with the results of their latest health checks.
 * @param {MockCluster} cluster
 * @param {string} service
 */
function mockCheckedInstances(cluster, service) {
  return mockInstances(cluster)
    .filter((instance) => instance.service === service)
    .map((instance, i) => {
      const output = cluster.failing[`${service} ${instance.node}`];
      const state =
        memberState(cluster, instance.node) !== "live" ? "silent" : cluster.unchecked.includes(service) ? "none" : "answered";
      const result = {
        at: toIsoTime(Date.now() - 1_000 * (i + 2)),
        passed: !output,
        took_ms: 41,
        failures: output ? 204 : 0,
        output: output ?? "200 OK",
        what: `http://${instance.address}:${instance.port}/health`,
        every_ms: 5_000,
      };
      return { ...instance, check: { state, ...(state === "answered" ? result : {}) } };
    });
}

/**
 * Returns the response of `/v1/timeline`.
 * @param {MockCluster} cluster
 */
function mockTimeline(cluster) {
  const {
    nodeNames,
    unreachable,
    departed,
    suspected,
    failing,
    failingFor,
    changes,
    createdAt,
    uptime,
    writesPerSecond,
    zoneForNode,
  } = cluster;
  const failureChanges = Object.entries(failing).map(([name, output]) => {
    const [service, node] = name.split(" ");
    return {
      at: toIsoTime(createdAt - failingFor),
      node,
      service,
      id: "1",
      health: "failing",
      was: "passing",
      reason: output.split("\n")[0],
      zone: zoneForNode(node),
      tags: {},
    };
  });
  const earlierChanges = changes.map(({ ago, ...change }) => ({ at: toIsoTime(createdAt - ago), ...change }));
  const livenessChanges = [
    ...unreachable.map((node) => ({ at: toIsoTime(unreachableSince(cluster, node)), node, state: "unreachable", was: "live" })),
    ...suspected.map((node) => ({ at: toIsoTime(createdAt - 2_000), node, state: "suspected", was: "live" })),
  ];
  const windowStart = Math.max(Date.now() - HOUR, createdAt - uptime);
  const values = Array.from({ length: Math.floor((Date.now() - windowStart) / 10_000) }, (_, i) => {
    const at = windowStart + i * 10_000;
    const unreachableCount = unreachable.filter((name) => unreachableSince(cluster, name) <= at).length;
    const liveFraction = 1 - unreachableCount / nodeNames.length;
    const writes = Math.round(
      (writesPerSecond || 4) * 10 * liveFraction * (0.7 + 0.25 * Math.sin(i / 17) + seededRandom(i, 40) / 100),
    );
    return {
      at: toIsoTime(at),
      writes,
      live: nodeNames.length - departed.length - unreachableCount,
      suspected: 0,
      unreachable: unreachableCount,
    };
  });
  return {
    at: toIsoTime(Date.now()),
    began: toIsoTime(createdAt - uptime),
    changes: [...earlierChanges, ...failureChanges, ...livenessChanges].sort((a, b) => (a.at < b.at ? -1 : 1)),
    omitted: 0,
    counts: { every_ms: 10_000, values },
  };
}

/**
 * Returns the handlers of the mock agent, keyed by path.
 * @param {MockCluster} cluster
 * @param {object} [sharedStatus] the `shared` field of `/v1/status`
 * @returns {Record<string, (url: URL) => unknown>}
 */
// eslint-disable-next-line max-lines-per-function -- This is one table of all routes.
export function mockRoutes(cluster, sharedStatus) {
  const { nodeNames, unreachable, suspected, behind, seeds, warnings, createdAt, uptime, entries } = cluster;
  const isLive = (/** @type {string} */ name) => memberState(cluster, name) === "live";
  const accusers = nodeNames
    .filter(isLive)
    .slice(0, 7)
    .map((name, i) => ({ name, failed: 7 - (i % 4) }));
  const mockEvidence = (/** @type {string} */ name) =>
    isLive(name) && !suspected.includes(name)
      ? { phi: 0, threshold: 8, quiet_ms: seededRandom(Date.now() + nodeNames.indexOf(name), 1_900), accusers: [] }
      : {
          phi: 14,
          threshold: 8,
          quiet_ms: Date.now() - (isLive(name) ? createdAt - 4_000 : unreachableSince(cluster, name) - 2_000),
          accusers: accusers.filter((accuser) => accuser.name !== name),
        };
  const mockView = (/** @type {string} */ name) => {
    if (!isLive(name)) return { name, state: "silent" };
    return {
      name,
      state: "answered",
      agrees: !behind[name],
      behind: behind[name] ?? {},
      not_live: Object.fromEntries(unreachable.map((peer) => [peer, "unreachable"])),
    };
  };
  const mockExchange = (/** @type {number} */ secondsAgo) => {
    const epochSeconds = Math.floor(Date.now() / 1000) - secondsAgo;
    const to = nodeNames[1 + seededRandom(Math.floor(Date.now() / 1000) - secondsAgo, nodeNames.length - 1)];
    return { from: nodeNames[0], to, address: "10.0.0.7:8434", at: toIsoTime(epochSeconds * 1000), answered: isLive(to) };
  };
  const mockHistory = (/** @type {string} */ name) => [
    { at: toIsoTime(createdAt - 3 * DAY), state: "joined" },
    ...(unreachable.includes(name)
      ? [
          {
            at: toIsoTime(unreachableSince(cluster, name)),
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
    "/v1/status"() {
      const rounds = Math.floor((Date.now() - createdAt + uptime) / 1000);
      const sent = { datagrams: rounds, datagram_bytes: rounds * 131, streams: 0, stream_bytes: 0 };
      const seedStatuses = seeds.map((seed) => ({ ...seed, attempts: rounds }));
      return {
        name: nodeNames[0],
        gossip: "10.0.0.7:8434",
        rounds,
        sent,
        received: sent,
        dropped: {},
        warnings,
        reasons: warnings,
        shared: sharedStatus,
        seeds: seedStatuses,
      };
    },
    "/v1/members": () => mockMembers(cluster),
    "/v1/kv"(/** @type {URL} */ { searchParams }) {
      const owners = nodeNames.filter((name) => [null, name].includes(searchParams.get("owner")));
      return owners.map((name) => ({
        name,
        state: memberState(cluster, name),
        suspected: name === nodeNames[0] ? null : mockEvidence(name),
        entries: entries.filter((entry) => entry.owner === name && entry.key.startsWith(searchParams.get("prefix") ?? "")),
      }));
    },
    "/v1/services": () => mockInstances(cluster),
    "/v1/timeline": () => mockTimeline(cluster),
    "/v1/trace/trace": () => mockTrace(cluster),
    "/v1/topics": () => [
      { topic: "releases", publishers: [{ node: nodeNames[0], seq: 7, at: toIsoTime(Date.now() - 14_000), kept: 2 }] },
      { topic: "alarms/disk", publishers: nodeNames.slice(0, 5).map((node, i) => ({ node, seq: 9 + i, kept: 0 })) },
    ],
    "/v1/exchanges": () =>
      nodeNames.length < 2 ? [] : Array.from({ length: 30 }, (_, secondsAgo) => mockExchange(30 - secondsAgo)),
    "/v1/views": () => ({
      at: toIsoTime(Date.now()),
      asker: nodeNames[0],
      nodes: nodeNames
        .slice(1)
        .filter((name) => memberState(cluster, name) !== "departed")
        .map(mockView),
    }),
    ...Object.fromEntries(nodeNames.map((name) => [`/v1/members/${name}/history`, () => mockHistory(name)])),
    ...Object.fromEntries(
      Object.keys(cluster.services).map((name) => [`/v1/services/${name}`, () => mockCheckedInstances(cluster, name)]),
    ),
  };
}

/** Tests the headline and the advice that the Overview gives for each kind of failure. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { formatTime } from "../../page/format.js";
import { computeVerdict } from "../../page/verdict.js";
import { NOW, buildKnowledge, textContent } from "../fixtures.js";

/** @typedef {ReturnType<typeof buildKnowledge>} KnowledgeFixture */

const headlineText = (/** @type {KnowledgeFixture} */ knowledge) =>
  computeVerdict(knowledge)
    .headline.map(({ text }) => text)
    .join(" ");
const detailsText = (/** @type {KnowledgeFixture} */ knowledge) =>
  computeVerdict(knowledge).details.map(textContent).filter(Boolean).join(" ");
/**
 * Returns the Overview's advice texts, keyed by the label of each advice row.
 * @param {KnowledgeFixture} knowledge
 * @returns {Record<string, string>}
 */
const adviceByRowLabel = (knowledge) =>
  Object.fromEntries(computeVerdict(knowledge).adviceRows.map(([name, advice]) => [name, textContent(advice)]));
const answeredView = (/** @type {string} */ name, behind = {}, not_live = {}) => ({
  name,
  state: /** @type {const} */ ("answered"),
  behind,
  not_live,
});
const fiveLiveNodes = { a: "live", b: "live", c: "live", d: "live", e: "live" };

test("the most important problem becomes the headline", () => {
  assert.equal(headlineText(buildKnowledge(fiveLiveNodes)), "All 5 nodes are in sync.");
  assert.equal(
    headlineText(buildKnowledge({ ...fiveLiveNodes, e: "unreachable" })),
    "e is unreachable. The other 4 are in sync.",
  );
  assert.equal(
    headlineText(buildKnowledge({ ...fiveLiveNodes, d: "unreachable", e: "unreachable" })),
    "2 of 5 nodes are unreachable.",
  );
  assert.equal(headlineText(buildKnowledge({ ...fiveLiveNodes, e: "suspected" })), "e is suspected. The other 4 nodes are live.");
  const zones = { a: "x", b: "x", c: "x", d: "y", e: "y" };
  assert.equal(
    headlineText(buildKnowledge({ ...fiveLiveNodes, d: "unreachable", e: "unreachable" }, { zones })),
    "All nodes in y are unreachable.",
  );
  const zoneDown = buildKnowledge(
    { ...fiveLiveNodes, d: "unreachable", e: "unreachable" },
    { zones, services: ["db d", "db e", "web a", "web d"] },
  );
  assert.equal(headlineText(zoneDown), "All nodes in y are unreachable. Service “db” has no live instance.");
  assert.match(detailsText(zoneDown), /Both instances of “db” are in y\./);
  const zoneAndNodeDown = buildKnowledge({ ...fiveLiveNodes, c: "unreachable", d: "unreachable", e: "unreachable" }, { zones });
  assert.match(headlineText(zoneAndNodeDown), /^All nodes in y are unreachable\./);
  assert.match(detailsText(zoneAndNodeDown), /c is also unreachable\./);
  assert.equal(
    headlineText(buildKnowledge(fiveLiveNodes, { services: ["pay a", "pay b failing", "pay c"] })),
    "Service “pay” on b is failing. 2 instances are still live.",
  );
  assert.equal(
    headlineText(buildKnowledge(fiveLiveNodes, { services: ["pay a", "pay b"] })),
    "All 5 nodes are in sync. Both instances are passing.",
  );
  assert.equal(headlineText(buildKnowledge({ a: "live" })), "This cluster has only one node.");
});

test("nodes are said to agree only if all of them answered", () => {
  assert.equal(headlineText(buildKnowledge(fiveLiveNodes, { views: [] })), "All 5 nodes are live.");
  assert.equal(
    headlineText(
      buildKnowledge({ a: "live", b: "live", c: "live" }, { views: [answeredView("b"), { name: "c", state: "silent" }] }),
    ),
    "All 3 nodes are live.",
  );
  const withLaggingNode = buildKnowledge(
    { a: "live", b: "live", c: "live" },
    { views: [answeredView("b"), answeredView("c", { a: 2 })], members: { c: { since: new Date(NOW - 60_000).toISOString() } } },
  );
  assert.equal(headlineText(withLaggingNode), "c is 2 writes behind.");
  assert.equal(computeVerdict(withLaggingNode).headline[0].severity, "warn");
});

test("a node that has just returned is reported as catching up, not as a warning", () => {
  const withReturnedNode = buildKnowledge(
    { a: "live", b: "live" },
    { views: [answeredView("b", { a: 2 })], members: { b: { since: new Date(NOW - 9_000).toISOString() } } },
  );
  assert.deepEqual(
    [headlineText(withReturnedNode), computeVerdict(withReturnedNode).isHealthy, detailsText(withReturnedNode)],
    ["Both nodes are live.", true, "Still catching up on missed writes: b."],
  );
});

test("instances without a check are not said to pass, nor those in maintenance to fail", () => {
  const unchecked = buildKnowledge(fiveLiveNodes, { services: ["web a", "web b"] });
  unchecked.services[0].checked = false;
  assert.equal(headlineText(unchecked), "All 5 nodes are in sync. Both instances are live.");
  const withMaintenance = buildKnowledge(fiveLiveNodes, { services: ["web a", "web b", "web c maintenance"] });
  assert.deepEqual(
    [headlineText(withMaintenance), detailsText(withMaintenance)],
    ["All 5 nodes are in sync. 2 instances are passing.", "In maintenance: “web” on c."],
  );
});

test("missing answers are reported before the agent knows their cause", () => {
  const unansweredStatus = { unanswered: [{ name: "c", answers: 3, since: new Date(NOW - 6_000).toISOString() }] };
  const beforeWarning = buildKnowledge(fiveLiveNodes, { status: unansweredStatus });
  assert.equal(headlineText(beforeWarning), "3 replies in a row from c did not arrive. Other nodes can reach c.");
  assert.deepEqual(adviceByRowLabel(beforeWarning), { "If this continues": "UDP traffic between c and a is blocked." });
  const warnings = ["c is running, but does not respond to this node: let UDP through both ways between the machines"];
  assert.equal(
    headlineText(buildKnowledge(fiveLiveNodes, { status: { ...unansweredStatus, warnings } })),
    "c is running, but does not respond to this node.",
  );
  // A warning about a node that joined recently may predate its arrival.
  const recentlyJoined = { c: { since: new Date(NOW - 20_000).toISOString() } };
  assert.match(
    headlineText(buildKnowledge(fiveLiveNodes, { status: { ...unansweredStatus, warnings }, members: recentlyJoined })),
    /^3 replies in a row/,
  );
  assert.equal(
    headlineText(buildKnowledge({ ...fiveLiveNodes, c: "suspected" }, { status: unansweredStatus })),
    "c is suspected. The other 4 nodes are live.",
  );
});

/**
 * Returns the Overview's whole summary as one text, so that tests can check that it states nothing that the agent cannot know.
 * @param {KnowledgeFixture} knowledge
 */
const fullText = (knowledge) =>
  [headlineText(knowledge), detailsText(knowledge), ...Object.entries(adviceByRowLabel(knowledge)).flat()].join(" ");
const UNPROVABLE_CLAIMS = /crashed|dead|split|has failed because|power is out/i;

test("with several unreachable nodes, the advice points to their agents if the hosts answer", () => {
  const twoCrashed = buildKnowledge({ ...fiveLiveNodes, d: "unreachable", e: "unreachable" });
  assert.match(
    adviceByRowLabel(twoCrashed)["If the hosts respond"],
    /^the agents are not running, or UDP port 8434 is blocked\./,
  );
  assert.match(
    detailsText(twoCrashed),
    new RegExp(
      `^d and e became unreachable at ${formatTime(NOW - 17_000, NOW)}, within 1 s of each other\\. The other 3 are in sync\\.`,
    ),
  );
  assert.doesNotMatch(fullText(twoCrashed), UNPROVABLE_CLAIMS);
});

test("the advice lists other causes only for nodes that the crash watch does not explain", () => {
  const at = new Date(NOW - 17_000).toISOString();
  const adviceAfterCrashOf = (/** @type {string[]} */ names) => {
    const changes = names.map((node) => ({ at, node, state: "unreachable", crash: { watch_closed: true } }));
    const timeline = { at, began: at, changes, omitted: 0, counts: { every_ms: 10_000, values: [] } };
    const knowledge = { ...buildKnowledge({ ...fiveLiveNodes, d: "unreachable", e: "unreachable" }), timeline };
    return adviceByRowLabel(knowledge);
  };
  assert.deepEqual(Object.keys(adviceAfterCrashOf(["d", "e"])), ["Gossip port closed"]);
  const mixedAdvice = adviceAfterCrashOf(["d"]);
  assert.match(mixedAdvice["Gossip port closed"], /^d refused both UDP and TCP, so the process appears to have ended\./);
  assert.ok("If the hosts respond" in mixedAdvice);
});

test("an unreachable zone is attributed to neither power nor network alone", () => {
  const zones = { a: "rack 1", b: "rack 1", c: "rack 1", d: "rack 2", e: "rack 2" };
  const rackDown = buildKnowledge({ ...fiveLiveNodes, d: "unreachable", e: "unreachable" }, { zones });
  assert.match(adviceByRowLabel(rackDown)["If no host responds"], /^the zone or its network link is down/);
  assert.match(
    adviceByRowLabel(rackDown)["If hosts in rack 2 respond"],
    /agents are not running, or UDP port 8434 to the zone is blocked/,
  );
  assert.doesNotMatch(fullText(rackDown), UNPROVABLE_CLAIMS);
});

test("neither side of a partition claims that the other side is down", () => {
  const unreachableStates = Object.fromEntries(["c", "d", "e"].map((name) => [name, "unreachable"]));
  const minority = buildKnowledge({ a: "live", b: "live", ...unreachableStates });
  assert.equal(headlineText(minority), "3 of 5 nodes are unreachable. 2 of 5 nodes are still live.");
  assert.match(
    detailsText(minority),
    /Because most of the nodes are unreachable, this agent may be on the isolated side of a network partition\./,
  );
  assert.match(adviceByRowLabel(minority)["If that node sees this side as unreachable"], /Do not remove any nodes/);
  const majority = buildKnowledge({ c: "live", d: "live", e: "live", a: "unreachable", b: "unreachable" });
  assert.match(adviceByRowLabel(majority)["If they do not respond"], /or their network links are down/);
  const evenSplit = buildKnowledge({ a: "live", b: "unreachable" });
  assert.match(detailsText(evenSplit), /Because half of the nodes are unreachable, this agent may be/);
  for (const side of [minority, majority, evenSplit]) assert.doesNotMatch(fullText(side), UNPROVABLE_CLAIMS);
});

test("the advice for one unreachable node allows for a paused host", () => {
  const hostPaused = buildKnowledge({ ...fiveLiveNodes, e: "unreachable" });
  assert.equal(
    adviceByRowLabel(hostPaused)["If it does not respond"],
    "the host is down or paused, or its network link is broken.",
  );
});

test("a node that others still see as live points to blocked UDP", () => {
  const since = new Date(NOW - 60_000).toISOString();
  const views = [answeredView("b", {}, { e: "unreachable" }), answeredView("c"), answeredView("d", {}, { e: "unreachable" })];
  const udpBlocked = buildKnowledge({ ...fiveLiveNodes, e: "unreachable" }, { views, members: { e: { since } } });
  assert.equal(
    adviceByRowLabel(udpBlocked)["Seen as live by c"],
    "If this continues, e is running, but UDP traffic between e and a is blocked.",
  );
  // Right after a crash, some nodes have not noticed it yet.
  const justFailed = buildKnowledge(
    { ...fiveLiveNodes, e: "unreachable" },
    { views, members: { e: { since: new Date(NOW - 3_000).toISOString() } } },
  );
  assert.equal(adviceByRowLabel(justFailed)["Seen as live by c"], undefined);
});

test("the advice for a silent seed covers a wrong address, a stopped agent, and being the first node", () => {
  const seed = { address: "10.0.0.70:8434", attempts: 9, source: "`seed` in agent.toml, line 4" };
  const withSilentSeed = buildKnowledge({ a: "live" }, { status: { seeds: [seed] } });
  assert.equal(headlineText(withSilentSeed), "No seed is replying. a has no peers.");
  assert.deepEqual(Object.keys(adviceByRowLabel(withSilentSeed)), [
    "Is the address correct?",
    "Is the seed running?",
    "Does the seed listen on the network?",
    "Is a the first node?",
  ]);
  assert.equal(
    adviceByRowLabel(withSilentSeed)["Is the address correct?"],
    "The seed setting comes from seed in agent.toml, line 4.",
  );
  for (const seedStatus of [
    { ...seed, attempts: 1 },
    { ...seed, attempts: 0, answered_at: new Date(NOW).toISOString() },
  ]) {
    assert.equal(
      headlineText(buildKnowledge({ a: "live" }, { status: { seeds: [seedStatus] } })),
      "This cluster has only one node.",
    );
  }
  const previouslyAnswered = { ...seed, answered_at: new Date(NOW - 90_000).toISOString() };
  assert.equal(
    detailsText(buildKnowledge({ a: "live" }, { status: { seeds: [previouslyAnswered] } })),
    `10.0.0.70:8434 last replied at ${formatTime(NOW - 90_000, NOW)}. a keeps retrying.`,
  );
  assert.equal(headlineText(buildKnowledge({ a: "live", b: "live" }, { status: { seeds: [seed] } })), "Both nodes are in sync.");
});

test("a failing check is reported only while the instance's node is reachable", () => {
  const failing = buildKnowledge(fiveLiveNodes, { services: ["pay a", "pay b failing timeout"] });
  assert.equal(adviceByRowLabel(failing)["Reason"], "Timeout.");
  const nodeDown = buildKnowledge({ ...fiveLiveNodes, b: "unreachable" }, { services: ["pay a", "pay b failing timeout"] });
  assert.doesNotMatch(fullText(nodeDown), /failing|timeout/);
  assert.match(detailsText(nodeDown), /Each service still has a live instance\./);
  const warnings = ["service pay (ID 1) is failing (timeout): run `tidings services pay --checks`"];
  const noLiveInstance = buildKnowledge(fiveLiveNodes, { services: ["pay b failing timeout"], status: { warnings } });
  assert.deepEqual(
    [headlineText(noLiveInstance), detailsText(noLiveInstance)],
    ["Service “pay” has no live instance.", "The only instance of “pay” is on b."],
  );
});

test("an agent's warning about a full disk becomes the headline, with its advice", () => {
  const diskFull = buildKnowledge(fiveLiveNodes, {
    status: {
      warnings: ["the state cannot be saved (No space left), and writes are refused: check the disk and its free space"],
    },
  });
  assert.deepEqual(
    [headlineText(diskFull), adviceByRowLabel(diskFull), computeVerdict(diskFull).isHealthy],
    [
      "The state cannot be saved (No space left), and writes are refused.",
      { "What to do": "Check the disk and its free space." },
      false,
    ],
  );
});

test("an agent's warning is omitted if another finding covers it or it is outdated", () => {
  const silenceWarning = "e is not responding: check that it is running, and check the network to it";
  assert.doesNotMatch(
    detailsText(buildKnowledge({ ...fiveLiveNodes, e: "suspected" }, { status: { warnings: [silenceWarning] } })),
    /not responding/,
  );
  const warning = "b is running, but does not respond to this node: let UDP through";
  const members = { b: { since: new Date(NOW - 3_000).toISOString() } };
  assert.equal(
    computeVerdict(buildKnowledge({ a: "live", b: "live" }, { members, status: { warnings: [warning] } })).isHealthy,
    true,
  );
  assert.equal(
    headlineText(buildKnowledge({ a: "live", b: "live" }, { status: { warnings: [warning] } })),
    "b is running, but does not respond to this node.",
  );
});

test("a disconnected page says how old its data is", () => {
  const connection = { isOpen: false, failedAttempts: 2, retryAt: NOW + 2_500, lastHeardAt: NOW - 14_000 };
  const disconnected = { ...buildKnowledge({ ...fiveLiveNodes, e: "unreachable" }), connection, reconnect: () => {} };
  assert.equal(headlineText(disconnected), "No response from a.");
  assert.match(
    detailsText(disconnected),
    new RegExp(
      `^This page was last updated at ${formatTime(NOW - 14_000, NOW)}, 14 s ago, and may be out of date\\. Retrying in 3 s\\.`,
    ),
  );
  assert.doesNotMatch(detailsText(disconnected), /unreachable/);
});

test("a rollout leaves the cluster healthy, unless a service has lost its last instance", () => {
  const nodes = { a: "live", b: "live", c: "departed", d: "departed" };
  const rolledOut = buildKnowledge(nodes, { services: ["web a", "web b", "web c", "web d maintenance"] });
  assert.equal(headlineText(rolledOut), "Both nodes are in sync. Both instances are passing.");
  assert.doesNotMatch(detailsText(rolledOut), /maintenance/);
  const scaledToZero = buildKnowledge(nodes, { services: ["web a", "pay d maintenance"] });
  assert.match(headlineText(scaledToZero), /^Service “pay” has no live instance\./);
  assert.match(detailsText(scaledToZero), /Every node that ran “pay” has departed\./);
});

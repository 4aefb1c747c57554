/** Tests the headlines and table texts of the service screens. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";

import { describeOwnedData } from "../../page/confirmation.js";
import {
  describeCheckSchedule,
  formatCheckOutput,
  maintenanceCommand,
  summariseHealthCheck,
} from "../../page/tables/instance-columns.js";
import {
  abbreviateCommonPrefix,
  describeProblems,
  displayHealth,
  formatLiveCount,
  serviceHeadline,
  serviceRows,
  servicesHeadline,
} from "../../page/tables/service-columns.js";

/**
 * Builds a passing instance from a name such as `web a`, with optional overrides.
 * @param {string} name
 * @param {object} [overrides]
 */
function buildInstance(name, overrides = {}) {
  const [service, node] = name.split(" ");
  const instance = {
    service,
    node,
    id: "1",
    address: "10.0.0.1",
    port: 80,
    tags: {},
    weight: 1,
    zone: null,
    health: "passing",
    live: true,
    checked: true,
  };
  return /** @type {import("../../page/endpoints.js").Instance} */ ({ ...instance, ...overrides });
}
const FAILING = { health: "failing", live: false, reason: "connection refused" };
const IN_MAINTENANCE = { health: "maintenance", live: false };
const nodeStates = new Map([
  ["a", "live"],
  ["b", "live"],
  ["c", "live"],
  ["lost", "unreachable"],
]);
const headlineText = (/** @type {(string | {text: string})[]} */ sentences) =>
  sentences.map((line) => (typeof line === "string" ? line : line.text)).join(" ");

test("the headline names the worst service, and does not treat maintenance as a problem", () => {
  const headlineFor = (/** @type {any[]} */ ...instances) => headlineText(servicesHeadline(serviceRows(instances, nodeStates)));
  assert.equal(headlineFor(buildInstance("web a"), buildInstance("web b")), "Both instances are live.");
  assert.equal(
    headlineFor(buildInstance("web a"), buildInstance("web b", IN_MAINTENANCE)),
    "1 of 2 instances is live. 1 is in maintenance.",
  );
  assert.equal(headlineFor(buildInstance("web a"), buildInstance("web b", FAILING)), "1 of 2 instances of “web” is live.");
  assert.equal(
    headlineFor(buildInstance("web lost", { live: false }), buildInstance("pay a", FAILING), buildInstance("pay b")),
    "Service “web” has no live instance. Service “pay” is only partly live.",
  );
});

test("a service's headline counts failing instances, and never says that an unchecked instance passes", () => {
  const headlineFor = (/** @type {any[]} */ ...instances) => serviceHeadline("web", instances, nodeStates).text;
  assert.equal(
    headlineFor(buildInstance("web a"), buildInstance("web b", FAILING), buildInstance("web c")),
    "1 of 3 instances of “web” is failing.",
  );
  assert.equal(headlineFor(buildInstance("web a"), buildInstance("web b")), "Both instances of “web” are passing.");
  assert.equal(
    headlineFor(buildInstance("web a"), buildInstance("web b", { checked: false })),
    "Both instances of “web” are live.",
  );
  assert.equal(headlineFor(buildInstance("web a", { checked: false })), "Service “web” has 1 instance and no health check.");
  const [row] = serviceRows([buildInstance("web a", { checked: false })], nodeStates);
  assert.equal(formatLiveCount(row), "1 instance");
});

test("the problem summary lists every reason why instances are not live", () => {
  const instances = [
    buildInstance("web a", FAILING),
    buildInstance("web lost", { live: false }),
    buildInstance("web b", IN_MAINTENANCE),
    buildInstance("web c", { checked: false }),
  ];
  assert.equal(
    describeProblems(instances, nodeStates),
    "1 node unreachable, 1 failing: connection refused, 1 in maintenance, 1 without a check",
  );
  assert.equal(describeProblems([buildInstance("web a", { checked: false })], nodeStates), "no check");
});

test("an instance that its node can't observe is doubtful, not passing", () => {
  const doubtful = buildInstance("db a", { live: false, doubtful: true, reason: "no Cassandra node answers" });
  assert.equal(displayHealth(doubtful, nodeStates).label, "doubtful (health uncertain)");
  assert.equal(describeProblems([doubtful], nodeStates), "1 doubtful (health uncertain): no Cassandra node answers");
});

test("a common prefix is omitted from names without splitting a word", () => {
  assert.equal(abbreviateCommonPrefix(["eu-1a", "eu-1b", "eu-1c"]), "eu-1a, b, c");
  assert.equal(abbreviateCommonPrefix(["rack 11", "rack 12"]), "rack 11, 12");
  assert.equal(abbreviateCommonPrefix(["alpha", "alps"]), "alpha, alps");
  assert.equal(abbreviateCommonPrefix(["zone a"]), "zone a");
  assert.equal(abbreviateCommonPrefix([]), "");
});

test("the check summary shows whatever the instance's node reported", () => {
  const now = Date.parse("2026-01-01T00:01:00Z");
  const at = new Date(now - 3_000).toISOString();
  const summaryFor = (/** @type {any} */ check, overrides = {}) =>
    summariseHealthCheck(/** @type {any} */ ({ ...buildInstance("web a"), check, ...overrides }), now);
  assert.equal(
    summaryFor({ state: "answered", at, passed: false, output: "503 Service Unavailable\n\ndb" }),
    "3 s ago: 503 Service Unavailable",
  );
  assert.equal(summaryFor({ state: "answered", at, passed: true, output: "" }), "3 s ago: passed");
  assert.equal(summaryFor({ state: "answered", at, output: "no free files" }), "3 s ago: the check could not run: no free files");
  assert.equal(summaryFor({ state: "silent" }), "the node did not reply");
  assert.equal(summaryFor({ state: "older" }), "the node does not report its checks");
  assert.equal(summaryFor({ state: "none" }), "no check");
  assert.equal(summaryFor(undefined, FAILING), "connection refused");
  assert.equal(summaryFor(undefined), "");
  assert.equal(
    formatCheckOutput({ state: "answered", what: "http://a/x", took_ms: 41.2, output: "200 OK" }),
    "GET http://a/x      41 ms\n200 OK",
  );
  assert.equal(summaryFor({ state: "answered", at, passed: false, output: "too many" }, FAILING), "3 s ago: connection refused");
  assert.equal(
    formatCheckOutput({ state: "answered", what: "http://a/x", passed: false, output: "too many" }, "it answers with status 503"),
    "GET http://a/x\nit answers with status 503\ntoo many",
  );
  assert.equal(
    describeCheckSchedule({ state: "answered", every_ms: 5_000, failures: 1 }),
    "Checked every 5 s. 1 failure in a row.",
  );
});

test("the data that a node owns is described as counts of keys and services", () => {
  assert.equal(describeOwnedData({ keys: 3, services: 2 }), "3 keys and 2 services");
  assert.equal(describeOwnedData({ keys: 1, services: 0 }), "1 key");
  assert.equal(describeOwnedData({ keys: 0, services: 0 }), "");
});

test("the maintenance command uses ssh only for a node on another machine", () => {
  const instance = /** @type {const} */ ({ service: "pay", id: "9000", health: "passing" });
  const command = "tidings service maintenance pay on --id 9000";
  assert.equal(maintenanceCommand(instance, { address: "10.0.0.8:8434" }), `ssh 10.0.0.8 '${command}'`);
  assert.equal(maintenanceCommand(instance, { address: "[fd00::8]:8434" }), `ssh fd00::8 '${command}'`);
  assert.equal(maintenanceCommand(instance, { address: "127.0.0.1:1", api: "127.0.0.1:2" }), `${command} --api 127.0.0.1:2`);
  assert.equal(maintenanceCommand({ ...instance, health: "maintenance" }, undefined), command.replace(" on ", " off "));
  const reason = "its node is in maintenance: reboot";
  assert.equal(maintenanceCommand({ ...instance, health: "maintenance", reason }, undefined), "tidings maintenance off");
});

test("the maintenance command passes its arguments unchanged through the local and the remote shell", () => {
  const api = "[fd00::8]:8435 it's $HOME; `echo x`";
  const command = maintenanceCommand({ service: "pay", id: "1", health: "passing" }, { address: "10.0.0.8:8434", api });
  // These shell functions stand in for the two programs.
  const stubs = `ssh() { eval "$2"; }; tidings() { printf '%s\\n' "$@"; }`;
  const args = execFileSync("sh", ["-c", `${stubs}; ${command}`], { encoding: "utf8" })
    .trimEnd()
    .split("\n");
  assert.deepEqual(args, ["service", "maintenance", "pay", "on", "--id", "1", "--api", api]);
});

test("instances of departed nodes do not count, but a service that has no other is still named", () => {
  const departed = { live: false, reason: "its node has departed" };
  const states = new Map([...nodeStates, ["old-1", "departed"], ["old-2", "departed"]]);
  const retired = [buildInstance("web old-1", departed), buildInstance("web old-2", { ...IN_MAINTENANCE, ...departed })];
  const instances = [buildInstance("web a"), buildInstance("web b"), ...retired];
  const [row] = serviceRows(instances, states);
  assert.deepEqual([row.severity, formatLiveCount(row), row.problems], ["", "2 of 2 live", ""]);
  assert.equal(headlineText(servicesHeadline([row])), "Both instances are live.");
  assert.deepEqual(serviceHeadline("web", instances, states), { text: "Both instances of “web” are passing.", severity: "" });

  const [emptyRow] = serviceRows(retired, states);
  assert.deepEqual([formatLiveCount(emptyRow), emptyRow.problems], ["0 instances", "2 nodes departed"]);
  assert.equal(headlineText(servicesHeadline([emptyRow])), "Service “web” has no live instance.");
  assert.equal(serviceHeadline("web", retired, states).severity, "alarm");
});

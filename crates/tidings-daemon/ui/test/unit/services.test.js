import assert from "node:assert/strict";
import { test } from "node:test";

import { belongings } from "../../page/confirmation.js";
import { printed, result, rhythm } from "../../page/tables/instance-columns.js";
import { headline, headlineOf, healthOf, liveOf, rowsOf, shortened, why } from "../../page/tables/service-columns.js";

/** An instance as `web a`, with what is special about it. @param {string} name @param {object} [more] */
function one(name, more = {}) {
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
  return /** @type {import("../../page/endpoints.js").Instance} */ ({ ...instance, ...more });
}
const FAILS = { health: "failing", live: false, reason: "connection refused" };
const RESTS = { health: "maintenance", live: false };
const states = new Map([
  ["a", "live"],
  ["b", "live"],
  ["c", "live"],
  ["lost", "unreachable"],
]);
const text = (/** @type {(string | {text: string})[]} */ said) =>
  said.map((line) => (typeof line === "string" ? line : line.text)).join(" ");

test("the headline names the worst, and maintenance is nothing wrong", () => {
  const said = (/** @type {any[]} */ ...all) => text(headline(rowsOf(all, states)));
  assert.equal(said(one("web a"), one("web b")), "Both instances are live.");
  assert.equal(said(one("web a"), one("web b", RESTS)), "1 of 2 instances is live. 1 is in maintenance.");
  assert.equal(said(one("web a"), one("web b", FAILS)), "1 of 2 instances of web is live.");
  assert.equal(
    said(one("web lost", { live: false }), one("pay a", FAILS), one("pay b")),
    "web has no live instance. pay has lost some.",
  );
});

test("one service says how many fail, and never that an instance without a check passes", () => {
  const said = (/** @type {any[]} */ ...all) => headlineOf("web", all, states).text;
  assert.equal(said(one("web a"), one("web b", FAILS), one("web c")), "1 of 3 instances of web fails.");
  assert.equal(said(one("web a"), one("web b")), "Both instances of web pass.");
  assert.equal(said(one("web a"), one("web b", { checked: false })), "Both instances of web are live.");
  assert.equal(said(one("web a", { checked: false })), "web has 1 instance, and no check.");
  const [row] = rowsOf([one("web a", { checked: false })], states);
  assert.equal(liveOf(row), "1 instance");
});

test("it is said why instances are not live", () => {
  const all = [one("web a", FAILS), one("web lost", { live: false }), one("web b", RESTS), one("web c", { checked: false })];
  assert.equal(why(all, states), "1 node unreachable, 1 fails: connection refused, 1 in maintenance, 1 without a check");
  assert.equal(why([one("web a", { checked: false })], states), "no check");
});

test("an instance that its node can't observe is doubtful, not passing", () => {
  const doubtful = one("db a", { live: false, doubtful: true, reason: "no Cassandra node answers" });
  assert.equal(healthOf(doubtful, states).word, "doubtful");
  assert.equal(why([doubtful], states), "1 doubtful: no Cassandra node answers");
});

test("names lose what they begin with alike, and no word is cut", () => {
  assert.equal(shortened(["eu-1a", "eu-1b", "eu-1c"]), "eu-1a, b, c");
  assert.equal(shortened(["rack 11", "rack 12"]), "rack 11, 12");
  assert.equal(shortened(["alpha", "alps"]), "alpha, alps");
  assert.equal(shortened(["zone a"]), "zone a");
  assert.equal(shortened([]), "");
});

test("the last check is told as far as its node told it", () => {
  const now = Date.parse("2026-01-01T00:01:00Z");
  const at = new Date(now - 3_000).toISOString();
  const said = (/** @type {any} */ check, more = {}) => result(/** @type {any} */ ({ ...one("web a"), check, ...more }), now);
  assert.equal(
    said({ state: "answered", at, passed: false, output: "503 Service Unavailable\n\ndb" }),
    "3 s ago: 503 Service Unavailable",
  );
  assert.equal(said({ state: "answered", at, passed: true, output: "" }), "3 s ago: passed");
  assert.equal(said({ state: "answered", at, output: "no free files" }), "3 s ago: could not be checked: no free files");
  assert.equal(said({ state: "silent" }), "its node did not answer");
  assert.equal(said({ state: "older" }), "its release can't be asked");
  assert.equal(said({ state: "none" }), "no check");
  assert.equal(said(undefined, FAILS), "connection refused");
  assert.equal(said(undefined), "");
  assert.equal(
    printed({ state: "answered", what: "http://a/x", took_ms: 41.2, output: "200 OK" }),
    "GET http://a/x      41 ms\n200 OK",
  );
  assert.equal(said({ state: "answered", at, passed: false, output: "too many" }, FAILS), "3 s ago: connection refused");
  assert.equal(
    printed({ state: "answered", what: "http://a/x", passed: false, output: "too many" }, "it answers with status 503"),
    "GET http://a/x\nit answers with status 503\ntoo many",
  );
  assert.equal(rhythm({ state: "answered", every_ms: 5_000, failures: 1 }), "Every 5 s. 1 failure in a row.");
});

test("what goes with a node is told in numbers", () => {
  assert.equal(belongings({ keys: 3, services: 2 }), "3 keys and 2 services");
  assert.equal(belongings({ keys: 1, services: 0 }), "1 key");
  assert.equal(belongings({ keys: 0, services: 0 }), "");
});

import assert from "node:assert/strict";
import { test } from "node:test";

import { verdict } from "../../page/verdict.js";
import { clock } from "../../page/format.js";
import { NOW, known, textOf } from "../fixtures.js";

/** @typedef {ReturnType<typeof known>} Known */

const headline = (/** @type {Known} */ of) =>
  verdict(of)
    .headline.map(({ text }) => text)
    .join(" ");
const said = (/** @type {Known} */ of) => verdict(of).say.map(textOf).filter(Boolean).join(" ");
/** What is said for each case. @param {Known} of @returns {Record<string, string>} */
const cases = (of) => Object.fromEntries(verdict(of).rows.map(([name, what]) => [name, textOf(what)]));
const answered = (/** @type {string} */ name, behind = {}, not_live = {}) => ({
  name,
  state: /** @type {const} */ ("answered"),
  behind,
  not_live,
});
const five = { a: "live", b: "live", c: "live", d: "live", e: "live" };

test("the first thing that is wrong is the headline", () => {
  assert.equal(headline(known(five)), "All 5 nodes agree.");
  assert.equal(headline(known({ ...five, e: "unreachable" })), "e is unreachable. The other 4 agree.");
  assert.equal(headline(known({ ...five, d: "unreachable", e: "unreachable" })), "2 of 5 nodes are unreachable.");
  assert.equal(headline(known({ ...five, e: "suspected" })), "e is suspected. The other 4 nodes are live.");
  const zones = { a: "x", b: "x", c: "x", d: "y", e: "y" };
  assert.equal(headline(known({ ...five, d: "unreachable", e: "unreachable" }, { zones })), "All of y is unreachable.");
  const gone = known({ ...five, d: "unreachable", e: "unreachable" }, { zones, services: ["db d", "db e", "web a", "web d"] });
  assert.equal(headline(gone), "All of y is unreachable. db has no live instance.");
  assert.match(said(gone), /Both instances of db are in y\./);
  const more = known({ ...five, c: "unreachable", d: "unreachable", e: "unreachable" }, { zones });
  assert.match(headline(more), /^All of y is unreachable\./);
  assert.match(said(more), /c is unreachable, too\./);
  assert.equal(
    headline(known(five, { services: ["pay a", "pay b failing", "pay c"] })),
    "pay on b is failing. The other 2 serve.",
  );
  assert.equal(headline(known(five, { services: ["pay a", "pay b"] })), "All 5 nodes agree. Both instances pass.");
  assert.equal(headline(known({ a: "live" })), "One node, and no other yet.");
});

test("only what was asked is said to agree", () => {
  assert.equal(headline(known(five, { isOlder: true })), "All 5 nodes are live.");
  assert.equal(
    headline(known({ a: "live", b: "live", c: "live" }, { views: [answered("b"), { name: "c", state: "silent" }] })),
    "All 3 nodes are live.",
  );
  assert.match(
    said(known({ a: "live", b: "live" }, { views: [{ name: "b", state: "older" }] })),
    /1 node runs a release that can't be asked/,
  );
  const behind = known(
    { a: "live", b: "live", c: "live" },
    { views: [answered("b"), answered("c", { a: 2 })], members: { c: { since: new Date(NOW - 60_000).toISOString() } } },
  );
  assert.equal(headline(behind), "c is 2 writes behind.");
  assert.equal(verdict(behind).headline[0].level, "warn");
});

test("a node that came back is catching up, which is no warning", () => {
  const back = known(
    { a: "live", b: "live" },
    { views: [answered("b", { a: 2 })], members: { b: { since: new Date(NOW - 9_000).toISOString() } } },
  );
  assert.deepEqual([headline(back), verdict(back).isWell, said(back)], ["Both nodes are live.", true, "Catching up: b."]);
});

test("instances without a check are not said to pass, nor those in maintenance to fail", () => {
  const unchecked = known(five, { services: ["web a", "web b"] });
  unchecked.services[0].checked = false;
  assert.equal(headline(unchecked), "All 5 nodes agree. Both instances are live.");
  const resting = known(five, { services: ["web a", "web b", "web c maintenance"] });
  assert.deepEqual([headline(resting), said(resting)], ["All 5 nodes agree. 2 instances pass.", "In maintenance: web on c."]);
});

test("answers that did not arrive are told before it is known why", () => {
  const missing = { unanswered: [{ name: "c", answers: 3, since: new Date(NOW - 6_000).toISOString() }] };
  const early = known(five, { status: missing });
  assert.equal(headline(early), "3 answers in a row from c did not arrive. Others reach it.");
  assert.deepEqual(cases(early), { "If that lasts": "UDP between c and a does not get through." });
  const warnings = ["c runs, but does not answer this node: let UDP through both ways between the machines"];
  assert.equal(headline(known(five, { status: { ...missing, warnings } })), "c runs, but does not answer this node.");
  // Of a node that came lately, the agent may warn of what was before that.
  const came = { c: { since: new Date(NOW - 20_000).toISOString() } };
  assert.match(headline(known(five, { status: { ...missing, warnings }, members: came })), /^3 answers in a row/);
  assert.equal(headline(known({ ...five, c: "suspected" }, { status: missing })), "c is suspected. The other 4 nodes are live.");
});

/** All that is said, to look for what nobody can know. @param {Known} of */
const all = (of) => [headline(of), said(of), ...Object.entries(cases(of)).flat()].join(" ");
const CLAIMS = /crashed|dead|split|has failed because|power is out/i;

test("several crashed agents: their hosts answer, and then the agents are the cause", () => {
  const crash = known({ ...five, d: "unreachable", e: "unreachable" });
  assert.match(cases(crash)["If their hosts answer"], /^the agents don't run, or UDP 8434 is blocked\./);
  assert.match(
    said(crash),
    new RegExp(`^d and e since ${clock(NOW - 17_000, NOW)}, within 1 s of each other\\. The other 3 agree\\.`),
  );
  assert.doesNotMatch(all(crash), CLAIMS);
});

test("a rack without power and a rack behind a dead switch look the same", () => {
  const zones = { a: "rack 1", b: "rack 1", c: "rack 1", d: "rack 2", e: "rack 2" };
  const rack = known({ ...five, d: "unreachable", e: "unreachable" }, { zones });
  assert.match(cases(rack)["If none does"], /^the zone is down, or the network to it is/);
  assert.match(cases(rack)["If hosts of rack 2 answer"], /agents don't run, or UDP 8434 to the zone is blocked/);
  assert.doesNotMatch(all(rack), CLAIMS);
});

test("of a split, neither side takes the other one for down", () => {
  const lost = Object.fromEntries(["c", "d", "e"].map((name) => [name, "unreachable"]));
  const minority = known({ a: "live", b: "live", ...lost });
  assert.equal(headline(minority), "3 of 5 nodes are unreachable. 2 of 5 nodes are still live.");
  assert.match(said(minority), /That is more than half: perhaps it is this side that is cut off\./);
  assert.match(cases(minority)["If it shows this side as lost"], /Remove no node\.$/);
  const majority = known({ c: "live", d: "live", e: "live", a: "unreachable", b: "unreachable" });
  assert.match(cases(majority)["If they do not"], /or the network to them is/);
  const half = known({ a: "live", b: "unreachable" });
  assert.match(said(half), /That is half of the nodes: perhaps it is this side/);
  for (const side of [minority, majority, half]) assert.doesNotMatch(all(side), CLAIMS);
});

test("a paused machine does not answer, and is not said to be down", () => {
  const paused = known({ ...five, e: "unreachable" });
  assert.equal(cases(paused)["If it does not"], "the host is down or paused, or the network to it is cut.");
});

test("a node that others reach runs: a port is blocked on one way", () => {
  const since = new Date(NOW - 60_000).toISOString();
  const views = [answered("b", {}, { e: "unreachable" }), answered("c"), answered("d", {}, { e: "unreachable" })];
  const blocked = known({ ...five, e: "unreachable" }, { views, members: { e: { since } } });
  assert.equal(cases(blocked)["Live for c"], "If that lasts, e runs, and UDP between it and a does not get through.");
  // Right after a crash, some have not noticed it yet.
  const fresh = known({ ...five, e: "unreachable" }, { views, members: { e: { since: new Date(NOW - 3_000).toISOString() } } });
  assert.equal(cases(fresh)["Live for c"], undefined);
});

test("a seed that does not answer may be a wrong address, a stopped agent, or none at all", () => {
  const seed = { address: "10.0.0.70:8434", attempts: 9, source: "`seed` in agent.toml, line 4" };
  const alone = known({ a: "live" }, { status: { seeds: [seed] } });
  assert.equal(headline(alone), "No seed answers. a is alone.");
  assert.deepEqual(Object.keys(cases(alone)), [
    "Is the address right?",
    "Does an agent run there?",
    "Can other machines join it?",
    "Is a the first node?",
  ]);
  assert.equal(cases(alone)["Is the address right?"], "It comes from seed in agent.toml, line 4.");
  for (const one of [
    { ...seed, attempts: 1 },
    { ...seed, attempts: 0, answered_at: new Date(NOW).toISOString() },
  ]) {
    assert.equal(headline(known({ a: "live" }, { status: { seeds: [one] } })), "One node, and no other yet.");
  }
  const before = { ...seed, answered_at: new Date(NOW - 90_000).toISOString() };
  assert.equal(
    said(known({ a: "live" }, { status: { seeds: [before] } })),
    `10.0.0.70:8434 last answered at ${clock(NOW - 90_000, NOW)}. a goes on trying.`,
  );
  assert.equal(headline(known({ a: "live", b: "live" }, { status: { seeds: [seed] } })), "Both nodes agree.");
});

test("a check fails, or its node is gone: that is not the same", () => {
  const failing = known(five, { services: ["pay a", "pay b failing timeout"] });
  assert.equal(cases(failing)["Its check says"], "Timeout.");
  const gone = known({ ...five, b: "unreachable" }, { services: ["pay a", "pay b failing timeout"] });
  assert.doesNotMatch(all(gone), /failing|timeout/);
  assert.match(said(gone), /Each service still has a live instance\./);
  const warnings = ["pay 1 fails its check (timeout): see whether it runs"];
  const none = known(five, { services: ["pay b failing timeout"], status: { warnings } });
  assert.deepEqual([headline(none), said(none)], ["pay has no live instance.", "The only instance of pay is on b."]);
});

test("a full disk is what the agent says, with what to do", () => {
  const full = known(five, {
    status: {
      warnings: ["the state cannot be saved (No space left), and writes are refused: check the disk and its free space"],
    },
  });
  assert.deepEqual(
    [headline(full), cases(full), verdict(full).isWell],
    [
      "The state cannot be saved (No space left), and writes are refused.",
      { "What to do": "Check the disk and its free space." },
      false,
    ],
  );
});

test("what the agent warns of is not said twice, nor after it is over", () => {
  const silent = "e does not answer: check whether it runs, and the network to it";
  assert.doesNotMatch(said(known({ ...five, e: "suspected" }, { status: { warnings: [silent] } })), /check whether/);
  const warning = "b runs, but does not answer this node: let UDP through";
  const members = { b: { since: new Date(NOW - 3_000).toISOString() } };
  assert.equal(verdict(known({ a: "live", b: "live" }, { members, status: { warnings: [warning] } })).isWell, true);
  assert.equal(
    headline(known({ a: "live", b: "live" }, { status: { warnings: [warning] } })),
    "b runs, but does not answer this node.",
  );
});

test("a page without its agent says from when it knows what it shows", () => {
  const link = { isOpen: false, failed: 2, retryAt: NOW + 2_500, heardAt: NOW - 14_000 };
  const lost = { ...known({ ...five, e: "unreachable" }), link, reconnect: () => {} };
  assert.equal(headline(lost), "No answer from a.");
  assert.match(
    said(lost),
    new RegExp(`^What you see is from ${clock(NOW - 14_000, NOW)}, 14 s ago, and may have changed\\. Trying again in 3 s\\.`),
  );
  assert.doesNotMatch(said(lost), /unreachable/);
});

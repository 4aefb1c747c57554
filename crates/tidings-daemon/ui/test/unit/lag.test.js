import assert from "node:assert/strict";
import { test } from "node:test";

import { begin } from "../../page/store.js";
import { describeAgreement, disputed, headline, late, oldest, unasked } from "../../page/tables/lag-analysis.js";
import { headline as ofNodes, tried } from "../../page/tables/node-columns.js";
import { merged } from "../../page/tables/node-strip.js";
import { read } from "../../page/views.js";

const NOW = Date.parse("2026-01-01T00:01:00Z");
const node = (/** @type {string} */ name, state = "live", zone = "") =>
  /** @type {any} */ ({ name, state, zone, since: NOW - 60_000, behind: 0, level: state === "live" ? "" : "alarm" });
/** What a page knows at the node `a`. @param {any[]} nodes @param {[string, [number, number][]][]} [recent] */
const app = (nodes, recent = []) => {
  const views = read({ at: new Date(NOW).toISOString(), nodes });
  return /** @type {any} */ ({ self: "a", now: NOW, members: new Map(), views, state: { ...begin(), recent: new Map(recent) } });
};
const text = (/** @type {(string | {text: string})[]} */ said) =>
  said.map((line) => (typeof line === "string" ? line : line.text)).join(" ");

test("a node is behind on what is older than a moment, and its oldest missing write is known", () => {
  const writes = /** @type {[number, number][]} */ ([
    [5, NOW - 9_000],
    [6, NOW - 5_000],
    [7, NOW - 4_000],
    [8, NOW - 100],
  ]);
  const [first, ...rest] = late(
    app(
      [
        { name: "b", state: "answered", behind: { a: 3, c: 9 } },
        { name: "c", state: "answered", behind: { a: 1 } },
      ],
      [["a", writes]],
    ),
  );
  assert.deepEqual(
    [first.name, first.writes, first.owners, rest.length],
    [
      "b",
      12,
      [
        ["c", 9],
        ["a", 3],
      ],
      0,
    ],
  );
  assert.equal(oldest(first), "5 s ago");
  assert.equal(oldest({ ...first, oldest: null }), "not known");
});

test("who could not be asked is named, and does not agree", () => {
  const all = [node("a"), node("b"), node("c", "unreachable"), node("d"), node("e"), node("f", "departed")];
  const mute = unasked(
    app([
      { name: "b", state: "answered" },
      { name: "d", state: "older" },
      { name: "e", state: "silent" },
    ]),
    all,
  );
  assert.deepEqual(
    mute.map(({ name, state }) => `${name} ${state}`),
    ["c unreachable", "d older", "e silent"],
  );
  assert.equal(text(headline([], mute, 2)), "2 nodes agree, 3 could not be asked.");
  assert.equal(text(headline([], [], 7)), "All 7 nodes agree.");
});

test("nodes disagree where some see one as live, and others as unreachable", () => {
  const views = [
    { name: "b", state: "answered", not_live: { c: "unreachable" } },
    { name: "d", state: "answered", not_live: {} },
    { name: "c", state: "answered", not_live: {} },
  ];
  assert.deepEqual(disputed(app(views), [node("a"), node("b"), node("c"), node("d")]), [
    { name: "c", lost: ["b"], live: ["a", "d"] },
  ]);
  assert.deepEqual(disputed(app(views.slice(0, 1)), [node("a"), node("b"), node("c", "unreachable")]), []);
});

test("this agent is named once in a disagreement, although its own view is among the answers", () => {
  const views = [
    { name: "a", state: "answered", not_live: { c: "unreachable" } },
    { name: "b", state: "answered", not_live: {} },
  ];
  assert.deepEqual(disputed(app(views), [node("a"), node("b"), node("c", "unreachable")]), [
    { name: "c", lost: ["a"], live: ["b"] },
  ]);
});

test("agreement on who is live is claimed only for the nodes that answered", () => {
  assert.equal(describeAgreement(3, 4), "The 3 nodes that answered agree on who is live.");
  assert.match(describeAgreement(1, 6), /^No other node answered/);
  assert.equal(describeAgreement(7, 0), "All 7 nodes agree on who is live.");
  assert.equal(describeAgreement(2, 0), "Both nodes agree on who is live.");
});

test("the headline of nodes says how many are how, and where", () => {
  const [a, b, c] = ["x", "x", "y"].map((zone, i) => node(`n${i}`, "live", zone));
  const lost = (/** @type {any} */ one) => ({ ...one, state: "unreachable" });
  assert.equal(text(ofNodes([a, b, c])), "All 3 nodes are live.");
  assert.equal(text(ofNodes([a, b, lost(c)])), "n2 is unreachable. The other 2 nodes are live.");
  assert.equal(text(ofNodes([lost(a), lost(b), c])), "2 of 3 nodes are unreachable. They are all of x.");
  assert.equal(text(ofNodes([lost(a), b, lost(c)])), "2 of 3 nodes are unreachable. The other one is live.");
  assert.equal(
    text(ofNodes([a, { ...b, state: "suspected" }, { ...c, state: "departed" }])),
    "n1 is suspected. The other one is live.",
  );
  assert.equal(
    tried(4_000, { phi: 1, threshold: 8, quiet_ms: 4_000, accusers: [{ name: "b", failed: 1 }] }),
    "Last contact 4 s ago. Since then, b has tried it once without an answer.",
  );
  assert.equal(tried(null, undefined), "");
});

test("where not all nodes have room for a stroke, the worst of neighbours is drawn", () => {
  const all = Array.from({ length: 10 }, (_, i) => ({
    state: i === 5 ? "unreachable" : "live",
    level: /** @type {"alarm" | ""} */ (i === 5 ? "alarm" : ""),
  }));
  assert.deepEqual(
    merged(all, 4).map((one) => one.state),
    ["live", "unreachable", "live", "live"],
  );
  assert.equal(merged(all, 10).length, 10);
});

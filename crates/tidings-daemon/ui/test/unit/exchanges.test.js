/** Tests the drawing of gossip exchanges and rumor targets. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { renderExchanges, renderRumorTargets } from "../../page/exchanges.js";

const nodes = ["a", "b", "c", "d"].map((name) => ({ name }));
const NOW = Date.parse("2026-01-01T00:01:00Z");
const isoTimeAgo = (/** @type {number} */ ms) => new Date(NOW - ms).toISOString();

/**
 * Returns the kind of each rendered SVG path, and the number of curves in it.
 * @param {import("../../page/exchanges.js").Exchange[]} exchanges
 * @param {string} [focusNode]
 */
function countCurves(exchanges, focusNode) {
  const app = /** @type {any} */ ({ exchanges, now: NOW, roundIntervalMs: 1_000, demo: null });
  const paths = /** @type {import("../../page/dom.js").VirtualElement[]} */ (
    renderExchanges(app, nodes, 100, focusNode).children[0]
  );
  return paths.map(({ props }) => [props.class ?? "answered", String(props.d).split("M").length - 1]);
}

test("the latest exchange of each pair is drawn, and marked as unanswered if no answer came within a round", () => {
  const exchanges = [
    { from: "a", to: "b", at: isoTimeAgo(10), answered: false },
    { from: "a", to: "c", at: isoTimeAgo(2_500), answered: false },
    { from: "c", to: "a", at: isoTimeAgo(2_600), answered: true },
    { from: "a", to: "d", at: isoTimeAgo(20), answered: true },
    { from: "a", at: isoTimeAgo(20), answered: false },
    { from: "a", to: "d", at: isoTimeAgo(31_000), answered: true },
  ];
  assert.deepEqual(countCurves(exchanges), [
    ["unanswered", 1],
    ["answered", 1],
  ]);
  assert.deepEqual(countCurves(exchanges, "c"), [["unanswered", 1]]);
});

test("rumor targets are 1, 4 and 16 ring positions away, regardless of the order on the circle", () => {
  const manyNodes = Array.from({ length: 40 }, (_, i) => ({ name: `n${i}` }));
  const members = /** @type {any} */ (new Map(manyNodes.map(({ name }, i) => [name, { place: (i * 7) % 40 }])));
  assert.equal(String(renderRumorTargets({ members }, manyNodes, "n3", 100)?.props.d).split("M").length - 1, 6);
  assert.equal(renderRumorTargets({ members }, manyNodes, "gone", 100), null);
});

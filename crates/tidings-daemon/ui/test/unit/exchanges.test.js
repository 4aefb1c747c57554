import assert from "node:assert/strict";
import { test } from "node:test";

import { exchanges, links } from "../../page/exchanges.js";

const order = ["a", "b", "c", "d"].map((name) => ({ name }));
const NOW = Date.parse("2026-01-01T00:01:00Z");
const ago = (/** @type {number} */ ms) => new Date(NOW - ms).toISOString();

/**
 * How many curves of which kind are drawn.
 * @param {import("../../page/exchanges.js").Exchange[]} all
 * @param {string} [only]
 */
function drawn(all, only) {
  const app = /** @type {any} */ ({ exchanges: all, now: NOW, interval: 1_000, demo: null });
  const paths = /** @type {import("../../page/dom.js").Piece[]} */ (exchanges(app, order, 100, only).parts[0]);
  return paths.map(({ props }) => [props.class ?? "answered", String(props.d).split("M").length - 1]);
}

test("the last exchange of each pair is a line, broken where no answer came within a round", () => {
  const all = [
    { from: "a", to: "b", at: ago(10), answered: false },
    { from: "a", to: "c", at: ago(2_500), answered: false },
    { from: "c", to: "a", at: ago(2_600), answered: true },
    { from: "a", to: "d", at: ago(20), answered: true },
    { from: "a", at: ago(20), answered: false },
    { from: "a", to: "d", at: ago(31_000), answered: true },
  ];
  assert.deepEqual(drawn(all), [
    ["lost", 1],
    ["answered", 1],
  ]);
  assert.deepEqual(drawn(all, "c"), [["lost", 1]]);
});

test("a node writes first to those 1, 4, 16 places away on the ring, wherever they stand in the circle", () => {
  const many = Array.from({ length: 40 }, (_, i) => ({ name: `n${i}` }));
  const members = /** @type {any} */ (new Map(many.map(({ name }, i) => [name, { place: (i * 7) % 40 }])));
  assert.equal(String(links({ members }, many, "n3", 100)?.props.d).split("M").length - 1, 6);
  assert.equal(links({ members }, many, "gone", 100), null);
});

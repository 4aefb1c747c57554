import assert from "node:assert/strict";
import { test } from "node:test";

import { closed } from "../../page/circle.js";
import { runs, seats, steps } from "../../page/geometry.js";

test("runs go on over the last seat", () => {
  const of = (/** @type {string} */ text) =>
    runs(text.length, (seat) => text[seat] === "x").map(({ from, length }) => [from, length]);
  assert.deepEqual(of("xx.x"), [[3, 3]]);
  assert.deepEqual(of(".xx.x."), [
    [1, 2],
    [4, 1],
  ]);
  assert.deepEqual(of("xxx"), [[0, 3]]);
  assert.deepEqual(of("..."), []);
});

test("a circle is closed, or has an arc for each part that has it", () => {
  const arcs = (/** @type {number} */ seats, /** @type {(seat: number) => boolean} */ has) =>
    (closed(seats, has, 300).match(/M/g) ?? []).length;
  assert.match(
    closed(5, () => true, 300),
    /Z$/,
  );
  assert.equal(
    arcs(100, (seat) => seat !== 7),
    1,
  );
  assert.equal(
    arcs(100, (seat) => seat !== 7 && seat !== 50),
    2,
  );
  assert.equal(
    arcs(1_000, (seat) => seat === 7),
    1,
  );
  assert.equal(
    arcs(5, () => false),
    0,
  );
});

test("nodes sit in the order of the ring, or of their names", () => {
  const names = (/** @type {{name: string, place?: number}[]} */ nodes, lost = new Set()) =>
    seats(nodes, lost).map((node) => node.name);
  const nodes = ["api-10", "api-2", "api-1", "db-1"].map((name) => ({ name }));
  assert.deepEqual(names(nodes), ["api-1", "api-2", "api-10", "db-1"]);
  assert.deepEqual(names(nodes, new Set(["api-1", "api-10"])), ["api-1", "api-10", "api-2", "db-1"]);
  assert.deepEqual(names(nodes.map((node, i) => ({ ...node, place: i }))), ["api-10", "api-2", "api-1", "db-1"]);
});

test("news reaches every seat in a few steps", () => {
  assert.deepEqual(steps(10, 0), [0, 1, 2, 2, 1, 2, 1, 2, 2, 1]);
  assert.ok(Math.max(...steps(1_000, 17)) <= 10);
  assert.deepEqual(steps(1, 0), [0]);
});

import assert from "node:assert/strict";
import { test } from "node:test";

import { folding, isOpen, joined, reach, sections } from "../../page/tables/grouping.js";
import { found, sorted, steady, turned, widths } from "../../page/tables/columns.js";
import { visible } from "../../page/tables/virtual-scroll.js";

/** @typedef {{name: string, since: number | null}} Row */

/** @type {import("../../page/tables/columns.js").Column<Row>[]} */
const COLUMNS = [
  { id: "name", title: "Name", text: (row) => row.name },
  { id: "since", title: "Since", text: (row) => (row.since === null ? "" : `at ${row.since}`), value: (row) => row.since },
];
const rows = [
  ["n10", 2],
  ["n2", null],
  ["n1", 30],
].map(([name, since]) => /** @type {Row} */ ({ name, since }));
const names = (/** @type {Row[]} */ all) => all.map((row) => row.name).join(" ");

test("rows are sorted as people count, and what has no value comes last both ways", () => {
  assert.equal(names(sorted(rows, COLUMNS, "name")), "n1 n2 n10");
  assert.equal(names(sorted(rows, COLUMNS, "since")), "n10 n1 n2");
  assert.equal(names(sorted(rows, COLUMNS, "-since")), "n1 n10 n2");
  assert.equal(names(sorted(rows, COLUMNS, "no such column")), "n10 n2 n1");
  assert.deepEqual([turned("name", "name"), turned("-name", "name"), turned("name", "since")], ["-name", "name", "since"]);
});

test("search looks for each word in all columns", () => {
  assert.equal(names(found(rows, COLUMNS, " N1  at")), "n10 n1");
  assert.equal(names(found(rows, COLUMNS, "at 30")), "n1");
  assert.equal(names(found(rows, COLUMNS, "at 3")), "n1", "words that stand together somewhere are looked for so");
  assert.equal(found(rows, COLUMNS, "").length, 3);
  assert.equal(found(rows, COLUMNS, "n1 n2").length, 0);
});

test("rows keep their places under the pointer, and it is counted how many would move", () => {
  const of = (/** @type {string} */ text) => text.split("").map((id) => ({ id }));
  const keep = (/** @type {string} */ now, /** @type {string} */ before) => {
    const { rows, moved } = steady(of(now), before.split(""), (row) => row.id);
    return `${rows.map((row) => row.id).join("")} ${moved}`;
  };
  assert.equal(keep("dabc", "abcd"), "abcd 1");
  assert.equal(keep("dcba", "abcd"), "abcd 3");
  assert.equal(keep("xac", "abc"), "acx 1");
  assert.equal(keep("abc", ""), "abc 0");
});

test("columns are as wide as their texts, and together as wide as the table", () => {
  const all = widths(rows, COLUMNS);
  assert.equal(Math.round(all[0] + all[1]), 100);
  assert.ok(widths([{ name: "a".repeat(500), since: 1 }], COLUMNS)[1] > 10, "none takes all the room");
});

test("groups are in order of their names, and what has none is last", () => {
  const all = sections(["b1", "a10", "-", "a2", "b2"], (row) => (row === "-" ? null : row.replace(/\d/g, "")));
  assert.deepEqual(all, [
    { name: "a", rows: ["a10", "a2"] },
    { name: "b", rows: ["b1", "b2"] },
    { name: "", rows: ["-"] },
  ]);
});

test("a group is open if something is wrong in it and there is room, or as its user chose", () => {
  assert.deepEqual([3, 12, 13, 200, 201].map(folding), ["flat", "flat", "open", "open", "folded"]);
  assert.deepEqual(
    [60, 1000].map((all) => isOpen({ chosen: undefined, isWrong: true, all })),
    [true, false],
  );
  assert.equal(isOpen({ chosen: undefined, isWrong: false, all: 60 }), false);
  assert.deepEqual(
    [true, false].map((chosen) => isOpen({ chosen, isWrong: !chosen, all: 60 })),
    [true, false],
  );
});

test("rows that follow each other and say the same are one", () => {
  assert.deepEqual(
    joined([1, 2, 3, 5, 6, 9], (before, row) => row === before + 1),
    [[1, 2, 3], [5, 6], [9]],
  );
  assert.equal(reach("10.6.0.51", "10.6.0.74"), "10.6.0.51 to .74");
  assert.equal(reach("02:49:03", "02:49:06"), "02:49:03 to :06");
  assert.equal(reach("a", "a"), "a");
  assert.equal(reach("10.6", "11.6"), "10.6 to 11.6");
});

test("of a long table only the rows on the screen are there", () => {
  const heights = Array.from({ length: 1000 }, () => 33);
  const { from, to, before, after } = visible(heights, -16_500, 900);
  assert.ok(from > 480 && from <= 500 && to >= 528 && to < 545, `${from} to ${to}`);
  assert.equal(before + (to - from) * 33 + after, 33_000);
  assert.deepEqual(visible([33, 33], 2_000, 900), { from: 0, to: 2, before: 0, after: 0 });
  assert.ok(visible(heights, 5_000, 900).to === 0, "the table is below the screen");
  assert.ok(visible(heights, -50_000, 900).to === 1000, "the table is above the screen");
});

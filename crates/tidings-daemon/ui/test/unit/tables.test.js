/** Tests the sorting, searching, grouping and virtualisation of tables. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { columnWidths, keepRowOrder, nextSortKey, searchRows, sortRows } from "../../page/tables/columns.js";
import { formatRange, groupRowsByName, groupingMode, isGroupExpanded, splitIntoSequences } from "../../page/tables/grouping.js";
import { visibleRowRange } from "../../page/tables/virtual-scroll.js";

/** @typedef {{name: string, since: number | null}} SampleRow */

/** @type {import("../../page/tables/columns.js").Column<SampleRow>[]} */
const COLUMNS = [
  { id: "name", title: "Name", text: (row) => row.name },
  { id: "since", title: "Since", text: (row) => (row.since === null ? "" : `at ${row.since}`), sortValue: (row) => row.since },
];
const rows = [
  ["n10", 2],
  ["n2", null],
  ["n1", 30],
].map(([name, since]) => /** @type {SampleRow} */ ({ name, since }));
const joinNames = (/** @type {SampleRow[]} */ sampleRows) => sampleRows.map((row) => row.name).join(" ");

test("rows sort in natural order, and rows without a value come last in both directions", () => {
  assert.equal(joinNames(sortRows(rows, COLUMNS, "name")), "n1 n2 n10");
  assert.equal(joinNames(sortRows(rows, COLUMNS, "since")), "n10 n1 n2");
  assert.equal(joinNames(sortRows(rows, COLUMNS, "-since")), "n1 n10 n2");
  assert.equal(joinNames(sortRows(rows, COLUMNS, "no such column")), "n10 n2 n1");
  assert.deepEqual(
    [nextSortKey("name", "name"), nextSortKey("-name", "name"), nextSortKey("name", "since")],
    ["-name", "name", "since"],
  );
});

test("search looks for each word in all columns", () => {
  assert.equal(joinNames(searchRows(rows, COLUMNS, " N1  at")), "n10 n1");
  assert.equal(joinNames(searchRows(rows, COLUMNS, "at 30")), "n1");
  assert.equal(joinNames(searchRows(rows, COLUMNS, "at 3")), "n1", "words that stand together somewhere are looked for so");
  assert.equal(searchRows(rows, COLUMNS, "").length, 3);
  assert.equal(searchRows(rows, COLUMNS, "n1 n2").length, 0);
});

test("rows keep their previous order, and those that would move are counted", () => {
  const rowsFromIds = (/** @type {string} */ text) => text.split("").map((id) => ({ id }));
  const stableOrder = (/** @type {string} */ sortedIds, /** @type {string} */ previousIds) => {
    const { rows, movedCount } = keepRowOrder(rowsFromIds(sortedIds), previousIds.split(""), (row) => row.id);
    return `${rows.map((row) => row.id).join("")} ${movedCount}`;
  };
  assert.equal(stableOrder("dabc", "abcd"), "abcd 1");
  assert.equal(stableOrder("dcba", "abcd"), "abcd 3");
  assert.equal(stableOrder("xac", "abc"), "acx 1");
  assert.equal(stableOrder("abc", ""), "abc 0");
});

test("columns are as wide as their texts, and together as wide as the table", () => {
  const widths = columnWidths(rows, COLUMNS);
  assert.equal(Math.round(widths[0] + widths[1]), 100);
  assert.ok(columnWidths([{ name: "a".repeat(500), since: 1 }], COLUMNS)[1] > 10, "none takes all the room");
});

test("groups are sorted by name, with the unnamed group last", () => {
  const groups = groupRowsByName(["b1", "a10", "-", "a2", "b2"], (row) => (row === "-" ? null : row.replace(/\d/g, "")));
  assert.deepEqual(groups, [
    { name: "a", rows: ["a10", "a2"] },
    { name: "b", rows: ["b1", "b2"] },
    { name: "", rows: ["-"] },
  ]);
});

test("a group with a problem starts expanded unless the table is very large or the user chose otherwise", () => {
  assert.deepEqual([3, 12, 13, 200, 201].map(groupingMode), ["flat", "flat", "open", "open", "folded"]);
  assert.deepEqual(
    [60, 1000].map((rowCount) => isGroupExpanded({ userChoice: undefined, hasProblem: true, rowCount })),
    [true, false],
  );
  assert.equal(isGroupExpanded({ userChoice: undefined, hasProblem: false, rowCount: 60 }), false);
  assert.deepEqual(
    [true, false].map((userChoice) => isGroupExpanded({ userChoice, hasProblem: !userChoice, rowCount: 60 })),
    [true, false],
  );
});

test("consecutive rows are merged into runs, and ranges omit their common prefix", () => {
  assert.deepEqual(
    splitIntoSequences([1, 2, 3, 5, 6, 9], (previous, row) => row === previous + 1),
    [[1, 2, 3], [5, 6], [9]],
  );
  assert.equal(formatRange("10.6.0.51", "10.6.0.74"), "10.6.0.51 to .74");
  assert.equal(formatRange("02:49:03", "02:49:06"), "02:49:03 to :06");
  assert.equal(formatRange("a", "a"), "a");
  assert.equal(formatRange("10.6", "11.6"), "10.6 to 11.6");
});

test("a long table renders only the rows near the viewport", () => {
  const heights = Array.from({ length: 1000 }, () => 33);
  const { from, to, spaceBefore, spaceAfter } = visibleRowRange(heights, -16_500, 900);
  assert.ok(from > 480 && from <= 500 && to >= 528 && to < 545, `${from} to ${to}`);
  assert.equal(spaceBefore + (to - from) * 33 + spaceAfter, 33_000);
  assert.deepEqual(visibleRowRange([33, 33], 2_000, 900), { from: 0, to: 2, spaceBefore: 0, spaceAfter: 0 });
  assert.ok(visibleRowRange(heights, 5_000, 900).to === 0, "the table is below the screen");
  assert.ok(visibleRowRange(heights, -50_000, 900).to === 1000, "the table is above the screen");
});

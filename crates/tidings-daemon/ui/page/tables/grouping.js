/** Rows in groups, which of them are open, and rows that say the same. */

import { byName, groups } from "../cluster.js";

/** Up to so many rows a table has no groups, and up to so many those with something wrong are open. */
const [FEW, MANY] = [12, 200];

/**
 * @template T
 * @typedef Group
 * @property {string} name
 * @property {T[]} rows
 */

/** @param {number} rows @returns {"flat" | "open" | "folded"} how a table of so many rows begins */
export const folding = (rows) => (rows <= FEW ? "flat" : rows <= MANY ? "open" : "folded");

/**
 * The groups by name, with what belongs to none at the end.
 * @template T
 * @param {T[]} rows
 * @param {(row: T) => string | null | undefined} of
 * @returns {Group<T>[]}
 */
export function sections(rows, of) {
  const isNone = (/** @type {Group<T>} */ { name }) => Number(name === "");
  return groups(rows, (row) => of(row) ?? "")
    .map(([name, own]) => ({ name, rows: own }))
    .sort((a, b) => isNone(a) - isNone(b) || byName(a, b));
}

/**
 * Whether a group is open: as its user chose, or else if something is wrong in it and there is room for that.
 * @param {{chosen: boolean | undefined, isWrong: boolean, all: number}} group
 */
export const isOpen = ({ chosen, isWrong, all }) => chosen ?? (isWrong && folding(all) !== "folded");

/**
 * Joins rows that follow each other and say the same.
 * @template T
 * @param {T[]} rows
 * @param {(before: T, row: T) => boolean} isSame
 * @returns {T[][]}
 */
export function joined(rows, isSame) {
  /** @type {T[][]} */
  const all = [];
  for (const row of rows) {
    const last = all[all.length - 1];
    if (last && isSame(last[last.length - 1], row)) last.push(row);
    else all.push([row]);
  }
  return all;
}

/**
 * The first and the last of several texts, without what they begin with alike: "10.6.0.51 to .74".
 * @param {string} first
 * @param {string} last
 */
export function reach(first, last) {
  if (first === last) return first;
  const [from, to] = [first, last].map((text) => text.split(/(?=[.:])/));
  const other = to.findIndex((part, i) => part !== from[i]);
  return `${first} to ${to.slice(Math.max(0, other)).join("")}`;
}

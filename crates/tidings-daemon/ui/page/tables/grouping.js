/** Groups table rows, decides which groups start expanded, and finds sequences of adjacent similar rows. */

import { compareByName, groupBy } from "../cluster.js";

/** A table with up to this many rows has no groups. */
const MAX_UNGROUPED_ROWS = 12;
/** In a table with up to this many rows, groups that have a problem start expanded. */
const MAX_AUTO_EXPANDED_ROWS = 200;

/**
 * @template T
 * @typedef NamedGroup
 * @property {string} name
 * @property {T[]} rows
 */

/**
 * Returns how a table with this many rows is shown initially: without groups, with only the groups that have a problem expanded,
 * or with all groups collapsed.
 * @param {number} rowCount
 * @returns {"flat" | "open" | "folded"}
 */
export const groupingMode = (rowCount) =>
  rowCount <= MAX_UNGROUPED_ROWS ? "flat" : rowCount <= MAX_AUTO_EXPANDED_ROWS ? "open" : "folded";

/**
 * Groups rows by name and sorts the groups. Rows without a name form the last group.
 * @template T
 * @param {T[]} rows
 * @param {(row: T) => string | null | undefined} getName
 * @returns {NamedGroup<T>[]}
 */
export function groupRowsByName(rows, getName) {
  const isUnnamed = (/** @type {NamedGroup<T>} */ { name }) => Number(name === "");
  return groupBy(rows, (row) => getName(row) ?? "")
    .map(([name, groupRows]) => ({ name, rows: groupRows }))
    .sort((a, b) => isUnnamed(a) - isUnnamed(b) || compareByName(a, b));
}

/**
 * Returns whether a group of rows is expanded. The user's choice takes precedence. By default, a group is expanded if it has a
 * problem and the table is not too large.
 * @param {{userChoice: boolean | undefined, hasProblem: boolean, rowCount: number}} group
 */
export const isGroupExpanded = ({ userChoice, hasProblem, rowCount }) =>
  userChoice ?? (hasProblem && groupingMode(rowCount) !== "folded");

/**
 * Splits rows into sequences of adjacent rows. A row joins the current sequence if `belongsToSequence` returns true, and
 * otherwise starts a new one.
 * @template T
 * @param {T[]} rows
 * @param {(previous: T, row: T) => boolean} belongsToSequence
 * @returns {T[][]}
 */
export function splitIntoSequences(rows, belongsToSequence) {
  /** @type {T[][]} */
  const sequences = [];
  for (const row of rows) {
    const lastSequence = sequences[sequences.length - 1];
    if (lastSequence && belongsToSequence(lastSequence[lastSequence.length - 1], row)) lastSequence.push(row);
    else sequences.push([row]);
  }
  return sequences;
}

/**
 * Formats a range, omitting the common prefix from its end: "10.6.0.51 to .74".
 * @param {string} first
 * @param {string} last
 */
export function formatRange(first, last) {
  if (first === last) return first;
  const [firstParts, lastParts] = [first, last].map((text) => text.split(/(?=[.:])/));
  const firstDifference = lastParts.findIndex((part, i) => part !== firstParts[i]);
  return `${first} to ${lastParts.slice(Math.max(0, firstDifference)).join("")}`;
}

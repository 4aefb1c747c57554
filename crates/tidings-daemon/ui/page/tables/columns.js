/** What a table shows of its rows, and in which order. */

/**
 * @template T
 * @typedef Column
 * @property {string} id its name in the address
 * @property {string} title
 * @property {(row: T) => string} text what it says, in letters
 * @property {(row: T) => string} [find] where search looks, if that is more than the text
 * @property {(row: T) => string | number | null | undefined} [value] what it is sorted by, if that is not the text
 * @property {(row: T) => import("../dom.js").Part} [show] what is drawn, if that is not the text
 * @property {boolean} [isNumber]
 * @property {boolean} [isWhole] whether it stays on one line
 * @property {number} [width] in letters, if not that of its longest text
 */

/** Texts in the order that people expect: 2 comes before 10. */
export const byText = new Intl.Collator("en", { numeric: true }).compare;

/** How wide columns may be, and the space after each, in letters. */
const [LEAST, MOST, SPACE] = [5, 28, 3];

/**
 * Sorts rows by a column. What has no value comes last, whichever way round.
 * @template T
 * @param {T[]} rows
 * @param {Column<T>[]} columns
 * @param {string} by the id of a column, with "-" before it for the other way round
 */
export function sorted(rows, columns, by) {
  const [isBack, id] = [by.startsWith("-"), by.replace(/^-/, "")];
  const column = columns.find((one) => one.id === id);
  if (!column) return rows;
  const value = column.value ?? column.text;
  const all = rows.map((row) => ({ row, value: value(row) ?? null }));
  const isNothing = (/** @type {unknown} */ one) => one === null || one === "";
  all.sort((a, b) => {
    if (isNothing(a.value) || isNothing(b.value)) return Number(isNothing(a.value)) - Number(isNothing(b.value));
    const order =
      typeof a.value === "number" && typeof b.value === "number" ? a.value - b.value : byText(String(a.value), String(b.value));
    return isBack ? -order : order;
  });
  return all.map(({ row }) => row);
}

/**
 * What a click on the head of a column sorts by.
 * @param {string} now
 * @param {string} id
 */
export const turned = (now, id) => (now === id ? `-${id}` : id);

/**
 * The rows in which the words stand together, as "zone a" does, or else those in which each of them stands somewhere.
 * @template T
 * @param {T[]} rows
 * @param {Column<T>[]} columns
 * @param {string} words
 */
export function found(rows, columns, words) {
  const all = words.toLowerCase().split(/\s+/).filter(Boolean);
  if (!all.length) return rows;
  const texts = new Map(
    rows.map((row) => [
      row,
      columns
        .map(({ text, find = text }) => find(row))
        .join("\n")
        .toLowerCase(),
    ]),
  );
  const having = (/** @type {string[]} */ parts) => rows.filter((row) => parts.every((part) => texts.get(row)?.includes(part)));
  const together = having([all.join(" ")]);
  return together.length ? together : having(all);
}

/**
 * Keeps rows in their places while somebody is about to click on one. New ones come last.
 * @template T
 * @param {T[]} rows as they should be
 * @param {string[]} former the ids as they were
 * @param {(row: T) => string} id
 * @returns {{rows: T[], moved: number}} and how many would be elsewhere
 */
export function steady(rows, former, id) {
  const places = new Map(former.map((one, place) => [one, place]));
  const place = (/** @type {T} */ row) => places.get(id(row)) ?? Infinity;
  const kept = [...rows].sort((a, b) => (place(a) === place(b) ? 0 : place(a) - place(b)));
  const now = new Map(rows.map((row, i) => [row, i]));
  return { rows: kept, moved: rows.length - inOrder(kept.map((row) => now.get(row) ?? 0)) };
}

/**
 * How many of these numbers can stay where they are, if the others move.
 * @param {number[]} numbers
 */
function inOrder(numbers) {
  /** The least number that a rising row of each length ends with. @type {number[]} */
  const ends = [];
  for (const number of numbers) {
    let [from, to] = [0, ends.length];
    while (from < to) {
      const middle = (from + to) >> 1;
      if (ends[middle] < number) from = middle + 1;
      else to = middle;
    }
    ends[from] = number;
  }
  return ends.length;
}

/**
 * The share of the width that each column takes, in percent: of all rows, so that columns stay where they are while rows come and go.
 * @template T
 * @param {T[]} rows
 * @param {Column<T>[]} columns
 */
export function widths(rows, columns) {
  const letters = columns.map(({ title, text, width }) => {
    if (width) return width + SPACE;
    const longest = rows.reduce((most, row) => Math.max(most, text(row).length), title.length + 2);
    return Math.min(MOST, Math.max(LEAST, longest)) + SPACE;
  });
  const all = letters.reduce((sum, one) => sum + one, 0);
  return letters.map((one) => (one / all) * 100);
}

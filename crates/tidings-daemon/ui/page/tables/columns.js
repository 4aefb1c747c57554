/** Defines the type of a table column, and the functions that sort and search rows and compute column widths. */

/**
 * @template T
 * @typedef Column The definition of one table column.
 * @property {string} id identifies the column in the URL
 * @property {string} title
 * @property {(row: T) => string} text returns the cell's plain text
 * @property {(row: T) => string} [searchText] returns the text to search; defaults to `text`
 * @property {(row: T) => string | number | null | undefined} [sortValue] returns the value to sort by; defaults to `text`
 * @property {(row: T) => import("../dom.js").Content} [render] returns the cell's content; defaults to `text`
 * @property {boolean} [isNumber]
 * @property {boolean} [isNoWrap] whether the cell must stay on one line
 * @property {number} [widthChars] defaults to the length of the longest text
 */

/** Compares texts in natural order, so that 2 sorts before 10. */
export const compareNaturally = new Intl.Collator("en", { numeric: true }).compare;

/** A column is at least this wide. */
const MIN_COLUMN_CHARS = 5;
/** A column is at most this wide. */
const MAX_COLUMN_CHARS = 28;
/** Each column is followed by this much space. */
const COLUMN_GAP_CHARS = 3;

/**
 * Sorts rows by a column. Rows without a value come last in both directions.
 * @template T
 * @param {T[]} rows
 * @param {Column<T>[]} columns
 * @param {string} sortKey a column id, prefixed with "-" for descending order
 */
export function sortRows(rows, columns, sortKey) {
  const isDescending = sortKey.startsWith("-");
  const id = sortKey.replace(/^-/, "");
  const column = columns.find((column) => column.id === id);
  if (!column) return rows;
  const getValue = column.sortValue ?? column.text;
  const keyedRows = rows.map((row) => ({ row, value: getValue(row) ?? null }));
  const isEmpty = (/** @type {unknown} */ value) => value === null || value === "";
  keyedRows.sort((a, b) => {
    if (isEmpty(a.value) || isEmpty(b.value)) return Number(isEmpty(a.value)) - Number(isEmpty(b.value));
    const order =
      typeof a.value === "number" && typeof b.value === "number"
        ? a.value - b.value
        : compareNaturally(String(a.value), String(b.value));
    return isDescending ? -order : order;
  });
  return keyedRows.map(({ row }) => row);
}

/**
 * Returns the sort key after a click on the header of the column `id`. A second click reverses the order.
 * @param {string} currentSortKey
 * @param {string} id
 */
export const nextSortKey = (currentSortKey, id) => (currentSortKey === id ? `-${id}` : id);

/**
 * Returns the rows that contain the query as a phrase, such as "zone a". If there are none, returns the rows that contain each of
 * its words.
 * @template T
 * @param {T[]} rows
 * @param {Column<T>[]} columns
 * @param {string} query
 */
export function searchRows(rows, columns, query) {
  const words = query.split(/\s+/).filter(Boolean);
  if (!words.length) return rows;
  const textsByRow = rows.map((row) => columns.map(({ text, searchText = text }) => searchText(row)));
  const rowsContaining = (/** @type {string[]} */ terms) => {
    // Patterns ignore case without copying the texts, which may be megabytes in all.
    const patterns = terms.map((term) => new RegExp(term.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "iu"));
    return rows.filter((_, i) => patterns.every((pattern) => textsByRow[i].some((text) => pattern.test(text))));
  };
  const phraseMatches = rowsContaining([words.join(" ")]);
  return phraseMatches.length ? phraseMatches : rowsContaining(words);
}

/**
 * Keeps rows in their previous order, so that they do not move while the user is about to click one. New rows come last.
 * @template T
 * @param {T[]} rows the rows in their correct order
 * @param {string[]} previousIds the row ids in the order last shown
 * @param {(row: T) => string} getId
 * @returns {{rows: T[], movedCount: number}} `movedCount` is the number of rows that re-sorting would move
 */
export function keepRowOrder(rows, previousIds, getId) {
  const previousIndexById = new Map(previousIds.map((rowId, index) => [rowId, index]));
  const previousIndex = (/** @type {T} */ row) => previousIndexById.get(getId(row)) ?? Infinity;
  const stableRows = [...rows].sort((a, b) => (previousIndex(a) === previousIndex(b) ? 0 : previousIndex(a) - previousIndex(b)));
  const sortedIndexByRow = new Map(rows.map((row, i) => [row, i]));
  return {
    rows: stableRows,
    movedCount: rows.length - longestIncreasingSubsequenceLength(stableRows.map((row) => sortedIndexByRow.get(row) ?? 0)),
  };
}

/**
 * Returns the length of the longest increasing subsequence of `numbers`. For a list of row positions, this is the number of rows
 * that can stay in place when the table is sorted.
 * @param {number[]} numbers
 */
function longestIncreasingSubsequenceLength(numbers) {
  /**
   * Entry `i` is the smallest number that ends an increasing subsequence of length `i + 1`.
   * @type {number[]}
   */
  const smallestTailByLength = [];
  for (const number of numbers) {
    let low = 0;
    let high = smallestTailByLength.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (smallestTailByLength[middle] < number) low = middle + 1;
      else high = middle;
    }
    smallestTailByLength[low] = number;
  }
  return smallestTailByLength.length;
}

/**
 * Returns the width of each column in percent. Callers pass all rows, not just the visible ones, so that the columns stay put
 * while rows are filtered.
 * @template T
 * @param {T[]} rows
 * @param {Column<T>[]} columns
 */
export function columnWidths(rows, columns) {
  const charWidths = columns.map(({ title, text, widthChars }) => {
    if (widthChars) return widthChars + COLUMN_GAP_CHARS;
    const longest = rows.reduce((max, row) => Math.max(max, text(row).length), title.length + 2);
    return Math.min(MAX_COLUMN_CHARS, Math.max(MIN_COLUMN_CHARS, longest)) + COLUMN_GAP_CHARS;
  });
  const totalChars = charWidths.reduce((sum, chars) => sum + chars, 0);
  return charWidths.map((chars) => (chars / totalChars) * 100);
}

/** The columns of the table of keys. */

import { left, writtenAt } from "../key-metadata.js";
import { brief, clip, figure, rough } from "../format.js";
import { when } from "./timestamps.js";

/**
 * @typedef {import("../store.js").Entry} Entry
 * @typedef {import("../key-metadata.js").Whole} Whole
 * @typedef {Entry & {whole: Whole | null}} Row
 */

/** For how long it is said how long ago a key was written, in milliseconds. */
const RECENT = 60_000;

/** @param {Row} row @param {import("./timestamps.js").Times} times */
function written(row, times) {
  const at = writtenAt(row, row.whole);
  if (at === null) return row.whole ? when(at, times) : "";
  return times.now - at < RECENT ? `${rough(times.now - at)} ago` : when(at, times);
}

/** @type {(times: import("./timestamps.js").Times) => import("./columns.js").Column<Row>[]} */
export const columns = (times) => [
  { id: "key", title: "Key", text: (row) => row.key },
  { id: "owner", title: "Owner", text: (row) => brief(row.owner), find: (row) => row.owner },
  {
    id: "value",
    title: "Value",
    text: (row) => (row.isBinary ? "bytes" : clip(row.text, 80)),
    find: (row) => row.text,
    width: 44,
  },
  {
    id: "version",
    title: "Version",
    text: (row) => figure(row.version),
    value: (row) => row.version,
    find: () => "",
    isNumber: true,
  },
  {
    id: "written",
    title: "Written",
    text: (row) => written(row, times),
    value: (row) => writtenAt(row, row.whole),
    find: () => "",
    isNumber: true,
    width: 15,
  },
  {
    id: "left",
    title: "Time left",
    text: (row) => left(row.whole, times.now),
    value: (row) => row.whole?.until,
    find: () => "",
    isNumber: true,
    width: 13,
  },
];

/** Defines the columns of the table of keys. */

import { formatKey, formatNumber, formatRoughDuration, formatValuePreview, shortName } from "../format.js";
import { formatTimeLeft, writtenAt } from "../key-metadata.js";
import { formatTimestamp } from "./timestamps.js";

/** @import { KeyMetadata } from "../key-metadata.js" */
/** @import { KeyEntry } from "../store.js" */

/**
 * @typedef {KeyEntry & {metadata: KeyMetadata | null}} KeyRow
 */

/** A write younger than this is shown as an age rather than as a time of day. */
const MAX_RELATIVE_AGE_MS = 60_000;

/**
 * Formats when a key was written, as an age if that was recent.
 * @param {KeyRow} row
 * @param {import("./timestamps.js").TimeContext} timeContext
 */
function formatWriteTime(row, timeContext) {
  const timestamp = writtenAt(row, row.metadata);
  if (timestamp === null) return row.metadata ? formatTimestamp(timestamp, timeContext) : "";
  return timeContext.now - timestamp < MAX_RELATIVE_AGE_MS
    ? `${formatRoughDuration(timeContext.now - timestamp)} ago`
    : formatTimestamp(timestamp, timeContext);
}

/**
 * Returns the columns of the table of keys.
 * @type {(timeContext: import("./timestamps.js").TimeContext) => import("./columns.js").Column<KeyRow>[]}
 */
export const keyColumns = (timeContext) => [
  { id: "key", title: "Key", text: (row) => formatKey(row.key), searchText: (row) => `${row.key}\n${formatKey(row.key)}` },
  { id: "owner", title: "Node", text: (row) => shortName(row.owner), searchText: (row) => row.owner },
  {
    id: "value",
    title: "Value",
    text: (row) => (row.isBinary ? "(binary)" : formatValuePreview(row.text, 80)),
    searchText: (row) => row.text,
    widthChars: 44,
  },
  {
    id: "version",
    title: "Version",
    text: (row) => formatNumber(row.version),
    sortValue: (row) => row.version,
    searchText: () => "",
    isNumber: true,
  },
  {
    id: "written",
    title: "Written",
    text: (row) => formatWriteTime(row, timeContext),
    sortValue: (row) => writtenAt(row, row.metadata),
    searchText: () => "",
    isNumber: true,
    widthChars: 15,
  },
  {
    id: "left",
    title: "Expires",
    text: (row) => formatTimeLeft(row.metadata, timeContext.now),
    sortValue: (row) => row.metadata?.expiresAt,
    searchText: () => "",
    isNumber: true,
    widthChars: 13,
  },
];

/**
 * Returns the columns of the table of shared keys.
 * @type {(now: number) => import("./columns.js").Column<import("../endpoints.js").SharedKey>[]}
 */
export const sharedKeyColumns = (now) => [
  { id: "key", title: "Key", text: (row) => formatKey(row.key), searchText: (row) => `${row.key}\n${formatKey(row.key)}` },
  {
    id: "value",
    title: "Value",
    text: (row) => formatValuePreview(row.value ?? "(binary)", 80),
    searchText: (row) => row.value ?? "",
  },
  { id: "writer", title: "Writer", text: (row) => row.writer },
  {
    id: "written",
    title: "Written",
    text: (row) => formatTimestamp(row.written_at, { now, agentStartedAt: null }),
    sortValue: (row) => Date.parse(row.written_at),
    searchText: () => "",
    isNumber: true,
  },
];

/** Fetches the details of keys that the event stream omits: the write time, the time to live, and a binary value. */

import { fetchJson, keyPath } from "./api.js";
import { formatRoughDuration } from "./format.js";
import { allEntries } from "./store.js";

/** @import { App } from "./main.js" */
/** @import { KeyEntry } from "./store.js" */

/**
 * @typedef KeyMetadata The details of one version of a key.
 * @property {number} version
 * @property {number} generation
 * @property {number | null} writtenAt
 * @property {number | null} expiresAt
 * @property {boolean} isEphemeral
 * @property {string} value
 */

/** At most this many keys are fetched individually at the same time. */
const MAX_CONCURRENT_FETCHES = 4;
/** All keys are fetched in one request only if their total size is at most this. */
const MAX_BULK_FETCH_BYTES = 1 << 20;

/**
 * Returns whether the keys are small enough in total to be fetched in one request.
 * @param {App} app
 */
export const canFetchAllKeys = (app) =>
  allEntries(app.state.snapshot).reduce((sum, entry) => sum + entry.sizeBytes, 0) <= MAX_BULK_FETCH_BYTES;

/**
 * Returns a unique id for a key, built from the key's name and the name of the node that owns it.
 * @param {{owner: string, key: string}} entry
 */
export const entryId = (entry) => `${entry.owner} ${entry.key}`;

/**
 * The metadata fetched so far. A `null` value marks a request in flight.
 * @typedef {{byEntryId: Map<string, KeyMetadata | null>, isRequested: boolean, isLoaded: boolean}} MetadataCache
 */

/**
 * Returns the page's metadata cache, creating it on first use.
 * @param {App} app
 * @returns {MetadataCache}
 */
const metadataCache = (app) => (app.uiState.keyMetadata ??= { byEntryId: new Map(), isRequested: false, isLoaded: false });

/**
 * Returns a function that looks up a key's metadata. The first call fetches the metadata of all keys, unless the total size of
 * the keys is too large.
 * @param {App} app
 * @returns {(entry: KeyEntry) => KeyMetadata | null}
 */
export function metadataLookup(app) {
  const cache = metadataCache(app);
  if (app.connection.isOpen && !cache.isRequested) fetchAllMetadata(app, cache);
  return (entry) => cache.byEntryId.get(entryId(entry)) ?? null;
}

/**
 * Fetches the metadata of all keys in one request, unless their total size is too large.
 * @param {App} app
 * @param {MetadataCache} cache
 */
function fetchAllMetadata(app, cache) {
  cache.isRequested = true;
  const markLoaded = () => {
    cache.isLoaded = true;
    app.redraw();
  };
  if (!canFetchAllKeys(app)) return markLoaded();
  const cacheAllMetadata = (/** @type {{body: {entries: any[]}[]}} */ { body }) => {
    for (const entry of body.flatMap((node) => node.entries)) cache.byEntryId.set(entryId(entry), parseMetadata(app, entry));
  };
  // If this request fails, `refreshMetadata` fetches the keys one by one.
  fetchJson("v1/kv?partial")
    .then(cacheAllMetadata)
    .catch(() => {})
    .then(markLoaded);
}

/**
 * Converts an entry from the API into metadata, turning its time to live into an expiry time.
 * @param {App} app
 * @param {any} body
 * @returns {KeyMetadata}
 */
function parseMetadata(app, { version, generation, at, ttl_ms: ttlMs, ephemeral, value, value_base64: base64Value }) {
  return {
    version,
    generation,
    writtenAt: Date.parse(at ?? "") || null,
    expiresAt: ttlMs === undefined ? null : app.now + ttlMs,
    isEphemeral: ephemeral === true,
    value: value ?? base64Value,
  };
}

/**
 * Fetches the metadata of visible keys that are not cached or have been written since they were cached.
 * @param {App} app
 * @param {KeyEntry[]} visibleEntries
 */
export function refreshMetadata(app, visibleEntries) {
  const { byEntryId, isLoaded } = metadataCache(app);
  if (!isLoaded || !app.connection.isOpen) return;
  const pendingCount = [...byEntryId.values()].filter((metadata) => metadata === null).length;
  const isStale = (/** @type {KeyEntry} */ entry) => {
    const metadata = byEntryId.get(entryId(entry));
    return (
      metadata === undefined ||
      (metadata !== null && (metadata.version < entry.version || metadata.generation < entry.generation))
    );
  };
  for (const entry of visibleEntries.filter(isStale).slice(0, Math.max(0, MAX_CONCURRENT_FETCHES - pendingCount))) {
    const { version, generation, text } = entry;
    byEntryId.set(entryId(entry), null);
    fetchJson(keyPath(entry.owner, entry.key))
      .then(({ body }) => void byEntryId.set(entryId(entry), parseMetadata(app, body)))
      // The key has been deleted, which the event stream will report.
      .catch(
        () =>
          void byEntryId.set(entryId(entry), {
            version,
            generation,
            writtenAt: null,
            expiresAt: null,
            isEphemeral: false,
            value: text,
          }),
      )
      .then(app.redraw);
  }
}

/**
 * Returns when a key was written, or `null` if that is unknown.
 * @param {KeyEntry} entry
 * @param {KeyMetadata | null} metadata
 */
export const writtenAt = (entry, metadata) => entry.writtenAt ?? metadata?.writtenAt ?? null;

/**
 * Formats a key's remaining lifetime, or returns an empty string if the key never expires.
 * @param {KeyMetadata | null} metadata
 * @param {number} now
 */
export function formatTimeLeft(metadata, now) {
  if (metadata?.expiresAt) return `in ${formatRoughDuration(metadata.expiresAt - now)}`;
  return metadata?.isEphemeral ? "on restart" : "";
}

/**
 * Describes when a key expires, such as "expires in 5 min", or returns an empty string if the key never expires.
 * @param {KeyMetadata | null} metadata
 * @param {number} now
 */
export function formatExpiry(metadata, now) {
  const timeLeft = formatTimeLeft(metadata, now);
  return timeLeft && `expires ${timeLeft}`;
}

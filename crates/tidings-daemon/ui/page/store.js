/**
 * Holds the state built from the agent's event stream: the nodes, their keys, the latest writes, and the nodes' state changes.
 */

/**
 * @typedef {"live" | "unreachable" | "departed"} NodeState
 *
 * @typedef StreamNode A node as the event stream reports it.
 * @property {string} name
 * @property {NodeState} state
 * @property {number} generation
 * @property {number | null} since when the node entered its state; `null` if that was before the page connected
 *
 * @typedef KeyEntry A key with its value. The `text` of a binary value is empty.
 * @property {string} owner
 * @property {string} key
 * @property {string} text
 * @property {number} sizeBytes the size of the key and the value, in bytes
 * @property {boolean} isBinary
 * @property {number} version
 * @property {number} generation
 * @property {number | null} writtenAt when the key was written; `null` if that was before the page connected
 *
 * @typedef WriteBatch One write, or all writes made within half a second. The cluster circle draws each batch as a ring.
 * @property {number} id
 * @property {string} owner
 * @property {string} key
 * @property {boolean} isRemoval whether the key was deleted
 * @property {number} writeCount
 * @property {number} totalBytes
 * @property {number | null} writtenAt
 * @property {Map<string, number>} versionByOwner the highest version in the batch, for each node that wrote
 *
 * @typedef NodeChange A state change of a node.
 * @property {number} at
 * @property {string} node
 * @property {string} type
 * @property {number} [phi]
 * @property {string} [cause]
 *
 * @typedef ClusterSnapshot The nodes and keys of the cluster at one time.
 * @property {Map<string, StreamNode>} nodes
 * @property {Map<string, Map<string, KeyEntry>>} keys the keys, by the name of the node that wrote them
 *
 * @typedef StoreState The whole store. It holds plain data only, so that it can be posted to another tab.
 * @property {string} lastEventId
 * @property {string} self the name of the agent's own node
 * @property {boolean} isSynced whether at least one complete snapshot has arrived
 * @property {ClusterSnapshot} snapshot
 * @property {ClusterSnapshot | null} pendingSnapshot a snapshot that is still arriving; it replaces `snapshot` once complete
 * @property {WriteBatch[]} writeBatches newest first
 * @property {number} lastBatchId
 * @property {{entries: KeyEntry[], batchIds: number[]} | null} undatedWrites the writes that the last snapshot revealed, until
 *   `applyWriteTimes` has put them in order
 * @property {NodeChange[]} changes newest first
 * @property {Map<string, [version: number, at: number][]>} recentWrites the versions and times of each node's writes in the last
 *   few seconds
 *
 * @typedef {{type: string, node: string, generation: number, at: string, key?: string, value?: string,
 *   value_base64?: string, version?: number, changed?: boolean, phi?: number, cause?: string}} ClusterEvent
 */

/** The store keeps at most this many write batches (groups of writes made close together in time). */
const MAX_WRITE_BATCHES = 40;
/** The store keeps at most this many node changes. */
const MAX_CHANGES = 500;
/** Writes within this time of each other form one batch, which the page draws as a single ring. */
const WRITE_BATCH_MS = 500;
/** The store remembers the time of each write for this long. */
const RECENT_WRITES_MS = 10_000;

/**
 * Returns a snapshot without nodes or keys.
 * @returns {ClusterSnapshot}
 */
const emptySnapshot = () => ({ nodes: new Map(), keys: new Map() });

/**
 * Creates an empty store that is waiting for its first snapshot.
 * @returns {StoreState}
 */
export function createStore() {
  const snapshot = emptySnapshot();
  const pendingSnapshot = emptySnapshot();
  return {
    lastEventId: "",
    self: "",
    isSynced: false,
    snapshot,
    pendingSnapshot,
    writeBatches: [],
    lastBatchId: 0,
    undatedWrites: null,
    changes: [],
    recentWrites: new Map(),
  };
}

/**
 * Applies events to the store, in order.
 * @param {StoreState} state
 * @param {ClusterEvent[]} events
 */
export function applyEvents(state, events) {
  for (const event of events) {
    // The page also shows an agent that has not joined, and says so in its status.
    const endsState = event.type === "synced" || event.type === "partial";
    if (event.type === "gap" || endsState) state.self = event.node;
    if (event.type === "gap") state.pendingSnapshot = emptySnapshot();
    else if (endsState) commitSnapshot(state);
    else if (state.pendingSnapshot) applyToSnapshot(state.pendingSnapshot, event, null);
    else applyLiveEvent(state, event);
  }
}

/**
 * Replaces the current snapshot with the pending one, which is now complete. Timestamps of unchanged nodes and keys are kept.
 * @param {StoreState} state
 */
function commitSnapshot(state) {
  if (!state.pendingSnapshot) return;
  const oldSnapshot = state.snapshot;
  const newSnapshot = state.pendingSnapshot;
  for (const [name, node] of newSnapshot.nodes) {
    const previous = oldSnapshot.nodes.get(name);
    if (previous?.state === node.state && previous.generation === node.generation) node.since = previous.since;
  }
  const carryOverIfUnchanged = (/** @type {KeyEntry} */ entry) => {
    const previous = oldSnapshot.keys.get(entry.owner)?.get(entry.key);
    const isUnchanged = previous?.version === entry.version && previous.generation === entry.generation;
    if (isUnchanged) entry.writtenAt = previous.writtenAt;
    return isUnchanged;
  };
  const newEntries = allEntries(newSnapshot).filter((entry) => !carryOverIfUnchanged(entry));
  const newerKeyCounts = countNewerKeysOfSameOwner(newEntries);
  newEntries.sort((a, b) => (newerKeyCounts.get(b) ?? 0) - (newerKeyCounts.get(a) ?? 0));
  const previousBatchId = state.lastBatchId;
  for (const entry of newEntries.slice(-MAX_WRITE_BATCHES)) recordWrite(state, entry, null);
  const batchIds = state.writeBatches.map(({ id }) => id).filter((id) => id > previousBatchId);
  if (batchIds.length) state.undatedWrites = { entries: newEntries, batchIds };
  state.snapshot = newSnapshot;
  state.pendingSnapshot = null;
  state.isSynced = true;
}

/**
 * Rebuilds the batches of the last snapshot in the order of their write times, which the event stream omits. Writes for which the
 * agent has no time count as the oldest.
 * @param {StoreState} state
 * @param {{owner: string, key: string, generation: number, version: number, at?: string}[]} datedEntries from `/v1/kv`
 */
export function applyWriteTimes(state, datedEntries) {
  if (!state.undatedWrites) return;
  const { entries, batchIds } = state.undatedWrites;
  state.undatedWrites = null;
  const batches = state.writeBatches;
  const firstIndex = batches.findIndex(({ id }) => batchIds.includes(id));
  if (firstIndex < 0) return;
  const writeId = (/** @type {typeof datedEntries[number]} */ entry) => `${entry.owner} ${entry.generation} ${entry.version}`;
  const timeByWrite = new Map(datedEntries.map((entry) => [writeId(entry), Date.parse(entry.at ?? "")]));
  const writes = entries.map((entry) => ({ entry, at: timeByWrite.get(writeId(entry)) || null }));
  writes.sort((a, b) => (a.at ?? 0) - (b.at ?? 0));
  state.writeBatches = [];
  for (const { entry, at } of writes) recordWrite(state, entry, at);
  batches.splice(firstIndex, batchIds.length, ...state.writeBatches);
  state.writeBatches = batches.slice(0, MAX_WRITE_BATCHES);
}

/**
 * Returns, for each entry, how many keys of the same node have a higher version. The count serves as an estimate of the entry's
 * age, because versions from different nodes cannot be compared.
 * @param {KeyEntry[]} entries
 */
function countNewerKeysOfSameOwner(entries) {
  /** @type {Map<string, number>} */
  const countByOwner = new Map();
  const byVersion = [...entries].sort((a, b) => b.version - a.version);
  return new Map(
    byVersion.map((entry) => {
      const newerKeyCount = countByOwner.get(entry.owner) ?? 0;
      countByOwner.set(entry.owner, newerKeyCount + 1);
      return [entry, newerKeyCount];
    }),
  );
}

/**
 * Applies an event that has just happened, as opposed to one that is part of a snapshot.
 * @param {StoreState} state
 * @param {ClusterEvent} event
 */
function applyLiveEvent(state, event) {
  const timestamp = Date.parse(event.at);
  const previousEntry = event.key === undefined ? undefined : state.snapshot.keys.get(event.node)?.get(event.key);
  applyToSnapshot(state.snapshot, event, timestamp);
  if (event.key === undefined) {
    state.changes.unshift({ at: timestamp, node: event.node, type: event.type, phi: event.phi, cause: event.cause });
    state.changes.length = Math.min(state.changes.length, MAX_CHANGES);
  } else if (event.changed !== false) {
    const currentEntry = state.snapshot.keys.get(event.node)?.get(event.key);
    const version = event.version ?? 0;
    const entry = currentEntry ?? { ...(previousEntry ?? entryFromEvent(event)), sizeBytes: event.key.length, version };
    const recentWrites = (state.recentWrites.get(event.node) ?? []).filter(
      ([, writtenAt]) => writtenAt > timestamp - RECENT_WRITES_MS,
    );
    state.recentWrites.set(event.node, [...recentWrites, [version, timestamp]]);
    recordWrite(state, entry, timestamp, !currentEntry);
  }
}

/**
 * Builds a key entry from an event, without a write time.
 * @param {ClusterEvent} event
 * @returns {KeyEntry}
 */
function entryFromEvent(event) {
  const isBinary = event.value === undefined && event.value_base64 !== undefined;
  const value = event.value ?? "";
  const length = isBinary ? Math.floor(((event.value_base64 ?? "").length * 3) / 4) : value.length;
  return {
    owner: event.node,
    key: event.key ?? "",
    text: value,
    sizeBytes: (event.key ?? "").length + length,
    isBinary,
    version: event.version ?? 0,
    generation: event.generation,
    writtenAt: null,
  };
}

/**
 * Applies one event to a snapshot of the cluster. `timestamp` is `null` if the event only describes the initial state, rather
 * than a new change.
 * @param {ClusterSnapshot} snapshot
 * @param {ClusterEvent} event
 * @param {number | null} timestamp
 */
function applyToSnapshot(snapshot, event, timestamp) {
  const { node: name, generation } = event;
  const node = snapshot.nodes.get(name);
  switch (event.type) {
    case "joined":
    case "live":
    case "restarted":
      // A join or restart is followed by a `live` event, which changes nothing.
      if (node?.state === "live" && node.generation === generation) break;
      snapshot.nodes.set(name, { name, state: "live", generation, since: timestamp });
      break;
    case "unreachable":
    case "departed":
      snapshot.nodes.set(name, { name, state: event.type, generation, since: timestamp });
      break;
    case "forgotten":
      snapshot.nodes.delete(name);
      snapshot.keys.delete(name);
      break;
    case "set": {
      const keys = snapshot.keys.get(name) ?? new Map();
      snapshot.keys.set(name, keys.set(event.key, { ...entryFromEvent(event), writtenAt: timestamp }));
      break;
    }
    case "deleted":
      snapshot.keys.get(name)?.delete(event.key ?? "");
      break;
    default:
    // Event types from later releases are ignored.
  }
}

/**
 * Records a write. It is added to the latest batch of writes if it is close enough in time, and otherwise starts a new batch.
 * @param {StoreState} state
 * @param {KeyEntry} entry
 * @param {number | null} timestamp
 * @param {boolean} [isRemoval]
 */
function recordWrite(state, entry, timestamp, isRemoval = false) {
  const latestBatch = state.writeBatches[0];
  const { owner, key, sizeBytes, version } = entry;
  const isSameVersion = latestBatch?.owner === owner && latestBatch.versionByOwner.get(owner) === version;
  const isWithinBatch =
    latestBatch && latestBatch.writtenAt !== null && timestamp !== null && timestamp - latestBatch.writtenAt < WRITE_BATCH_MS;
  if (isSameVersion || isWithinBatch) {
    latestBatch.versionByOwner.set(owner, Math.max(version, latestBatch.versionByOwner.get(owner) ?? 0));
    Object.assign(latestBatch, { owner, key, isRemoval });
    latestBatch.writeCount += 1;
    latestBatch.totalBytes += sizeBytes;
    return;
  }
  const versionByOwner = new Map([[owner, version]]);
  state.writeBatches.unshift({
    id: ++state.lastBatchId,
    owner,
    key,
    isRemoval,
    writeCount: 1,
    totalBytes: sizeBytes,
    writtenAt: timestamp,
    versionByOwner,
  });
  state.writeBatches.length = Math.min(state.writeBatches.length, MAX_WRITE_BATCHES);
}

/**
 * Returns the key-value entries of all nodes.
 * @param {ClusterSnapshot} snapshot
 * @returns {KeyEntry[]}
 */
export function allEntries(snapshot) {
  return [...snapshot.keys.values()].flatMap((keys) => [...keys.values()]);
}

/**
 * Returns how many writes the node `owner` has made since `time`.
 * @param {StoreState} state
 * @param {string} owner
 * @param {number} time
 */
export function versionsWrittenSince(state, owner, time) {
  const recentWrites = (state.recentWrites.get(owner) ?? []).filter(([, writtenAt]) => writtenAt >= time);
  return recentWrites.length ? Math.max(...recentWrites.map(([version]) => version)) - recentWrites[0][0] + 1 : 0;
}

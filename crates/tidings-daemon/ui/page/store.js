/** Holds what the event stream says: the nodes, their keys, the last writes, and what happened to whom. */

/**
 * @typedef {"live" | "unreachable" | "departed"} NodeState
 *
 * @typedef Node What the stream says of a node.
 * @property {string} name
 * @property {NodeState} state
 * @property {number} generation
 * @property {number | null} since when it came to its state; `null` if that was before the page looked
 *
 * @typedef Entry A key. Long values are cut: the agent has them whole.
 * @property {string} owner
 * @property {string} key
 * @property {string} text
 * @property {number} size of key and value, in bytes
 * @property {boolean} isBinary
 * @property {number} version
 * @property {number} generation
 * @property {number | null} at when it was written; `null` if that was before the page looked
 *
 * @typedef Circle One write, or all that were made within half a second.
 * @property {number} id
 * @property {string} owner
 * @property {string} key
 * @property {boolean} isGone whether the key was deleted
 * @property {number} count
 * @property {number} size
 * @property {number | null} at
 * @property {Map<string, number>} writes the version of each owner that it shows
 *
 * @typedef Change Something that happened to a node.
 * @property {number} at
 * @property {string} node
 * @property {string} type
 * @property {number} [phi]
 * @property {string} [cause]
 *
 * @typedef Scene
 * @property {Map<string, Node>} nodes
 * @property {Map<string, Map<string, Entry>>} keys by owner
 *
 * @typedef State All that is known. It can be sent to another tab as it is.
 * @property {string} id of the last event
 * @property {string} self the name of the agent's own node
 * @property {boolean} isSynced whether the state was told whole at least once
 * @property {Scene} scene
 * @property {Scene | null} next a state that is being told; it counts once it is whole
 * @property {Circle[]} circles the newest first
 * @property {Change[]} changes the newest first
 * @property {Map<string, [version: number, at: number][]>} recent the writes of each owner in the last seconds
 *
 * @typedef {{type: string, node: string, generation: number, at: string, key?: string, value?: string,
 *   value_base64?: string, version?: number, changed?: boolean, phi?: number, cause?: string}} Event
 */

const [CIRCLES, CHANGES, LETTERS] = [40, 500, 300];
/** Writes that come within this time are one circle, in milliseconds. */
const TOGETHER = 500;
/** For how long it is remembered when an owner wrote what. */
const RECENT = 10_000;

/** @returns {Scene} */
const nothing = () => ({ nodes: new Map(), keys: new Map() });

/** @returns {State} */
export function begin() {
  const [scene, next] = [nothing(), nothing()];
  return { id: "", self: "", isSynced: false, scene, next, circles: [], changes: [], recent: new Map() };
}

/**
 * Takes events in, in their order.
 * @param {State} state
 * @param {Event[]} events
 */
export function take(state, events) {
  for (const event of events) {
    if (event.type === "gap" || event.type === "synced") state.self = event.node;
    if (event.type === "gap") state.next = nothing();
    else if (event.type === "synced") settle(state);
    else if (state.next) apply(state.next, event, null);
    else happen(state, event);
  }
}

/**
 * The state was told whole, so it takes the place of the former one.
 * @param {State} state
 */
function settle(state) {
  if (!state.next) return;
  const [before, now] = [state.scene, state.next];
  for (const [name, node] of now.nodes) {
    const former = before.nodes.get(name);
    if (former?.state === node.state && former.generation === node.generation) node.since = former.since;
  }
  const known = (/** @type {Entry} */ entry) => {
    const former = before.keys.get(entry.owner)?.get(entry.key);
    const isSame = former?.version === entry.version && former.generation === entry.generation;
    if (isSame) entry.at = former.at;
    return isSame;
  };
  const news = entries(now).filter((entry) => !known(entry));
  const age = rank(news);
  news.sort((a, b) => (age.get(b) ?? 0) - (age.get(a) ?? 0));
  for (const entry of news.slice(-CIRCLES)) circle(state, entry, null);
  [state.scene, state.next, state.isSynced] = [now, null, true];
}

/**
 * How many later keys the owner of each has: nothing else tells which of two owners wrote first.
 * @param {Entry[]} all
 */
function rank(all) {
  /** @type {Map<string, number>} */
  const seen = new Map();
  const byVersion = [...all].sort((a, b) => b.version - a.version);
  return new Map(
    byVersion.map((entry) => {
      const later = seen.get(entry.owner) ?? 0;
      seen.set(entry.owner, later + 1);
      return [entry, later];
    }),
  );
}

/**
 * Something happened just now.
 * @param {State} state
 * @param {Event} event
 */
function happen(state, event) {
  const at = Date.parse(event.at);
  const gone = event.key === undefined ? undefined : state.scene.keys.get(event.node)?.get(event.key);
  apply(state.scene, event, at);
  if (event.key === undefined) {
    state.changes.unshift({ at, node: event.node, type: event.type, phi: event.phi, cause: event.cause });
    state.changes.length = Math.min(state.changes.length, CHANGES);
  } else if (event.changed !== false) {
    const now = state.scene.keys.get(event.node)?.get(event.key);
    const version = event.version ?? 0;
    const entry = now ?? { ...(gone ?? blank(event)), size: event.key.length, version };
    const recent = (state.recent.get(event.node) ?? []).filter(([, then]) => then > at - RECENT);
    state.recent.set(event.node, [...recent, [version, at]]);
    circle(state, entry, at, !now);
  }
}

/**
 * @param {Event} event
 * @returns {Entry}
 */
function blank(event) {
  const [isBinary, whole] = [event.value === undefined && event.value_base64 !== undefined, event.value ?? ""];
  const length = isBinary ? Math.floor(((event.value_base64 ?? "").length * 3) / 4) : whole.length;
  return {
    owner: event.node,
    key: event.key ?? "",
    text: whole.slice(0, LETTERS),
    size: (event.key ?? "").length + length,
    isBinary,
    version: event.version ?? 0,
    generation: event.generation,
    at: null,
  };
}

/**
 * @param {Scene} scene
 * @param {Event} event
 * @param {number | null} at
 */
function apply(scene, event, at) {
  const { node: name, generation } = event;
  const node = scene.nodes.get(name);
  switch (event.type) {
    case "joined":
    case "live":
    case "restarted":
      // What joined and is live did both at once.
      if (node?.state === "live" && node.generation === generation) break;
      scene.nodes.set(name, { name, state: "live", generation, since: at });
      break;
    case "unreachable":
    case "departed":
      scene.nodes.set(name, { name, state: event.type, generation, since: at });
      break;
    case "forgotten":
      scene.nodes.delete(name);
      scene.keys.delete(name);
      break;
    case "set": {
      const keys = scene.keys.get(name) ?? new Map();
      scene.keys.set(name, keys.set(event.key, { ...blank(event), at }));
      break;
    }
    case "deleted":
      scene.keys.get(name)?.delete(event.key ?? "");
      break;
    default:
    // An event of a later release.
  }
}

/**
 * @param {State} state
 * @param {Entry} entry
 * @param {number | null} at
 * @param {boolean} [isGone]
 */
function circle(state, entry, at, isGone = false) {
  const last = state.circles[0];
  const { owner, key, size, version } = entry;
  const isSame = last?.owner === owner && last.writes.get(owner) === version;
  const isTogether = last && last.at !== null && at !== null && at - last.at < TOGETHER;
  if (isSame || isTogether) {
    last.writes.set(owner, Math.max(version, last.writes.get(owner) ?? 0));
    Object.assign(last, { owner, key, isGone, count: last.count + 1, size: last.size + size });
    return;
  }
  const writes = new Map([[owner, version]]);
  state.circles.unshift({ id: (last?.id ?? 0) + 1, owner, key, isGone, count: 1, size, at, writes });
  state.circles.length = Math.min(state.circles.length, CIRCLES);
}

/**
 * All keys.
 * @param {Scene} scene
 * @returns {Entry[]}
 */
export function entries(scene) {
  return [...scene.keys.values()].flatMap((keys) => [...keys.values()]);
}

/**
 * How many versions an owner has written since `time`.
 * @param {State} state
 * @param {string} owner
 * @param {number} time
 */
export function writtenSince(state, owner, time) {
  const recent = (state.recent.get(owner) ?? []).filter(([, at]) => at >= time);
  return recent.length ? Math.max(...recent.map(([version]) => version)) - recent[0][0] + 1 : 0;
}

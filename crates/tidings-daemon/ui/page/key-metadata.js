/** Asks for what the events don't tell of keys: when each was written, and how long it lives. */

import { fetchJson, pathOf } from "./api.js";
import { entries } from "./store.js";
import { rough } from "./format.js";

/**
 * @typedef {import("./main.js").App} App
 * @typedef {import("./store.js").Entry} Entry
 * @typedef {{version: number, generation: number, at: number | null, until: number | null, isEphemeral: boolean, value: string}} Whole
 */

/** How many keys are asked for at a time, if all of them are longer than so many bytes. */
const [AT_ONCE, LONG] = [4, 1 << 20];

/** @param {{owner: string, key: string}} entry */
export const idOf = (entry) => `${entry.owner} ${entry.key}`;

/** @typedef {{all: Map<string, Whole | null>, isAsked: boolean, isKnown: boolean}} Memo `null` stands for what is being asked for */

/** @param {App} app @returns {Memo} */
const memoOf = (app) => (app.memo.lives ??= { all: new Map(), isAsked: false, isKnown: false });

/**
 * What is known of each key. All are asked for once, if that is not too much.
 * @param {App} app
 * @returns {(entry: Entry) => Whole | null}
 */
export function lives(app) {
  const memo = memoOf(app);
  if (app.link.isOpen && !memo.isAsked) askAll(app, memo);
  return (entry) => memo.all.get(idOf(entry)) ?? null;
}

/** @param {App} app @param {Memo} memo */
function askAll(app, memo) {
  memo.isAsked = true;
  const done = () => ((memo.isKnown = true), app.redraw());
  if (entries(app.state.scene).reduce((sum, entry) => sum + entry.size, 0) > LONG) return done();
  const take = (/** @type {{body: {entries: any[]}[]}} */ { body }) => {
    for (const entry of body.flatMap((node) => node.entries)) memo.all.set(idOf(entry), read(app, entry));
  };
  // What is missing is asked for one by one.
  fetchJson("v1/kv")
    .then(take)
    .catch(() => {})
    .then(done);
}

/** @param {App} app @param {any} body @returns {Whole} */
function read(app, { version, generation, at, ttl_ms: ttl, ephemeral, value, value_base64: bytes }) {
  return {
    version,
    generation,
    at: Date.parse(at ?? "") || null,
    until: ttl === undefined ? null : app.now + ttl,
    isEphemeral: ephemeral === true,
    value: value ?? bytes,
  };
}

/**
 * Asks for keys that are on the screen, and were written since.
 * @param {App} app
 * @param {Entry[]} shown
 */
export function look(app, shown) {
  const { all, isKnown } = memoOf(app);
  if (!isKnown || !app.link.isOpen) return;
  const asked = [...all.values()].filter((whole) => whole === null).length;
  const isNew = (/** @type {Entry} */ entry) => {
    const whole = all.get(idOf(entry));
    return whole === undefined || (whole !== null && (whole.version < entry.version || whole.generation < entry.generation));
  };
  for (const entry of shown.filter(isNew).slice(0, Math.max(0, AT_ONCE - asked))) {
    const { version, generation, text } = entry;
    all.set(idOf(entry), null);
    fetchJson(pathOf(entry.owner, entry.key))
      .then(({ body }) => void all.set(idOf(entry), read(app, body)))
      // The key is gone, and an event says so.
      .catch(() => void all.set(idOf(entry), { version, generation, at: null, until: null, isEphemeral: false, value: text }))
      .then(app.redraw);
  }
}

/**
 * When a key was written, if anybody knows.
 * @param {Entry} entry
 * @param {Whole | null} whole
 */
export const writtenAt = (entry, whole) => entry.at ?? whole?.at ?? null;

/**
 * How long a key lives, if not for ever.
 * @param {Whole | null} whole
 * @param {number} now
 */
export function left(whole, now) {
  if (whole?.until) return `${rough(whole.until - now)} left`;
  return whole?.isEphemeral ? "until restart" : "";
}

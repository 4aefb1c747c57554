/** Asks the agent for what the events don't tell, again and again, as long as a screen needs it. */

import { Refusal, fetchJson } from "./api.js";

/**
 * @typedef Feed
 * @property {() => string} path
 * @property {() => number} every how long to wait between an answer and the next question, in milliseconds
 * @property {(body: any, asked: number) => void} take
 * @property {() => void} [lack] the agent has no such route
 */

/** How soon to ask again for what has changed meanwhile, in milliseconds. */
const SOON = 200;

/**
 * @param {Record<string, Feed>} all
 * @param {{done: () => void, refused: (refusal: Refusal) => void, date: (date: number) => void}} told
 */
export function feeds(all, told) {
  /** @type {Map<string, {stop: AbortController, path: string, isAgain: boolean, timer?: ReturnType<typeof setTimeout>}>} */
  const running = new Map();
  /** @type {Set<string>} */
  const lacking = new Set();

  /** @param {string} name */
  function stop(name) {
    const run = running.get(name);
    clearTimeout(run?.timer);
    run?.stop.abort();
    running.delete(name);
  }

  /** @param {string} name */
  async function ask(name) {
    stop(name);
    const feed = all[name];
    const run = { stop: new AbortController(), path: feed.path(), isAgain: false, timer: /** @type {any} */ (undefined) };
    running.set(name, run);
    try {
      const asked = Date.now();
      const { body, date } = await fetchJson(run.path, run.stop.signal);
      if (running.get(name) !== run) return;
      told.date(date);
      feed.take(body, asked);
      told.done();
    } catch (error) {
      if (running.get(name) !== run) return;
      if (error instanceof Refusal && error.kind === "no-such-route") {
        lacking.add(name);
        running.delete(name);
        feed.lack?.();
        told.done();
      } else if (error instanceof Refusal) {
        told.refused(error);
      }
    }
    if (running.get(name) === run) run.timer = setTimeout(() => ask(name), run.isAgain ? SOON : feed.every());
  }

  return {
    /** Has exactly these go on. @param {string[]} names */
    want(names) {
      for (const name of running.keys()) if (!names.includes(name)) stop(name);
      for (const name of names) {
        const run = running.get(name);
        if (!lacking.has(name) && run?.path !== all[name].path()) ask(name);
      }
    },
    /** Asks at once, or soon after the answer that is on its way. @param {string} name */
    hurry(name) {
      const run = running.get(name);
      if (run?.timer) ask(name);
      else if (run) run.isAgain = true;
    },
    /** The agent may be another one now, and have other routes. */
    forget: () => lacking.clear(),
  };
}

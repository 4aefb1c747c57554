/** Keeps the connection over which the agent tells its events. */

import { Refusal, ask } from "./api.js";
import { pause, read } from "./sse.js";

/**
 * @typedef Link How the connection is.
 * @property {boolean} isOpen
 * @property {number} failed how many attempts have failed in a row
 * @property {number | null} retryAt when the next attempt is made; `null` if none waits
 * @property {number | null} heardAt when the agent said something for the last time
 */

/** @returns {Link} */
export const unopened = () => ({ isOpen: false, failed: 0, retryAt: null, heardAt: null });

/**
 * Connects, and connects again whenever the connection is lost.
 * @param {Link} link is kept current
 * @param {object} told
 * @param {() => string} told.id the id of the last event
 * @param {(messages: import("./sse.js").Message[]) => void} told.take
 * @param {() => void} told.changed
 * @param {(refusal: Refusal) => Promise<void>} told.refused returns once it is worth another attempt
 */
export function connect(link, { id, take, changed, refused }) {
  const end = new AbortController();
  let hurry = () => {};

  async function attempt() {
    const last = id();
    const headers = last ? { "Last-Event-ID": last } : undefined;
    const heard = () => Object.assign(link, { isOpen: true, failed: 0, retryAt: null, heardAt: Date.now() });
    const begin = async (/** @type {AbortSignal} */ signal) => {
      const response = await ask("v1/events", { headers, signal });
      // An agent that goes on after `last` may have nothing to say for ten seconds.
      if (last && !end.signal.aborted) (heard(), changed());
      return response;
    };
    await read(begin, end.signal, (messages) => {
      if (end.signal.aborted) return;
      heard();
      take(messages);
    });
  }

  async function go() {
    while (!end.signal.aborted) {
      /** @type {unknown} */
      let reason;
      await attempt().catch((error) => void (reason = error));
      if (end.signal.aborted) return;
      link.isOpen = false;
      if (reason instanceof Refusal && reason.status === 401) {
        await refused(reason);
        continue;
      }
      const wait = pause(link.failed++);
      link.retryAt = Date.now() + wait;
      changed();
      await new Promise((resolve) => {
        hurry = () => resolve(undefined);
        setTimeout(resolve, wait);
      });
    }
  }
  go();
  return { end: () => (end.abort(), hurry()), hurry: () => hurry() };
}

/** Maintains the connection to the agent's event stream, reconnecting with exponential backoff. */

import { ApiError, apiFetch } from "./api.js";
import { readSseStream, reconnectDelay } from "./sse.js";

/**
 * @typedef ConnectionState The state of the connection to the event stream.
 * @property {boolean} isOpen
 * @property {number} failedAttempts the number of consecutive failed attempts
 * @property {number | null} retryAt the time of the next attempt; `null` if none is scheduled
 * @property {number | null} lastHeardAt the time of the last message from the agent
 */

/**
 * Returns the state of a connection before the first attempt.
 * @returns {ConnectionState}
 */
export const initialConnectionState = () => ({ isOpen: false, failedAttempts: 0, retryAt: null, lastHeardAt: null });

/**
 * Connects to the event stream, and reconnects whenever the connection is lost.
 * @param {ConnectionState} connection is updated in place
 * @param {object} callbacks
 * @param {() => string} callbacks.lastEventId returns the id of the last event received
 * @param {(messages: import("./sse.js").SseMessage[]) => void} callbacks.onMessages
 * @param {() => void} callbacks.onStateChange
 * @param {(error: ApiError) => Promise<void>} callbacks.onUnauthorised is called after the agent rejects the token; the next
 *   attempt waits for its promise
 */
export function connectToEvents(connection, { lastEventId, onMessages, onStateChange, onUnauthorised }) {
  const abortController = new AbortController();
  let skipBackoff = () => {};

  async function streamEvents() {
    const resumeId = lastEventId();
    const headers = resumeId ? { "Last-Event-ID": resumeId } : undefined;
    const recordContact = () =>
      Object.assign(connection, { isOpen: true, failedAttempts: 0, retryAt: null, lastHeardAt: Date.now() });
    const openStream = async (/** @type {AbortSignal} */ signal) => {
      const response = await apiFetch("v1/events?partial", { headers, signal });
      // An agent that resumes after `resumeId` may send nothing for ten seconds, so the response alone counts as contact.
      if (resumeId && !abortController.signal.aborted) {
        recordContact();
        onStateChange();
      }
      return response;
    };
    await readSseStream(openStream, abortController.signal, (messages) => {
      if (abortController.signal.aborted) return;
      recordContact();
      onMessages(messages);
    });
  }

  async function reconnectLoop() {
    while (!abortController.signal.aborted) {
      /** @type {unknown} */
      let failure;
      await streamEvents().catch((error) => {
        failure = error;
      });
      if (abortController.signal.aborted) return;
      connection.isOpen = false;
      if (failure instanceof ApiError && failure.status === 401) {
        await onUnauthorised(failure);
        continue;
      }
      const delayMs = reconnectDelay(connection.failedAttempts++);
      connection.retryAt = Date.now() + delayMs;
      onStateChange();
      await new Promise((resolve) => {
        skipBackoff = () => resolve(undefined);
        setTimeout(resolve, delayMs);
      });
    }
  }
  reconnectLoop();
  return {
    close: () => {
      abortController.abort();
      skipBackoff();
    },
    retryNow: () => skipBackoff(),
  };
}

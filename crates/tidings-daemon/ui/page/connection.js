/** Maintains the connection to the agent's event stream, reconnecting with exponential backoff. */

import { ApiError, NoResponseError, apiFetch, isUnauthorised } from "./api.js";
import { readSseStream, reconnectDelay } from "./sse.js";

/**
 * @typedef ConnectionState The state of the connection to the event stream.
 * @property {boolean} isOpen
 * @property {number} failedAttempts the number of consecutive failed attempts
 * @property {number | null} retryAt the time of the next attempt; `null` if none is scheduled
 * @property {number | null} lastHeardAt when the agent last sent anything, including a keep-alive or the response to a poll
 * @property {boolean} [needsToken] whether the page has stopped reading until the user enters a token
 * @property {boolean} [isAgentStarting] whether the agent has restarted, and withholds its events until it knows its cluster
 * @property {{message: string, fix: string} | null} [refusal] the agent's error, if it refused the last attempt
 */

/**
 * Returns the state of a connection before the first attempt.
 * @returns {ConnectionState}
 */
export const initialConnectionState = () => ({ isOpen: false, failedAttempts: 0, retryAt: null, lastHeardAt: null });

/**
 * Returns whether the page gets no events, so that its data may be out of date.
 * @param {ConnectionState} connection
 */
export const isDisconnected = ({ isOpen, failedAttempts, needsToken = false, isAgentStarting = false }) =>
  isOpen ? isAgentStarting : failedAttempts > 0 || needsToken;

/**
 * Connects to the event stream, and reconnects whenever the connection is lost.
 * @param {ConnectionState} connection is updated in place
 * @param {object} callbacks
 * @param {() => string} callbacks.lastEventId returns the id of the last event received
 * @param {(messages: import("./sse.js").SseMessage[]) => void} callbacks.onMessages
 * @param {() => void} callbacks.onStateChange
 * @param {() => void} callbacks.onUnauthorised is called if the agent wants another token; no further attempt follows
 */
export function connectToEvents(connection, { lastEventId, onMessages, onStateChange, onUnauthorised }) {
  const abortController = new AbortController();
  let skipBackoff = () => {};

  async function streamEvents() {
    const resumeId = lastEventId();
    const headers = resumeId ? { "Last-Event-ID": resumeId } : undefined;
    const recordContact = () =>
      Object.assign(connection, { isOpen: true, failedAttempts: 0, retryAt: null, refusal: null, lastHeardAt: Date.now() });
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
      if (messages.length) onMessages(messages);
      else onStateChange();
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
      if (isUnauthorised(failure)) return onUnauthorised();
      const isSilent = failure instanceof NoResponseError || (failure instanceof DOMException && failure.name === "AbortError");
      // A running agent also ends streams, for example when a token is removed. Only the next attempt tells whether it is gone.
      const wasEndedByAgent = connection.isOpen && !isSilent;
      connection.isOpen = false;
      // An error without a problem type comes from a proxy in front of the agent.
      connection.refusal = failure instanceof ApiError && failure.kind ? { message: failure.message, fix: failure.fix } : null;
      const delayMs = reconnectDelay(connection.failedAttempts);
      if (!wasEndedByAgent) connection.failedAttempts++;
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

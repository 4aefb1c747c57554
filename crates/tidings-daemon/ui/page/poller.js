/** Polls the agent for data that the event stream does not carry, for as long as a screen needs it. */

import { ApiError, fetchJson } from "./api.js";

/**
 * @typedef Feed An API endpoint that the page polls, with its interval and its response handler.
 * @property {() => string} path
 * @property {() => number} intervalMs returns the delay between a response and the next request
 * @property {(body: any, requestedAt: number) => void} onResponse
 * @property {(error: unknown) => void} [onError] is called if a request fails for any reason
 * @property {() => void} [onUnsupported] is called if the agent does not have this route
 */

/** If a refresh is requested while a poll is in flight, the next poll starts this long after the response. */
const REFRESH_DELAY_MS = 200;

/**
 * Creates a poller for the given feeds (API endpoints that are fetched periodically). No feed is polled until `setActiveFeeds`
 * names it.
 * @param {Record<string, Feed>} feeds
 * @param {{onUpdate: () => void, onError: (error: ApiError) => void, onServerDate: (date: number) => void}} callbacks
 */
export function createPoller(feeds, callbacks) {
  /** @type {Map<string, {abortController: AbortController, path: string, isRefreshPending: boolean, timer?: ReturnType<typeof setTimeout>}>} */
  const activePolls = new Map();
  /** @type {Set<string>} */
  const unsupportedFeeds = new Set();

  /** @param {string} name */
  function stopPolling(name) {
    const activePoll = activePolls.get(name);
    clearTimeout(activePoll?.timer);
    activePoll?.abortController.abort();
    activePolls.delete(name);
  }

  /** @param {string} name */
  async function poll(name) {
    stopPolling(name);
    const feed = feeds[name];
    const activePoll = {
      abortController: new AbortController(),
      path: feed.path(),
      isRefreshPending: false,
      timer: /** @type {any} */ (undefined),
    };
    activePolls.set(name, activePoll);
    try {
      const requestedAt = Date.now();
      const { body, date } = await fetchJson(activePoll.path, activePoll.abortController.signal);
      if (activePolls.get(name) !== activePoll) return;
      callbacks.onServerDate(date);
      feed.onResponse(body, requestedAt);
      callbacks.onUpdate();
    } catch (error) {
      if (activePolls.get(name) !== activePoll) return;
      feed.onError?.(error);
      if (error instanceof ApiError && error.kind === "no-such-route") {
        unsupportedFeeds.add(name);
        activePolls.delete(name);
        feed.onUnsupported?.();
        callbacks.onUpdate();
      } else if (error instanceof ApiError) {
        callbacks.onError(error);
      }
    }
    if (activePolls.get(name) === activePoll)
      activePoll.timer = setTimeout(() => poll(name), activePoll.isRefreshPending ? REFRESH_DELAY_MS : feed.intervalMs());
  }

  return {
    /**
     * Starts polling the named API endpoints, and stops polling all others.
     * @param {string[]} names
     */
    setActiveFeeds(names) {
      for (const name of activePolls.keys()) if (!names.includes(name)) stopPolling(name);
      for (const name of names) {
        const activePoll = activePolls.get(name);
        if (!unsupportedFeeds.has(name) && activePoll?.path !== feeds[name].path()) poll(name);
      }
    },
    /**
     * Polls the named API endpoint immediately. If a request to it is in flight, polls again soon after the response.
     * @param {string} name
     */
    refresh(name) {
      const activePoll = activePolls.get(name);
      if (activePoll?.timer) poll(name);
      else if (activePoll) activePoll.isRefreshPending = true;
    },
    /** Forgets which API endpoints the agent did not support, because the agent may have restarted with another release. */
    resetUnsupported: () => unsupportedFeeds.clear(),
  };
}

/** Subscribes to a topic and collects its messages for the Messages screen. */

import { ApiError, apiFetch, isUnauthorised } from "./api.js";
import { pluralise } from "./format.js";
import { readSseStream } from "./sse.js";

/** @import { App } from "./main.js" */

/**
 * @typedef {{id: string, node: string, at?: string, value: string}} TopicMessage
 *
 * @typedef Subscription The page's subscription to one topic.
 * @property {string} topic
 * @property {string} lastEventId
 * @property {TopicMessage[]} messages newest first
 * @property {AbortController | null} abortController
 * @property {unknown} error
 */

/** A subscription keeps at most this many messages. */
const MAX_MESSAGES = 100;
const RESUBSCRIBE_DELAY_MS = 1_000;

/**
 * Returns the page's subscription, creating an idle one on first use.
 * @param {App} app
 * @returns {Subscription}
 */
const currentSubscription = (app) =>
  (app.uiState.subscription ??= { topic: "", lastEventId: "", messages: [], abortController: null, error: null });

/**
 * Stops reading the topic, but keeps the messages received so far.
 * @param {App} app
 */
export function unsubscribe(app) {
  const subscription = currentSubscription(app);
  subscription.abortController?.abort();
  subscription.abortController = null;
}

/**
 * Returns the subscription to `topic` with its messages, and starts or resumes reading if necessary.
 * @param {App} app
 * @param {string} topic
 */
export function followTopic(app, topic) {
  const subscription = currentSubscription(app);
  if (subscription.topic !== topic) {
    unsubscribe(app);
    Object.assign(subscription, { topic, lastEventId: "", messages: [], error: null });
  }
  if (topic && !subscription.abortController && !subscription.error && app.connection.isOpen) subscribe(app, subscription);
  return subscription;
}

/**
 * Starts reading the topic's messages. It resumes after the last message received, or starts with the messages of the last minute
 * if there is none.
 * @param {App} app
 * @param {Subscription} subscription
 */
function subscribe(app, subscription) {
  const abortController = (subscription.abortController = new AbortController());
  const headers = subscription.lastEventId ? { "Last-Event-ID": subscription.lastEventId } : undefined;
  const path = `v1/topics/${encodeURIComponent(subscription.topic)}${subscription.lastEventId ? "" : "?since=1m"}`;
  const onMessages = (/** @type {import("./sse.js").SseMessage[]} */ messages) => {
    if (subscription.abortController !== abortController) return;
    for (const { id, data } of messages) {
      subscription.lastEventId = id;
      if (data) subscription.messages = [toTopicMessage(id, JSON.parse(data)), ...subscription.messages].slice(0, MAX_MESSAGES);
    }
    app.redraw();
  };
  readSseStream((signal) => apiFetch(path, { headers, signal }), abortController.signal, onMessages)
    .catch((error) => {
      // Reading resumes after a lost connection, a new token, or a passing fault of the agent.
      const isPermanent = error instanceof ApiError && error.status < 500 && !isUnauthorised(error);
      if (!abortController.signal.aborted && isPermanent) subscription.error = error;
    })
    .then(() => new Promise((resolve) => setTimeout(resolve, subscription.error ? 0 : RESUBSCRIBE_DELAY_MS)))
    .then(() => {
      if (subscription.abortController !== abortController) return;
      subscription.abortController = null;
      app.redraw();
    });
}

/**
 * Converts an event from a topic's stream into a message to display. An event that reports missed messages becomes a note about
 * them.
 * @param {string} id
 * @param {{node: string, seq?: number, at?: string, value?: string, missed?: number | null}} data
 * @returns {TopicMessage}
 */
function toTopicMessage(id, { node, seq, at, value, missed }) {
  const text =
    missed === undefined ? (value ?? "(binary)") : `${missed === null ? "Some messages" : pluralise(missed, "message")} missed`;
  return { id: `${node} ${seq ?? id}`, node, at, value: text };
}

/** Reads the messages of a topic. */

import { ask } from "./api.js";
import { read } from "./sse.js";
import { count } from "./format.js";

/**
 * @typedef {import("./main.js").App} App
 * @typedef {{id: string, node: string, at?: string, value: string}} Letter
 *
 * @typedef Reading
 * @property {string} topic
 * @property {string} last the id of its last message
 * @property {Letter[]} letters the newest first
 * @property {AbortController | null} stop
 * @property {unknown} error
 */

/** How many messages are kept. */
const MOST = 100;

/** @param {App} app @returns {Reading} */
const readingOf = (app) => (app.memo.reading ??= { topic: "", last: "", letters: [], stop: null, error: null });

/** Ends to read. What was read stays. @param {App} app */
export function end(app) {
  const reading = readingOf(app);
  reading.stop?.abort();
  reading.stop = null;
}

/**
 * What was read of a topic. Goes on to read it.
 * @param {App} app
 * @param {string} topic
 */
export function follow(app, topic) {
  const reading = readingOf(app);
  if (reading.topic !== topic) {
    end(app);
    Object.assign(reading, { topic, last: "", letters: [], error: null });
  }
  if (topic && !reading.stop && !reading.error && app.link.isOpen) subscribe(app, reading);
  return reading;
}

/**
 * Reads the topic from where it was left, or from a minute ago.
 * @param {App} app
 * @param {Reading} reading
 */
function subscribe(app, reading) {
  const stop = (reading.stop = new AbortController());
  const headers = reading.last ? { "Last-Event-ID": reading.last } : undefined;
  const path = `v1/topics/${encodeURIComponent(reading.topic)}${reading.last ? "" : "?since=1m"}`;
  const take = (/** @type {import("./sse.js").Message[]} */ messages) => {
    if (reading.stop !== stop) return;
    for (const { id, data } of messages) {
      reading.last = id;
      if (data) reading.letters = [letter(id, JSON.parse(data)), ...reading.letters].slice(0, MOST);
    }
    app.redraw();
  };
  read((signal) => ask(path, { headers, signal }), stop.signal, take)
    .catch((error) => void (!stop.signal.aborted && error.kind && (reading.error = error)))
    .then(() => {
      if (reading.stop !== stop) return;
      reading.stop = null;
      app.later(1_000);
    });
}

/** @param {string} id @param {{node: string, seq?: number, at?: string, value?: string, missed?: number | null}} data @returns {Letter} */
function letter(id, { node, seq, at, value, missed }) {
  const text = missed === undefined ? (value ?? "bytes") : `${missed === null ? "Some" : count(missed, "message")} missed`;
  return { id: `${node} ${seq ?? id}`, node, at, value: text };
}

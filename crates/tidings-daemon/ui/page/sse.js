/** Reads server-sent events with `fetch`, because `EventSource` cannot send an `Authorization` header. */

/**
 * A server-sent event. A message with empty `data` only advances the event id.
 * @typedef {{id: string, data: string}} SseMessage
 */

/**
 * Creates a parser that accepts the stream's text in arbitrary chunks and returns the complete messages. A message with an
 * `event:` field carries no cluster data, so only its id is kept.
 * @returns {(text: string) => SseMessage[]}
 */
export function createSseParser() {
  let partialLine = "";
  let id = "";
  /** @type {string[]} */
  let data = [];
  let hasNewId = false;
  let hasEventName = false;
  return (text) => {
    const lines = (partialLine + text).split(/\r\n|\n|\r(?!$)/);
    partialLine = lines.pop() ?? "";
    /** @type {SseMessage[]} */
    const messages = [];
    for (const line of lines) {
      if (line === "") {
        if (data.length || hasNewId) messages.push({ id, data: hasEventName ? "" : data.join("\n") });
        data = [];
        hasNewId = false;
        hasEventName = false;
        continue;
      }
      const colon = line.indexOf(":");
      const field = colon < 0 ? line : line.slice(0, colon);
      const value = colon < 0 ? "" : line.slice(colon + 1).replace(/^ /, "");
      if (field === "data") data.push(value);
      if (field === "id") {
        id = value;
        hasNewId = true;
      }
      if (field === "event") hasEventName = true;
    }
    return messages;
  };
}

/** A connection that is silent for this long counts as broken. The agent sends a keep-alive every ten seconds. */
const IDLE_TIMEOUT_MS = 25_000;

/**
 * Reads one response to its end, calling `onMessages` with the messages of each chunk. A keep-alive has none.
 * @param {(signal: AbortSignal) => Promise<Response>} openStream
 * @param {AbortSignal} signal
 * @param {(messages: SseMessage[]) => void} onMessages
 */
export async function readSseStream(openStream, signal, onMessages) {
  const abortController = new AbortController();
  const abort = () => abortController.abort();
  signal.addEventListener("abort", abort);
  let idleTimer = setTimeout(abort, IDLE_TIMEOUT_MS);
  try {
    const response = await openStream(abortController.signal);
    const reader = response.body?.getReader();
    const parse = createSseParser();
    const decoder = new TextDecoder();
    while (reader) {
      const { done, value } = await reader.read();
      if (done) break;
      clearTimeout(idleTimer);
      idleTimer = setTimeout(abort, IDLE_TIMEOUT_MS);
      onMessages(parse(decoder.decode(value, { stream: true })));
    }
  } finally {
    clearTimeout(idleTimer);
    signal.removeEventListener("abort", abort);
    abortController.abort();
  }
}

/**
 * Returns the delay before the next connection attempt, in milliseconds.
 * @param {number} failedAttempts the number of consecutive failed attempts
 */
export function reconnectDelay(failedAttempts) {
  return Math.min(500 * 2 ** Math.max(0, failedAttempts - 1), 8_000);
}

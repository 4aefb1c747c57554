/** Reads server-sent events by `fetch`, since `EventSource` can't send a token. */

/** @typedef {{id: string, data: string}} Message Without data, it only says the new id. */

/**
 * Takes the text of a stream in any pieces, and gives the events in it. Those with a name are about the stream itself, so that only
 * their id counts.
 * @returns {(text: string) => Message[]}
 */
export function parser() {
  let rest = "";
  let id = "";
  /** @type {string[]} */
  let data = [];
  let [isNew, isNamed] = [false, false];
  return (text) => {
    const lines = (rest + text).split(/\r\n|\n|\r(?!$)/);
    rest = lines.pop() ?? "";
    /** @type {Message[]} */
    const messages = [];
    for (const line of lines) {
      if (line === "") {
        if (data.length || isNew) messages.push({ id, data: isNamed ? "" : data.join("\n") });
        [data, isNew, isNamed] = [[], false, false];
        continue;
      }
      const colon = line.indexOf(":");
      const [field, value] = colon < 0 ? [line, ""] : [line.slice(0, colon), line.slice(colon + 1).replace(/^ /, "")];
      if (field === "data") data.push(value);
      if (field === "id") [id, isNew] = [value, true];
      if (field === "event") isNamed = true;
    }
    return messages;
  };
}

/** After how long without a word a connection counts as broken. The agent says something every ten seconds. */
const SILENCE = 25_000;

/**
 * Reads one answer to its end. Gives the messages of each piece together.
 * @param {(signal: AbortSignal) => Promise<Response>} ask
 * @param {AbortSignal} signal
 * @param {(messages: Message[]) => void} take
 */
export async function read(ask, signal, take) {
  const broken = new AbortController();
  const stop = () => broken.abort();
  signal.addEventListener("abort", stop);
  let timer = setTimeout(stop, SILENCE);
  try {
    const response = await ask(broken.signal);
    const reader = response.body?.getReader();
    const [parse, decoder] = [parser(), new TextDecoder()];
    while (reader) {
      const { done, value } = await reader.read();
      if (done) break;
      clearTimeout(timer);
      timer = setTimeout(stop, SILENCE);
      const messages = parse(decoder.decode(value, { stream: true }));
      if (messages.length) take(messages);
    }
  } finally {
    clearTimeout(timer);
    signal.removeEventListener("abort", stop);
    broken.abort();
  }
}

/**
 * How long to wait before the next attempt.
 * @param {number} failed how many attempts have failed in a row
 */
export function pause(failed) {
  return Math.min(500 * 2 ** Math.max(0, failed - 1), 8_000);
}

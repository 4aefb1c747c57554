/** Tests the parser and the reader of server-sent events. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { createSseParser, readSseStream, reconnectDelay } from "../../page/sse.js";

const STREAM_TEXT =
  ': here\nid: 7\n\ndata: {"a":1}\r\n\r\nid: 8\ndata: b\ndata: c\n\nevent: here\nid: 9\ndata:\n\nevent: later\ndata: {}\n\n';

test("the parser returns the same messages however the text is split into chunks", () => {
  const expected = createSseParser()(STREAM_TEXT);
  assert.deepEqual(expected, [
    { id: "7", data: "" },
    { id: "7", data: '{"a":1}' },
    { id: "8", data: "b\nc" },
    { id: "9", data: "" },
    { id: "9", data: "" },
  ]);
  for (let size = 1; size < STREAM_TEXT.length; size++) {
    const parse = createSseParser();
    const chunks = STREAM_TEXT.match(new RegExp(`[^]{1,${size}}`, "g")) ?? [];
    assert.deepEqual(chunks.flatMap(parse), expected, `pieces of ${size}`);
  }
});

test("a multi-byte character may be split across chunks", async () => {
  const bytes = new TextEncoder().encode("data: é\n\n");
  const body = new ReadableStream({
    start: (controller) => {
      bytes.forEach((byte) => controller.enqueue(Uint8Array.of(byte)));
      controller.close();
    },
  });
  /** @type {string[]} */
  const data = [];
  await readSseStream(
    async () => new Response(body),
    new AbortController().signal,
    (messages) => data.push(...messages.map((message) => message.data)),
  );
  assert.deepEqual(data, ["é"]);
});

test("the reconnect delay grows exponentially up to a limit", () => {
  assert.deepEqual([0, 1, 2, 3, 9].map(reconnectDelay), [500, 500, 1_000, 2_000, 8_000]);
});

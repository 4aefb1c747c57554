import assert from "node:assert/strict";
import { test } from "node:test";

import { parser, pause, read } from "../../page/sse.js";

const TEXT =
  ': here\nid: 7\n\ndata: {"a":1}\r\n\r\nid: 8\ndata: b\ndata: c\n\nevent: here\nid: 9\ndata:\n\nevent: later\ndata: {}\n\n';

test("events are the same, however the text is cut", () => {
  const whole = parser()(TEXT);
  assert.deepEqual(whole, [
    { id: "7", data: "" },
    { id: "7", data: '{"a":1}' },
    { id: "8", data: "b\nc" },
    { id: "9", data: "" },
    { id: "9", data: "" },
  ]);
  for (let size = 1; size < TEXT.length; size++) {
    const parse = parser();
    const pieces = TEXT.match(new RegExp(`[^]{1,${size}}`, "g")) ?? [];
    assert.deepEqual(pieces.flatMap(parse), whole, `pieces of ${size}`);
  }
});

test("letters of several bytes may be cut", async () => {
  const bytes = new TextEncoder().encode("data: é\n\n");
  const body = new ReadableStream({ start: (to) => (bytes.forEach((byte) => to.enqueue(Uint8Array.of(byte))), to.close()) });
  /** @type {string[]} */
  const data = [];
  await read(
    async () => new Response(body),
    new AbortController().signal,
    (all) => data.push(...all.map((one) => one.data)),
  );
  assert.deepEqual(data, ["é"]);
});

test("attempts become rarer", () => {
  assert.deepEqual([0, 1, 2, 3, 9].map(pause), [500, 500, 1_000, 2_000, 8_000]);
});

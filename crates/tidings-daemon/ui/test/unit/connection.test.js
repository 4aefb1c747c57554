import assert from "node:assert/strict";
import { test } from "node:test";

import { connect, unopened } from "../../page/connection.js";

test("an agent that goes on where it was is connected before it has something to say", { timeout: 20_000 }, async (context) => {
  Object.defineProperty(globalThis, "sessionStorage", { value: { getItem: () => null }, configurable: true });
  /** @type {string[]} */
  const asked = [];
  context.mock.method(
    globalThis,
    "fetch",
    async (/** @type {string} */ _path, /** @type {RequestInit} */ { headers, signal }) => {
      asked.push(new Headers(headers).get("last-event-id") ?? "");
      const silent = new ReadableStream({
        start: (body) => signal?.addEventListener("abort", () => body.error(new Error("ended"))),
      });
      return new Response(silent);
    },
  );
  const link = unopened();
  await new Promise((changed) => {
    const connection = connect(link, {
      id: () => "run-7",
      take: () => assert.fail("it said nothing"),
      changed: () => changed(connection.end),
      refused: async () => {},
    });
  }).then((end) => (assert.equal(link.isOpen, true), end()));
  assert.deepEqual(asked, ["run-7"]);
});

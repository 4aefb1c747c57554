/** Tests the connection to the agent's event stream. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { connectToEvents, initialConnectionState } from "../../page/connection.js";

test("a resumed stream counts as open before its first message arrives", { timeout: 20_000 }, async (context) => {
  Object.defineProperty(globalThis, "sessionStorage", { value: { getItem: () => null }, configurable: true });
  /** @type {string[]} */
  const requestedIds = [];
  context.mock.method(
    globalThis,
    "fetch",
    async (/** @type {string} */ _path, /** @type {RequestInit} */ { headers, signal }) => {
      requestedIds.push(new Headers(headers).get("last-event-id") ?? "");
      const silentBody = new ReadableStream({
        start: (body) => signal?.addEventListener("abort", () => body.error(new Error("ended"))),
      });
      return new Response(silentBody);
    },
  );
  const state = initialConnectionState();
  await new Promise((resolve) => {
    const connection = connectToEvents(state, {
      lastEventId: () => "run-7",
      onMessages: () => assert.fail("it said nothing"),
      onStateChange: () => resolve(connection.close),
      onUnauthorised: () => {},
    });
  }).then((close) => {
    assert.equal(state.isOpen, true);
    close();
  });
  assert.deepEqual(requestedIds, ["run-7"]);
});

test("a keep-alive counts as contact", { timeout: 20_000 }, async (context) => {
  Object.defineProperty(globalThis, "sessionStorage", { value: { getItem: () => null }, configurable: true });
  context.mock.method(globalThis, "fetch", async () => new Response(":\n\n"));
  const state = initialConnectionState();
  await new Promise((resolve) => {
    const connection = connectToEvents(state, {
      lastEventId: () => "",
      onMessages: () => assert.fail("a keep-alive is no message"),
      onStateChange: () => resolve(connection.close()),
      onUnauthorised: () => {},
    });
  });
  assert.notEqual(state.lastHeardAt, null);
});

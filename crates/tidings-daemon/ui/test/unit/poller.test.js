/** Tests the polling of API endpoints. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { createPoller } from "../../page/poller.js";

/**
 * Mocks `fetch`, and returns a function that answers the oldest pending request.
 * @param {import("node:test").TestContext} context
 */
function mockFetch(context) {
  /** @type {((response: Response) => void)[]} */
  const pendingRequests = [];
  /** @type {(() => void) | undefined} */
  let wake;
  context.mock.method(
    globalThis,
    "fetch",
    () =>
      new Promise((resolve) => {
        pendingRequests.push(resolve);
        wake?.();
      }),
  );
  Object.defineProperty(globalThis, "sessionStorage", { value: { getItem: () => null }, configurable: true });
  return async (/** @type {object} */ body, status = 200) => {
    while (!pendingRequests.length) await new Promise((resolve) => (wake = () => resolve(undefined)));
    pendingRequests.shift()?.(new Response(JSON.stringify(body), { status }));
    return pendingRequests;
  };
}

test("a refresh does not abort the request in flight", { timeout: 20_000 }, async (context) => {
  const respond = mockFetch(context);
  /** @type {number[]} */
  const received = [];
  const ignore = () => {};
  let poller = createPoller({}, { onUpdate: ignore, onError: ignore, onServerDate: ignore });
  const receivedBoth = new Promise((resolve) => {
    const onUpdate = () => {
      if (received.length === 2) resolve(undefined);
    };
    poller = createPoller(
      { one: { path: () => "v1/one", intervalMs: () => 3_600_000, onResponse: (body) => received.push(body) } },
      { onUpdate, onError: ignore, onServerDate: ignore },
    );
  });
  poller.setActiveFeeds(["one"]);
  poller.refresh("one");
  poller.refresh("one");
  await respond(/** @type {any} */ (1));
  await respond(/** @type {any} */ (2));
  await receivedBoth;
  assert.deepEqual(received, [1, 2]);
  poller.setActiveFeeds([]);
});

test("a missing route is not polled again until the poller is reset", { timeout: 20_000 }, async (context) => {
  const respond = mockFetch(context);
  const reportedUnsupported = new Promise((resolve) => {
    const ignore = () => {};
    const poller = createPoller(
      { one: { path: () => "v1/one", intervalMs: () => 0, onResponse: ignore, onUnsupported: () => resolve(poller) } },
      { onUpdate: ignore, onError: ignore, onServerDate: ignore },
    );
    poller.setActiveFeeds(["one"]);
  });
  const pendingRequests = await respond({ type: "urn:tidings:problem:no-such-route" }, 404);
  const poller = await reportedUnsupported;
  poller.setActiveFeeds(["one"]);
  assert.equal(pendingRequests.length, 0);
  poller.resetUnsupported();
  poller.setActiveFeeds(["one"]);
  assert.equal(pendingRequests.length, 1);
  poller.setActiveFeeds([]);
});

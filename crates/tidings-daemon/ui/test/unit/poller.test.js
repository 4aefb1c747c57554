import assert from "node:assert/strict";
import { test } from "node:test";

import { feeds } from "../../page/poller.js";

/** Answers each question when the test says so. @param {import("node:test").TestContext} context */
function agent(context) {
  /** @type {((response: Response) => void)[]} */
  const asked = [];
  /** @type {(() => void) | undefined} */
  let wake;
  context.mock.method(globalThis, "fetch", () => new Promise((resolve) => (asked.push(resolve), wake?.())));
  Object.defineProperty(globalThis, "sessionStorage", { value: { getItem: () => null }, configurable: true });
  return async (/** @type {object} */ body, status = 200) => {
    while (!asked.length) await new Promise((resolve) => (wake = () => resolve(undefined)));
    asked.shift()?.(new Response(JSON.stringify(body), { status }));
    return asked;
  };
}

test("what is asked for in a hurry does not end the question before it", { timeout: 20_000 }, async (context) => {
  const answer = agent(context);
  /** @type {number[]} */
  const taken = [];
  const none = () => {};
  let all = feeds({}, { done: none, refused: none, date: none });
  const both = new Promise((resolve) => {
    const done = () => void (taken.length === 2 && resolve(undefined));
    all = feeds(
      { one: { path: () => "v1/one", every: () => 3_600_000, take: (body) => taken.push(body) } },
      { done, refused: none, date: none },
    );
  });
  all.want(["one"]);
  all.hurry("one");
  all.hurry("one");
  await answer(/** @type {any} */ (1));
  await answer(/** @type {any} */ (2));
  await both;
  assert.deepEqual(taken, [1, 2]);
  all.want([]);
});

test("a route that there is not is asked for once", { timeout: 20_000 }, async (context) => {
  const answer = agent(context);
  const lacks = new Promise((resolve) => {
    const done = () => {};
    const all = feeds(
      { one: { path: () => "v1/one", every: () => 0, take: done, lack: () => resolve(all) } },
      { done, refused: done, date: done },
    );
    all.want(["one"]);
  });
  const asked = await answer({ type: "urn:tidings:problem:no-such-route" }, 404);
  const all = await lacks;
  all.want(["one"]);
  assert.equal(asked.length, 0);
  all.forget();
  all.want(["one"]);
  assert.equal(asked.length, 1);
  all.want([]);
});

/** Tests the election of the tab that reads the event stream. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";

import { createTabGroup } from "../../page/tab-leader.js";

/** This delay is longer than the election timeout, after which a browser tab without a leader becomes the leader itself. */
const LONGER_THAN_ELECTION_TIMEOUT_MS = 100;

/**
 * Replaces the timers with mock timers that advance only through `tick`, so that no election times out by accident. Returns
 * `tick`, and a function that creates mock browser tabs.
 * @param {import("node:test").TestContext} context
 */
function mockBrowser(context) {
  context.mock.timers.enable({ apis: ["setTimeout"] });
  let lastRandom = 0;
  context.mock.method(Math, "random", () => (lastRandom = (lastRandom + 0.37) % 1));
  /**
   * Creates a mock browser tab that logs each call of its callbacks. The tab's `waitForLog` waits for a given log entry.
   * @param {string} name
   */
  const openTab = (name) => {
    /** @type {string[]} */
    const log = [];
    const callbacks = {
      startStreaming() {
        log.push("reads");
        return () => void log.push("ends");
      },
      exportState: () => `state of ${name}`,
      importState: (/** @type {string} */ state) => void log.push(state),
      onUpdate: (/** @type {string} */ update) => void log.push(update),
      retryNow: () => void log.push("hurries"),
    };
    const waitForLog = async (/** @type {string} */ entry) => {
      while (!log.includes(entry)) await setImmediate();
      log.splice(0, log.indexOf(entry) + 1);
    };
    const tabGroup = createTabGroup(context.name, callbacks, 50);
    context.after(tabGroup.close);
    return { ...tabGroup, name, waitForLog };
  };
  return { openTab, tick: (/** @type {number} */ ms) => context.mock.timers.tick(ms) };
}

test("one tab becomes the leader, and another takes over when it leaves", { timeout: 20_000 }, async (context) => {
  const { openTab, tick } = mockBrowser(context);
  const [a, b, c] = ["a", "b", "c"].map(openTab);
  a.join();
  tick(LONGER_THAN_ELECTION_TIMEOUT_MS);
  await a.waitForLog("reads");
  b.join();
  c.join();
  await Promise.all([b.waitForLog("state of a"), c.waitForLog("state of a")]);
  a.broadcast("news");
  b.broadcast("not the reader's");
  await Promise.all([b.waitForLog("news"), c.waitForLog("news")]);
  b.retryNow();
  await a.waitForLog("hurries");
  a.leave();
  await a.waitForLog("ends");
  while (b.role() !== "seeking" || c.role() !== "seeking") await setImmediate();
  while (b.role() === "seeking" && c.role() === "seeking") tick(1);
  const [leader, follower] = b.role() === "leader" ? [b, c] : [c, b];
  await follower.waitForLog(`state of ${leader.name}`);
  leader.broadcast("more");
  await follower.waitForLog("more");
});

test("one of two simultaneous leaders steps down", { timeout: 20_000 }, async (context) => {
  const { openTab, tick } = mockBrowser(context);
  const [a, b] = ["a", "b"].map(openTab);
  a.join();
  b.join();
  // Neither tab has heard of the other when it becomes the leader.
  tick(LONGER_THAN_ELECTION_TIMEOUT_MS);
  assert.deepEqual([a.role(), b.role()], ["leader", "leader"]);
  await Promise.race([a.waitForLog("ends"), b.waitForLog("ends")]);
  const [leader, follower] = a.role() === "leader" ? [a, b] : [b, a];
  await follower.waitForLog(`state of ${leader.name}`);
  assert.deepEqual([leader.role(), follower.role()], ["leader", "follower"]);
});

test("a follower that hears from a different leader requests that leader's state", { timeout: 20_000 }, async (context) => {
  const tab = mockBrowser(context).openTab("one");
  const channel = new BroadcastChannel(context.name);
  context.after(() => channel.close());
  /**
   * Waits until the browser tab under test asks for a leader, and then replies as a leader tab with the id `from`.
   * @param {string} from
   */
  const replyAsLeader = async (from) => {
    const { data } = await new Promise((resolve) => (channel.onmessage = resolve));
    assert.equal(data.kind, "findLeader");
    channel.postMessage({ kind: "state", from, to: data.from, state: `half of ${from}` });
    await tab.waitForLog(`half of ${from}`);
  };
  const firstReply = replyAsLeader("first");
  tab.join();
  await firstReply;
  const secondReply = replyAsLeader("second");
  // The first leader's state lacks the updates that the second leader sent earlier.
  channel.postMessage({ kind: "update", from: "second", update: "the other half" });
  await secondReply;
  channel.postMessage({ kind: "update", from: "second", update: "more" });
  await tab.waitForLog("more");
  assert.equal(tab.role(), "follower");
});

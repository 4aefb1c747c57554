import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";

import { share } from "../../page/tab-leader.js";

/** Longer than a tab waits for another one before it reads itself. */
const LONG = 100;

/**
 * Has time stand still but for `tick`, so that no message is late, and gives what makes tabs of one browser.
 * @param {import("node:test").TestContext} t
 */
function still(t) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  let last = 0;
  t.mock.method(Math, "random", () => (last = (last + 0.37) % 1));
  /** A tab, and a promise of what it does next. @param {string} name */
  const tab = (name) => {
    /** @type {string[]} */
    const done = [];
    const part = {
      read: () => (done.push("reads"), () => void done.push("ends")),
      state: () => `state of ${name}`,
      load: (/** @type {string} */ state) => void done.push(state),
      take: (/** @type {string} */ news) => void done.push(news),
      hurry: () => void done.push("hurries"),
    };
    const until = async (/** @type {string} */ what) => {
      while (!done.includes(what)) await setImmediate();
      done.splice(0, done.indexOf(what) + 1);
    };
    const one = share(t.name, part, 50);
    t.after(one.close);
    return { ...one, name, until };
  };
  return { tab, tick: (/** @type {number} */ ms) => t.mock.timers.tick(ms) };
}

test("one tab reads, and the next one goes on when it leaves", { timeout: 20_000 }, async (t) => {
  const { tab, tick } = still(t);
  const [a, b, c] = ["a", "b", "c"].map(tab);
  a.come();
  tick(LONG);
  await a.until("reads");
  b.come();
  c.come();
  await Promise.all([b.until("state of a"), c.until("state of a")]);
  a.tell("news");
  b.tell("not the reader's");
  await Promise.all([b.until("news"), c.until("news")]);
  b.hurry();
  await a.until("hurries");
  a.go();
  await a.until("ends");
  while (b.role() !== "seeking" || c.role() !== "seeking") await setImmediate();
  while (b.role() === "seeking" && c.role() === "seeking") tick(1);
  const [reader, other] = b.role() === "reading" ? [b, c] : [c, b];
  await other.until(`state of ${reader.name}`);
  reader.tell("more");
  await other.until("more");
});

test("of two readers one gives way", { timeout: 20_000 }, async (t) => {
  const { tab, tick } = still(t);
  const [a, b] = ["a", "b"].map(tab);
  a.come();
  b.come();
  // Neither has heard of the other when it begins.
  tick(LONG);
  assert.deepEqual([a.role(), b.role()], ["reading", "reading"]);
  await Promise.race([a.until("ends"), b.until("ends")]);
  const [reader, other] = a.role() === "reading" ? [a, b] : [b, a];
  await other.until(`state of ${reader.name}`);
  assert.deepEqual([reader.role(), other.role()], ["reading", "listening"]);
});

test("a tab that hears another reader asks for the state of that one", { timeout: 20_000 }, async (t) => {
  const one = still(t).tab("one");
  const others = new BroadcastChannel(t.name);
  t.after(() => others.close());
  /** Waits until the tab asks who reads, and answers as a reader. @param {string} from */
  const answer = async (from) => {
    const { data } = await new Promise((resolve) => (others.onmessage = resolve));
    assert.equal(data.kind, "who");
    others.postMessage({ kind: "state", from, to: data.from, state: `half of ${from}` });
    await one.until(`half of ${from}`);
  };
  const first = answer("first");
  one.come();
  await first;
  const second = answer("second");
  // The state of the first reader lacks what the second one has told before.
  others.postMessage({ kind: "news", from: "second", news: "the other half" });
  await second;
  others.postMessage({ kind: "news", from: "second", news: "more" });
  await one.until("more");
  assert.equal(one.role(), "listening");
});

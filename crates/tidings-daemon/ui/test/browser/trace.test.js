/** One write and when each node had it, from real agents and from an invented cluster. */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { browser, closeAll, cluster, endAll, headline, open as openAt, pageOf, start } from "../harness.js";
import { invent } from "../mock-agent.js";

/** @type {import("playwright-core").Browser} */
let chromium;
before(async () => {
  chromium = await browser();
});
afterEach(() => closeAll(chromium));
after(endAll);

/** @param {string} url @param {import("playwright-core").BrowserContextOptions} [options] */
async function open(url, options) {
  const page = await openAt(chromium, url, "trace", options);
  await headline(page, "Write a key, and see when each node has it.");
  return page;
}

test("a write is followed to all nodes", async () => {
  const agents = await cluster(3);
  const page = await open(agents[0].page);
  await page.getByLabel("Key of api-1").fill("a/b <i>");
  await page.getByLabel("Value").fill("7");
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await headline(page, /^All 3 nodes had it after [\d.]+ ms/);
  await page.getByText(/^api-1 wrote a\/b <i>\./).waitFor();
  await page.getByText(/^Expected are/).waitFor();
  await page.getByRole("img", { name: /^3 nodes of 3 had it after/ }).waitFor();
  // Without a value, the key stays as it is.
  await page.getByLabel("Value").fill("");
  const [answer] = await Promise.all([page.waitForResponse(/v1\/trace/), page.getByRole("button", { name: "Again" }).click()]);
  assert.equal((await answer.json()).bytes % 2, 0);
  await page.getByLabel("Key of api-1").fill("tidings/x");
  await page.getByRole("button", { name: "Again" }).click();
  await page.getByRole("alert").waitFor();
});

test("a node alone has nobody to send to", async () => {
  const page = await open((await start("lone")).page);
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await headline(page, "No other node is there.");
});

test("who was late and who did not answer is named", async () => {
  const page = await open(await pageOf(invent({ nodes: 100, lost: ["auth-5"] }).answer), { reducedMotion: "reduce" });
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await headline(page, /^98 nodes had it after \d\d ms/);
  await page.getByText(/cache-1 had it after 812 ms, in a round\./).waitFor();
  await page.getByText(/auth-5 did not answer\./).waitFor();
  assert.equal(await page.locator(".plot text", { hasText: "no answer" }).count(), 1);
});

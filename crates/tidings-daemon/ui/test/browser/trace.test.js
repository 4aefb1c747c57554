/** Tests the Trace screen with real agents and with a mock cluster. */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import {
  cleanUpAll,
  closeAllPages,
  launchBrowser,
  openScreen,
  servePage,
  startAgent,
  startCluster,
  waitForHeadline,
} from "../harness.js";
import { createMockAgent } from "../mock-agent.js";

/** @type {import("playwright-core").Browser} */
let chromium;
before(async () => {
  chromium = await launchBrowser();
});
afterEach(() => closeAllPages(chromium));
after(cleanUpAll);

/**
 * @param {string} url
 * @param {import("playwright-core").BrowserContextOptions} [options]
 */
async function openTraceScreen(url, options) {
  const page = await openScreen(chromium, url, "trace", options);
  await waitForHeadline(page, "Write a key, and see when each node has it.");
  return page;
}

test("a traced write is shown reaching all nodes", async () => {
  const agents = await startCluster(3);
  const page = await openTraceScreen(agents[0].pageUrl);
  await page.getByLabel("Key of api-1").fill("a/b <i>");
  await page.getByLabel("Value").fill("7");
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await waitForHeadline(page, /^All 3 nodes had it after [\d.]+ ms/);
  await page.getByText(/^api-1 wrote a\/b <i>\./).waitFor();
  await page.getByText(/^Expected are/).waitFor();
  await page.getByRole("img", { name: /^3 nodes of 3 had it after/ }).waitFor();
  // With an empty value, the key keeps its current value.
  await page.getByLabel("Value").fill("");
  const [response] = await Promise.all([page.waitForResponse(/v1\/trace/), page.getByRole("button", { name: "Again" }).click()]);
  assert.equal((await response.json()).bytes % 2, 0);
  await page.getByLabel("Key of api-1").fill("tidings/x");
  await page.getByRole("button", { name: "Again" }).click();
  await page.getByRole("alert").waitFor();
});

test("a trace on a single node says that there is no other node", async () => {
  const page = await openTraceScreen((await startAgent("lone")).pageUrl);
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await waitForHeadline(page, "No other node is there.");
});

test("a trace names the nodes that were late or did not answer", async () => {
  const page = await openTraceScreen(await servePage(createMockAgent({ nodes: 100, unreachable: ["auth-5"] }).handleRequest), {
    reducedMotion: "reduce",
  });
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await waitForHeadline(page, /^98 nodes had it after \d\d ms/);
  await page.getByText(/cache-1 had it after 812 ms, in a round\./).waitFor();
  await page.getByText(/auth-5 did not answer\./).waitFor();
  assert.equal(await page.locator(".plot text", { hasText: "no answer" }).count(), 1);
});

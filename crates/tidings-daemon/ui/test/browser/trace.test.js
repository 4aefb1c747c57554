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
  await waitForHeadline(page, "Write a key, and see when each node receives it.");
  return page;
}

test("a traced write is shown reaching all nodes", async () => {
  const agents = await startCluster(3);
  const page = await openTraceScreen(agents[0].pageUrl);
  await page.getByLabel("Key to write on api-1").fill("a/b <i>");
  await page.getByLabel("Value").fill("7");
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await waitForHeadline(page, /^All 3 nodes received the write within [\d.]+ ms/);
  await page.getByText(/^api-1 wrote a\/b <i>\./).waitFor();
  await page.getByText(/^A model predicts/).waitFor();
  await page.getByRole("img", { name: /^3 of 3 nodes received the write within/ }).waitFor();
  // With an empty value, the key keeps its current value.
  await page.getByLabel("Value").fill("");
  const [response] = await Promise.all([
    page.waitForResponse(/v1\/trace/),
    page.getByRole("button", { name: "Write again" }).click(),
  ]);
  assert.equal((await response.json()).bytes % 2, 0);
  await page.getByLabel("Key to write on api-1").fill("tidings/x");
  await page.getByRole("button", { name: "Write again" }).click();
  await page.getByRole("alert").waitFor();
});

test("a trace on a single node says that there is no other node", async () => {
  const page = await openTraceScreen((await startAgent("lone")).pageUrl);
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await waitForHeadline(page, "There is no other node to trace the write to.");
});

test("a trace names the nodes that were late or did not answer", async () => {
  const page = await openTraceScreen(await servePage(createMockAgent({ nodes: 100, unreachable: ["auth-5"] }).handleRequest), {
    reducedMotion: "reduce",
  });
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await waitForHeadline(page, /^98 nodes received the write within \d\d ms/);
  await page.getByText(/cache-1 received the write after 812 ms, in a gossip round\./).waitFor();
  await page.getByText(/auth-5 did not reply\./).waitFor();
  assert.equal(await page.locator(".plot text", { hasText: "no reply" }).count(), 1);
});

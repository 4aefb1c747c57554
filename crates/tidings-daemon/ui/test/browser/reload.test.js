/** Tests what a newly opened page says while it loads, and about events that happened before it was opened. */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { cleanUpAll, closeAllPages, launchBrowser, openScreen, startCluster, waitForHeadline, waitForText } from "../harness.js";

/** @type {import("playwright-core").Browser} */
let chromium;

before(async () => {
  chromium = await launchBrowser();
});
afterEach(() => closeAllPages(chromium));
after(cleanUpAll);

/**
 * Writes a key, and waits long enough for the next write to get a ring of its own.
 * @param {import("../harness.js").Agent} agent
 * @param {string} key
 */
async function writeKey(agent, key) {
  await agent.request("PUT", `/v1/kv/${agent.name}/${key}`, "v");
  await sleep(1_000);
}

test("only a write made during an outage has a gap beside the unreachable node", async () => {
  const [first, , third] = await startCluster(3);
  await writeKey(first, "before");
  const page = await openScreen(chromium, first.pageUrl);
  await waitForText(page, "on all 3 nodes");
  await third.kill();
  await waitForHeadline(page, /is unreachable/);
  await writeKey(first, "during");
  await page.reload();
  await waitForText(page, "api-1 wrote it");
  await waitForText(page, "on both live nodes");
  const classes = await page.locator(".ring").evaluateAll((rings) => rings.map((ring) => ring.getAttribute("class")));
  assert.deepEqual(classes, ["ring", "ring", "ring unknown"]);
});

test("the centre of the rings names the newest write, or none if the order is unknown", async () => {
  const [first, second] = await startCluster(2);
  await writeKey(second, "old");
  await writeKey(first, "newer");
  await writeKey(first, "newest");
  const page = await openScreen(chromium, first.pageUrl);
  await waitForText(page, "on both nodes");
  assert.equal(await page.locator(".circle .first").textContent(), "newest");
  await page.route("**/v1/kv?partial", (route) => route.abort());
  await page.reload();
  await waitForText(page, "order unknown");
});

test("a node in maintenance is shown as such, even if it has no services", async () => {
  const [first, second] = await startCluster(2);
  await second.request("PUT", "/v1/maintenance", "on");
  const page = await openScreen(chromium, first.pageUrl, "nodes/api-2");
  await waitForHeadline(page, /api.+2 is live, but in maintenance\./);
  await page.goto(`${first.pageUrl}/#/nodes`);
  await waitForHeadline(page, /Both nodes are live\. api.+2 is in maintenance\./);
  await page.getByRole("row", { name: /api-2 in maintenance/ }).waitFor();
  await page.goto(`${first.pageUrl}/#/`);
  await page.locator(".verdict").getByText("api-2 is in maintenance.").waitFor();
  await second.request("PUT", "/v1/maintenance", "off");
  await page.goto(`${first.pageUrl}/#/nodes/api-2`);
  await waitForHeadline(page, /api.+2 is live\./);
});

test("no screen calls a drain maintenance", async () => {
  const [first] = await startCluster(2);
  await first.request("PUT", "/v1/services/web/80", JSON.stringify({ port: 80 }));
  await first.request("POST", "/v1/services/web/80/drain", "");
  const textsByScreen = {
    "": ["“web” on api-1 is draining", "Draining: “web” on api-1."],
    services: ["1 is draining.", "1 draining"],
    "services/web": ["The rest are draining."],
    "nodes/api-1": ["draining"],
  };
  for (const [screen, texts] of Object.entries(textsByScreen)) {
    const page = await openScreen(chromium, first.pageUrl, screen);
    for (const text of texts) await waitForText(page, text);
    assert.doesNotMatch(await page.locator("main").innerText(), /in maintenance/i);
  }
});

test("the header reports no response only after an attempt has failed", async () => {
  const [agent] = await startCluster(1);
  const page = await chromium.newPage();
  /** @type {Promise<import("playwright-core").Route>} */
  const heldRequest = new Promise((resolve) => void page.route("**/v1/events*", resolve));
  await page.goto(agent.pageUrl);
  assert.match(await page.locator(".seen-by").innerText(), /^connecting to\s*the agent$/);
  await (await heldRequest).abort();
  await waitForText(page, /^no response from/);
});

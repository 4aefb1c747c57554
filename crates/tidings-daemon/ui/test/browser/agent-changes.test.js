/** Tests the page while agents crash, restart and require tokens. */

import assert from "node:assert/strict";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { after, afterEach, before, test } from "node:test";

import {
  cleanUpAll,
  closeAllPages,
  createTokenFile,
  launchBrowser,
  openScreen,
  startAgent,
  startCluster,
  waitForHeadline,
  waitForText,
} from "../harness.js";

/** @import { Agent } from "../harness.js" */

/** @type {import("playwright-core").Browser} */
let chromium;
/** @type {Agent[]} */
let agents;

before(async () => {
  [chromium, agents] = await Promise.all([launchBrowser(), startCluster(3)]);
});
afterEach(() => closeAllPages(chromium));
after(cleanUpAll);

/**
 * Opens a screen of an agent's page.
 * @param {Agent} agent
 * @param {string} [screen]
 * @param {import("playwright-core").BrowserContextOptions} [options]
 */
const openAgentScreen = (agent, screen, options) => openScreen(chromium, agent.pageUrl, screen, options);

test("a node is shown as unreachable after a crash and live after a restart, and can be removed", async () => {
  const fourthAgent = await startAgent("api-4", { seed: agents[0] });
  const [page, nodePage] = await Promise.all([openAgentScreen(agents[0]), openAgentScreen(agents[0], "nodes/api-4")]);
  await Promise.all([waitForHeadline(page, /^All 4 nodes/), waitForHeadline(nodePage, /^api-4 is live/)]);
  await fourthAgent.kill();
  await Promise.all([
    waitForHeadline(page, "api-4 is unreachable. The other 3 are in sync."),
    waitForHeadline(nodePage, /^api-4 is unreachable/),
  ]);
  await page
    .getByRole("img", { name: /api-4 is unreachable/ })
    .locator(".alarm")
    .waitFor();
  await waitForText(nodePage, /^Last contact/);
  const restarted = await startAgent("api-4", { seed: agents[0] });
  await Promise.all([waitForHeadline(page, /^All 4 nodes/), waitForHeadline(nodePage, /^api-4 is live/)]);
  await restarted.kill();
  await waitForHeadline(page, /api-4 is unreachable/);
  await page.getByRole("link", { name: "Open api-4" }).click();
  await page.getByRole("button", { name: /^Remove this node/ }).click();
  await waitForText(page, /^The cluster will forget this node\./);
  await page.getByRole("button", { name: "Remove", exact: true }).click();
  await page.getByRole("link", { name: "Overview" }).click();
  await waitForHeadline(page, /^All 3 nodes/);
});

test("a double click on the remove button only opens the confirmation", async () => {
  const fourthAgent = await startAgent("api-4", { seed: agents[0] });
  await fourthAgent.request("PUT", "/v1/kv/@self/color", "green");
  await fourthAgent.request("PUT", "/v1/services/db/1", '{"port": 80}');
  const pages = await Promise.all(
    [1_280, 390].map((width) => openAgentScreen(agents[0], "nodes/api-4", { viewport: { width, height: 800 } })),
  );
  await Promise.all(pages.map((page) => waitForHeadline(page, /^api-4 is live/)));
  await fourthAgent.kill();
  for (const page of pages) {
    await waitForHeadline(page, /^api-4 is unreachable/);
    const button = page.getByRole("button", { name: /^Remove this node/ });
    const box = (await button.boundingBox()) ?? assert.fail();
    for (const [x, y] of [
      [3, box.height / 2],
      [box.width - 7, box.height / 2],
      [box.width / 2, box.height - 7],
    ]) {
      await button.dblclick({ position: { x, y } });
      await waitForText(page, /^The cluster will forget this node and its 1 key and 1 service\./);
      await page.getByRole("button", { name: "Cancel" }).click();
      await page.getByText("The cluster will forget this node").waitFor({ state: "detached" });
    }
  }
  const members = /** @type {any[]} */ (await (await fetch(`http://${agents[0].api}/v1/members`)).json());
  assert.ok(members.some((member) => member.name === "api-4"));
  await agents[0].request("DELETE", "/v1/members/api-4", "");
});

test("the headline reports a silent seed, and a service without a live instance", async () => {
  const silentSocket = createSocket("udp4").bind(0, "127.0.0.1");
  after(() => silentSocket.close());
  await once(silentSocket, "listening");
  const seed = `127.0.0.1:${silentSocket.address().port}`;
  const page = await openAgentScreen(await startAgent("lost", { args: ["--seed", seed] }));
  await waitForHeadline(page, /^No seed /);
  await waitForText(page, new RegExp(seed));
  const soloAgent = await startAgent("lone");
  await soloAgent.request("PUT", "/v1/services/pay/1", JSON.stringify({ port: 9, check: "ttl:100ms" }));
  await waitForHeadline(await openAgentScreen(soloAgent), "Service “pay” has no live instance.");
});

test("the page reconnects after its agent restarts, and drops keys that no longer exist", async () => {
  const soloAgent = await startAgent("lone");
  await soloAgent.request("PUT", "/v1/kv/@self/old", "1");
  await soloAgent.request("PUT", "/v1/kv/@self/kept", "1");
  const [page, keysPage] = await Promise.all([openAgentScreen(soloAgent), openAgentScreen(soloAgent, "keys")]);
  await waitForHeadline(page, /^This cluster has only one node/);
  await keysPage.getByRole("button", { name: "old" }).waitFor();
  await soloAgent.kill();
  await waitForHeadline(page, "No response from lone.");
  await waitForText(page, /^This page was last updated at/);
  await waitForText(keysPage, /^no response from/);
  const restarted = await startAgent("lone", { api: soloAgent.api });
  await restarted.request("PUT", "/v1/kv/@self/kept", "2");
  await waitForHeadline(page, /^This cluster has only one node/);
  await waitForHeadline(keysPage, /^1 key on/);
  assert.equal(await keysPage.getByRole("button", { name: "old" }).count(), 0);
});

test("the page prompts for the token and remembers it across a reload", async () => {
  const token = "0123456789abcdef0123456789abcdef";
  const args = ["--api-token-file", await createTokenFile(token)];
  const page = await openAgentScreen(await startAgent("guarded", { args }));
  await waitForText(page, "This agent requires an API token.");
  await page.getByLabel("Token", { exact: true }).fill("not-this-one-surely");
  await page.getByRole("button", { name: "Continue" }).click();
  await waitForText(page, "The agent rejected this API token.");
  await page.getByLabel("Token", { exact: true }).fill(token);
  await page.keyboard.press("Enter");
  await waitForHeadline(page, /^This cluster has only one node/);
  await page.reload();
  await waitForHeadline(page, /^This cluster has only one node/);
  assert.equal(await page.getByLabel("Token", { exact: true }).count(), 0);
});

test("a token that protects only writes is requested at the first write", async () => {
  const token = "0123456789abcdef0123456789abcdef";
  const args = ["--api-token-file", await createTokenFile(token), "--api-token-for", "writes"];
  const page = await openAgentScreen(await startAgent("readable", { args }), "keys");
  await waitForHeadline(page, /^0 keys/);
  await page.getByRole("button", { name: "Write a key" }).click();
  await page.getByLabel("Key", { exact: true }).fill("k");
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await page.getByLabel("Token", { exact: true }).fill(token);
  await page.getByRole("button", { name: "Continue" }).click();
  await waitForHeadline(page, /^1 key on/);
});

test("the Lag screen lists a node whose liveness two other agents disagree about", async () => {
  const [observer, secondAgent] = agents;
  const crashingAgent = await startAgent("third", { seed: observer });
  // This agent runs one round per minute and has no crash watch, so its view stays stale for a long time.
  const slowAgent = await startAgent("patient", { seed: observer, interval: "1m", args: ["--crash-watch", "off"] });
  const page = await openAgentScreen(observer);
  await waitForHeadline(page, /^All 5 nodes/);
  await crashingAgent.kill();
  await page.getByRole("link", { name: "Lag" }).click();
  const row = page.getByRole("table", { name: /disagree/ }).getByRole("row", { name: /^third/ });
  await row.getByText(secondAgent.name).waitFor();
  assert.match((await row.getByRole("cell").last().textContent()) ?? "", new RegExp(slowAgent.name));
  await slowAgent.kill();
});

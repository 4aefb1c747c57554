/** Tests the page end to end, with real agents and a real browser. */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { cleanUpAll, closeAllPages, launchBrowser, openScreen, startCluster, waitForHeadline, waitForText } from "../harness.js";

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

test("each screen has a URL that survives a reload", async () => {
  await agents[0].request("PUT", "/v1/services/web/1", '{"port": 80}');
  const page = await openAgentScreen(agents[0]);
  await waitForHeadline(page, /^All 3 nodes/);
  for (const [name, headline] of /** @type {[string, RegExp][]} */ ([
    ["Nodes", /^All 3 nodes are live/],
    ["Keys", /^\d+ keys? on/],
    ["Services", /^Service “web” is live/],
  ])) {
    await page.getByRole("link", { name, exact: true }).click();
    await waitForHeadline(page, headline);
    await page.reload();
    await waitForHeadline(page, headline);
  }
  await page.getByRole("link", { name: "web", exact: true }).click();
  await page.getByText("127.0.0.1:80").waitFor();
  await page
    .getByRole("link", { name: /^api-1/ })
    .first()
    .click();
  await waitForHeadline(page, /^api-1 is live/);
});

test("a write at one agent appears on another agent's page", async () => {
  const page = await openAgentScreen(agents[1]);
  await waitForHeadline(page, /^All 3 nodes/);
  await agents[2].request("PUT", "/v1/kv/@self/weather", "fine");
  await page.locator(".circle").getByText("weather").waitFor();
  await waitForText(page, /api-3 wrote it/);
});

test("markup in keys and values is shown as plain text", async () => {
  const key = "<script>alert(1)</script>";
  const value = "<img src=x onerror=alert(2)>";
  const page = await openAgentScreen(agents[0], "keys");
  page.on("dialog", () => assert.fail("a script ran"));
  await waitForHeadline(page, /^\d+ keys?/);
  await agents[0].request("PUT", `/v1/kv/@self/${encodeURIComponent(key)}`, value);
  await page.getByRole("button", { name: key }).click();
  await page.locator("pre", { hasText: value }).waitFor();
  await page.goto(`${agents[0].pageUrl}/#/`);
  await page.locator(".circle", { hasText: "<script>" }).waitFor();
  assert.equal(await page.locator("img, body script").count(), 0);
});

test("the agent's own keys can be written and deleted", async () => {
  const page = await openAgentScreen(agents[0], "keys");
  await page.getByRole("button", { name: "Write a key" }).click();
  await page.getByLabel("Key", { exact: true }).fill("written/here");
  await page.getByRole("textbox", { name: "Value" }).fill("by hand");
  await page.getByLabel(/Time to live/).fill("1h");
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await waitForText(page, /^Wrote “written\/here”/);
  await page.getByRole("searchbox").fill("by hand");
  await waitForHeadline(page, /^1 of/);
  await waitForText(page, /59 min|1 h/);
  await page.getByRole("button", { name: "written/here" }).click();
  await page.getByRole("button", { name: "Delete…" }).dblclick();
  await waitForText(page, /will be deleted on all nodes/);
  await waitForHeadline(page, /^1 of/);
  await page.getByRole("button", { name: "Delete", exact: true }).click();
  await waitForHeadline(page, /^0 of/);
  await page.getByRole("button", { name: "Write a key" }).click();
  await page.getByLabel("Key", { exact: true }).fill("tidings/x");
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await page.getByRole("alert").waitFor();
});

test("messages can be published to a topic and read from it", async () => {
  const page = await openAgentScreen(agents[0], "messages");
  await page.getByLabel("Topic", { exact: true }).fill("releases/api");
  await page.getByRole("button", { name: "Subscribe" }).click();
  await waitForText(page, /^No messages in the last minute/);
  await page.getByRole("textbox", { name: "Message" }).fill("api <b>7</b>");
  await page.getByRole("button", { name: "Publish" }).click();
  await waitForText(page, "api <b>7</b>");
  await agents[1].request("POST", "/v1/topics/releases%2Fapi", "api 8");
  await waitForText(page, "api 8");
  // A user who does not know the topic's name picks it from the topics in use.
  const otherPage = await openAgentScreen(agents[2], "messages");
  await otherPage.getByRole("table", { name: "Topics" }).getByRole("link", { name: "releases/api" }).click();
  await waitForText(otherPage, "api 8");
});

test("typed text survives a redraw caused by new data", async () => {
  const page = await openAgentScreen(agents[0], "messages");
  await page.getByLabel("Topic", { exact: true }).focus();
  await page.keyboard.type("rele");
  await Promise.all([page.waitForResponse(/v1\/services/), agents[1].request("PUT", "/v1/services/db/1", '{"port": 81}')]);
  await page.keyboard.type("ases");
  await page.getByRole("button", { name: "Subscribe" }).click();
  await waitForHeadline(page, "Messages on “releases”");
});

test("seven tabs share one connection to the event stream", async () => {
  const context = await chromium.newContext();
  const eventStreams = new Set();
  context.on("request", (request) => {
    if (request.url().includes("/v1/events")) eventStreams.add(request);
  });
  context.on("requestfailed", (request) => eventStreams.delete(request));
  const tabs = await Promise.all(Array.from({ length: 7 }, () => context.newPage()));
  await Promise.all(tabs.map((tab) => tab.goto(`${agents[0].pageUrl}/#/keys`)));
  await Promise.all(tabs.map((tab) => waitForHeadline(tab, /^\d+ keys?/)));
  await agents[1].request("PUT", "/v1/kv/@self/for-all", "1");
  await Promise.all(tabs.map((tab) => tab.getByRole("button", { name: "for-all" }).waitFor()));
  // Two tabs may have become leader at the same time, in which case one steps down.
  while (eventStreams.size > 1) await context.waitForEvent("requestfailed");
  assert.equal(eventStreams.size, 1);
});

test("a hidden tab closes the event stream, and catches up when it becomes visible", async () => {
  const page = await openAgentScreen(agents[0], "keys");
  await waitForHeadline(page, /^\d+ keys?/);
  const setHidden = (/** @type {boolean} */ isHidden) =>
    page.evaluate(`Object.defineProperty(document, "hidden", { value: ${isHidden}, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));`);
  const streamClosed = page.waitForEvent("requestfailed", (request) => request.url().includes("/v1/events"));
  await setHidden(true);
  await streamClosed;
  await agents[1].request("PUT", "/v1/kv/@self/meanwhile", "1");
  await setHidden(false);
  await page.getByRole("button", { name: "meanwhile" }).waitFor();
});

test("a phone shows all screens without scrolling sideways", async () => {
  const page = await openAgentScreen(agents[0], "", { viewport: { width: 390, height: 844 }, hasTouch: true });
  for (const [screen, headline] of /** @type {[string, RegExp][]} */ ([
    ["", /^All 3 nodes are in sync\. /],
    ["nodes", /nodes/],
    ["nodes/api-2", /^api-2 is/],
    ["lag", /./],
    ["keys", /^\d+ keys?/],
    ["trace", /^Write/],
    ["services", /live/],
    ["services/web", /web/],
    ["messages", /topic/],
  ])) {
    await page.goto(`${agents[0].pageUrl}/#/${screen}`);
    await waitForHeadline(page, headline);
    const scrollWidth = await page.evaluate("document.documentElement.scrollWidth");
    assert.equal(scrollWidth, 390, screen);
  }
});

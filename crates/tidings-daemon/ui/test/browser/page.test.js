/** The page as people meet it: real agents, and a real browser. */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { browser, closeAll, cluster, endAll, headline, open as openAt, sees } from "../harness.js";

/** @typedef {import("../harness.js").Agent} Agent */

/** @type {import("playwright-core").Browser} */
let chromium;
/** @type {Agent[]} */
let agents;

before(async () => {
  [chromium, agents] = await Promise.all([browser(), cluster(3)]);
});
afterEach(() => closeAll(chromium));
after(endAll);

/** Opens a screen of an agent. @param {Agent} agent @param {string} [screen] @param {import("playwright-core").BrowserContextOptions} [options] */
const open = (agent, screen, options) => openAt(chromium, agent.page, screen, options);

test("each screen has an address that survives a reload", async () => {
  await agents[0].ask("PUT", "/v1/services/web/1", '{"port": 80}');
  const page = await open(agents[0]);
  await headline(page, /^All 3 nodes/);
  for (const [name, said] of /** @type {[string, RegExp][]} */ ([
    ["Nodes", /^All 3 nodes are live/],
    ["Keys", /^\d+ keys? of/],
    ["Services", /^web is live/],
  ])) {
    await page.getByRole("link", { name, exact: true }).click();
    await headline(page, said);
    await page.reload();
    await headline(page, said);
  }
  await page.getByRole("link", { name: "web", exact: true }).click();
  await page.getByText("127.0.0.1:80").waitFor();
  await page
    .getByRole("link", { name: /^api-1/ })
    .first()
    .click();
  await headline(page, /^api-1 is live/);
});

test("a write is seen at another agent", async () => {
  const page = await open(agents[1]);
  await headline(page, /^All 3 nodes/);
  await agents[2].ask("PUT", "/v1/kv/@self/weather", "fine");
  await page.locator(".circle").getByText("weather").waitFor();
  await sees(page, /api-3 wrote it/);
});

test("markup in a key and a value is text", async () => {
  const [key, value] = ["<script>alert(1)</script>", "<img src=x onerror=alert(2)>"];
  const page = await open(agents[0], "keys");
  page.on("dialog", () => assert.fail("a script ran"));
  await headline(page, /^\d+ keys?/);
  await agents[0].ask("PUT", `/v1/kv/@self/${encodeURIComponent(key)}`, value);
  await page.getByRole("button", { name: key }).click();
  await page.locator("pre", { hasText: value }).waitFor();
  await page.goto(`${agents[0].page}/#/`);
  await page.locator(".circle", { hasText: "<script>" }).waitFor();
  assert.equal(await page.locator("img, body script").count(), 0);
});

test("own keys are written and deleted", async () => {
  const page = await open(agents[0], "keys");
  await page.getByRole("button", { name: "Write a key" }).click();
  await page.getByLabel("Key", { exact: true }).fill("written/here");
  await page.getByRole("textbox", { name: "Value" }).fill("by hand");
  await page.getByLabel(/Time to live/).fill("1h");
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await sees(page, /^written\/here is written/);
  await page.getByRole("searchbox").fill("by hand");
  await headline(page, /^1 of/);
  await sees(page, /59 min|1 h/);
  await page.getByRole("button", { name: "written/here" }).click();
  await page.getByRole("button", { name: "Delete…" }).dblclick();
  await sees(page, /^All nodes delete this key/);
  await headline(page, /^1 of/);
  await page.getByRole("button", { name: "Delete", exact: true }).click();
  await headline(page, /^0 of/);
  await page.getByRole("button", { name: "Write a key" }).click();
  await page.getByLabel("Key", { exact: true }).fill("tidings/x");
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await page.getByRole("alert").waitFor();
});

test("messages are published and read", async () => {
  const page = await open(agents[0], "messages");
  await page.getByLabel("Topic", { exact: true }).fill("releases/api");
  await page.getByRole("button", { name: "Subscribe" }).click();
  await sees(page, /^None in the last minute/);
  await page.getByRole("textbox", { name: "Message" }).fill("api <b>7</b>");
  await page.getByRole("button", { name: "Publish" }).click();
  await sees(page, "api <b>7</b>");
  await agents[1].ask("POST", "/v1/topics/releases%2Fapi", "api 8");
  await sees(page, "api 8");
  // Who has never been here chooses among the topics in use.
  const other = await open(agents[2], "messages");
  await other.getByRole("table", { name: "Topics" }).getByRole("link", { name: "releases/api" }).click();
  await sees(other, "api 8");
});

test("what is typed stays when the agent answers meanwhile", async () => {
  const page = await open(agents[0], "messages");
  await page.getByLabel("Topic", { exact: true }).focus();
  await page.keyboard.type("rele");
  await Promise.all([page.waitForResponse(/v1\/services/), agents[1].ask("PUT", "/v1/services/db/1", '{"port": 81}')]);
  await page.keyboard.type("ases");
  await page.getByRole("button", { name: "Subscribe" }).click();
  await headline(page, "Messages on releases");
});

test("more tabs than a browser opens connections share one", async () => {
  const context = await chromium.newContext();
  const reads = new Set();
  context.on("request", (request) => void (request.url().endsWith("/v1/events") && reads.add(request)));
  context.on("requestfailed", (request) => reads.delete(request));
  const tabs = await Promise.all(Array.from({ length: 7 }, () => context.newPage()));
  await Promise.all(tabs.map((tab) => tab.goto(`${agents[0].page}/#/keys`)));
  await Promise.all(tabs.map((tab) => headline(tab, /^\d+ keys?/)));
  await agents[1].ask("PUT", "/v1/kv/@self/for-all", "1");
  await Promise.all(tabs.map((tab) => tab.getByRole("button", { name: "for-all" }).waitFor()));
  // Two tabs may have begun to read at once: then one of them gives way.
  while (reads.size > 1) await context.waitForEvent("requestfailed");
  assert.equal(reads.size, 1);
});

test("a hidden tab reads nothing, and catches up when it is looked at", async () => {
  const page = await open(agents[0], "keys");
  await headline(page, /^\d+ keys?/);
  const hide = (/** @type {boolean} */ isHidden) =>
    page.evaluate(`Object.defineProperty(document, "hidden", { value: ${isHidden}, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));`);
  const ended = page.waitForEvent("requestfailed", (request) => request.url().endsWith("/v1/events"));
  await hide(true);
  await ended;
  await agents[1].ask("PUT", "/v1/kv/@self/meanwhile", "1");
  await hide(false);
  await page.getByRole("button", { name: "meanwhile" }).waitFor();
});

test("a phone shows all screens without scrolling sideways", async () => {
  const page = await open(agents[0], "", { viewport: { width: 390, height: 844 }, hasTouch: true });
  for (const [screen, said] of /** @type {[string, RegExp][]} */ ([
    ["", /^All 3 nodes agree\. /],
    ["nodes", /nodes/],
    ["nodes/api-2", /^api-2 is/],
    ["lag", /./],
    ["keys", /^\d+ keys?/],
    ["trace", /^Write/],
    ["services", /live/],
    ["services/web", /web/],
    ["messages", /topic/],
  ])) {
    await page.goto(`${agents[0].page}/#/${screen}`);
    await headline(page, said);
    const wide = await page.evaluate("document.documentElement.scrollWidth");
    assert.equal(wide, 390, screen);
  }
});

/** Tests that forms do what the user meant exactly once, and that lists show all of what the agent has. */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { cleanUpAll, closeAllPages, launchBrowser, openScreen, startAgent, waitForHeadline, waitForText } from "../harness.js";

/** @import { Agent } from "../harness.js" */

/** @type {import("playwright-core").Browser} */
let chromium;
before(async () => {
  chromium = await launchBrowser();
});
afterEach(() => closeAllPages(chromium));
after(cleanUpAll);

/** @type {(agent: Agent, path: string) => Promise<any>} */
const getJson = async (agent, path) => (await fetch(`http://${agent.api}${path}`)).json();

/**
 * Starts an agent, opens one of its screens, and collects the page's requests that change something.
 * @param {string} screen
 * @param {import("playwright-core").BrowserContextOptions} [options]
 */
async function openLoneAgent(screen, options) {
  const agent = await startAgent("lone");
  const page = await openScreen(chromium, agent.pageUrl, screen, options);
  /** @type {string[]} */
  const writes = [];
  page.on("request", (request) => {
    if (request.method() !== "GET") writes.push(request.postData() ?? "");
  });
  return { agent, page, writes };
}

/**
 * Clicks twice as a double click does, but waits for `between` after the first click.
 * @type {(button: import("playwright-core").Locator, between: () => Promise<unknown>) => Promise<void>}
 */
async function doubleClick(button, between) {
  await button.click();
  await between();
  await button.page().mouse.down({ clickCount: 2 });
  await button.page().mouse.up({ clickCount: 2 });
}

test("a double click or a second Enter publishes once, and is confirmed", async () => {
  const { page, writes } = await openLoneAgent("messages/news");
  const message = page.getByRole("textbox", { name: "Message" });
  const waitUntilSent = async (/** @type {string} */ text) => {
    await page.getByRole("cell", { name: text }).waitFor();
    await page.getByRole("button", { name: "Publish", exact: true, disabled: false }).waitFor();
  };
  await message.fill("first");
  await doubleClick(page.getByRole("button", { name: "Publish" }), () => waitUntilSent("first"));
  await message.fill("second");
  await page.keyboard.press("Enter");
  await waitUntilSent("second");
  await page.keyboard.press("Enter");
  await message.fill("third");
  await message.evaluate((/** @type {HTMLInputElement} */ { form }) => [form?.requestSubmit(), form?.requestSubmit()]);
  await waitUntilSent("third");
  assert.deepEqual(writes, ["first", "second", "third"]);
  await waitForText(page, "Published on “news”.");
});

test("text that is typed during a slow publish is kept", async () => {
  const { agent, page } = await openLoneAgent("messages/news");
  const message = page.getByRole("textbox", { name: "Message" });
  await message.fill("first");
  agent.signal("SIGSTOP");
  await page.keyboard.press("Enter");
  await message.fill("second");
  agent.signal("SIGCONT");
  await page.getByRole("cell", { name: "first" }).waitFor();
  await page.getByRole("button", { name: "Publish", exact: true, disabled: false }).waitFor();
  assert.equal(await message.inputValue(), "second");
});

test("publishing opens the topic in the field, without spaces around it", async () => {
  const { page } = await openLoneAgent("messages/news");
  await page.getByLabel("Topic", { exact: true }).fill("sport ");
  await page.getByRole("textbox", { name: "Message" }).fill("1:0");
  await page.keyboard.press("Enter");
  await waitForHeadline(page, "Messages on “sport”");
  await page.getByRole("cell", { name: "1:0", exact: true }).waitFor();
});

test("a long message can be read among many", async () => {
  const { agent, page } = await openLoneAgent("messages/news");
  for (let i = 0; i < 80; i++) await agent.request("POST", "/v1/topics/news", `message ${i}`);
  await agent.request("POST", "/v1/topics/news", `${"long ".repeat(200)}end`);
  const cell = page.getByRole("cell", { name: /long end$/ });
  assert.equal(await cell.evaluate((element) => element.scrollWidth - element.clientWidth), 0);
});

test("a double click starts maintenance once, and the instance does not count as live", async () => {
  const { agent, page, writes } = await openLoneAgent("services/web");
  await agent.request("PUT", "/v1/services/web/1", '{"port": 80}');
  await doubleClick(page.getByRole("button", { name: "Start maintenance" }), () =>
    page.getByRole("button", { name: "End maintenance" }).hover(),
  );
  await page.getByRole("navigation").getByRole("link", { name: "Services" }).click();
  const cells = page.getByRole("table", { name: "Services" }).getByRole("cell");
  assert.deepEqual([await cells.nth(1).innerText(), writes], ["0 of 1 live", ["on"]]);
});

test("a search finds the end of a long value", async () => {
  const { agent, page } = await openLoneAgent("keys");
  await agent.request("PUT", "/v1/kv/@self/long", `${"hay ".repeat(10_000)}Needle (1)`);
  await agent.request("PUT", "/v1/kv/@self/short", "hay");
  await waitForHeadline(page, /^2 keys/);
  await page.getByRole("searchbox").fill("needle (1");
  assert.equal((await page.getByRole("heading", { name: /of 2 keys/ }).innerText()).trim(), "1 of 2 keys");
});

test("a trace asks before it overwrites a key, and keeps the key's lifetime", async () => {
  const { agent, page } = await openLoneAgent("trace");
  await agent.request("PUT", "/v1/kv/@self/lease?ttl=1h&ephemeral=true", "mine");
  await page.getByLabel("Key to write on lone").fill("lease");
  await page.getByLabel("Value").fill("test");
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await waitForText(page, "This key already exists, so nothing was written.");
  assert.equal((await getJson(agent, "/v1/kv/@self/lease")).value, "mine");
  await page.getByRole("button", { name: "Overwrite" }).click();
  await waitForHeadline(page, /^There is no other node/);
  const { value, ttl_ms: ttlMs, ephemeral } = await getJson(agent, "/v1/kv/@self/lease");
  assert.deepEqual([value, ttlMs > 0, ephemeral], ["test", true, true]);
});

test("a deleted key under service/ stays deleted", async () => {
  const { agent, page } = await openLoneAgent("keys");
  await agent.request("PUT", "/v1/services/web/1", '{"port": 80, "check": "ttl:1h"}');
  await agent.request("PUT", "/v1/kv/@self/service/notes/1", "not a registration");
  for (const key of ["service/web/1", "service/notes/1"]) {
    await page.getByRole("button", { name: key }).click();
    await page.getByRole("button", { name: "Delete…" }).click();
    await page.getByRole("button", { name: "Delete", exact: true }).click();
    await waitForText(page, `Deleted “${key}”`);
  }
  // An agent that still had the instance would accept this, and write the key again.
  await assert.rejects(agent.request("PUT", "/v1/services/web/1/maintenance", "on"));
  assert.deepEqual((await getJson(agent, "/v1/kv"))[0].entries, []);
});

test("the user can stop waiting for a write to a frozen agent", async () => {
  const { agent, page } = await openLoneAgent("keys");
  await page.getByRole("button", { name: "Write a key" }).click();
  await page.getByLabel("Key", { exact: true }).fill("k");
  agent.signal("SIGSTOP");
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: "Writing…" }).waitFor();
  await page.getByRole("button", { name: "Stop waiting" }).click();
  await waitForText(page, "The agent did not respond.");
  agent.signal("SIGCONT");
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await waitForHeadline(page, /^1 key on/);
});

test("a long list keeps its height when an expanded value scrolls out of view", async () => {
  const { agent, page } = await openLoneAgent("keys?sort=key");
  for (let i = 0; i < 150; i++) await agent.request("PUT", `/v1/kv/@self/key-${i}`, i ? "1" : "line\n".repeat(12));
  await waitForHeadline(page, /^150 keys/);
  await page.getByRole("button", { name: "key-0" }).click();
  await page.locator("pre").waitFor();
  const rowTop = () => page.getByRole("button", { name: "key-30" }).evaluate((row) => row.getBoundingClientRect().top + scrollY);
  await page.evaluate("scrollTo(0, 500)");
  const topBefore = await rowTop();
  await page.evaluate("scrollTo(0, 1400)");
  await page.locator("pre").waitFor({ state: "detached" });
  assert.ok(Math.abs((await rowTop()) - topBefore) <= 1);
});

test("names that JavaScript or URLs treat specially get a plain answer", async () => {
  const { page } = await openLoneAgent("constructor");
  await waitForHeadline(page, "Page not found.");
  await page.getByRole("link", { name: "Keys" }).click();
  await page.getByRole("button", { name: "Write a key" }).click();
  await page.getByLabel("Key", { exact: true }).fill("..");
  await page.keyboard.press("Enter");
  await waitForText(page, "A browser cannot send the names “.” and “..”.");
});

test("the More menu closes after a choice", async () => {
  const { page } = await openLoneAgent("", { viewport: { width: 390, height: 844 } });
  await page.getByRole("button", { name: "More" }).click();
  await page.getByRole("link", { name: "Trace" }).click();
  await waitForHeadline(page, /^Write a key/);
  assert.equal(await page.locator("#more").isVisible(), false);
});

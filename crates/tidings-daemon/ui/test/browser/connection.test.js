/** Tests signing in, and what the page says when it loses its agent for one reason or another. */

import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { after, afterEach, before, test } from "node:test";

import {
  accessibilityViolations,
  cleanUpAll,
  closeAllPages,
  createTokenFile,
  launchBrowser,
  openScreen,
  startAgent,
  waitForHeadline,
  waitForText,
} from "../harness.js";

/** @import { Page } from "playwright-core" */

const TOKEN = "0123456789abcdef0123456789abcdef";
const NEW_TOKEN = "fedcba9876543210fedcba9876543210";
const READ_TOKEN = "read-only-read-only-read-only";

/** @type {import("playwright-core").Browser} */
let chromium;
before(async () => {
  chromium = await launchBrowser();
});
afterEach(() => closeAllPages(chromium));
after(cleanUpAll);

async function startGuardedAgent() {
  const tokenFile = await createTokenFile(TOKEN);
  const args = ["--api-token-file", tokenFile, "--api-read-token-file", await createTokenFile(READ_TOKEN)];
  const agent = await startAgent("guarded", { args });
  const replaceToken = async () => {
    await writeFile(tokenFile, NEW_TOKEN);
    agent.signal("SIGHUP");
  };
  return { ...agent, replaceToken };
}

/** @type {(page: Page, token: string) => Promise<void>} */
async function enterToken(page, token) {
  await page.getByLabel("Token", { exact: true }).fill(token);
  await page.keyboard.press("Enter");
}

test("a token in curly quotes is asked for again, and invisible padding is ignored", async () => {
  const page = await openScreen(chromium, (await startGuardedAgent()).pageUrl);
  await enterToken(page, `“${TOKEN}”`);
  await waitForHeadline(page, /^This is not an API token\./);
  await enterToken(page, ` ${TOKEN}\u200b`);
  await waitForHeadline(page, /^This cluster has only one node/);
  // An earlier release may have stored such a token.
  await page.evaluate(`sessionStorage.setItem("tidings token", "“${TOKEN}”")`);
  await page.reload();
  await waitForHeadline(page, "This agent requires an API token.");
});

test("a prompt that the user did not cause leaves the keyboard alone", async () => {
  const agent = await startGuardedAgent();
  const page = await openScreen(chromium, agent.pageUrl, "keys");
  await enterToken(page, TOKEN);
  await page.getByRole("button", { name: "Write a key" }).click();
  await page.getByLabel("Key", { exact: true }).fill("motd");
  const value = page.getByRole("textbox", { name: "Value" });
  await value.fill("first half");
  await agent.replaceToken();
  await page.getByRole("dialog").waitFor();
  await page.keyboard.type(", second half");
  assert.equal(await value.inputValue(), "first half, second half");
  await enterToken(page, NEW_TOKEN);
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await page.getByRole("cell", { name: "first half, second half" }).waitFor();
});

test("a removed token is not reported as a dead agent, and its prompt can be cancelled", async () => {
  const agent = await startGuardedAgent();
  const page = await openScreen(chromium, agent.pageUrl);
  await enterToken(page, TOKEN);
  await waitForHeadline(page, /^This cluster has only one node/);
  await page.evaluate(`window.titles = [];
    new MutationObserver(() => titles.push(document.title)).observe(document.head, { childList: true, subtree: true })`);
  await agent.replaceToken();
  await page.getByRole("dialog").waitFor();
  assert.equal(await page.title(), "token needed, tidings");
  assert.doesNotMatch(await page.evaluate("titles.join()"), /no response/);
  await waitForHeadline(page, "This page needs an API token for guarded.");
  assert.deepEqual(await accessibilityViolations(page), []);
  await page.getByRole("button", { name: "Cancel" }).click();
  await page.getByRole("link", { name: "Keys" }).click();
  await waitForHeadline(page, /^0 keys/);
  assert.equal(await page.getByRole("dialog").count(), 0);
  await page.getByRole("button", { name: "Enter a token" }).click();
  await page.getByRole("dialog").waitFor();
  await page.keyboard.type(`${NEW_TOKEN}\n`);
  await waitForText(page, /^seen by/);
});

test("a subscription resumes with the new token", async () => {
  const agent = await startGuardedAgent();
  const page = await openScreen(chromium, agent.pageUrl, "messages/news");
  await enterToken(page, TOKEN);
  await waitForText(page, /^No messages in the last minute/);
  await agent.replaceToken();
  await enterToken(page, NEW_TOKEN);
  await page.getByRole("textbox", { name: "Message" }).fill("still here");
  await page.getByRole("button", { name: "Publish" }).click();
  await page.getByRole("cell", { name: "still here" }).waitFor();
});

test("a read-only token survives a mistyped token for a write", async () => {
  const page = await openScreen(chromium, (await startGuardedAgent()).pageUrl, "keys");
  await enterToken(page, READ_TOKEN);
  await page.getByRole("button", { name: "Write a key" }).click();
  await page.getByLabel("Key", { exact: true }).fill("k");
  const write = page.getByRole("button", { name: "Write", exact: true });
  await write.click();
  await waitForText(page, "This API token can only read. Enter one that can write.");
  await page.keyboard.type("a-typing-error-surely\n");
  await waitForText(page, "The agent rejected this API token.");
  await page.keyboard.press("Escape");
  await waitForText(page, /^Nothing was changed/);
  assert.equal(await page.evaluate(`sessionStorage.getItem("tidings token")`), READ_TOKEN);
  await write.click();
  await enterToken(page, TOKEN);
  await waitForHeadline(page, /^1 key on/);
});

test("a tab that waits for a token does not hold up another tab", async () => {
  const agent = await startGuardedAgent();
  const context = await chromium.newContext();
  const [waitingTab, tab] = [await context.newPage(), await context.newPage()];
  await waitingTab.goto(agent.pageUrl);
  await waitForHeadline(waitingTab, "This agent requires an API token.");
  await tab.goto(agent.pageUrl);
  await enterToken(tab, TOKEN);
  await waitForHeadline(tab, /^This cluster has only one node/);
  await enterToken(waitingTab, READ_TOKEN);
  await waitForHeadline(waitingTab, /^This cluster has only one node/);
});

test("an agent that refuses the event stream is quoted, not reported as dead", async () => {
  const page = await openScreen(chromium, (await startAgent("busy")).pageUrl);
  const json = { type: "urn:tidings:problem:busy", detail: "too many streams are open", fix: "close some" };
  await page.route(/v1\/events/, (route) => route.fulfill({ status: 503, json }));
  await page.reload();
  await waitForHeadline(page, "The agent refused this page's request.");
  await waitForText(page, "Too many streams are open. Close some.");
  await page.unrouteAll();
  await waitForHeadline(page, /^This cluster has only one node/);
});

test("the time of the last update is that of the last contact, not of the last event", async () => {
  const agent = await startAgent("quiet");
  const page = await openScreen(chromium, agent.pageUrl);
  await waitForHeadline(page, /^This cluster has only one node/);
  await page.clock.setFixedTime(Date.now() + 40_000);
  // The second request shows that the page has handled the response to the first.
  await page.waitForRequest(/v1\/status/);
  await page.waitForRequest(/v1\/status/);
  await agent.kill();
  assert.match(await page.getByText(/^This page was last updated/).innerText(), /, 0\.0 s ago,/);
});

test("an agent that restarts without its peers does not confirm the old state", async () => {
  const seed = await startAgent("seed");
  const agent = await startAgent("ann", { seed });
  const page = await openScreen(chromium, agent.pageUrl);
  await waitForHeadline(page, /nodes are live/);
  await Promise.all([seed.kill(), agent.kill()]);
  startAgent("ann", { seed, api: agent.api }).catch(() => {});
  await waitForHeadline(page, /^ann has restarted, and has not found its cluster yet\./);
});

test("a message at an agent that is cut off is not a plain success", async () => {
  const seed = await startAgent("seed");
  const agent = await startAgent("ann", { seed });
  const page = await openScreen(chromium, agent.pageUrl, "messages/news");
  seed.signal("SIGSTOP");
  await page.waitForResponse(async (response) => response.url().endsWith("v1/status") && (await response.json()).cut_off);
  await page.getByRole("button", { name: "Publish" }).click();
  await waitForText(page, "but this agent is cut off");
});

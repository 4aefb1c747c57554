/** Tests the shared keys on the Keys screen, against the mock agent. */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { cleanUpAll, closeAllPages, launchBrowser, openScreen, servePage, waitForHeadline, waitForText } from "../harness.js";
import { createMockAgent } from "../mock-agent.js";

/** @type {import("playwright-core").Browser} */
let chromium;
before(async () => {
  chromium = await launchBrowser();
});
afterEach(() => closeAllPages(chromium));
after(cleanUpAll);

/**
 * Opens the Keys screen of a mock agent that has `sharedKeys`.
 * @param {import("../mock-shared-keys.js").MockSharedKeys | null} sharedKeys
 */
async function openSharedKeys(sharedKeys, { width = 1_440, ready = true, writable = true } = {}) {
  const { shared, handleRequest } = createMockAgent({ nodes: 3, sharedKeys });
  Object.assign(shared.status, { ready, writable });
  const page = await openScreen(chromium, await servePage(handleRequest), "keys", { viewport: { width, height: 900 } });
  const section = page.getByRole("region", { name: "Shared keys" });
  const button = (/** @type {string} */ name) => section.getByRole("button", { name, exact: true });
  return { shared, page, section, button };
}

test("a shared key can be written with a token, and an unconfirmed delete shows its warning", async () => {
  const { shared, page, section, button } = await openSharedKeys({});
  const key = "a/<b>?#%ü";
  shared.behaviour.token = "secret";
  await waitForText(page, "0 shared keys.");
  await button("Write a shared key").click();
  await section.getByLabel("Key", { exact: true }).fill(key);
  await section.getByLabel("Value").fill("<i>text</i>");
  await button("Write").click();
  await page.getByLabel("Token", { exact: true }).fill("secret");
  await page.keyboard.press("Enter");
  await section.getByRole("link", { name: "a/" }).click();
  await button(key).click();
  assert.equal(await section.locator("pre").textContent(), "<i>text</i>");
  shared.behaviour.confirms = false;
  await button("Delete…").click();
  await button("Delete").click();
  await waitForText(page, "0 shared keys under “a/”.");
  await waitForText(page, "No other node has confirmed the write.");
});

test("an edit survives refreshes and errors, and keeps the key's flags", async () => {
  const { shared, page, section, button } = await openSharedKeys({ color: { value: "green", flags: 42 } });
  await button("color").click();
  await button("Edit").click();
  await section.getByRole("textbox", { name: "Value" }).fill("bl");
  shared.set("color", { value: "crimson", flags: 42 });
  await waitForText(page, "crimson");
  shared.status.ready = false;
  await section.getByRole("alert").waitFor();
  await waitForText(page, "This list may be stale");
  assert.equal(await button("color").count(), 1);
  await page.keyboard.type("ue");
  await button("Write").click();
  await section.locator("form").getByRole("alert").waitFor();
  shared.status.ready = true;
  await button("Write").click();
  await button("Overwrite").click();
  await section.getByRole("cell", { name: "blue" }).waitFor();
  await section.getByText("may be stale").waitFor({ state: "detached" });
  assert.equal(shared.keys.get("color")?.flags, 42);
});

test("keys that are not known yet never look like an empty list", async () => {
  const { shared, page, section } = await openSharedKeys({}, { ready: false });
  await waitForText(page, "Start a holder.");
  assert.match(await section.innerText(), /not known yet/);
  shared.status.ready = true;
  await waitForText(page, "0 shared keys.");
  Object.assign(shared.status, { ready: false, waiting_for: ["db-1"] });
  await waitForText(page, "waiting for db-1");
  assert.doesNotMatch(await section.innerText(), /0 shared keys/);
});

test("a final line break is visible in the table and in the details", async () => {
  const { page, section, button } = await openSharedKeys({ flag: { value: "on\n" } });
  await section.getByRole("cell", { name: "on\\n", exact: true }).waitFor();
  await button("flag").click();
  await waitForText(page, "This value ends with a line break.");
  assert.equal(await section.locator("pre").textContent(), "on\n");
});

test("a binary value can be deleted but not edited", async () => {
  const { button } = await openSharedKeys({ binary: { value_base64: "/wA=" } });
  await button("binary").click();
  await button("Delete…").waitFor();
  assert.equal(await button("Edit").count(), 0);
});

test("a store that was never written is explained, and does not replace known keys", async () => {
  const { shared, page, section, button } = await openSharedKeys({});
  await waitForText(page, "normal in a new cluster");
  assert.equal(await section.locator(".warn").count(), 0);
  shared.set("color", { value: "green" });
  await waitForText(page, "1 shared key.");
  shared.behaviour.unusableMap = "the saved map is damaged";
  shared.lose();
  await waitForText(page, "1 last known shared key.");
  await waitForText(page, "The saved map is damaged.");
  shared.behaviour.hint = "api-1 owns a key of that name";
  await button("color").click();
  assert.equal(await section.locator("pre").textContent(), "green");
  await button("Delete…").click();
  await button("Delete").click();
  await waitForText(page, "Nothing was deleted, because the agent has never seen “color”.");
  await waitForText(page, "api-1 owns a key of that name.");
  shared.set("size", { value: "9" });
  await button("size").waitFor();
  assert.doesNotMatch(await section.innerText(), /last known|lost|green/);
});

test("a change during the token prompt is not overwritten", async () => {
  const { shared, page, button } = await openSharedKeys({ color: { value: "green" } });
  shared.behaviour.token = "secret";
  await button("color").click();
  await button("Edit").click();
  await button("Write").click();
  await page.getByLabel("Token", { exact: true }).fill("secret");
  shared.set("color", { value: "red" });
  await page.keyboard.press("Enter");
  await button("Overwrite").waitFor();
  assert.equal(shared.keys.get("color")?.value, "red");
});

test("the search count includes shared keys", async () => {
  const { page } = await openSharedKeys({ "flags/a": { value: "1" }, "flags/b": { value: "1" }, other: { value: "1" } });
  await page.getByRole("searchbox").fill("flags/");
  await waitForHeadline(page, /^2 of 33 keys/);
});

test("a read-only agent offers no editing, and an agent without shared keys has no section", async () => {
  const { section, button } = await openSharedKeys({ color: { value: "green" } }, { writable: false });
  await button("color").click();
  await section.locator("pre").waitFor();
  assert.equal(await section.getByRole("button", { name: /Write a|Edit|Delete/ }).count(), 0);
  const { page } = await openSharedKeys(null);
  await page.waitForResponse(/v1\/status/);
  await page.waitForResponse(/v1\/status/);
  assert.doesNotMatch(await page.getByRole("main").innerText(), /shared/i);
});

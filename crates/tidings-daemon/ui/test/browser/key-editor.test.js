/** Tests the form for owned and shared keys, against a real agent. */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import {
  accessibilityViolations,
  cleanUpAll,
  closeAllPages,
  launchBrowser,
  openScreen,
  startAgent,
  waitForText,
} from "../harness.js";

const OWNED = "/v1/kv/api-1";
const SHARED = "/v1/shared";

/** @type {import("playwright-core").Browser} */
let chromium;
before(async () => {
  chromium = await launchBrowser();
});
afterEach(() => closeAllPages(chromium));
after(cleanUpAll);

/**
 * Opens the Keys screen of a new agent. The returned helpers access the keys below `prefix`.
 * @param {string} prefix
 */
async function openKeys(prefix) {
  const agent = await startAgent("api-1");
  const page = await openScreen(chromium, agent.pageUrl, "keys?sort=key");
  await waitForText(page, "0 shared keys.");
  const url = (/** @type {string} */ key) => `http://${agent.api}${prefix}/${key}`;
  const click = (/** @type {string} */ name) => page.getByRole("button", { name, exact: true }).click();
  const field = page.getByRole("textbox", { name: "Value" });
  return {
    page,
    url,
    click,
    field,
    put: (/** @type {string} */ key, /** @type {string} */ value) => agent.request("PUT", `${prefix}/${key}`, value),
    get: async (/** @type {string} */ key) => (await fetch(url(key))).json(),
    async edit(/** @type {string} */ key) {
      await page.getByRole("button", { name: key, exact: true }).click();
      await page.locator("tr.open", { hasText: key }).waitFor();
      await click("Edit");
      await field.waitFor();
    },
    async write(label = "Write") {
      await click(label);
      await field.waitFor({ state: "detached" });
    },
  };
}

test("an edit far down the table keeps the whole value and the latest lifetime", async () => {
  const { page, put, get, edit, write } = await openKeys(OWNED);
  const value = "v".repeat(2_000);
  for (let i = 0; i < 65; i++) await put(`k${i}`, "1");
  await put("long?ttl=2h&ephemeral=true", value);
  await waitForText(page, "66 keys");
  await page.evaluate("scrollTo(0, document.body.scrollHeight)");
  await edit("long");
  await put("long?ttl=1h&ephemeral=true", value);
  await page.getByRole("textbox", { name: "Value" }).press("Control+End");
  await page.keyboard.type("!");
  const { ttl_ms: ttlBefore } = await get("long");
  const request = page.waitForRequest((request) => request.method() === "PUT");
  await write();
  const stored = await get("long");
  assert.equal(stored.value.length, 2_001);
  assert.equal(stored.ephemeral, true);
  const sentTtl = Number(/ttl=(\d+)ms/.exec((await request).url())?.[1]);
  assert.ok(stored.ttl_ms > 3_500_000 && sentTtl <= ttlBefore, `sent ${sentTtl} ms, stored ${stored.ttl_ms} ms`);
});

test("a write between the check and the save is a conflict, and a lifetime can be removed", async () => {
  const { page, put, get, edit, click, write } = await openKeys(OWNED);
  await put("color?ttl=1h&ephemeral=true", "green");
  await edit("color");
  await page.getByLabel(/Time to live/).fill("");
  await page.getByRole("checkbox").uncheck();
  await page.route(/color\?/, (route) => put("color?ttl=1h&ephemeral=true", "red").then(() => route.continue()), { times: 1 });
  await click("Write");
  assert.equal(await page.getByLabel("Current value").textContent(), "red");
  await write("Overwrite");
  const { value, ttl_ms: ttl, ephemeral } = await get("color");
  assert.deepEqual([value, ttl, ephemeral], ["green", undefined, undefined]);
});

test("an edit keeps all 64 bits of the flags", async () => {
  const { url, put, edit, field, write } = await openKeys(SHARED);
  await put("color?flags=18446744073709551615", '{"flags":7}');
  await edit("color");
  await field.fill("blue");
  await write();
  assert.match(await (await fetch(url("color"))).text(), /"blue".*"flags":18446744073709551615\b/);
});

for (const [kind, prefix, newKeyLabel] of [
  ["owned", OWNED, "Write a key"],
  ["shared", SHARED, "Write a shared key"],
]) {
  test(`${kind}: a file is edited in a tall monospace field, and keeps its other bytes`, async () => {
    const { page, put, get, edit, field, write } = await openKeys(prefix);
    const text = "a: 1\r\nb: \0\nc: 😀\r".repeat(20);
    await put("file", `\ufeff${text}`);
    await edit("file");
    const style = await field.evaluate((node) => ({ height: node.clientHeight, font: getComputedStyle(node).fontFamily }));
    await field.press("Control+Home");
    await page.keyboard.type("top\n");
    await field.press("Control+End");
    await page.keyboard.type("end");
    await write();
    assert.equal((await get("file")).value, `\ufefftop\r\n${text}end`);
    assert.ok(style.height > 300 && style.font.includes("monospace"), JSON.stringify(style));
  });

  test(`${kind}: each change or deletion stops the write, and the draft survives`, async () => {
    const { page, url, put, get, edit, field, click, write } = await openKeys(prefix);
    await put("color", "green");
    await put("size", "9");
    await edit("color");
    await field.fill("blue");
    await put("color", "red");
    await click("Write");
    assert.equal(await page.getByLabel("Current value").textContent(), "red");
    assert.equal((await get("color")).value, "red");
    assert.deepEqual(await accessibilityViolations(page), []);
    await edit("size");
    await waitForText(page, "Write or cancel the open form first.");
    assert.equal(await page.evaluate(() => dispatchEvent(new Event("beforeunload", { cancelable: true }))), false);
    await fetch(url("color"), { method: "DELETE" });
    await click("Overwrite");
    await write("Create again");
    assert.equal((await get("color")).value, "blue");
  });

  test(`${kind}: a value that has become binary is not opened`, async () => {
    const { page, put, field, click } = await openKeys(prefix);
    await put("color", "green");
    await click("color");
    await page.route(/\/color$/, (route) => route.fulfill({ json: { value_base64: "/wA=" } }));
    await click("Edit");
    await waitForText(page, "its value is now binary");
    assert.equal(await field.count(), 0);
  });

  test(`${kind}: spaces around a name are visible, and are removed only from a new name`, async () => {
    const { page, put, get, edit, field, click, write } = await openKeys(prefix);
    await put("color", "green");
    await put("%20color%20", "red");
    await edit("␣color␣");
    await field.fill("pink");
    await write();
    await click(newKeyLabel);
    await page.getByLabel("Key", { exact: true }).fill(" color ");
    await field.fill("blue");
    await click("Write");
    await waitForText(page, "This key already exists");
    await write("Overwrite");
    assert.deepEqual([(await get("color")).value, (await get("%20color%20")).value], ["blue", "pink"]);
  });

  test(`${kind}: a hint is shown as part of a success`, async () => {
    const { page, click, write } = await openKeys(prefix);
    await page.route(/\/color\?/, (route) => route.fulfill({ json: { hint: "another key has this name" } }));
    await click(newKeyLabel);
    await page.getByLabel("Key", { exact: true }).fill("color");
    await write();
    const outcome = page.getByRole("status").filter({ hasText: "Wrote" });
    assert.deepEqual(await outcome.locator("p:not(:has(svg))").allTextContents(), [
      "Wrote “color”.",
      "Another key has this name.",
    ]);
  });
}

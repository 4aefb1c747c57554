/** Services, their checks, and the buttons that destroy something. */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { browser, closeAll, cluster, endAll, headline, open as openAt, pageOf, sees, start } from "../harness.js";
import { invent } from "../mock-agent.js";
import { SCENES } from "../scenarios.js";

/** @typedef {import("playwright-core").Page} Page */

/** @type {import("playwright-core").Browser} */
let chromium;
before(async () => {
  chromium = await browser();
});
afterEach(() => closeAll(chromium));
after(endAll);

/** How far the button that destroys something has to be from the one that only asks, in pixels. */
const FAR = 80;

/** How far two boxes are apart. @param {Page} page @param {string} a @param {string} b the names of their buttons */
async function distance(page, a, b) {
  const [one, other] = await Promise.all([a, b].map((name) => page.getByRole("button", { name }).boundingBox()));
  assert.ok(one && other);
  const gap = (/** @type {"x" | "y"} */ side, /** @type {"width" | "height"} */ size) =>
    Math.max(0, one[side] - other[side] - other[size], other[side] - one[side] - one[size]);
  return Math.hypot(gap("x", "width"), gap("y", "height"));
}

test("services are listed by health, with why they are not live", async () => {
  const plan = { ...SCENES.zone, unchecked: ["vault"], maintenance: ["auth api-1"] };
  const page = await openAt(chromium, await pageOf(invent(plan).answer), "services");
  await headline(page, "search has no live instance. 4 other services have lost some.");
  const names = page.locator("#services .name");
  assert.equal(await names.first().textContent(), "search");
  await page.getByRole("row", { name: /^search 0 of 4 live 4 nodes unreachable eu-1c/ }).waitFor();
  await page.getByRole("row", { name: /^vault 3 instances no check/ }).waitFor();
  await page.getByRole("row", { name: /^auth 3 of 4 live 1 in maintenance/ }).waitFor();
  await page.getByRole("button", { name: "Not all live 6" }).click();
  await page.getByRole("searchbox").fill("cache-9");
  await page.getByRole("link", { name: "search", exact: true }).waitFor({ state: "detached" });
  assert.deepEqual(await names.allTextContents(), ["cache"]);
  await page.getByRole("link", { name: "cache", exact: true }).click();
  await headline(page, "16 of 24 instances of cache are live.");
});

test("the instance that fails is open, with all that its check printed", async () => {
  const page = await openAt(chromium, await pageOf(invent(SCENES.service).answer), "services/pay");
  await headline(page, "1 of 3 instances of pay fails.");
  await page.locator("pre", { hasText: "db: too many connections (100 of 100)" }).waitFor();
  await sees(page, "Every 5 s. 204 failures in a row.");
  assert.equal(await page.locator("pre").count(), 1);
  assert.equal(await page.getByRole("button", { name: "Deregister…" }).count(), 0, "it is another node's");
  await page.getByRole("button", { name: "api-5" }).click();
  await page.locator("pre", { hasText: "200 OK" }).waitFor();
});

test("an instance goes into maintenance, and is deregistered after a question", async () => {
  const lone = await start("lone");
  for (const id of ["1", "2"]) await lone.ask("PUT", `/v1/services/web/${id}`, '{"port": 80}');
  const page = await openAt(chromium, lone.page, "services/web");
  await headline(page, /^(Both instances of web|web has 2 instances)/);
  await page.getByRole("button", { name: "lone 1" }).click();
  await page.getByRole("button", { name: "Use maintenance" }).click();
  await headline(page, "1 of 2 instances of web is live, the rest in maintenance.");
  await page.getByRole("button", { name: "End maintenance" }).click();
  await headline(page, /^(Both instances of web|web has 2 instances)/);
  await page.getByRole("button", { name: "Deregister…" }).click();
  await sees(page, /^All nodes forget 1 of 2 instances at once\. It comes back if its program registers again\./);
  await page.getByRole("button", { name: "Deregister", exact: true }).click();
  await headline(page, /lone|1 instance/);
});

test("what destroys something is never under the pointer, and a held key or a double click only asks", async () => {
  const lone = await start("lone");
  await lone.ask("PUT", "/v1/services/web/1", '{"port": 80}');
  await lone.ask("PUT", "/v1/kv/@self/color", "green");
  for (const width of [1_280, 390]) {
    for (const [screen, row, name, does] of [
      ["services/web", "lone", "Deregister…", "Deregister"],
      ["keys", "color", "Delete…", "Delete"],
    ]) {
      const page = await openAt(chromium, lone.page, screen, { viewport: { width, height: 800 } });
      await page.locator("table").getByRole("button", { name: row, exact: true }).click();
      const ask = page.getByRole("button", { name });
      const box = (await ask.boundingBox()) ?? assert.fail();
      for (const x of [4, box.width - 5]) {
        await ask.dblclick({ position: { x, y: box.height / 2 } });
        const keep = page.getByRole("button", { name: "Keep it" });
        const at = (await keep.boundingBox()) ?? assert.fail();
        assert.ok(
          at.x <= box.x + x && at.x + at.width >= box.x + x && at.y <= box.y + 2 && at.y + at.height >= box.y + box.height - 2,
          `${screen} at ${width}: the pointer is on it`,
        );
        assert.ok((await distance(page, "Keep it", does)) >= FAR, `${screen} at ${width}: the other one is far`);
        await keep.click();
        await keep.waitFor({ state: "detached" });
      }
      await ask.focus();
      // Held keys come again and again.
      for (let i = 0; i < 20; i++) await page.keyboard.down("Enter");
      await page.keyboard.up("Enter");
      await page.waitForFunction(() => document.activeElement?.textContent === "Keep it");
      await page.keyboard.press("Escape");
      await page.waitForFunction((name) => document.activeElement?.textContent === name, name);
      await page.close();
    }
  }
  const left = await (await fetch(`http://${lone.api}/v1/kv`)).json();
  assert.deepEqual(
    left[0].entries.map((/** @type {{key: string}} */ one) => one.key),
    ["color", "service/web/1"],
  );
});

test("what destroys something can be reached by keyboard alone", async () => {
  const lone = await start("lone");
  await lone.ask("PUT", "/v1/kv/@self/color", "green");
  const page = await openAt(chromium, lone.page, "keys");
  await page.getByRole("button", { name: "color" }).focus();
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: "Delete…" }).focus();
  await page.keyboard.press("Enter");
  const does = page.getByRole("button", { name: "Delete", exact: true });
  await does.waitFor();
  await page.keyboard.press("Tab");
  await page.keyboard.press("Tab");
  assert.equal(await page.evaluate("document.activeElement.textContent"), "Delete");
  await page.keyboard.press("Enter");
  await headline(page, "0 keys");
});

test("a node that is gone is removed, and a live one can't be", async () => {
  const [first, second] = await cluster(2);
  await second.ask("PUT", "/v1/kv/@self/color", "green");
  await second.ask("PUT", "/v1/services/db/1", '{"port": 80}');
  const page = await openAt(chromium, first.page, "nodes/api-2");
  await headline(page, "api-2 is live.");
  assert.equal(await page.getByRole("button", { name: /Remove/ }).count(), 0);
  await second.kill();
  await headline(page, "api-2 is unreachable.");
  await page.getByRole("button", { name: "Gone for good? Remove it…" }).click();
  await sees(page, /^All nodes forget it, with its 1 key and 1 service\./);
  assert.ok((await distance(page, "Keep it", "Remove")) >= FAR);
  await page.getByRole("button", { name: "Remove", exact: true }).click();
  await headline(page, "There is no node api-2.");
});

test("without its agent, a screen says from when it is, and nothing can be destroyed", async () => {
  const lone = await start("lone");
  await lone.ask("PUT", "/v1/kv/@self/color", "green");
  const page = await openAt(chromium, lone.page, "keys");
  await page.getByRole("button", { name: "color" }).click();
  await page.getByRole("button", { name: "Delete…" }).click();
  await lone.kill();
  await sees(page, /No answer from lone\. What you see is from \d\d:/);
  assert.ok(await page.getByRole("button", { name: "Delete", exact: true }).isDisabled());
  await page.getByRole("button", { name: "Keep it" }).click();
  assert.ok(await page.getByRole("button", { name: "Delete…" }).isDisabled());
});

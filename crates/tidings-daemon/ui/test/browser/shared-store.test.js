/** Tests browsing, searching and tracing a large store of shared keys, against real agents. */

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

const KEY_COUNT = 100_000;

/** @type {import("playwright-core").Browser} */
let chromium;
/** @type {Awaited<ReturnType<typeof startAgent>>} */
let agent;

before(async () => {
  chromium = await launchBrowser();
  agent = await startAgent("ann");
  const keys = Array.from({ length: KEY_COUNT }, (_, i) => ({
    key: `app/${i % 2 ? "odd" : "even"}/${String(i).padStart(5, "0")}`,
    value: i === 77_777 ? "A <b>Needle</b>" : "v".repeat(500),
  }));
  await agent.request("POST", "/v1/shared", JSON.stringify({ keys }));
});
afterEach(() => closeAllPages(chromium));
after(cleanUpAll);

for (const width of [1_440, 390])
  test(`a large store is browsed and searched without downloading it, at a width of ${width}`, async (t) => {
    const startedAt = performance.now();
    const page = await openScreen(chromium, agent.pageUrl, "keys", { viewport: { width, height: 900 } });
    const section = page.getByRole("region", { name: "Shared keys" });
    await waitForText(page, "100,000 shared keys.");
    t.diagnostic(`the first folder appeared after ${Math.round(performance.now() - startedAt)} ms`);
    await section.getByRole("link", { name: "app/" }).click();
    await section.getByRole("row", { name: "app/odd/ 50,000 keys" }).getByRole("link").click();
    await section.getByRole("button", { name: "app/odd/00001" }).waitFor();
    await section.getByRole("button", { name: "Next page" }).click();
    await section.getByRole("button", { name: "app/odd/01001" }).waitFor();
    assert.deepEqual(await accessibilityViolations(page), []);
    assert.equal(await page.evaluate("document.documentElement.scrollWidth"), width);

    await page.getByRole("searchbox").fill("needle 777");
    await waitForText(page, "1 of 100,000 shared keys.");
    await section.getByRole("button", { name: "app/odd/77777" }).click();
    assert.equal(await section.locator("pre").textContent(), "A <b>Needle</b>");
    await page.getByRole("searchbox").fill("");
    await section.getByRole("link", { name: "All keys" }).click();
    await waitForText(page, "100,000 shared keys.");
    const sizes = await page.evaluate("performance.getEntriesByType('resource').map((entry) => entry.decodedBodySize)");
    assert.ok(Math.max(...sizes) < 500_000, String(sizes));
  });

test("the Overview lists shared writes and deletions, with an import as one change", async () => {
  const page = await openScreen(chromium, agent.pageUrl);
  await agent.request("PUT", "/v1/shared/color", "green");
  await waitForText(page, "“color”");
  await agent.request("DELETE", "/v1/shared/color", "");
  await waitForText(page, "deleted");
  assert.deepEqual(await page.locator(".recent-changes dd").allTextContents(), [
    "ann deleted the shared key “color”",
    "ann wrote the shared key “color”",
    "ann wrote 100,000 shared keys under “app/”",
  ]);
});

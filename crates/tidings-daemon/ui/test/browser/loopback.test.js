/** The page of an agent that gossips on loopback only. */

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { browser, endAll, faults, headline, open, sees, start } from "../harness.js";

after(endAll);

test("an agent started on loopback says that other machines cannot join, until it has a local cluster", async () => {
  const [chromium, first] = await Promise.all([browser(), start("api-1")]);
  const page = await open(chromium, first.page);
  const notice = /^Listening on loopback only .*other machines cannot join\. .*--listen /;
  await sees(page, notice);
  await sees(page, "Start a second one on this machine:");
  assert.deepEqual(await faults(page), []);
  await start("api-2", { seed: first });
  await headline(page, /^Both nodes/);
  assert.equal(await page.getByText(notice).count(), 0);
});

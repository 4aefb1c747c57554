/** Tests the page of an agent that gossips on loopback only. */

import assert from "node:assert/strict";
import { after, test } from "node:test";

import {
  accessibilityViolations,
  cleanUpAll,
  launchBrowser,
  openScreen,
  startAgent,
  waitForHeadline,
  waitForText,
} from "../harness.js";

after(cleanUpAll);

test("an agent started on loopback says that other machines cannot join, until it has a local cluster", async () => {
  const [chromium, firstAgent] = await Promise.all([launchBrowser(), startAgent("api-1")]);
  const page = await openScreen(chromium, firstAgent.pageUrl);
  const notice = /loopback.*--listen /;
  await waitForText(page, notice);
  await waitForText(page, "To add a second node, run this command on this machine:");
  assert.deepEqual(await accessibilityViolations(page), []);
  await startAgent("api-2", { seed: firstAgent });
  await waitForHeadline(page, /^Both nodes/);
  assert.equal(await page.getByText(notice).count(), 0);
});

test("the last node of a cluster shows the command for a second one before its recent changes", async () => {
  const [chromium, firstAgent] = await Promise.all([launchBrowser(), startAgent("api-1")]);
  const secondAgent = await startAgent("api-2", { seed: firstAgent });
  const page = await openScreen(chromium, firstAgent.pageUrl);
  await waitForHeadline(page, /^Both nodes/);
  await fetch(new URL("/v1/leave", secondAgent.pageUrl), { method: "POST" });
  await waitForText(page, "To add a second node");
  await page.locator(".note ~ .recent-changes").waitFor();
  await fetch(new URL("/v1/kv/@self/color", firstAgent.pageUrl), { method: "PUT", body: "green" });
  await waitForText(page, "on this node");
});

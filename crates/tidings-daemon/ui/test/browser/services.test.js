/** Tests the service screens, and the confirmation of destructive actions. */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import {
  cleanUpAll,
  closeAllPages,
  launchBrowser,
  openScreen,
  servePage,
  startAgent,
  startCluster,
  waitForHeadline,
  waitForText,
} from "../harness.js";
import { createMockAgent } from "../mock-agent.js";
import { SCENARIOS } from "../scenarios.js";

/** @import { Page } from "playwright-core" */

/** @type {import("playwright-core").Browser} */
let chromium;
before(async () => {
  chromium = await launchBrowser();
});
afterEach(() => closeAllPages(chromium));
after(cleanUpAll);

/** The button that confirms a destructive action must be at least this far from the button that opened the confirmation. */
const MIN_BUTTON_DISTANCE_PX = 80;

/**
 * Returns the distance in pixels between the two buttons named `a` and `b`.
 * @param {Page} page
 * @param {string} a
 * @param {string} b
 */
async function buttonDistance(page, a, b) {
  const [box, otherBox] = await Promise.all([a, b].map((name) => page.getByRole("button", { name }).boundingBox()));
  assert.ok(box && otherBox);
  const gap = (/** @type {"x" | "y"} */ axis, /** @type {"width" | "height"} */ size) =>
    Math.max(0, box[axis] - otherBox[axis] - otherBox[size], otherBox[axis] - box[axis] - box[size]);
  return Math.hypot(gap("x", "width"), gap("y", "height"));
}

test("services are sorted by health, with the reasons why instances are not live", async () => {
  const scenario = { ...SCENARIOS.zone, unchecked: ["vault"], maintenance: ["auth api-1"] };
  const page = await openScreen(chromium, await servePage(createMockAgent(scenario).handleRequest), "services");
  await waitForHeadline(page, "Service “search” has no live instance. 4 other services are only partly live.");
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
  await waitForHeadline(page, "16 of 24 instances of “cache” are live.");
});

test("a failing instance starts expanded and shows the full output of its check", async () => {
  const page = await openScreen(chromium, await servePage(createMockAgent(SCENARIOS.service).handleRequest), "services/pay");
  await waitForHeadline(page, "1 of 3 instances of “pay” is failing.");
  await page.locator("pre", { hasText: "db: too many connections (100 of 100)" }).waitFor();
  await waitForText(page, "Checked every 5 s. 204 failures in a row.");
  const lastChecks = page.getByRole("group", { name: "Last check" });
  assert.equal(await lastChecks.count(), 2, "the failing instance and the agent's own instance");
  assert.equal(await page.getByRole("button", { name: "Deregister…" }).count(), 1, "only for the agent's own instance");
  await page.getByRole("button", { name: "api-5" }).click();
  await lastChecks.filter({ hasText: "200 OK" }).nth(1).waitFor();
});

test("an instance can be put into maintenance, and is deregistered after confirmation", async () => {
  const soloAgent = await startAgent("lone");
  for (const id of ["1", "2"]) await soloAgent.request("PUT", `/v1/services/web/${id}`, '{"port": 80}');
  const page = await openScreen(chromium, soloAgent.pageUrl, "services/web");
  await waitForHeadline(page, /^(Both instances of “web”|Service “web” has 2 instances)/);
  await page.getByRole("button", { name: "Start maintenance" }).first().click();
  await waitForHeadline(page, "1 of 2 instances of “web” is live. The rest are in maintenance.");
  await page.getByRole("button", { name: "End maintenance" }).click();
  await waitForHeadline(page, /^(Both instances of “web”|Service “web” has 2 instances)/);
  await page.getByRole("button", { name: "Deregister…" }).first().click();
  await waitForText(page, /^1 of 2 instances will be removed immediately\. Its program can register it again\./);
  await page.getByRole("button", { name: "Deregister", exact: true }).click();
  await waitForHeadline(page, /lone|1 instance/);
});

test("the confirm button never appears under the pointer, and a held key or a double click destroys nothing", async () => {
  const soloAgent = await startAgent("lone");
  await soloAgent.request("PUT", "/v1/services/web/1", '{"port": 80}');
  await soloAgent.request("PUT", "/v1/kv/@self/color", "green");
  for (const width of [1_280, 390]) {
    for (const [screen, rowName, name, confirmLabel] of [
      ["services/web", "lone", "Deregister…", "Deregister"],
      ["keys", "color", "Delete…", "Delete"],
    ]) {
      const page = await openScreen(chromium, soloAgent.pageUrl, screen, { viewport: { width, height: 800 } });
      // The agent's own instance is expanded from the start, but a key is not.
      if (screen === "keys") await page.locator("table").getByRole("button", { name: rowName, exact: true }).click();
      const openButton = page.getByRole("button", { name });
      const box = (await openButton.boundingBox()) ?? assert.fail();
      for (const x of [4, box.width - 5]) {
        await openButton.dblclick({ position: { x, y: box.height / 2 } });
        const keepButton = page.getByRole("button", { name: "Cancel" });
        const keepBox = (await keepButton.boundingBox()) ?? assert.fail();
        assert.ok(
          keepBox.x <= box.x + x &&
            keepBox.x + keepBox.width >= box.x + x &&
            keepBox.y <= box.y + 2 &&
            keepBox.y + keepBox.height >= box.y + box.height - 2,
          `${screen} at ${width}: the pointer is on it`,
        );
        assert.ok(
          (await buttonDistance(page, "Cancel", confirmLabel)) >= MIN_BUTTON_DISTANCE_PX,
          `${screen} at ${width}: the other one is far`,
        );
        await keepButton.click();
        await keepButton.waitFor({ state: "detached" });
      }
      await openButton.focus();
      // A held key repeats.
      for (let i = 0; i < 20; i++) await page.keyboard.down("Enter");
      await page.keyboard.up("Enter");
      await page.waitForFunction(() => document.activeElement?.textContent === "Cancel");
      await page.keyboard.press("Escape");
      await page.waitForFunction((name) => document.activeElement?.textContent === name, name);
      await page.close();
    }
  }
  const remainingKeys = await (await fetch(`http://${soloAgent.api}/v1/kv`)).json();
  assert.deepEqual(
    remainingKeys[0].entries.map((/** @type {{key: string}} */ entry) => entry.key),
    ["color", "service/web/1"],
  );
});

test("a destructive action can be confirmed with the keyboard alone", async () => {
  const soloAgent = await startAgent("lone");
  await soloAgent.request("PUT", "/v1/kv/@self/color", "green");
  const page = await openScreen(chromium, soloAgent.pageUrl, "keys");
  await page.getByRole("button", { name: "color" }).focus();
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: "Delete…" }).focus();
  await page.keyboard.press("Enter");
  const confirmButton = page.getByRole("button", { name: "Delete", exact: true });
  await confirmButton.waitFor();
  await page.keyboard.press("Tab");
  await page.keyboard.press("Tab");
  assert.equal(await page.evaluate("document.activeElement.textContent"), "Delete");
  await page.keyboard.press("Enter");
  await waitForHeadline(page, "0 keys");
});

test("an unreachable node can be removed, but a live one cannot", async () => {
  const [firstAgent, secondAgent] = await startCluster(2);
  await secondAgent.request("PUT", "/v1/kv/@self/color", "green");
  await secondAgent.request("PUT", "/v1/services/db/1", '{"port": 80}');
  const page = await openScreen(chromium, firstAgent.pageUrl, "nodes/api-2");
  await waitForHeadline(page, "api-2 is live.");
  assert.equal(await page.getByRole("button", { name: /Remove/ }).count(), 0);
  await secondAgent.kill();
  await waitForHeadline(page, "api-2 is unreachable.");
  await page.getByRole("button", { name: "Remove this node…" }).click();
  await waitForText(page, /^The cluster will forget this node and its 1 key and 1 service\./);
  assert.ok((await buttonDistance(page, "Cancel", "Remove")) >= MIN_BUTTON_DISTANCE_PX);
  await page.getByRole("button", { name: "Remove", exact: true }).click();
  await waitForHeadline(page, "There is no node named “api-2”.");
});

test("while the agent is down, the screen shows the age of its data and disables destructive buttons", async () => {
  const soloAgent = await startAgent("lone");
  await soloAgent.request("PUT", "/v1/kv/@self/color", "green");
  const page = await openScreen(chromium, soloAgent.pageUrl, "keys");
  await page.getByRole("button", { name: "color" }).click();
  await page.getByRole("button", { name: "Delete…" }).click();
  await soloAgent.kill();
  await waitForText(page, /No response from lone\. This page was last updated at \d\d:/);
  assert.ok(await page.getByRole("button", { name: "Delete", exact: true }).isDisabled());
  await page.getByRole("button", { name: "Cancel" }).click();
  assert.ok(await page.getByRole("button", { name: "Delete…" }).isDisabled());
});

test("an instance on another machine comes with the command that starts its maintenance", async () => {
  const page = await openScreen(chromium, await servePage(createMockAgent(SCENARIOS.service).handleRequest), "services/pay");
  const command = page.getByRole("group", { name: "Maintenance command" });
  await command.filter({ hasText: /^ssh 10\.[\d.]+ 'tidings service maintenance pay on --id \S+ --api \S+'$/ }).waitFor();
  assert.match(
    (await page.getByRole("link", { name: "Open the page of api-6" }).getAttribute("href")) ?? "",
    /#\/services\/pay$/,
  );
});

test("the timeline column is titled with the period that it shows", async () => {
  const page = await openScreen(chromium, (await startAgent("young")).pageUrl, "nodes");
  await page.getByRole("columnheader", { name: "Last minute" }).waitFor();
});

test("the instances of a departed node do not count, but a service without any other is named", async () => {
  const agents = await startCluster(3);
  for (const agent of agents) await agent.request("PUT", "/v1/services/web/80", '{"address": ":80"}');
  await agents[1].request("PUT", "/v1/services/pay/81", '{"address": ":81"}');
  const page = await openScreen(chromium, agents[0].pageUrl, "services");
  await waitForHeadline(page, "All 4 instances are live.");
  await agents[2].request("POST", "/v1/leave", "");
  await waitForHeadline(page, "All 3 instances are live.");
  await agents[1].request("POST", "/v1/leave", "");
  await waitForHeadline(page, "Service “pay” has no live instance.");
  await page.getByRole("row", { name: /pay 0 instances 1 node departed/ }).waitFor();
});

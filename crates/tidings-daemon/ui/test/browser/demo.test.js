/** Tests the page of `tidings demo`: its narration and its fault injection buttons. */

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { cleanUpAll, launchBrowser, startDemo } from "../harness.js";

/** @type {import("playwright-core").Page} */
let page;
/** @type {Awaited<ReturnType<typeof startDemo>>} */
let demo;

/**
 * Returns the response of `/v1/demo` from the middle of the demo's narration. If the machine was too busy to poll in time,
 * returns the response from after the narration.
 * @returns {Promise<import("../../page/demo.js").DemoState>}
 */
async function captureNarration() {
  for (;;) {
    const demoState = await (await fetch(new URL("/v1/demo", demo.pageUrl))).json();
    if (demoState.steps.length || demoState.over) return { ...demoState, over: false };
    await setTimeout(20);
  }
}

before(async () => {
  page = await (await launchBrowser()).newPage();
  page.setDefaultTimeout(40_000);
  page.on("pageerror", (error) => assert.fail(error));
  demo = await startDemo();
});
after(cleanUpAll);

const clickButton = (/** @type {string | RegExp} */ name) => page.getByRole("button", { name }).click();
const waitForHeadline = (/** @type {string | RegExp} */ name) => page.getByRole("heading", { level: 1, name }).waitFor();
const waitForText = (/** @type {string | RegExp} */ text) => page.getByText(text).first().waitFor();

test("the page shows the same narration as the terminal", async () => {
  // The narration does not wait for a slow browser, so the page is served one fixed state until it has shown it.
  const narration = await captureNarration();
  await page.route("**/v1/demo", (route) => route.fulfill({ json: narration }));
  await page.goto(demo.pageUrl);
  await waitForText(narration.said);
  for (const { said: stepText } of narration.steps.slice(-1)) await waitForText(stepText);
  await waitForText("This is a demo, and tells its story.");
  assert.equal(await page.getByRole("button", { name: "Kill a node" }).count(), 0);
  assert.ok(demo.output().includes(narration.said), narration.said);
  await page.unroute("**/v1/demo");
  await page.getByRole("button", { name: "Kill a node" }).waitFor();
});

test("a killed node becomes unreachable and can be started again", async () => {
  await clickButton("Kill a node");
  await waitForHeadline(/^node-5 is unreachable/);
  await clickButton("Start node-5");
  await waitForHeadline("All 5 nodes are live.");
  assert.match(demo.output(), /node-5 is killed/);
});

test("a partition shows up as unreachable nodes and can be healed", async () => {
  await clickButton("Cut in two");
  await waitForHeadline("3 of 5 nodes are unreachable.");
  await page.locator(".exchanges .unanswered").first().waitFor({ state: "attached" });
  await page.getByRole("navigation").getByRole("link", { name: "Overview" }).click();
  await waitForHeadline("3 of 5 nodes are unreachable. 2 of 5 nodes are still live.");
  await waitForText(/^node-3, node-4 and node-5/);
  await waitForText(/perhaps it is this side that is cut off/);
  assert.deepEqual(await page.locator(".circle text.problem").allTextContents(), ["node-3", "node-4", "node-5"]);
  await page.getByRole("navigation").getByRole("link", { name: "Lag" }).click();
  await waitForText("The 2 nodes that answered agree on who is live.");
  await page.getByRole("navigation").getByRole("link", { name: "Nodes" }).click();
  await clickButton("Heal all");
  await waitForHeadline("All 5 nodes are live.");
  await page.getByRole("navigation").getByRole("link", { name: "Overview" }).click();
  await waitForHeadline("All 5 nodes agree.");
  await waitForText(/^Recovered (just now|\d+ s ago)\. \d nodes were unreachable for /);
});

test("a node can be paused and resumed from its own screen", async () => {
  // The other nodes were unreachable earlier, and recently recovered nodes get more time before they are convicted.
  await page.goto(`${demo.pageUrl.split("#")[0]}#/nodes/node-2`);
  await clickButton("Pause");
  await waitForHeadline(/^node-2 is unreachable/);
  await clickButton("Resume");
  await waitForHeadline(/^node-2 is live/);
});

test("the demo buttons write a key, slow a node down and drop datagrams", async () => {
  await page.goto(demo.pageUrl);
  await clickButton("Write a key");
  await waitForText(/^node-5 sets color = /);
  await clickButton("Slow");
  await waitForText("node-5 is slow.");
  await clickButton("Lose a quarter");
  await waitForText(/25 % of datagrams are lost/);
  await clickButton("Heal all");
  await page.getByRole("button", { name: "Heal all" }).waitFor({ state: "detached" });
});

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
  await waitForText("The demo's walkthrough is running.");
  assert.equal(await page.getByRole("button", { name: "Kill a node" }).count(), 0);
  assert.ok(demo.output().includes(narration.said), narration.said);
  await page.unroute("**/v1/demo");
  await page.getByRole("button", { name: "Kill a node" }).waitFor();
});

test("the buttons are visible on a laptop without scrolling", async () => {
  await page.setViewportSize({ width: 1_280, height: 800 });
  const box = await page.getByRole("button", { name: "Write a key" }).boundingBox();
  assert.ok(box && box.y + box.height <= 800, JSON.stringify(box));
});

test("a killed node becomes unreachable and can be started again", async () => {
  await clickButton("Kill a node");
  await waitForHeadline(/^node-5 is unreachable/);
  await clickButton("Restart node-5");
  await waitForHeadline("All 5 nodes are live.");
  assert.match(demo.output(), /node-5 is killed/);
});

test("a partition shows up as unreachable nodes and can be healed", async () => {
  await clickButton("Split the network");
  await waitForHeadline("3 of 5 nodes are unreachable.");
  await page.locator(".exchanges .unanswered").first().waitFor({ state: "attached" });
  await page.getByRole("navigation").getByRole("link", { name: "Overview" }).click();
  await waitForHeadline("3 of 5 nodes are unreachable. 2 of 5 nodes are still live.");
  await waitForText(/^node-3, node-4 and node-5/);
  await waitForText(/this agent may be on the isolated side of a network partition/);
  assert.deepEqual(await page.locator(".circle text.problem").allTextContents(), ["node-3", "node-4", "node-5"]);
  await page.getByRole("navigation").getByRole("link", { name: "Lag" }).click();
  await waitForText("The 2 nodes that replied agree on which nodes are live.");
  await page.getByRole("navigation").getByRole("link", { name: "Nodes" }).click();
  await clickButton("Undo all faults");
  await waitForHeadline("All 5 nodes are live.");
  await page.getByRole("navigation").getByRole("link", { name: "Overview" }).click();
  await waitForHeadline("All 5 nodes are in sync.");
  await waitForText(/^Recovered (just now|\d+ s ago)\. \d nodes were unreachable for /);
});

test("a node can be paused and resumed from its own screen", async () => {
  // The other nodes were unreachable earlier, and recently recovered nodes get more time before they are convicted.
  await page.goto(`${demo.pageUrl.split("#")[0]}#/nodes/node-2`);
  await clickButton("Pause this node");
  await waitForHeadline(/^node-2 is unreachable/);
  await clickButton("Resume this node");
  await waitForHeadline(/^node-2 is live/);
});

test("the demo buttons write a key, slow a node down and drop datagrams", async () => {
  await page.goto(demo.pageUrl);
  // The buttons move when the headline changes, and a click at that moment would miss.
  await waitForHeadline("All 5 nodes are live.");
  await clickButton("Write a key");
  await waitForText(/^node-5 sets color = /);
  await clickButton("Slow down a node");
  await waitForText("node-5 is slowed down.");
  await clickButton("Drop 25% of datagrams");
  await waitForText(/25% of datagrams are being dropped/);
  await clickButton("Undo all faults");
  await page.getByRole("button", { name: "Undo all faults" }).waitFor({ state: "detached" });
});

test("the button that fails an instance sends its action, and the page lists the fault", async () => {
  const demoState = await (await fetch(new URL("/v1/demo", demo.pageUrl))).json();
  await page.route("**/v1/demo", (route) => {
    if (route.request().postDataJSON()?.act === "fail") demoState.failing = ["node-5"];
    return route.fulfill({ json: demoState });
  });
  await clickButton("Fail an instance");
  await waitForText("The demo's service is failing on node-5.");
  await page.unroute("**/v1/demo");
});

/** Tests what the page says during and after an outage of real agents in two zones. */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { cleanUpAll, closeAllPages, launchBrowser, openScreen, startAgent, waitForHeadline, waitForText } from "../harness.js";

/** @import { Agent } from "../harness.js" */

/** @type {import("playwright-core").Browser} */
let chromium;
/** @type {Agent} */
let firstAgent;
/**
 * These agents run in the second zone.
 * @type {Agent[]}
 */
let remoteAgents;

const startRemoteZone = () =>
  Promise.all(["api-3", "api-4"].map((name) => startAgent(name, { seed: firstAgent, args: ["--zone", "eu-1b"] })));

before(async () => {
  [chromium, firstAgent] = await Promise.all([launchBrowser(), startAgent("api-1", { args: ["--zone", "eu-1a"] })]);
  [remoteAgents] = await Promise.all([startRemoteZone(), startAgent("api-2", { seed: firstAgent })]);
});
afterEach(() => closeAllPages(chromium));
after(cleanUpAll);

test("a small table of nodes shows their zones, also on a phone", async () => {
  for (const width of [1_440, 390]) {
    const page = await openScreen(chromium, firstAgent.pageUrl, "nodes", { viewport: { width, height: 900 } });
    for (const name of [/api-1.* eu-1a /, /api-3 eu-1b /, /api-4 eu-1b /]) await page.getByRole("row", { name }).waitFor();
    await page.getByRole("columnheader", { name: "Zone" }).waitFor();
    assert.equal(await page.evaluate("document.documentElement.scrollWidth"), width);
  }
});

test("a cluster without zones has no column for them", async () => {
  const page = await openScreen(chromium, (await startAgent("solo")).pageUrl, "nodes");
  await page.getByRole("row", { name: /^solo/ }).waitFor();
  assert.equal(await page.getByRole("columnheader", { name: "Zone" }).count(), 0);
});

test("the Lag screen reports agreement only among nodes that answered, and the Overview reports the recovery", async () => {
  const [overviewPage, lagPage] = await Promise.all([
    openScreen(chromium, firstAgent.pageUrl),
    openScreen(chromium, firstAgent.pageUrl, "lag"),
  ]);
  await waitForText(lagPage, "All 4 nodes agree on which nodes are live.");
  await Promise.all(remoteAgents.map((agent) => agent.kill()));
  await waitForHeadline(overviewPage, /^All nodes in eu-1b are unreachable\./);
  await waitForText(lagPage, "The 2 nodes that replied agree on which nodes are live.");
  remoteAgents = await startRemoteZone();
  await waitForText(overviewPage, /^Recovered (just now|\d+ s ago)\. \d nodes were unreachable for (up to )?[\d.]+ s\./);
});

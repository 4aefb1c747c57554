/**
 * Tests the Nodes screen, the screen of a single node, and the Lag screen. The tests use mock clusters, in sizes and states that
 * one machine cannot produce.
 */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { cleanUpAll, closeAllPages, launchBrowser, openScreen, servePage, waitForHeadline, waitForText } from "../harness.js";
import { createMockAgent } from "../mock-agent.js";
import { SCENARIOS } from "../scenarios.js";

/** @type {import("playwright-core").Browser} */
let chromium;
before(async () => {
  chromium = await launchBrowser();
});
afterEach(() => closeAllPages(chromium));
after(cleanUpAll);

/**
 * @param {import("../mock-agent.js").Scenario} scenario
 * @param {string} [screen]
 * @param {import("playwright-core").BrowserContextOptions} [options]
 */
const openScenario = async (scenario, screen = "nodes", options) =>
  openScreen(chromium, await servePage(createMockAgent(scenario).handleRequest), screen, options);

/**
 * Returns the node names in a table, from top to bottom.
 * @param {import("playwright-core").Page} page
 * @param {string} [tableId]
 */
const rowNames = (page, tableId = "nodes") => page.locator(`#${tableId} tbody .name`).allTextContents();

/**
 * Returns the fragment of the page's URL, including the "#".
 * @param {import("playwright-core").Page} page
 */
const urlFragment = (page) => new URL(page.url()).hash;

test("a small cluster is shown as one table that can be sorted by its columns", async () => {
  const page = await openScenario(SCENARIOS.suspected);
  await waitForHeadline(page, "api-3 is suspected. The other 2 nodes are live.");
  await waitForText(
    page,
    /^Last contact \d+ s ago\. Since then, api-1 and api-2 have probed the node \d+ times without a reply\.$/,
  );
  assert.deepEqual(await rowNames(page), ["api-1", "api-2", "api-3"]);
  assert.equal(await page.getByRole("searchbox").count(), 0);
  await page.getByRole("button", { name: "State" }).click();
  await page.locator("th[aria-sort=ascending]", { hasText: "State" }).waitFor();
  assert.deepEqual(await rowNames(page), ["api-3", "api-1", "api-2"]);
  await page.getByRole("button", { name: "Name" }).click();
  await page.getByRole("button", { name: "Name" }).click();
  await page.locator("th[aria-sort=descending]").waitFor();
  assert.deepEqual(await rowNames(page), ["api-3", "api-2", "api-1"]);
  assert.equal(urlFragment(page), "#/nodes?sort=-name");
});

test("long names and zones do not make the cells of a small table overlap", async () => {
  const nodes = ["payments-frontend-000001", "payments-frontend-000002"];
  const scenario = {
    nodes,
    zones: { "northamerica-northeast1-a": nodes },
    unreachable: [nodes[1]],
    services: { payments: nodes, web: nodes },
  };
  const page = await openScenario(scenario, "nodes", { viewport: { width: 1_300, height: 800 } });
  await page.getByRole("row", { name: /northamerica-northeast1-a unreachable .*payments, web/ }).waitFor();
  const overflowing = await page
    .locator("#nodes td.nowrap")
    .evaluateAll((cells) => cells.filter((cell) => cell.scrollWidth > cell.clientWidth).map((cell) => cell.textContent));
  assert.deepEqual(overflowing, []);
});

test("zones with problems start expanded, and filters are stored in the URL", async () => {
  const page = await openScenario(SCENARIOS.zone);
  await waitForHeadline(page, "20 of 60 nodes are unreachable. That is every node in eu-1c.");
  assert.equal((await rowNames(page)).length, 21);
  await page.getByRole("button", { name: "eu-1c", exact: true }).click();
  await page.getByRole("link", { name: "cache-9" }).waitFor({ state: "detached" });
  await page.getByRole("searchbox").fill("10.0.0.1 cache");
  await page.getByRole("link", { name: "cache-2" }).waitFor({ state: "detached" });
  await page.getByRole("searchbox").fill("search");
  await page.getByRole("button", { name: "Unreachable 20" }).click();
  await page.getByRole("button", { name: "eu-1c", exact: true }).click();
  await page.getByRole("link", { name: "search-9" }).waitFor();
  assert.equal(urlFragment(page), "#/nodes?find=search&state=unreachable");
  await page.reload();
  await page.getByRole("link", { name: "search-9" }).waitFor();
  assert.deepEqual(await rowNames(page), ["search-9", "search-10", "search-11", "search-12"]);
  await page.getByRole("button", { name: "zone", exact: true }).click();
  await page.getByRole("button", { name: "name", exact: true }).waitFor();
  assert.match(urlFragment(page), /by=name/);
  await page.getByRole("searchbox").fill("eu-1c");
  await page.getByRole("link", { name: "web-12" }).waitFor();
  assert.equal((await rowNames(page)).length, 20);
  await page.getByRole("searchbox").fill("no such thing");
  await waitForText(page, "No nodes match your search or filter.");
});

test("a thousand nodes are summarised by zone, and nodes that failed together share a row", async () => {
  const page = await openScenario(SCENARIOS.thousand);
  await waitForHeadline(page, "25 of 999 nodes are unreachable. 24 of them are in fra-2.");
  await page.getByRole("table", { name: "Nodes by zone" }).getByText("59 of 83 live").waitFor();
  assert.deepEqual(await rowNames(page, "not-live"), ["ams-3-53", "nyc-1-18"]);
  await page.getByRole("button", { name: "fra-2-41 to fra-2-64" }).click();
  await page.getByRole("link", { name: "fra-2-64" }).waitFor();
  assert.equal((await rowNames(page, "not-live")).length, 26);
});

test("a table of a thousand rows renders only the visible ones, and the keyboard reaches all of them", async () => {
  const page = await openScenario(SCENARIOS.thousand, "nodes?by=name");
  await page.getByRole("link", { name: "ams-1-1", exact: true }).focus();
  const renderedRowCount = await page.locator("#nodes tbody .name").count();
  assert.ok(renderedRowCount < 80, `${renderedRowCount} rows`);
  const focusedText = () => page.evaluate("document.activeElement.textContent");
  // A row that is not rendered yet is reached by the next key press, as when the key is held down.
  while ((await focusedText()) !== "ams-1-61") await page.keyboard.press("ArrowDown");
  await page.evaluate("scrollTo(0, 1e6)");
  await page.getByRole("link", { name: "nyc-4-83", exact: true }).waitFor();
  await page.getByRole("link", { name: "nyc-4-83", exact: true }).focus();
  await page.keyboard.press("ArrowUp");
  await page.keyboard.press("Enter");
  await waitForHeadline(page, "nyc-4-82 is live.");
});

test("rows are not re-sorted while the mouse is over the table", async () => {
  const mockAgent = createMockAgent({ ...SCENARIOS.well, nodes: Array.from({ length: 14 }, (_, i) => `api-${i + 1}`) });
  const page = await openScreen(chromium, await servePage(mockAgent.handleRequest), "nodes?sort=contact&by=name");
  await page.getByRole("link", { name: "api-5", exact: true }).hover();
  const namesBefore = await rowNames(page);
  // The mock returns different last contact times in every response.
  await page.getByRole("button", { name: /^Sort again/ }).waitFor();
  assert.deepEqual(await rowNames(page), namesBefore);
  await page.getByRole("button", { name: /^Sort again/ }).click();
  await page.waitForFunction(
    (namesBefore) => [...document.querySelectorAll("#nodes .name")].map((element) => element.textContent).join() !== namesBefore,
    namesBefore.join(),
  );
});

test("the circle shows the exchanges of the agent", async () => {
  const page = await openScenario({ ...SCENARIOS.well, unreachable: ["api-3"] });
  await page.getByRole("button", { name: "Show exchanges" }).click();
  await page.locator(".exchanges path.unanswered").first().waitFor({ state: "attached" });
  await page.getByRole("link", { name: "api-3", exact: true }).hover();
  await page.locator(".exchanges path:not(.unanswered)").first().waitFor({ state: "detached" });
  await page.getByRole("button", { name: "Show writes" }).click();
  await page.locator(".ring").first().waitFor({ state: "attached" });
});

test("the screen of an unreachable node shows who agrees, what failed with it, and what removing it deletes", async () => {
  const page = await openScenario(SCENARIOS.crash, "nodes/api-6");
  await waitForHeadline(page, "api-6 is unreachable.");
  await waitForText(page, /^In this state since \S+ \(11 min.*\. All 4 live nodes see the same state\.$/);
  await waitForText(page, /since the last contact: 7 from api-1, 6 from api-2/);
  await page.getByRole("definition").getByRole("link", { name: "api-5" }).waitFor();
  await page.getByRole("row", { name: /^pay .*node unreachable passing 1 of 3 live/ }).waitFor();
  await page.getByRole("button", { name: "Remove this node…" }).click();
  await waitForText(
    page,
    /^The cluster will forget this node and its .*2 services\. If the node is still running, it will rejoin\./,
  );
  await page.goto(`${page.url().split("#")[0]}#/nodes/api-1`);
  await waitForHeadline(page, "api-1 is live.");
  assert.equal(await page.getByText("Remove this node…").count(), 0);
});

test("the Lag screen lists nodes that are behind, and does not count silent nodes as agreeing", async () => {
  const page = await openScenario({ ...SCENARIOS.behind, unreachable: ["api-6"] }, "lag");
  await waitForHeadline(page, "api-4 is 214 writes behind. 5 nodes are in sync, 1 could not be queried.");
  await page.getByRole("row", { name: /api-4 214 writes api-2 \(198\), api-1 \(12\) and api-7 \(4\)/ }).waitFor();
  await page.getByRole("row", { name: /api-6 unknown unreachable since/ }).waitFor();
  const largePage = await openScenario({ nodes: 100, behind: { "cache-4": { "web-2": 3 } } }, "lag");
  await waitForHeadline(largePage, "cache-4 is 3 writes behind. 99 nodes are in sync.");
  await largePage
    .locator("title", { hasText: "cache-4 has not yet received 3 writes from web-2" })
    .waitFor({ state: "attached" });
});

/** The tables of nodes, and what can be done with one: in sizes and states that no machine shows. */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { browser, closeAll, endAll, headline, open as openAt, pageOf, sees } from "../harness.js";
import { invent } from "../mock-agent.js";
import { SCENES } from "../scenarios.js";

/** @type {import("playwright-core").Browser} */
let chromium;
before(async () => {
  chromium = await browser();
});
afterEach(() => closeAll(chromium));
after(endAll);

/** @param {import("../mock-agent.js").Plan} plan @param {string} [screen] @param {import("playwright-core").BrowserContextOptions} [options] */
const open = async (plan, screen = "nodes", options) => openAt(chromium, await pageOf(invent(plan).answer), screen, options);

/** The names in a table, from top to bottom. @param {import("playwright-core").Page} page @param {string} [table] */
const names = (page, table = "nodes") => page.locator(`#${table} tbody .name`).allTextContents();

/** Where the page is, behind its "#". @param {import("playwright-core").Page} page */
const place = (page) => new URL(page.url()).hash;

test("a few nodes are one table, which each of its columns sorts", async () => {
  const page = await open(SCENES.suspected);
  await headline(page, "api-3 is suspected. The other 2 nodes are live.");
  await sees(page, /^Last contact \d+ s ago\. Since then, api-1 and api-2 have tried it \d+ times without an answer\.$/);
  assert.deepEqual(await names(page), ["api-1", "api-2", "api-3"]);
  assert.equal(await page.getByRole("searchbox").count(), 0);
  await page.getByRole("button", { name: "State" }).click();
  await page.locator("th[aria-sort=ascending]", { hasText: "State" }).waitFor();
  assert.deepEqual(await names(page), ["api-3", "api-1", "api-2"]);
  await page.getByRole("button", { name: "Name" }).click();
  await page.getByRole("button", { name: "Name" }).click();
  await page.locator("th[aria-sort=descending]").waitFor();
  assert.deepEqual(await names(page), ["api-3", "api-2", "api-1"]);
  assert.equal(place(page), "#/nodes?sort=-name");
});

test("long names and zones do not make the cells of a small table overlap", async () => {
  const nodes = ["payments-frontend-000001", "payments-frontend-000002"];
  const plan = {
    nodes,
    zones: { "northamerica-northeast1-a": nodes },
    lost: [nodes[1]],
    services: { payments: nodes, web: nodes },
  };
  const page = await open(plan, "nodes", { viewport: { width: 1_300, height: 800 } });
  await page.getByRole("row", { name: /northamerica-northeast1-a unreachable .*payments, web/ }).waitFor();
  const overflowing = await page
    .locator("#nodes td.whole")
    .evaluateAll((cells) => cells.filter((cell) => cell.scrollWidth > cell.clientWidth).map((cell) => cell.textContent));
  assert.deepEqual(overflowing, []);
});

test("zones with something wrong are open, and what is chosen stands in the address", async () => {
  const page = await open(SCENES.zone);
  await headline(page, "20 of 60 nodes are unreachable. They are all of eu-1c.");
  assert.equal((await names(page)).length, 21);
  await page.getByRole("button", { name: "eu-1c", exact: true }).click();
  await page.getByRole("link", { name: "cache-9" }).waitFor({ state: "detached" });
  await page.getByRole("searchbox").fill("10.0.0.1 cache");
  await page.getByRole("link", { name: "cache-2" }).waitFor({ state: "detached" });
  await page.getByRole("searchbox").fill("search");
  await page.getByRole("button", { name: "Unreachable 20" }).click();
  await page.getByRole("button", { name: "eu-1c", exact: true }).click();
  await page.getByRole("link", { name: "search-9" }).waitFor();
  assert.equal(place(page), "#/nodes?find=search&state=unreachable");
  await page.reload();
  await page.getByRole("link", { name: "search-9" }).waitFor();
  assert.deepEqual(await names(page), ["search-9", "search-10", "search-11", "search-12"]);
  await page.getByRole("button", { name: "zone", exact: true }).click();
  await page.getByRole("button", { name: "name", exact: true }).waitFor();
  assert.match(place(page), /by=name/);
  await page.getByRole("searchbox").fill("eu-1c");
  await page.getByRole("link", { name: "web-12" }).waitFor();
  assert.equal((await names(page)).length, 20);
  await page.getByRole("searchbox").fill("no such thing");
  await sees(page, "No node has that.");
});

test("a thousand nodes are strokes in their zones, and those that were lost together are one row", async () => {
  const page = await open(SCENES.thousand);
  await headline(page, "25 of 999 nodes are unreachable. 24 of them are in fra-2.");
  await page.getByRole("table", { name: "Nodes by zone" }).getByText("59 of 83 live").waitFor();
  assert.deepEqual(await names(page, "not-live"), ["ams-3-53", "nyc-1-18"]);
  await page.getByRole("button", { name: "fra-2-41 to fra-2-64" }).click();
  await page.getByRole("link", { name: "fra-2-64" }).waitFor();
  assert.equal((await names(page, "not-live")).length, 26);
});

test("of a thousand rows only those on the screen are there, and the keyboard reaches all", async () => {
  const page = await open(SCENES.thousand, "nodes?by=name");
  await page.getByRole("link", { name: "ams-1-1", exact: true }).focus();
  const shown = await page.locator("#nodes tbody .name").count();
  assert.ok(shown < 80, `${shown} rows`);
  const here = () => page.evaluate("document.activeElement.textContent");
  // A row that is not there yet is reached by the next press, as with a key that is held.
  while ((await here()) !== "ams-1-61") await page.keyboard.press("ArrowDown");
  await page.evaluate("scrollTo(0, 1e6)");
  await page.getByRole("link", { name: "nyc-4-83", exact: true }).waitFor();
  await page.getByRole("link", { name: "nyc-4-83", exact: true }).focus();
  await page.keyboard.press("ArrowUp");
  await page.keyboard.press("Enter");
  await headline(page, "nyc-4-82 is live.");
});

test("rows keep their places under the pointer", async () => {
  const invented = invent({ ...SCENES.well, nodes: Array.from({ length: 14 }, (_, i) => `api-${i + 1}`) });
  const page = await openAt(chromium, await pageOf(invented.answer), "nodes?sort=contact&by=name");
  await page.getByRole("link", { name: "api-5", exact: true }).hover();
  const before = await names(page);
  // The last contact of each is another one at the next answer.
  await page.getByRole("button", { name: /^\d+ changed$/ }).waitFor();
  assert.deepEqual(await names(page), before);
  await page.getByRole("button", { name: /^\d+ changed$/ }).click();
  await page.waitForFunction(
    (before) => [...document.querySelectorAll("#nodes .name")].map((one) => one.textContent).join() !== before,
    before.join(),
  );
});

test("the circle shows the exchanges of the agent", async () => {
  const page = await open({ ...SCENES.well, lost: ["api-3"] });
  await page.getByRole("button", { name: "Show exchanges" }).click();
  await page.locator(".exchanges path.lost").first().waitFor({ state: "attached" });
  await page.getByRole("link", { name: "api-3", exact: true }).hover();
  await page.locator(".exchanges path:not(.lost)").first().waitFor({ state: "detached" });
  await page.getByRole("button", { name: "Show writes" }).click();
  await page.locator(".ring").first().waitFor({ state: "attached" });
});

test("one node says who sees it so, what failed with it, and what it takes along", async () => {
  const page = await open(SCENES.crash, "nodes/api-6");
  await headline(page, "api-6 is unreachable.");
  await sees(page, /^Since \S+, for 11 min.*\. All 4 live nodes see it so\.$/);
  await sees(page, /since then: api-1 7, api-2 6/);
  await page.getByRole("definition").getByRole("link", { name: "api-5" }).waitFor();
  await page.getByRole("row", { name: /^pay .*node unreachable passing 1 of 3 live/ }).waitFor();
  await page.getByRole("button", { name: "Gone for good? Remove it…" }).click();
  await sees(page, /^All nodes forget it, with its .*2 services\. If it still runs, it joins again\./);
  await page.goto(`${page.url().split("#")[0]}#/nodes/api-1`);
  await headline(page, "api-1 is live.");
  assert.equal(await page.getByText("Gone for good?").count(), 0);
});

test("who is behind is said, and nodes that could not be asked don't agree", async () => {
  const page = await open({ ...SCENES.behind, lost: ["api-6"] }, "lag");
  await headline(page, "api-4 is 214 writes behind. 5 nodes agree, 1 could not be asked.");
  await page.getByRole("row", { name: /api-4 214 writes api-2 198, api-1 12 and api-7 4/ }).waitFor();
  await page.getByRole("row", { name: /api-6 not known unreachable since/ }).waitFor();
  const large = await open({ nodes: 100, behind: { "cache-4": { "web-2": 3 } } }, "lag");
  await headline(large, "cache-4 is 3 writes behind. 99 nodes agree.");
  await large.locator("title", { hasText: "cache-4 lacks 3 writes of web-2" }).waitFor({ state: "attached" });
});

test("an agent that can't ask the others shows what it knows", async () => {
  const page = await open({ nodes: 5, isOlder: true }, "lag");
  await headline(page, "This agent can't ask who is behind.");
  await page.getByRole("link", { name: "Nodes" }).click();
  await headline(page, "All 5 nodes are live.");
  await page
    .getByRole("cell", { name: /^0\.\d s ago|^\d s ago/ })
    .first()
    .waitFor();
});

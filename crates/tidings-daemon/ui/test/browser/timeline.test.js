/** Tests that the timeline shows each outage on the right row, and as bad as it was. */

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

/** @import { Page } from "playwright-core" */
/** @import { Scenario } from "../mock-agent.js" */

const SECOND = 1_000;
const MINUTE = 60_000;
const NODES = ["api-1", "api-2", "api-3"];

/** @type {import("playwright-core").Browser} */
let chromium;
before(async () => {
  chromium = await launchBrowser();
});
afterEach(() => closeAllPages(chromium));
after(cleanUpAll);

/**
 * Opens a screen of a mock cluster, and waits until the page has the timeline and the services.
 * @param {Scenario} scenario
 */
async function openScenario(scenario, screen = "") {
  const url = await servePage(createMockAgent(scenario).handleRequest);
  const page = await openScreen(chromium, url, screen, { viewport: { width: 1_440, height: 900 } });
  await page.locator(".block").first().waitFor();
  if (scenario.services && !screen) await page.locator(".section-name", { hasText: "Services" }).waitFor();
  return page;
}

/** @type {(page: Page, name: string) => import("playwright-core").Locator} */
const chartRow = (page, name) =>
  page.locator(".timeline .row").filter({ has: page.locator(".row-name").getByText(name, { exact: true }) });

/**
 * Returns the severity and the inner label of each block in a row, from left to right.
 * @type {(page: Page, name: string) => Promise<string[]>}
 */
const blocksOf = (page, name) =>
  chartRow(page, name)
    .locator(".block")
    .evaluateAll((blocks) =>
      blocks
        .sort((a, b) => a.getBoundingClientRect().left - b.getBoundingClientRect().left)
        .map((block) => `${block.classList[1]} ${block.textContent}`.trim()),
    );

/** @type {(service: string, node: string, from: number, to: number) => NonNullable<Scenario["changes"]>} */
const failure = (service, node, from, to) => [
  { ago: from, service, node, id: "1", health: "failing", was: "passing" },
  { ago: to, service, node, id: "1", health: "passing", was: "failing" },
];

/** @type {(node: string, from: number, to: number) => NonNullable<Scenario["changes"]>} */
const outage = (node, from, to) => [
  { ago: from, node, state: "unreachable", was: "live" },
  { ago: to, node, state: "live", was: "unreachable" },
];

test("the outage of a node that has since left is on its own row", async () => {
  const [first, second] = await startCluster(3);
  const page = await openScreen(chromium, first.pageUrl);
  await waitForHeadline(page, /^All 3 nodes/);
  await second.kill();
  await waitForHeadline(page, /^api-2 is unreachable/);
  const restarted = await startAgent("api-2", { seed: first });
  await waitForHeadline(page, /^All 3 nodes/);
  restarted.signal("SIGTERM");
  await waitForHeadline(page, /^Both nodes/);
  await page.locator(".block.alarm").first().waitFor();
  assert.equal(await chartRow(page, "api-3").locator(".block.alarm").count(), 0);
  await chartRow(page, "api-2").locator(".block.alarm").waitFor();
});

test("the outage of a forgotten node stays, and is not drawn on another zone", async () => {
  const changes = [
    { ago: 30 * MINUTE, node: "old-1", state: "unreachable", was: "live" },
    { ago: 10 * MINUTE, node: "old-1", state: "forgotten", was: "unreachable" },
  ];
  const page = await openScenario({ nodes: NODES, changes });
  assert.deepEqual(await blocksOf(page, "old-1"), ["alarm old-1 unreachable"]);
  assert.equal(await page.locator(".block").count(), 1);
});

test("overlapping outages each name their own nodes", async () => {
  const changes = [...outage("api-2", 55 * MINUTE, 20 * MINUTE), ...outage("api-3", 35 * MINUTE, 5 * MINUTE)];
  const page = await openScenario({ nodes: NODES, zones: { a: NODES }, changes });
  assert.deepEqual(await blocksOf(page, "a"), [
    "alarm api-2 unreachable",
    "alarm api-2, api-3 unreachable",
    "alarm api-3 unreachable",
  ]);
});

test("blocks that are too narrow for their own labels are described by the worst of them", async () => {
  const changes = [...outage("api-2", 30 * MINUTE, 16 * MINUTE), ...outage("api-3", 17 * MINUTE, 15 * MINUTE)];
  const page = await openScenario({ nodes: NODES, zones: { a: NODES }, services: { web: NODES }, changes });
  assert.deepEqual(await blocksOf(page, "a"), ["alarm up to 2 unreachable"]);
  assert.deepEqual(await blocksOf(page, "web"), ["warn down to 1 of 3 live"]);
});

test("an outage that began just before the window is drawn", async () => {
  const changes = [...outage("api-2", 60 * MINUTE + SECOND, 30 * MINUTE), ...outage("api-3", 10 * MINUTE, MINUTE)];
  const page = await openScenario({ nodes: NODES, zones: { a: NODES }, changes });
  assert.deepEqual(await blocksOf(page, "a"), ["alarm api-2 unreachable", "alarm api-3 unreachable"]);
});

test("a total outage of seven seconds is red, whatever follows it", async () => {
  const recoveries = { brief: [0, 200, 400], slow: [0, 0, 10 * MINUTE] };
  const changes = Object.entries(recoveries).flatMap(([service, delays]) =>
    NODES.flatMap((node, i) => failure(service, node, 30 * MINUTE - i * 100, 30 * MINUTE - 7 * SECOND - delays[i])),
  );
  const page = await openScenario({ nodes: NODES, services: { brief: NODES, slow: NODES }, changes });
  assert.deepEqual(await blocksOf(page, "brief"), ["alarm"]);
  assert.equal(await chartRow(page, "brief").locator(".side-label").innerText(), "no live instance");
  assert.deepEqual(await blocksOf(page, "slow"), ["alarm", "warn 2 of 3 live"]);
  const isOnTop = await chartRow(page, "slow")
    .locator(".block.alarm")
    .evaluate((block) => {
      block.scrollIntoView();
      const { right, top } = block.getBoundingClientRect();
      return document.elementFromPoint(right - 1, top + 9) === block;
    });
  assert.ok(isOnTop);
});

test("a total outage is red in a row that several services share", async () => {
  const names = ["a", "b", "c", "d", "e", "f"];
  const changes = names.flatMap((name) => failure(name, "api-1", 40 * MINUTE, 20 * MINUTE));
  const services = Object.fromEntries(names.map((name) => [name, name === "f" ? ["api-1"] : NODES]));
  const page = await openScenario({ nodes: NODES, services, changes });
  assert.ok((await blocksOf(page, "3 more")).includes("alarm f: no live instance"));
});

test("a replaced instance's outage stays, and a service's line begins with its first instance", async () => {
  const instance = { service: "pay", id: "1" };
  const changes = [
    { ...instance, ago: 45 * MINUTE, node: "api-2", health: "passing" },
    { ...instance, ago: 40 * MINUTE, node: "api-2", health: "failing", was: "passing" },
    { ...instance, ago: 25 * MINUTE, node: "api-2", health: "deregistered", was: "failing" },
    { ...instance, ago: 10 * MINUTE, node: "api-3", health: "passing" },
  ];
  const page = await openScenario({ nodes: NODES, services: { pay: ["api-3"] }, changes });
  assert.deepEqual(await blocksOf(page, "pay"), ["alarm no live instance", "alarm no instance left"]);
  assert.match((await chartRow(page, "pay").locator(".baseline").getAttribute("style")) ?? "", /left: 2[345][.%]/);
  await waitForText(page, "1 of 1 live");
});

test("a service whose last instance was removed while failing stays red", async () => {
  const [first, second] = await startCluster(2);
  const page = await openScreen(chromium, first.pageUrl);
  await waitForHeadline(page, /^Both nodes/);
  await second.request("PUT", "/v1/services/pay/1", `{"port": 1, "health": "failing"}`);
  await chartRow(page, "pay").locator(".block.alarm").waitFor();
  await second.request("DELETE", "/v1/services/pay/1", "");
  await waitForText(page, /^“pay” has no instance left\. Service “pay” on api-2 was failing for .*, and then was deregistered/);
  assert.equal(await chartRow(page, "pay").locator(".count").innerText(), "gone");
  assert.match((await blocksOf(page, "pay"))[0], /^alarm/);
});

test("a service's outage stays after its only node is removed, even if one node remains", async () => {
  const changes = [
    { ago: 50 * MINUTE, service: "pay", id: "1", node: "old-1", health: "passing" },
    { ago: 40 * MINUTE, node: "old-1", state: "unreachable", was: "live" },
    { ago: 20 * MINUTE, node: "old-1", state: "forgotten", was: "unreachable" },
  ];
  for (const nodes of [NODES, ["api-1"]]) {
    const page = await openScenario({ nodes, services: {}, changes });
    assert.deepEqual(await blocksOf(page, "pay"), ["alarm no live instance", "alarm no instance left"]);
    if (nodes === NODES) await waitForText(page, /^“pay” has no instance left\. old-1 was unreachable/);
  }
});

test("deregistering a healthy service is no outage, and erases no earlier one", async () => {
  const deregistration = { ago: 10 * MINUTE, node: "api-2", id: "1", health: "deregistered", was: "passing" };
  const changes = [
    ...failure("pay", "api-2", 40 * MINUTE, 20 * MINUTE),
    ...["pay", "web"].map((service) => ({ ...deregistration, service })),
  ];
  const page = await openScenario({ nodes: NODES, services: {}, changes });
  assert.deepEqual(await blocksOf(page, "pay"), ["alarm no live instance"]);
  assert.equal(await page.locator(".block").count(), 1);
  await waitForText(page, /^Recovered 20 min/);
});

test("many removed services share a row that keeps their outages", async () => {
  const changes = ["a", "b", "c", "d", "e"].flatMap((service, i) => [
    ...failure(service, "api-2", (58 - 11 * i) * MINUTE, (48 - 11 * i) * MINUTE),
    { ago: MINUTE, service, node: "api-2", id: "1", health: "deregistered", was: "passing" },
  ]);
  const page = await openScenario({ nodes: NODES, services: {}, changes });
  assert.equal(await chartRow(page, "5 services").locator(".block.alarm").count(), 5);
});

test("two instances on one node have a row each", async () => {
  const agent = await startAgent("lone");
  for (const id of [1, 2]) await agent.request("PUT", `/v1/services/web/${id}`, `{"port": ${id}}`);
  await agent.request("PUT", "/v1/services/web/1/maintenance", "on");
  const page = await openScreen(chromium, agent.pageUrl, "nodes/lone");
  await chartRow(page, "web").first().waitFor();
  await page.waitForResponse(/v1\/services/);
  assert.deepEqual(await chartRow(page, "web").locator(".count").allInnerTexts(), ["in maintenance", "no check"]);
});

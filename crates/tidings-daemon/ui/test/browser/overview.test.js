/**
 * Tests the Overview with mock clusters, for what real agents on one machine cannot show: large sizes, zones, lag and partitions.
 */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import {
  accessibilityViolations,
  cleanUpAll,
  closeAllPages,
  launchBrowser,
  openScreen,
  servePage,
  waitForHeadline,
  waitForText,
} from "../harness.js";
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
const openScenario = async (scenario, screen, options) =>
  openScreen(chromium, await servePage(createMockAgent(scenario).handleRequest), screen, options);

/** @typedef {[headline: string, title: string, headline: RegExp]} ExpectedOverview */
/** @type {Record<string, ExpectedOverview>} */
const EXPECTED_OVERVIEWS = {
  well: [
    "All 7 nodes are in sync. All 18 instances are passing.",
    "api-1, tidings",
    /^Recovered 4\d min ago\. Service “web” on api-7 was failing for 42 s\./,
  ],
  crash: ["3 of 7 nodes are unreachable.", "3 unreachable, tidings", /Each service still has a live instance\./],
  one: [
    "api-6 is unreachable. The other 6 are in sync.",
    "1 unreachable, tidings",
    /^api-6 became unreachable at \S+ Last contact/,
  ],
  service: ["Service “pay” on api-6 is failing. 2 instances are still live.", "1 failing, tidings", /^http:\S+ every 5 s$/],
  seed: ["No seed is replying. api-4 has no peers.", "no peers, tidings", /^The seed setting comes from/],
  alone: ["This cluster has only one node.", "api-1, tidings", /^To add a second node/],
  split: [
    "All nodes in rack 2 are unreachable. 5 of 12 nodes are still live.",
    "7 unreachable, tidings",
    /this agent may be on the isolated side of a network partition/,
  ],
  zone: [
    "All nodes in eu-1c are unreachable. Service “search” has no live instance.",
    "20 unreachable, tidings",
    /^20 of 60 nodes became unreachable at/,
  ],
  suspected: ["api-3 is suspected. The other 2 nodes are live.", "1 suspected, tidings", /^Last contact/],
  behind: ["api-4 is 214 writes behind.", "1 behind, tidings", /^api-4 has not yet received 198 writes from api-2/],
  thousand: ["25 of 999 nodes are unreachable.", "25 unreachable, tidings", /24 of the unreachable nodes are in fra-2\./],
};

for (const [name, [headline, title, detail]] of Object.entries(EXPECTED_OVERVIEWS)) {
  test(`the Overview describes the cluster and is accessible: ${name}`, async () => {
    for (const [colorScheme, width] of /** @type {["light" | "dark", number][]} */ ([
      ["light", 1_440],
      ["dark", 390],
    ])) {
      const page = await openScenario(SCENARIOS[name], "", {
        colorScheme,
        viewport: { width, height: 900 },
        reducedMotion: "reduce",
      });
      await waitForHeadline(page, headline);
      await waitForText(page, detail);
      await page.waitForFunction((expectedTitle) => document.title === expectedTitle, title);
      assert.deepEqual(await accessibilityViolations(page), []);
      assert.equal(await page.evaluate("document.documentElement.scrollWidth"), width);
      await page.close();
    }
  });
}

test("a suspected node is not counted as live beside an unreachable one", async () => {
  const page = await openScenario({ ...SCENARIOS.one, suspected: ["api-5"] });
  await waitForHeadline(page, "api-6 is unreachable. 5 of 7 nodes are still live.");
  await page
    .getByRole("link", { name: /zone b/ })
    .getByText("2 of 4 live")
    .waitFor();
  const largePage = await openScenario({ ...SCENARIOS.zone, unreachable: ["api-9"], suspected: ["api-10"] }, "nodes");
  await largePage.getByRole("table", { name: "Nodes by zone" }).getByText("18 of 20 live").waitFor();
});

test("the ticks of the time axis are round local times with exact labels, at every span", async () => {
  const SECOND = 1_000;
  const MINUTE = 60_000;
  const HOUR = 3_600_000;
  const spans = [
    { title: "The last minute", uptime: SECOND, span: MINUTE, step: 10 * SECOND },
    { title: "The last 10 minutes", uptime: 3 * MINUTE, span: 10 * MINUTE, step: 2 * MINUTE },
    { title: "The last hour", uptime: 30 * MINUTE, span: HOUR, step: 10 * MINUTE },
    { title: "The last day", uptime: 48 * HOUR, span: 24 * HOUR, step: 4 * HOUR },
  ];
  for (const { title, uptime, span, step } of spans) {
    // This zone is 5 h 45 min ahead of UTC, so times that are round in UTC are not round here.
    const page = await openScenario({ nodes: 3, uptime }, "?span=day", { timezoneId: "Asia/Kathmandu" });
    await page.getByRole("heading", { name: title }).waitFor();
    await waitForText(page, /^Nothing has failed/);
    const ticks = await page
      .locator(".axis .time")
      .evaluateAll((elements) => elements.map((tick) => ({ label: tick.textContent ?? "", left: parseFloat(tick.style.left) })));
    const labelledTicks = ticks
      .filter(({ label }) => label)
      .map(({ label, left }) => ({ label, left, time: Date.parse(`1970-01-01T${label}Z`) }));
    assert.ok(labelledTicks.length >= 4, title);
    for (const [i, { label, left, time }] of labelledTicks.entries()) {
      assert.equal(time % step, 0, `${title}: ${label}`);
      if (i === 0) continue;
      assert.equal((time - labelledTicks[i - 1].time + 24 * HOUR) % (24 * HOUR), step, `${title}: ${label}`);
      assert.ok(Math.abs(left - labelledTicks[i - 1].left - (100 * step) / span) < 0.02, `${title}: ${label} at ${left}%`);
    }
    await page.close();
  }
});

test("the timeline has a row for each zone and service that links to its screen", async () => {
  const page = await openScenario(SCENARIOS.crash);
  const rows = page.getByRole("region", { name: "The last hour" }).getByRole("link");
  await rows.nth(4).waitFor();
  assert.deepEqual(await rows.locator(".row-name").allTextContents(), ["zone a", "zone b", "pay", "web", "4 more"]);
  assert.deepEqual(await rows.locator(".count").allTextContents(), [
    "2 of 3 live",
    "2 of 4 live",
    "1 of 3 live",
    "3 of 5 live",
    "10 of 10 live",
  ]);
  await page.getByRole("link", { name: "List changes" }).click();
  await waitForText(page, "“web” on api-7 is failing: connection refused");
  await rows.nth(2).click();
  await waitForHeadline(page, /pay/);
});

test("hovering over the timeline shows the changes at that time", async () => {
  const page = await openScenario(SCENARIOS.well);
  const box = (await page.locator(".timeline .mark").first().boundingBox()) ?? assert.fail();
  await page.mouse.move(box.x + 6, box.y + 6);
  await page.locator("footer").getByText("api-7 restarted").waitFor();
  await page.mouse.move(10, 10);
  await page.locator("footer").getByText("Each ring is one write").waitFor();
});

test("a node that is behind is reported on the Overview and on the Lag screen", async () => {
  const page = await openScenario({ nodes: 100, unreachable: ["auth-5"], behind: { "cache-4": { "web-2": 3 } } });
  await waitForHeadline(page, "auth-5 is unreachable. The other 99 are live.");
  await waitForText(page, /cache-4 is 3 writes behind\./);
  await page.getByRole("link", { name: "Lag 1" }).click();
  await waitForHeadline(page, /^cache-4 is 3 writes behind\./);
});

test("an unknown route shows the not-found screen", async () => {
  const page = await openScenario({ nodes: 3 }, "nope");
  await waitForHeadline(page, "Page not found.");
  await page.getByRole("navigation").getByRole("link", { name: "Overview" }).click();
  await waitForHeadline(page, "All 3 nodes are in sync.");
});

test("the theme follows the system until the user chooses one", async () => {
  const page = await openScenario({ nodes: 3 });
  const backgroundColour = () => page.evaluate("getComputedStyle(document.documentElement).backgroundColor");
  const lightColour = await backgroundColour();
  await page.getByRole("button", { name: "api-1" }).click();
  await page.getByRole("link", { name: "web-1" }).waitFor();
  await page.getByRole("button", { name: "dark" }).click();
  await page.waitForFunction(
    (lightColour) => getComputedStyle(document.documentElement).backgroundColor !== lightColour,
    lightColour,
  );
  await page.reload();
  await waitForHeadline(page, "All 3 nodes are in sync.");
  assert.notEqual(await backgroundColour(), lightColour);
});

test("the circle is not redrawn while nothing changes", async () => {
  const page = await openScenario({ nodes: 60 }, "", { reducedMotion: "reduce" });
  await waitForHeadline(page, "All 60 nodes are in sync.");
  await page.waitForTimeout(1_500);
  const mutationCount = await page.evaluate(async () => {
    let mutationCount = 0;
    const observer = new MutationObserver((mutations) => {
      mutationCount += mutations.filter(({ target }) => target.parentElement?.closest(".circle")).length;
    });
    observer.observe(document.body, { subtree: true, childList: true, attributes: true, characterData: true });
    await new Promise((resolve) => setTimeout(resolve, 3_000));
    return mutationCount;
  });
  assert.equal(mutationCount, 0);
});

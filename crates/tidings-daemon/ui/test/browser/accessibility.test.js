/**
 * Checks that all screens other than the Overview are accessible, on a large screen in the light theme and on a phone in the dark
 * theme.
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

/**
 * Returns the scenario with `self` as the node that serves the page.
 * @param {import("../mock-agent.js").Scenario} scenario
 * @param {string} self
 * @returns {import("../mock-agent.js").Scenario}
 */
function withLocalNode(scenario, self) {
  const nodeNames = /** @type {string[]} */ (scenario.nodes);
  return { ...scenario, nodes: [self, ...nodeNames.filter((name) => name !== self)] };
}
const clickButton = (/** @type {string | RegExp} */ name) => (/** @type {Page} */ page) =>
  page.getByRole("main").getByRole("button", { name }).first().click();

/** @type {[name: string, screen: string, scenario: import("../mock-agent.js").Scenario, headline: string | RegExp, interact?: (page: Page) => Promise<unknown>][]} */
const SCREEN_CASES = [
  ["a few nodes", "nodes", SCENARIOS.crash, /^3 of 7 nodes/, clickButton("Show exchanges")],
  ["nodes in zones", "nodes", SCENARIOS.zone, /^20 of 60 nodes/],
  ["a thousand nodes", "nodes", SCENARIOS.thousand, /^25 of 999 nodes/],
  ["a live node", "nodes/api-2", SCENARIOS.well, "api-2 is live."],
  ["a lost node, with the question", "nodes/api-6", SCENARIOS.crash, "api-6 is unreachable.", clickButton(/^Remove this node/)],
  ["no such node", "nodes/none", SCENARIOS.well, "There is no node named “none”."],
  [
    "services",
    "services",
    { ...SCENARIOS.zone, unchecked: ["vault"], maintenance: ["auth api-1"] },
    /^Service “search” has no live instance/,
  ],
  [
    "a service, with the question",
    "services/pay",
    withLocalNode(SCENARIOS.service, "api-6"),
    /^1 of 3 instances of “pay” is failing/,
    clickButton("Deregister…"),
  ],
  [
    "keys, with the form",
    "keys",
    SCENARIOS.well,
    /keys on \d+ nodes$/,
    async (page) => {
      await clickButton("Write a key")(page);
      await page.locator("table .expand-toggle").first().click();
    },
  ],
  ["lag", "lag", { nodes: 60, behind: { "api-2": { "web-1": 300 } } }, /^api-2 is 300 writes behind/],
  ["a trace", "trace", { nodes: 100, unreachable: ["auth-5"] }, /^98 nodes received the write/],
  ["messages", "messages/releases", SCENARIOS.well, "Messages on “releases”"],
];

for (const [name, screen, scenario, headline, interact] of SCREEN_CASES) {
  test(`the screen is accessible and fits the viewport: ${name}`, async () => {
    for (const [colorScheme, width] of /** @type {["light" | "dark", number][]} */ ([
      ["light", 1_440],
      ["dark", 390],
    ])) {
      const page = await openScreen(chromium, await servePage(createMockAgent(scenario).handleRequest), screen, {
        colorScheme,
        viewport: { width, height: 900 },
        reducedMotion: "reduce",
      });
      if (screen === "trace") await clickButton("Write")(page);
      await waitForHeadline(page, headline);
      await interact?.(page);
      assert.deepEqual(await accessibilityViolations(page), []);
      assert.equal(await page.evaluate("document.documentElement.scrollWidth"), width);
      await page.close();
    }
  });
}

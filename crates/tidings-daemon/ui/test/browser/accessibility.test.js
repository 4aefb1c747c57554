/** All screens beside the overview: people can read and use them, on a large screen and on a phone, and in both themes. */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { browser, closeAll, endAll, faults, headline, open, pageOf } from "../harness.js";
import { invent } from "../mock-agent.js";
import { SCENES } from "../scenarios.js";

/** @typedef {import("playwright-core").Page} Page */

/** @type {import("playwright-core").Browser} */
let chromium;
before(async () => {
  chromium = await browser();
});
afterEach(() => closeAll(chromium));
after(endAll);

/** A cluster as one of its nodes sees it. @param {import("../mock-agent.js").Plan} plan @param {string} self @returns {import("../mock-agent.js").Plan} */
function seenBy(plan, self) {
  const all = /** @type {string[]} */ (plan.nodes);
  return { ...plan, nodes: [self, ...all.filter((name) => name !== self)] };
}
const press = (/** @type {string | RegExp} */ name) => (/** @type {Page} */ page) =>
  page.getByRole("main").getByRole("button", { name }).first().click();

/** @type {[name: string, screen: string, plan: import("../mock-agent.js").Plan, said: string | RegExp, then?: (page: Page) => Promise<unknown>][]} */
const ALL = [
  ["a few nodes", "nodes", SCENES.crash, /^3 of 7 nodes/, press("Show exchanges")],
  ["nodes in zones", "nodes", SCENES.zone, /^20 of 60 nodes/],
  ["a thousand nodes", "nodes", SCENES.thousand, /^25 of 999 nodes/],
  ["a live node", "nodes/api-2", SCENES.well, "api-2 is live."],
  ["a lost node, with the question", "nodes/api-6", SCENES.crash, "api-6 is unreachable.", press(/^Gone for good/)],
  ["no such node", "nodes/none", SCENES.well, "There is no node none."],
  ["services", "services", { ...SCENES.zone, unchecked: ["vault"], maintenance: ["auth api-1"] }, /^search has no live instance/],
  [
    "a service, with the question",
    "services/pay",
    seenBy(SCENES.service, "api-6"),
    /^1 of 3 instances of pay fails/,
    press("Deregister…"),
  ],
  [
    "keys, with the form",
    "keys",
    SCENES.well,
    /keys of \d+ nodes$/,
    async (page) => (await press("Write a key")(page), await page.locator("table .opens").first().click()),
  ],
  ["lag", "lag", { nodes: 60, behind: { "api-2": { "web-1": 300 } } }, /^api-2 is 300 writes behind/],
  ["a trace", "trace", { nodes: 100, lost: ["auth-5"] }, /^98 nodes had it/],
  ["messages", "messages/releases", SCENES.well, "Messages on releases"],
];

for (const [name, screen, plan, said, then] of ALL) {
  test(`people can read and use it: ${name}`, async () => {
    for (const [colorScheme, width] of /** @type {["light" | "dark", number][]} */ ([
      ["light", 1_440],
      ["dark", 390],
    ])) {
      const page = await open(chromium, await pageOf(invent(plan).answer), screen, {
        colorScheme,
        viewport: { width, height: 900 },
        reducedMotion: "reduce",
      });
      if (screen === "trace") await press("Write")(page);
      await headline(page, said);
      await then?.(page);
      assert.deepEqual(await faults(page), []);
      assert.equal(await page.evaluate("document.documentElement.scrollWidth"), width);
      await page.close();
    }
  });
}

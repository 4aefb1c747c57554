/** What real agents on one machine don't show: sizes, zones, nodes that are behind, partitions. */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { browser, closeAll, endAll, faults, headline, open as openAt, pageOf, sees } from "../harness.js";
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
const open = async (plan, screen, options) => openAt(chromium, await pageOf(invent(plan).answer), screen, options);

/** @typedef {[headline: string, title: string, said: RegExp]} Said */
/** @type {Record<string, Said>} */
const OVERVIEWS = {
  well: [
    "All 7 nodes agree. All 18 instances pass.",
    "api-1, tidings",
    /^Recovered 4\d min ago\. web on api-7 was failing for 42 s\./,
  ],
  crash: ["3 of 7 nodes are unreachable.", "3 unreachable, tidings", /Each service still has a live instance\./],
  one: ["api-6 is unreachable. The other 6 agree.", "1 unreachable, tidings", /^Since \S+ Last contact/],
  service: ["pay on api-6 is failing. The other 2 serve.", "1 failing, tidings", /^http:\S+ every 5 s$/],
  seed: ["No seed answers. api-4 is alone.", "alone, tidings", /^It comes from/],
  alone: ["One node, and no other yet.", "api-1, tidings", /^Start a second one/],
  split: [
    "All of rack 2 is unreachable. 5 of 12 nodes are still live.",
    "7 unreachable, tidings",
    /perhaps it is this side that is cut off/,
  ],
  zone: ["All of eu-1c is unreachable. search has no live instance.", "20 unreachable, tidings", /^20 of 60 nodes since/],
  suspected: ["api-3 is suspected. The other 2 nodes are live.", "1 suspected, tidings", /^Last contact/],
  behind: ["api-4 is 214 writes behind.", "1 behind, tidings", /^It lacks 198 writes of api-2/],
  thousand: ["25 of 999 nodes are unreachable.", "25 unreachable, tidings", /24 of them are in fra-2\./],
};

for (const [name, [said, title, text]] of Object.entries(OVERVIEWS)) {
  test(`the overview says what is so, and all can read it: ${name}`, async () => {
    for (const [colorScheme, width] of /** @type {["light" | "dark", number][]} */ ([
      ["light", 1_440],
      ["dark", 390],
    ])) {
      const page = await open(SCENES[name], "", { colorScheme, viewport: { width, height: 900 }, reducedMotion: "reduce" });
      await headline(page, said);
      await sees(page, text);
      await page.waitForFunction((wanted) => document.title === wanted, title);
      assert.deepEqual(await faults(page), []);
      assert.equal(await page.evaluate("document.documentElement.scrollWidth"), width);
      await page.close();
    }
  });
}

test("a suspected node is not counted as live beside an unreachable one", async () => {
  const page = await open({ ...SCENES.one, suspected: ["api-5"] });
  await headline(page, "api-6 is unreachable. 5 of 7 nodes are still live.");
  await page
    .getByRole("link", { name: /zone b/ })
    .getByText("2 of 4 live")
    .waitFor();
  const large = await open({ ...SCENES.zone, lost: ["api-9"], suspected: ["api-10"] }, "nodes");
  await large.getByRole("table", { name: "Nodes by zone" }).getByText("18 of 20 live").waitFor();
});

test("the ticks of the time axis are round local times with exact labels, at every span", async () => {
  const [SECOND, MINUTE, HOUR] = [1_000, 60_000, 3_600_000];
  const spans = [
    { title: "The last minute", startedFor: SECOND, span: MINUTE, step: 10 * SECOND },
    { title: "The last 10 minutes", startedFor: 3 * MINUTE, span: 10 * MINUTE, step: 2 * MINUTE },
    { title: "The last hour", startedFor: 30 * MINUTE, span: HOUR, step: 10 * MINUTE },
    { title: "The last day", startedFor: 48 * HOUR, span: 24 * HOUR, step: 4 * HOUR },
  ];
  for (const { title, startedFor, span, step } of spans) {
    // This zone is 5 h 45 min ahead of UTC, so times that are round in UTC are not round here.
    const page = await open({ nodes: 3, startedFor }, "?span=day", { timezoneId: "Asia/Kathmandu" });
    await page.getByRole("heading", { name: title }).waitFor();
    await sees(page, /^Nothing has failed/);
    const ticks = await page
      .locator(".axis .time")
      .evaluateAll((all) => all.map((tick) => ({ label: tick.textContent ?? "", left: parseFloat(tick.style.left) })));
    const labelled = ticks
      .filter(({ label }) => label)
      .map(({ label, left }) => ({ label, left, time: Date.parse(`1970-01-01T${label}Z`) }));
    assert.ok(labelled.length >= 4, title);
    for (const [i, { label, left, time }] of labelled.entries()) {
      assert.equal(time % step, 0, `${title}: ${label}`);
      if (i === 0) continue;
      assert.equal((time - labelled[i - 1].time + 24 * HOUR) % (24 * HOUR), step, `${title}: ${label}`);
      assert.ok(Math.abs(left - labelled[i - 1].left - (100 * step) / span) < 0.02, `${title}: ${label} at ${left}%`);
    }
    await page.close();
  }
});

test("the last hour has a line for each zone and service, which leads there", async () => {
  const page = await open(SCENES.crash);
  const rows = page.getByRole("region", { name: "The last hour" }).getByRole("link");
  await rows.nth(4).waitFor();
  assert.deepEqual(await rows.locator(".what").allTextContents(), ["zone a", "zone b", "pay", "web", "4 more"]);
  assert.deepEqual(await rows.locator(".count").allTextContents(), [
    "2 of 3 live",
    "2 of 4 live",
    "1 of 3 live",
    "3 of 5 live",
    "10 of 10 live",
  ]);
  await page.getByRole("link", { name: "As a list" }).click();
  await sees(page, "web on api-7 fails: connection refused");
  await rows.nth(2).click();
  await headline(page, /pay/);
});

test("pointing at the last hour says what changed then", async () => {
  const page = await open(SCENES.well);
  const box = (await page.locator(".hour .mark").first().boundingBox()) ?? assert.fail();
  await page.mouse.move(box.x + 6, box.y + 6);
  await page.locator("footer").getByText("api-7 restarted").waitFor();
  await page.mouse.move(10, 10);
  await page.locator("footer").getByText("One circle is one write").waitFor();
});

test("who is behind is said, and shown", async () => {
  const page = await open({ nodes: 100, lost: ["auth-5"], behind: { "cache-4": { "web-2": 3 } } });
  await headline(page, "auth-5 is unreachable. The other 99 are live.");
  await sees(page, /cache-4 is 3 writes behind\./);
  await page.getByRole("link", { name: "Lag 1" }).click();
  await headline(page, /^cache-4 is 3 writes behind\./);
});

test("an agent of the first release shows what it knows", async () => {
  const page = await open({ nodes: 5, isOlder: true });
  await headline(page, "All 5 nodes are live.");
  await sees(page, "Since the page was opened");
  assert.equal(await page.getByText(/agree|keep up/).count(), 0);
  await page.getByRole("link", { name: "Lag" }).click();
  await headline(page, "This agent can't ask who is behind.");
});

test("an address that names no screen says so", async () => {
  const page = await open({ nodes: 3 }, "nope");
  await headline(page, "There is no such page.");
  await page.getByRole("navigation").getByRole("link", { name: "Overview" }).click();
  await headline(page, "All 3 nodes agree.");
});

test("the theme is that of the system, until another one is chosen", async () => {
  const page = await open({ nodes: 3 });
  const ground = () => page.evaluate("getComputedStyle(document.documentElement).backgroundColor");
  const light = await ground();
  await page.getByRole("button", { name: "api-1" }).click();
  await page.getByRole("link", { name: "web-1" }).waitFor();
  await page.getByRole("button", { name: "dark" }).click();
  await page.waitForFunction((light) => getComputedStyle(document.documentElement).backgroundColor !== light, light);
  await page.reload();
  await headline(page, "All 3 nodes agree.");
  assert.notEqual(await ground(), light);
});

test("the circle is not drawn anew while nothing changes", async () => {
  const page = await open({ nodes: 60 }, "", { reducedMotion: "reduce" });
  await headline(page, "All 60 nodes agree.");
  await page.waitForTimeout(1_500);
  const changes = await page.evaluate(async () => {
    let changes = 0;
    const seen = new MutationObserver(
      (all) => void (changes += all.filter(({ target }) => target.parentElement?.closest(".circle")).length),
    );
    seen.observe(document.body, { subtree: true, childList: true, attributes: true, characterData: true });
    await new Promise((resolve) => setTimeout(resolve, 3_000));
    return changes;
  });
  assert.equal(changes, 0);
});

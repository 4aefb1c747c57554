/** What the page says during and after an outage of real agents in two zones. */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { browser, closeAll, endAll, headline, open, sees, start } from "../harness.js";

/** @typedef {import("../harness.js").Agent} Agent */

/** @type {import("playwright-core").Browser} */
let chromium;
/** @type {Agent} */
let first;
/** The agents of the second zone. @type {Agent[]} */
let remote;

const startRemote = () => Promise.all(["api-3", "api-4"].map((name) => start(name, { seed: first, args: ["--zone", "eu-1b"] })));

before(async () => {
  [chromium, first] = await Promise.all([browser(), start("api-1", { args: ["--zone", "eu-1a"] })]);
  [remote] = await Promise.all([startRemote(), start("api-2", { seed: first })]);
});
afterEach(() => closeAll(chromium));
after(endAll);

test("a small table of nodes shows their zones, also on a phone", async () => {
  for (const width of [1_440, 390]) {
    const page = await open(chromium, first.page, "nodes", { viewport: { width, height: 900 } });
    for (const name of [/api-1.* eu-1a /, /api-3 eu-1b /, /api-4 eu-1b /]) await page.getByRole("row", { name }).waitFor();
    await page.getByRole("columnheader", { name: "Zone" }).waitFor();
    assert.equal(await page.evaluate("document.documentElement.scrollWidth"), width);
  }
});

test("a cluster without zones has no column for them", async () => {
  const page = await open(chromium, (await start("solo")).page, "nodes");
  await page.getByRole("row", { name: /^solo/ }).waitFor();
  assert.equal(await page.getByRole("columnheader", { name: "Zone" }).count(), 0);
});

test("Lag speaks only for the nodes that answered, and Overview reports the recovery", async () => {
  const [overview, lag] = await Promise.all([open(chromium, first.page), open(chromium, first.page, "lag")]);
  await sees(lag, "All 4 nodes agree on who is live.");
  await Promise.all(remote.map((agent) => agent.kill()));
  await headline(overview, /^All of eu-1b is unreachable\./);
  await sees(lag, "The 2 nodes that answered agree on who is live.");
  remote = await startRemote();
  await sees(overview, /^Recovered (just now|\d+ s ago)\. \d nodes were unreachable for (up to )?[\d.]+ s\./);
});

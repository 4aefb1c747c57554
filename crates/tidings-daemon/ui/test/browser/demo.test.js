/** The page of `tidings demo`: its story, and what can be done to the cluster. */

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { browser, demo, endAll } from "../harness.js";

/** @type {import("playwright-core").Page} */
let page;
/** @type {Awaited<ReturnType<typeof demo>>} */
let cluster;

/**
 * A moment of the story: where this machine is too busy to see one, its end.
 * @returns {Promise<import("../../page/demo.js").Demo>}
 */
async function moment() {
  for (;;) {
    const told = await (await fetch(new URL("/v1/demo", cluster.page))).json();
    if (told.steps.length || told.over) return { ...told, over: false };
    await setTimeout(20);
  }
}

before(async () => {
  page = await (await browser()).newPage();
  page.setDefaultTimeout(40_000);
  page.on("pageerror", (error) => assert.fail(error));
  cluster = await demo();
});
after(endAll);

const press = (/** @type {string | RegExp} */ name) => page.getByRole("button", { name }).click();
const headline = (/** @type {string | RegExp} */ name) => page.getByRole("heading", { level: 1, name }).waitFor();
const sees = (/** @type {string | RegExp} */ text) => page.getByText(text).first().waitFor();

test("the page tells the story of the terminal", async () => {
  // The story does not wait for a browser that is slow. So the page is told one moment of it until it has shown that.
  const middle = await moment();
  await page.route("**/v1/demo", (route) => route.fulfill({ json: middle }));
  await page.goto(cluster.page);
  await sees(middle.said);
  for (const { said } of middle.steps.slice(-1)) await sees(said);
  await sees("This is a demo, and tells its story.");
  assert.equal(await page.getByRole("button", { name: "Kill a node" }).count(), 0);
  assert.ok(cluster.told().includes(middle.said), middle.said);
  await page.unroute("**/v1/demo");
  await page.getByRole("button", { name: "Kill a node" }).waitFor();
});

test("a killed node is unreachable, and starts again", async () => {
  await press("Kill a node");
  await headline(/^node-5 is unreachable/);
  await press("Start node-5");
  await headline("All 5 nodes are live.");
  assert.match(cluster.told(), /node-5 is killed/);
});

test("a cut appears as nodes that are unreachable, and heals", async () => {
  await press("Cut in two");
  await headline("3 of 5 nodes are unreachable.");
  await page.locator(".exchanges .lost").first().waitFor({ state: "attached" });
  await page.getByRole("navigation").getByRole("link", { name: "Overview" }).click();
  await headline("3 of 5 nodes are unreachable. 2 of 5 nodes are still live.");
  await sees(/^node-3, node-4 and node-5/);
  await sees(/perhaps it is this side that is cut off/);
  assert.deepEqual(await page.locator(".circle text.wrong").allTextContents(), ["node-3", "node-4", "node-5"]);
  await page.getByRole("navigation").getByRole("link", { name: "Lag" }).click();
  await sees("The 2 nodes that answered agree on who is live.");
  await page.getByRole("navigation").getByRole("link", { name: "Nodes" }).click();
  await press("Heal all");
  await headline("All 5 nodes are live.");
  await page.getByRole("navigation").getByRole("link", { name: "Overview" }).click();
  await headline("All 5 nodes agree.");
  await sees(/^Recovered (just now|\d+ s ago)\. \d nodes were unreachable for /);
});

test("one node is paused on its own screen, and goes on", async () => {
  // The others were lost before, and nodes that came back lately are given more time.
  await page.goto(`${cluster.page.split("#")[0]}#/nodes/node-2`);
  await press("Pause");
  await headline(/^node-2 is unreachable/);
  await press("Resume");
  await headline(/^node-2 is live/);
});

test("a node writes, is slow, and datagrams are lost", async () => {
  await page.goto(cluster.page);
  await press("Write a key");
  await sees(/^node-5 sets color = /);
  await press("Slow");
  await sees("node-5 is slow.");
  await press("Lose a quarter");
  await sees(/25 % of datagrams are lost/);
  await press("Heal all");
  await page.getByRole("button", { name: "Heal all" }).waitFor({ state: "detached" });
});

/** The page while agents go, come back, and ask for tokens. */

import assert from "node:assert/strict";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { after, afterEach, before, test } from "node:test";

import { browser, closeAll, cluster, endAll, headline, open as openAt, sees, start, tokenFile } from "../harness.js";

/** @typedef {import("../harness.js").Agent} Agent */

/** @type {import("playwright-core").Browser} */
let chromium;
/** @type {Agent[]} */
let agents;

before(async () => {
  [chromium, agents] = await Promise.all([browser(), cluster(3)]);
});
afterEach(() => closeAll(chromium));
after(endAll);

/** Opens a screen of an agent. @param {Agent} agent @param {string} [screen] @param {import("playwright-core").BrowserContextOptions} [options] */
const open = (agent, screen, options) => openAt(chromium, agent.page, screen, options);

test("a node that crashes and comes back appears so", async () => {
  const fourth = await start("api-4", { seed: agents[0] });
  const [page, other] = await Promise.all([open(agents[0]), open(agents[0], "nodes/api-4")]);
  await Promise.all([headline(page, /^All 4 nodes/), headline(other, /^api-4 is live/)]);
  await fourth.kill();
  await Promise.all([headline(page, "api-4 is unreachable. The other 3 agree."), headline(other, /^api-4 is unreachable/)]);
  await page
    .getByRole("img", { name: /api-4 is unreachable/ })
    .locator(".alarm")
    .waitFor();
  await sees(other, /^Last contact/);
  const again = await start("api-4", { seed: agents[0] });
  await Promise.all([headline(page, /^All 4 nodes/), headline(other, /^api-4 is live/)]);
  await again.kill();
  await headline(page, /api-4 is unreachable/);
  await page.getByRole("link", { name: "Open api-4" }).click();
  await page.getByRole("button", { name: /^Gone for good/ }).click();
  await sees(page, /^All nodes forget it\./);
  await page.getByRole("button", { name: "Remove", exact: true }).click();
  await page.getByRole("link", { name: "Overview" }).click();
  await headline(page, /^All 3 nodes/);
});

test("a double click on a button that removes something only asks", async () => {
  const fourth = await start("api-4", { seed: agents[0] });
  await fourth.ask("PUT", "/v1/kv/@self/color", "green");
  await fourth.ask("PUT", "/v1/services/db/1", '{"port": 80}');
  const pages = await Promise.all(
    [1_280, 390].map((width) => open(agents[0], "nodes/api-4", { viewport: { width, height: 800 } })),
  );
  await Promise.all(pages.map((page) => headline(page, /^api-4 is live/)));
  await fourth.kill();
  for (const page of pages) {
    await headline(page, /^api-4 is unreachable/);
    const button = page.getByRole("button", { name: /^Gone for good/ });
    const box = (await button.boundingBox()) ?? assert.fail();
    for (const [x, y] of [
      [3, box.height / 2],
      [box.width - 7, box.height / 2],
      [box.width / 2, box.height - 7],
    ]) {
      await button.dblclick({ position: { x, y } });
      await sees(page, /^All nodes forget it, with its 1 key and 1 service\./);
      await page.getByRole("button", { name: "Keep it" }).click();
      await page.getByText("All nodes forget").waitFor({ state: "detached" });
    }
  }
  const members = /** @type {any[]} */ (await (await fetch(`http://${agents[0].api}/v1/members`)).json());
  assert.ok(members.some((one) => one.name === "api-4"));
  await agents[0].ask("DELETE", "/v1/members/api-4", "");
});

test("an agent whose seed does not answer says so, and so does one whose service fails", async () => {
  const silent = createSocket("udp4").bind(0, "127.0.0.1");
  after(() => silent.close());
  await once(silent, "listening");
  const seed = `127.0.0.1:${silent.address().port}`;
  const page = await open(await start("lost", { args: ["--seed", seed] }));
  await headline(page, /^No seed (answers|has answered)/);
  await sees(page, new RegExp(seed));
  const lone = await start("lone");
  await lone.ask("PUT", "/v1/services/pay/1", JSON.stringify({ port: 9, check: "ttl:100ms" }));
  await headline(await open(lone), "pay has no live instance.");
});

test("the page goes on when its agent is back, and shows no deleted key", async () => {
  const lone = await start("lone");
  await lone.ask("PUT", "/v1/kv/@self/old", "1");
  await lone.ask("PUT", "/v1/kv/@self/kept", "1");
  const [page, keys] = await Promise.all([open(lone), open(lone, "keys")]);
  await headline(page, /^One node, and no other yet/);
  await keys.getByRole("button", { name: "old" }).waitFor();
  await lone.kill();
  await headline(page, "No answer from lone.");
  await sees(page, /^What you see is from/);
  await sees(keys, /^no answer from/);
  const back = await start("lone", { api: lone.api });
  await back.ask("PUT", "/v1/kv/@self/kept", "2");
  await headline(page, /^One node, and no other yet/);
  await headline(keys, /^1 key of/);
  assert.equal(await keys.getByRole("button", { name: "old" }).count(), 0);
});

test("a token is asked for, and kept for the tab", async () => {
  const token = "0123456789abcdef0123456789abcdef";
  const args = ["--api-token-file", await tokenFile(token), "--api-token-for", "all"];
  const page = await open(await start("guarded", { args }));
  await sees(page, "This agent asks for its token.");
  await page.getByLabel("Token", { exact: true }).fill("not this one, surely");
  await page.getByRole("button", { name: "Go on" }).click();
  await sees(page, "That is none of the agent's tokens.");
  await page.getByLabel("Token", { exact: true }).fill(token);
  await page.keyboard.press("Enter");
  await headline(page, /^One node, and no other yet/);
  await page.reload();
  await headline(page, /^One node, and no other yet/);
  assert.equal(await page.getByLabel("Token", { exact: true }).count(), 0);
});

test("only writes need the token where it is for writes", async () => {
  const token = "0123456789abcdef0123456789abcdef";
  const page = await open(await start("readable", { args: ["--api-token-file", await tokenFile(token)] }), "keys");
  await headline(page, /^0 keys/);
  await page.getByRole("button", { name: "Write a key" }).click();
  await page.getByLabel("Key", { exact: true }).fill("k");
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await page.getByLabel("Token", { exact: true }).fill(token);
  await page.getByRole("button", { name: "Go on" }).click();
  await headline(page, /^1 key of/);
});

test("two agents that see a third one differently appear so in the views of a fourth", async () => {
  const [fourth, second] = agents;
  const third = await start("third", { seed: fourth });
  // This one has a round a minute, so that it believes for long what it knows.
  const patient = await start("patient", { seed: fourth, interval: "1m" });
  const page = await open(fourth);
  await headline(page, /^All 5 nodes/);
  await third.kill();
  await page.getByRole("link", { name: "Lag" }).click();
  const row = page.getByRole("table", { name: /disagree/ }).getByRole("row", { name: /^third/ });
  await row.getByText(second.name).waitFor();
  assert.match((await row.getByRole("cell").last().textContent()) ?? "", new RegExp(patient.name));
  await patient.kill();
});

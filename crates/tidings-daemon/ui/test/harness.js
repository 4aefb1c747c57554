/** Real agents, and a browser, for tests and pictures. */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";

import { chromium } from "playwright-core";

import { serve } from "./serve.js";

process.setMaxListeners(100);

const PROGRAM = process.env.TIDINGS ?? fileURLToPath(new URL("../../../../target/debug/tidings", import.meta.url));
const SYSTEMS = "/usr/bin/chromium";
/** Whether the page comes from its folder, and not from the agent: then a change needs no build. */
const IS_FROM_FOLDER = process.env.PAGE === "folder";

/** @typedef {Awaited<ReturnType<typeof start>>} Agent */

/** @type {(() => unknown)[]} */
const ends = [];

/** Ends all that was started here. */
export async function endAll() {
  for (const end of ends.splice(0).reverse()) await end();
}

/**
 * Serves the page from its folder, and what it asks by `answer`.
 * @param {Parameters<typeof serve>[0]} answer
 */
export async function pageOf(answer) {
  const { url, close } = await serve(answer);
  ends.push(close);
  return url;
}

/**
 * Starts an agent, and returns once it is ready.
 * @param {string} name
 * @param {{seed?: Agent, api?: string, interval?: string, args?: string[]}} [how]
 */
export async function start(name, { seed, api = "127.0.0.1:0", interval = "100ms", args = [] } = {}) {
  const others = seed ? ["--seed", seed.gossip] : [];
  const env = { PATH: process.env.PATH, TIDINGS_CLUSTER: `page ${process.pid}`, TIDINGS_LOG: "error" };
  const child = spawn(
    PROGRAM,
    ["agent", "--name", name, "--listen", "127.0.0.1:0", "--api", api, "--interval", interval, ...others, ...args],
    { env, stdio: ["ignore", "pipe", "inherit"] },
  );
  const ended = once(child, "exit");
  // Also where a test or a picture breaks off.
  process.once("exit", () => child.kill("SIGKILL"));
  const kill = async () => {
    child.kill("SIGKILL");
    await ended;
  };
  ends.push(kill);
  const [line] = await Promise.race([
    once(createInterface(child.stdout), "line"),
    ended.then(() => Promise.reject(new Error(`${name} did not start`))),
  ]);
  const ready = /** @type {{api: string, gossip: string}} */ (JSON.parse(line));
  const url = `http://${ready.api}`;
  const page = IS_FROM_FOLDER ? await pageOf(url) : url;
  const ask = async (/** @type {string} */ method, /** @type {string} */ path, /** @type {string} */ body) => {
    const response = await fetch(`${url}${path}`, { method, body });
    if (!response.ok) throw new Error(await response.text());
  };
  return { name, api: ready.api, gossip: ready.gossip, page, kill, ask };
}

/**
 * Starts so many agents that know each other.
 * @param {number} number
 */
export async function cluster(number) {
  const first = await start("api-1");
  const others = Array.from({ length: number - 1 }, (_, i) => start(`api-${i + 2}`, { seed: first }));
  return [first, ...(await Promise.all(others))];
}

/** Starts the demo with a short story, after which its cluster runs on. Returns once its page is served. */
export async function demo() {
  const child = spawn(PROGRAM, ["demo", "--stay", "--seconds", "10"], {
    env: { PATH: process.env.PATH },
    stdio: ["ignore", "pipe", "inherit"],
  });
  const ended = once(child, "exit");
  process.once("exit", () => child.kill("SIGKILL"));
  ends.push(async () => {
    child.kill("SIGKILL");
    await ended;
  });
  let told = "";
  const url = await new Promise((resolve, reject) => {
    child.stdout.on("data", (text) => {
      told += text;
      const found = /http:\S+\n/.exec(told);
      if (found) resolve(found[0].trim());
    });
    ended.then(() => reject(new Error(`the demo ended: ${told}`)));
  });
  const page = IS_FROM_FOLDER ? url.replace(/http:..[^/]+/, await pageOf(url)) : url;
  return { page, told: () => told };
}

/** A file with a token in it. */
export async function tokenFile(/** @type {string} */ token) {
  const folder = await mkdtemp(join(tmpdir(), "tidings-page-"));
  ends.push(() => rm(folder, { recursive: true }));
  const file = join(folder, "token");
  await writeFile(file, token, { mode: 0o600 });
  return file;
}

export async function browser() {
  // Without the system's browser, `check` has installed Playwright's own.
  const executablePath = process.env.CHROMIUM ?? (existsSync(SYSTEMS) ? SYSTEMS : undefined);
  const running = await chromium.launch({ executablePath, args: ["--no-sandbox"] });
  ends.push(() => running.close());
  return running;
}

/**
 * Opens a screen. Whatever goes wrong in the page fails the test.
 * @param {import("playwright-core").Browser} browser
 * @param {string} url
 * @param {string} [screen]
 * @param {import("playwright-core").BrowserContextOptions} [options]
 */
export async function open(browser, url, screen = "", options = {}) {
  const page = await browser.newPage(options);
  page.setDefaultTimeout(20_000);
  page.on("pageerror", (error) => assert.fail(error));
  await page.goto(`${url}/#/${screen}`);
  return page;
}

/** Closes all pages: one that stays open goes on to ask and draw, and slows the tests after it. @param {import("playwright-core").Browser} browser */
export async function closeAll(browser) {
  await Promise.all(browser.contexts().map((context) => context.close()));
}

/** Waits for a headline. @param {import("playwright-core").Page} page @param {string | RegExp} name */
export const headline = (page, name) => page.getByRole("heading", { level: 1, name }).waitFor();

/** Waits for a text. @param {import("playwright-core").Page} page @param {string | RegExp} text */
export const sees = (page, text) => page.getByText(text).first().waitFor();

/**
 * The faults that keep people from reading or using a page, as axe finds them.
 * @param {import("playwright-core").Page} page
 */
export async function faults(page) {
  await page.evaluate(await readFile(new URL("node_modules/axe-core/axe.min.js", import.meta.url), "utf8"));
  const found = /** @type {{violations: {id: string, nodes: {html: string, failureSummary: string}[]}[]}} */ (
    await page.evaluate("axe.run()")
  );
  return found.violations.flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.html}: ${node.failureSummary}`));
}

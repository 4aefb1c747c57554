/** Starts real agents and a browser for the browser tests and the screenshots, and provides helpers that wait for the page. */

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

const AGENT_BINARY = process.env.TIDINGS ?? fileURLToPath(new URL("../../../../target/debug/tidings", import.meta.url));
const SYSTEM_CHROMIUM = "/usr/bin/chromium";
/** If this is set, the page is served from its folder rather than by the agent, so a change needs no rebuild. */
const SERVES_PAGE_FROM_DISK = process.env.PAGE === "folder";

/** @typedef {Awaited<ReturnType<typeof startAgent>>} Agent */

/** @type {(() => unknown)[]} */
const cleanups = [];

/** Stops everything that this module has started, in reverse order. */
export async function cleanUpAll() {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
}

/**
 * Serves the page from its folder with `backend` answering its API requests, and returns the URL.
 * @param {Parameters<typeof serve>[0]} backend
 */
export async function servePage(backend) {
  const { url, close } = await serve(backend);
  cleanups.push(close);
  return url;
}

/**
 * Starts an agent, and returns once it is ready.
 * @param {string} name
 * @param {{seed?: Agent, api?: string, interval?: string, args?: string[]}} [options]
 */
export async function startAgent(name, { seed, api = "127.0.0.1:0", interval = "100ms", args = [] } = {}) {
  const seedArgs = seed ? ["--seed", seed.gossip] : [];
  const env = {
    PATH: process.env.PATH,
    TIDINGS_CLUSTER: `page ${process.pid}`,
    TIDINGS_DATA_DIR: "off",
    TIDINGS_ENCRYPTION: "off",
    TIDINGS_LOG: "error",
  };
  const child = spawn(
    AGENT_BINARY,
    ["agent", "--name", name, "--listen", "127.0.0.1:0", "--api", api, "--interval", interval, ...seedArgs, ...args],
    { env, stdio: ["ignore", "pipe", "inherit"] },
  );
  const exited = once(child, "exit");
  // The agent must also be killed if a test or a screenshot run aborts.
  process.once("exit", () => child.kill("SIGKILL"));
  const kill = async () => {
    child.kill("SIGKILL");
    await exited;
  };
  /** @type {(name: NodeJS.Signals) => void} */
  const signal = (name) => void child.kill(name);
  cleanups.push(kill);
  const [readyLine] = await Promise.race([
    once(createInterface(child.stdout), "line"),
    exited.then(() => Promise.reject(new Error(`${name} did not start`))),
  ]);
  const readyMessage = /** @type {{api: string, gossip: string}} */ (JSON.parse(readyLine));
  const url = `http://${readyMessage.api}`;
  const pageUrl = SERVES_PAGE_FROM_DISK ? await servePage(url) : url;
  const request = async (/** @type {string} */ method, /** @type {string} */ path, /** @type {string} */ body) => {
    const response = await fetch(`${url}${path}`, { method, body });
    if (!response.ok) throw new Error(await response.text());
  };
  return { name, api: readyMessage.api, gossip: readyMessage.gossip, pageUrl, kill, signal, request };
}

/**
 * Starts a cluster of `size` agents, with the first one as the seed.
 * @param {number} size
 */
export async function startCluster(size) {
  const firstAgent = await startAgent("api-1");
  const otherAgents = Array.from({ length: size - 1 }, (_, i) => startAgent(`api-${i + 2}`, { seed: firstAgent }));
  return [firstAgent, ...(await Promise.all(otherAgents))];
}

/** Starts the demo with a short narration, after which its cluster keeps running. Returns once its page is served. */
export async function startDemo() {
  const child = spawn(AGENT_BINARY, ["demo", "--stay", "--seconds", "10"], {
    env: { PATH: process.env.PATH },
    stdio: ["ignore", "pipe", "inherit"],
  });
  const exited = once(child, "exit");
  process.once("exit", () => child.kill("SIGKILL"));
  cleanups.push(async () => {
    child.kill("SIGKILL");
    await exited;
  });
  let output = "";
  const url = await new Promise((resolve, reject) => {
    child.stdout.on("data", (text) => {
      output += text;
      const urlMatch = /http:\S+\n/.exec(output);
      if (urlMatch) resolve(urlMatch[0].trim());
    });
    exited.then(() => reject(new Error(`the demo ended: ${output}`)));
  });
  const pageUrl = SERVES_PAGE_FROM_DISK ? url.replace(/http:..[^/]+/, await servePage(url)) : url;
  return { pageUrl, output: () => output };
}

/**
 * Writes a token to a temporary file, and returns the file's path.
 * @param {string} token
 */
export async function createTokenFile(token) {
  const folder = await mkdtemp(join(tmpdir(), "tidings-page-"));
  cleanups.push(() => rm(folder, { recursive: true }));
  const file = join(folder, "token");
  await writeFile(file, token, { mode: 0o600 });
  return file;
}

/** Launches a headless Chromium, which `cleanUpAll` closes. */
export async function launchBrowser() {
  // If the system has no browser, the `check` script has installed Playwright's own.
  const executablePath = process.env.CHROMIUM ?? (existsSync(SYSTEM_CHROMIUM) ? SYSTEM_CHROMIUM : undefined);
  const browser = await chromium.launch({ executablePath, args: ["--no-sandbox"] });
  cleanups.push(() => browser.close());
  return browser;
}

/**
 * Opens a screen in a new page. Any uncaught error in the page fails the test.
 * @param {import("playwright-core").Browser} browser
 * @param {string} url
 * @param {string} [screen]
 * @param {import("playwright-core").BrowserContextOptions} [options]
 */
export async function openScreen(browser, url, screen = "", options = {}) {
  const page = await browser.newPage(options);
  page.setDefaultTimeout(20_000);
  page.on("pageerror", (error) => assert.fail(error));
  await page.goto(`${url}/#/${screen}`);
  return page;
}

/**
 * Closes all pages. A page left open keeps polling and drawing, which slows down later tests.
 * @param {import("playwright-core").Browser} browser
 */
export async function closeAllPages(browser) {
  await Promise.all(browser.contexts().map((context) => context.close()));
}

/**
 * Waits until the page's headline matches `name`.
 * @param {import("playwright-core").Page} page
 * @param {string | RegExp} name
 */
export const waitForHeadline = (page, name) => page.getByRole("heading", { level: 1, name }).waitFor();

/**
 * Waits until `text` appears on the page.
 * @param {import("playwright-core").Page} page
 * @param {string | RegExp} text
 */
export const waitForText = (page, text) => page.getByText(text).first().waitFor();

/**
 * Returns the accessibility violations that axe finds on the page.
 * @param {import("playwright-core").Page} page
 */
export async function accessibilityViolations(page) {
  await page.evaluate(await readFile(new URL("node_modules/axe-core/axe.min.js", import.meta.url), "utf8"));
  const results = /** @type {{violations: {id: string, nodes: {html: string, failureSummary: string}[]}[]}} */ (
    await page.evaluate("axe.run()")
  );
  return results.violations.flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.html}: ${node.failureSummary}`));
}

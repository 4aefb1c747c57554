/** Takes the screenshots for the documentation, from mock clusters and from the demo. Run it as `node screenshots.js FOLDER`. */

import { mkdir } from "node:fs/promises";
import { join } from "node:path";

import { cleanUpAll, launchBrowser, servePage, startDemo } from "./harness.js";
import { createMockAgent } from "./mock-agent.js";
import { SCENARIOS } from "./scenarios.js";

/** @import { Page } from "playwright-core" */

const folder = process.argv[2] ?? ".";
await mkdir(folder, { recursive: true });
const chromium = await launchBrowser();

/**
 * Opens `url`, lets `prepare` interact with the page, and saves a screenshot as `file`.
 * @param {string} file
 * @param {string} url
 * @param {{colorScheme?: "light" | "dark", viewport?: {width: number, height: number}, prepare?: (page: Page) => Promise<unknown>}} options
 */
async function captureScreenshot(file, url, { colorScheme = "light", viewport = { width: 1440, height: 900 }, prepare } = {}) {
  const page = await chromium.newPage({ colorScheme, viewport });
  page.setDefaultTimeout(30_000);
  await page.goto(url);
  await page.getByRole("heading", { level: 1, name: /\d|is|Write/ }).waitFor();
  // The nodes' views arrive a moment after the page has loaded.
  await page.waitForTimeout(4_000);
  await prepare?.(page);
  await page.screenshot({ path: join(folder, file), type: "jpeg", quality: 82 });
  await page.close();
}

/**
 * Serves the page for a mock cluster, and returns the URL of one of its screens.
 * @param {import("./mock-agent.js").Scenario} scenario
 * @param {string} [screen]
 */
const mockPageUrl = async (scenario, screen = "") => `${await servePage(createMockAgent(scenario).handleRequest)}/#/${screen}`;

await captureScreenshot("overview.jpg", await mockPageUrl(SCENARIOS.crash));
await captureScreenshot("nodes.jpg", await mockPageUrl(SCENARIOS.zone, "nodes"), { colorScheme: "dark" });
await captureScreenshot("node.jpg", await mockPageUrl(SCENARIOS.crash, "nodes/api-6"));
await captureScreenshot("service.jpg", await mockPageUrl(SCENARIOS.service, "services/pay"));
await captureScreenshot("phone.jpg", await mockPageUrl(SCENARIOS.crash), { viewport: { width: 390, height: 844 } });
await captureScreenshot("trace.jpg", await mockPageUrl({ nodes: 100, unreachable: ["auth-5"] }, "trace"), {
  async prepare(page) {
    await page.getByRole("button", { name: "Write" }).click();
    await page.getByRole("heading", { name: /received the write/ }).waitFor();
    // The trace is replayed in slow motion.
    await page.waitForTimeout(5_000);
  },
});
const { pageUrl: url } = await startDemo();
await captureScreenshot("demo.jpg", url, {
  async prepare(page) {
    await page.getByRole("button", { name: "Split the network" }).click();
    await page.getByRole("heading", { name: "3 of 5 nodes are unreachable." }).waitFor();
    await page.waitForTimeout(2_000);
  },
});
await cleanUpAll();

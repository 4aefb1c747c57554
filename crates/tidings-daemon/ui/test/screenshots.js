/** Takes the pictures for the documentation, of invented clusters and of the demo: `node screenshots.js FOLDER`. */

import { mkdir } from "node:fs/promises";
import { join } from "node:path";

import { browser, demo, endAll, pageOf } from "./harness.js";
import { invent } from "./mock-agent.js";
import { SCENES } from "./scenarios.js";

/** @typedef {import("playwright-core").Page} Page */

const folder = process.argv[2] ?? ".";
await mkdir(folder, { recursive: true });
const chromium = await browser();

/**
 * @param {string} file
 * @param {string} url
 * @param {{colorScheme?: "light" | "dark", viewport?: {width: number, height: number}, then?: (page: Page) => Promise<unknown>}} how
 */
async function shot(file, url, { colorScheme = "light", viewport = { width: 1440, height: 900 }, then } = {}) {
  const page = await chromium.newPage({ colorScheme, viewport });
  page.setDefaultTimeout(30_000);
  await page.goto(url);
  await page.getByRole("heading", { level: 1, name: /\d|is|Write/ }).waitFor();
  // Nodes say what they have a moment after they were asked.
  await page.waitForTimeout(4_000);
  await then?.(page);
  await page.screenshot({ path: join(folder, file), type: "jpeg", quality: 82 });
  await page.close();
}

/** The page of an invented cluster. @param {import("./mock-agent.js").Plan} plan @param {string} [screen] */
const of = async (plan, screen = "") => `${await pageOf(invent(plan).answer)}/#/${screen}`;

await shot("overview.jpg", await of(SCENES.crash));
await shot("nodes.jpg", await of(SCENES.zone, "nodes"), { colorScheme: "dark" });
await shot("node.jpg", await of(SCENES.crash, "nodes/api-6"));
await shot("service.jpg", await of(SCENES.service, "services/pay"));
await shot("phone.jpg", await of(SCENES.crash), { viewport: { width: 390, height: 844 } });
await shot("trace.jpg", await of({ nodes: 100, lost: ["auth-5"] }, "trace"), {
  async then(page) {
    await page.getByRole("button", { name: "Write" }).click();
    await page.getByRole("heading", { name: /had it/ }).waitFor();
    // It is drawn slower than it was.
    await page.waitForTimeout(5_000);
  },
});
const { page: url } = await demo();
await shot("demo.jpg", url, {
  async then(page) {
    await page.getByRole("button", { name: "Cut in two" }).click();
    await page.getByRole("heading", { name: "3 of 5 nodes are unreachable." }).waitFor();
    await page.waitForTimeout(2_000);
  },
});
await endAll();

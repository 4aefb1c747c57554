/**
 * Serves the page from its folder, so that a change needs no build. What it asks comes from a real agent:
 *
 *     node serve.js http://127.0.0.1:8435
 *
 * or is invented, for so many nodes, or as one of the scenes:
 *
 *     node serve.js 100
 *     node serve.js crash
 */

import { readFile } from "node:fs/promises";
import { createServer, request } from "node:http";
import { extname } from "node:path";
import { fileURLToPath } from "node:url";

import { invent } from "./mock-agent.js";
import { SCENES } from "./scenarios.js";

const FOLDER = new URL("../page/", import.meta.url);
/** @type {Record<string, string>} */
const TYPES = { ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml" };
/** The same as the agent's. */
const POLICY =
  "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; " +
  "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/**
 * @typedef {(request: import("node:http").IncomingMessage, response: import("node:http").ServerResponse) => void} Answer
 */

/**
 * Passes requests on to an agent.
 * @param {string} agent
 * @returns {Answer}
 */
function passTo(agent) {
  return (from, to) => {
    const headers = { ...from.headers, host: new URL(agent).host };
    delete headers.origin;
    const passed = request(new URL(from.url ?? "/", agent), { method: from.method, headers }, (answer) => {
      to.writeHead(answer.statusCode ?? 500, answer.headers);
      answer.pipe(to);
      answer.on("close", () => to.destroy());
    });
    passed.on("error", () => to.destroy());
    to.on("close", () => passed.destroy());
    from.pipe(passed);
  };
}

/**
 * Serves the page at a free port, or at `port`.
 * @param {string | Answer} answer an agent, or what answers in its place
 * @param {number} [port]
 * @returns {Promise<{url: string, close: () => void}>}
 */
export async function serve(answer, port = 0) {
  const api = typeof answer === "string" ? passTo(answer) : answer;
  const server = createServer(async (from, to) => {
    const path = new URL(from.url ?? "/", "http://localhost").pathname;
    if (path !== "/" && !path.startsWith("/ui/")) return api(from, to);
    const name = path === "/" ? "index.html" : path.replace("/ui/RELEASE/", "");
    const text = await readFile(new URL(name, FOLDER)).catch(() => null);
    const type = TYPES[extname(name)] ?? "text/html";
    to.writeHead(text ? 200 : 404, {
      "content-type": `${type}; charset=utf-8`,
      "content-security-policy": POLICY,
      "cache-control": "no-store",
    });
    to.end(text);
  });
  await new Promise((resolve) => server.listen(port, "127.0.0.1", () => resolve(undefined)));
  const address = /** @type {import("node:net").AddressInfo} */ (server.address());
  const close = () => (server.closeAllConnections(), server.close());
  return { url: `http://127.0.0.1:${address.port}`, close };
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const [what = "100", port = "8080"] = process.argv.slice(2);
  const plan = /^\d+$/.test(what) ? { nodes: Number(what) } : SCENES[what];
  const { url } = await serve(plan ? invent(plan).answer : what, Number(port));
  console.log(url);
}

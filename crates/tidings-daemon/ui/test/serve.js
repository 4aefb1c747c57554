/**
 * Serves the page from its folder, so that a change needs no rebuild. API requests go to a real agent:
 *
 *     node serve.js http://127.0.0.1:8435
 *
 * or to a mock agent, given a number of nodes or the name of a scenario:
 *
 *     node serve.js 100
 *     node serve.js crash
 */

import { readFile } from "node:fs/promises";
import { createServer, request } from "node:http";
import { extname } from "node:path";
import { fileURLToPath } from "node:url";

import { createMockAgent } from "./mock-agent.js";
import { SCENARIOS } from "./scenarios.js";

const PAGE_FOLDER = new URL("../page/", import.meta.url);
/** @type {Record<string, string>} */
const CONTENT_TYPES = { ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml" };
/** This is the same policy that the agent sends. */
const CONTENT_SECURITY_POLICY =
  "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; " +
  "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/**
 * @typedef {(request: import("node:http").IncomingMessage, response: import("node:http").ServerResponse) => void} RequestHandler
 */

/**
 * Returns a handler that proxies requests to an agent.
 * @param {string} agentUrl
 * @returns {RequestHandler}
 */
function proxyTo(agentUrl) {
  return (incoming, response) => {
    const headers = { ...incoming.headers, host: new URL(agentUrl).host };
    delete headers.origin;
    const upstreamRequest = request(
      new URL(incoming.url ?? "/", agentUrl),
      { method: incoming.method, headers },
      (upstreamResponse) => {
        response.writeHead(upstreamResponse.statusCode ?? 500, upstreamResponse.headers);
        upstreamResponse.pipe(response);
        upstreamResponse.on("close", () => response.destroy());
      },
    );
    upstreamRequest.on("error", () => response.destroy());
    response.on("close", () => upstreamRequest.destroy());
    incoming.pipe(upstreamRequest);
  };
}

/**
 * Serves the page on `port`, or on a free port by default.
 * @param {string | RequestHandler} backend the URL of an agent, or a handler that stands in for one
 * @param {number} [port]
 * @returns {Promise<{url: string, close: () => void}>}
 */
export async function serve(backend, port = 0) {
  const handleApi = typeof backend === "string" ? proxyTo(backend) : backend;
  const server = createServer(async (incoming, response) => {
    const path = new URL(incoming.url ?? "/", "http://localhost").pathname;
    if (path !== "/" && !path.startsWith("/ui/")) return handleApi(incoming, response);
    const fileName = path === "/" ? "index.html" : path.replace("/ui/RELEASE/", "");
    const contents = await readFile(new URL(fileName, PAGE_FOLDER)).catch(() => null);
    const contentType = CONTENT_TYPES[extname(fileName)] ?? "text/html";
    response.writeHead(contents ? 200 : 404, {
      "content-type": `${contentType}; charset=utf-8`,
      "content-security-policy": CONTENT_SECURITY_POLICY,
      "cache-control": "no-store",
    });
    response.end(contents);
  });
  await new Promise((resolve) => server.listen(port, "127.0.0.1", () => resolve(undefined)));
  const address = /** @type {import("node:net").AddressInfo} */ (server.address());
  const close = () => {
    server.closeAllConnections();
    server.close();
  };
  return { url: `http://127.0.0.1:${address.port}`, close };
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const [target = "100", port = "8080"] = process.argv.slice(2);
  const scenario = /^\d+$/.test(target) ? { nodes: Number(target) } : SCENARIOS[target];
  const { url } = await serve(scenario ? createMockAgent(scenario).handleRequest : target, Number(port));
  console.log(url);
}

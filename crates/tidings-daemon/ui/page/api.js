/** Asks the agent that served this page. */

/** Why the agent did not do something, in its own words. */
export class Refusal extends Error {
  /**
   * @param {number} status
   * @param {{type?: string, detail?: string, fix?: string}} body
   */
  constructor(status, body) {
    super(body.detail ?? `The agent answered with ${status}`);
    this.status = status;
    this.kind = (body.type ?? "").replace("urn:tidings:problem:", "");
    this.fix = body.fix ?? "";
  }
}

/** The token is kept for this tab, and goes with it. */
const TOKEN = "tidings token";

export const token = {
  get: () => sessionStorage.getItem(TOKEN),
  /** @param {string} text */
  set: (text) => sessionStorage.setItem(TOKEN, text),
};

/**
 * @param {string} path
 * @param {RequestInit} [options]
 * @returns {Promise<Response>}
 */
export async function ask(path, options = {}) {
  const headers = new Headers(options.headers);
  const own = token.get();
  if (own) headers.set("Authorization", `Bearer ${own}`);
  const response = await fetch(path, { ...options, headers, cache: "no-store" });
  if (response.ok) return response;
  throw new Refusal(response.status, await response.json().catch(() => ({})));
}

/**
 * Asks for JSON.
 * @param {string} path
 * @param {AbortSignal} [signal]
 */
export async function fetchJson(path, signal) {
  const response = await ask(path, { signal });
  return { body: await response.json(), date: Date.parse(response.headers.get("date") ?? "") };
}

/**
 * The path of a key.
 * @param {string} owner
 * @param {string} key
 */
export function pathOf(owner, key) {
  return `v1/kv/${encodeURIComponent(owner)}/${encodeURIComponent(key)}`;
}

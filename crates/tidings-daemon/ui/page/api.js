/** Sends HTTP requests to the API of the agent that served this page. */

/** An error response from the agent, with the problem type, detail and suggested fix from its body. */
export class ApiError extends Error {
  /**
   * @param {number} status
   * @param {{type?: string, detail?: string, fix?: string}} body
   */
  constructor(status, body) {
    super(body.detail ?? `The agent returned HTTP status ${status}`);
    this.status = status;
    this.kind = (body.type ?? "").replace("urn:tidings:problem:", "");
    this.fix = body.fix ?? "";
  }
}

/** The API token is kept in session storage under this key, so it is discarded when the tab closes. */
const TOKEN_STORAGE_KEY = "tidings token";

export const tokenStore = {
  get: () => sessionStorage.getItem(TOKEN_STORAGE_KEY),
  /** @param {string} text */
  set: (text) => sessionStorage.setItem(TOKEN_STORAGE_KEY, text),
};

/**
 * Sends a request with the stored token. Throws an `ApiError` if the response status is not 2xx.
 * @param {string} path
 * @param {RequestInit} [options]
 * @returns {Promise<Response>}
 */
export async function apiFetch(path, options = {}) {
  const headers = new Headers(options.headers);
  const token = tokenStore.get();
  if (token) headers.set("Authorization", `Bearer ${token}`);
  const response = await fetch(path, { ...options, headers, cache: "no-store" });
  if (response.ok) return response;
  throw new ApiError(response.status, await response.json().catch(() => ({})));
}

/**
 * Fetches a JSON body, together with the time from the response's `Date` header.
 * @param {string} path
 * @param {AbortSignal} [signal]
 */
export async function fetchJson(path, signal) {
  const response = await apiFetch(path, { signal });
  return { body: await response.json(), date: Date.parse(response.headers.get("date") ?? "") };
}

/**
 * Returns the API path of the key `key` that the node `owner` has written.
 * @param {string} owner
 * @param {string} key
 */
export function keyPath(owner, key) {
  return `v1/kv/${encodeURIComponent(owner)}/${encodeURIComponent(key)}`;
}

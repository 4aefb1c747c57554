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

/** The agent could not be reached, or did not respond in time. */
export class NoResponseError extends Error {
  /** @param {boolean} isWrite */
  constructor(isWrite) {
    super("The agent did not respond");
    this.fix = isWrite
      ? "The change may still be applied, so check that before you try again"
      : "Check that the agent is running, and try again";
  }
}

/** @type {(error: unknown) => error is ApiError} */
export const isUnauthorised = (error) => error instanceof ApiError && error.status === 401;

/**
 * Returns whether an agent could have this token. `fetch` throws on some other characters in a header.
 * @param {string} text
 */
export const isWellFormedToken = (text) => /^[!-~]{1,4096}$/.test(text);

/** The API token is kept in session storage under this key, so it is discarded when the tab closes. */
const TOKEN_STORAGE_KEY = "tidings token";

export const tokenStore = {
  get() {
    const token = sessionStorage.getItem(TOKEN_STORAGE_KEY) ?? "";
    return isWellFormedToken(token) ? token : "";
  },
  /** @param {string} text */
  set: (text) => sessionStorage.setItem(TOKEN_STORAGE_KEY, text),
};

/** A request without its own `signal` fails after this long. The agent waits at most ten seconds for other nodes. */
const REQUEST_TIMEOUT_MS = 30_000;

/**
 * Sends a request. Throws an `ApiError` if the response status is not 2xx, and a `NoResponseError` if there is no response.
 * @param {string} path
 * @param {RequestInit} [options]
 * @param {string} [token]
 * @returns {Promise<Response>}
 */
export async function apiFetch(path, options = {}, token = tokenStore.get()) {
  // The browser would resolve such a segment, and so send the request to another route.
  if (/\/\.\.?([/?]|$)/.test(path))
    throw new ApiError(400, {
      detail: "a browser cannot send the names “.” and “..”",
      fix: "use the command line for this name",
    });
  const headers = new Headers(options.headers);
  if (token) headers.set("Authorization", `Bearer ${token}`);
  const signal = options.signal ?? AbortSignal.timeout(REQUEST_TIMEOUT_MS);
  const response = await fetch(path, { ...options, headers, signal, cache: "no-store" }).catch(() => {
    throw new NoResponseError(options.method !== undefined);
  });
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

/** Sends requests that change the agent's state, and prompts the user for the API token when the agent requires one. */

import { ApiError, apiFetch, isUnauthorised, isWellFormedToken, tokenStore } from "./api.js";

/** @import { App } from "./main.js" */

/**
 * @typedef TokenPrompt The open prompt for the API token.
 * @property {string} message why a token is needed
 * @property {string} text the contents of the field
 * @property {boolean} takesFocus whether the user's own action opened the prompt
 * @property {((hasNewToken: boolean) => void)[]} waiters
 * @property {boolean} [isBusy]
 * @property {unknown} [error]
 */

const TOKEN_REQUIRED = "This agent requires an API token.";
const TOKEN_REJECTED = "The agent rejected this API token.";
const REFUSALS = new Map([
  ["read-only-token", "This API token can only read. Enter one that can write."],
  ["missing-right", "This API token may not make this change. Enter one that may."],
]);
const TOKEN_MALFORMED = "This is not an API token. Copy it again, without spaces, curly quotes or other non-ASCII characters.";

/**
 * Prompts the user for the agent's API token. Resolves to `true` once a token is stored, or to `false` if the user cancels.
 * @param {App} app
 * @param {{takesFocus: boolean, refusal?: string}} options `refusal` says why the current token does not suffice
 * @returns {Promise<boolean>}
 */
export function promptForToken(app, { takesFocus, refusal }) {
  const message = refusal ?? (tokenStore.get() ? TOKEN_REJECTED : TOKEN_REQUIRED);
  const prompt = (app.tokenPrompt ??= { message, text: "", takesFocus, waiters: [] });
  prompt.takesFocus ||= takesFocus;
  app.redraw();
  return new Promise((resolve) => prompt.waiters.push(resolve));
}

/**
 * Stores the entered token and closes the prompt, unless the agent rejects the token. A typing error therefore never replaces a
 * token that can read.
 * @param {App} app
 * @param {TokenPrompt} prompt
 */
export async function submitToken(app, prompt) {
  // The agent ignores the same padding in its token file.
  const token = prompt.text.replace(/^[\s\u200b]+|[\s\u200b]+$/g, "");
  const reject = (/** @type {string} */ message) => void Object.assign(prompt, { message, text: "" });
  if (!isWellFormedToken(token)) return reject(TOKEN_MALFORMED);
  try {
    await apiFetch("v1/status", {}, token);
  } catch (error) {
    if (isUnauthorised(error)) return reject(TOKEN_REJECTED);
    if (!(error instanceof ApiError)) throw error;
  }
  if (app.tokenPrompt !== prompt) return;
  tokenStore.set(token);
  closeTokenPrompt(app, true);
  if (app.connection.needsToken) app.reconnect();
}

/**
 * @param {App} app
 * @param {boolean} hasNewToken
 */
export function closeTokenPrompt(app, hasNewToken) {
  for (const resolve of app.tokenPrompt?.waiters ?? []) resolve(hasNewToken);
  app.tokenPrompt = null;
  app.redraw();
}

/**
 * Sends a mutating request and returns its JSON body. If the agent wants another token, it prompts for one and retries.
 * @param {App} app
 * @param {Parameters<App["mutate"]>} args
 */
export async function sendMutation(app, ...[method, path, body, headers]) {
  const response = await withToken(app, () => apiFetch(path, { method, body, headers }));
  return response.json();
}

/**
 * Runs `operation`, and runs it again whenever the user enters another token after the agent refused one.
 * @type {<T>(app: App, operation: () => Promise<T>) => Promise<T>}
 */
export async function withToken(app, operation) {
  for (;;) {
    try {
      return await operation();
    } catch (error) {
      const refusal = error instanceof ApiError ? REFUSALS.get(error.kind) : undefined;
      if (!refusal && !isUnauthorised(error)) throw error;
      if (!(await promptForToken(app, { takesFocus: true, refusal })))
        throw new Error("Nothing was changed, because that needs an API token that can write", { cause: error });
    }
  }
}

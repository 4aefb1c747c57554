/** Sends requests that change the agent's state, and prompts the user for the API token when the agent requires one. */

import { ApiError, apiFetch, tokenStore } from "./api.js";

/** @import { App } from "./main.js" */

/**
 * Prompts the user for the agent's API token. The promise resolves when the user submits a token or cancels.
 * @param {App} app
 * @param {ApiError} error
 * @returns {Promise<void>}
 */
export function promptForToken(app, error) {
  const previousPrompt = app.tokenPrompt;
  return new Promise((resolve) => {
    app.tokenPrompt = {
      wasRejected: error.kind !== "no-token",
      submit(enteredToken) {
        if (enteredToken !== null) tokenStore.set(enteredToken);
        app.tokenPrompt = null;
        previousPrompt?.submit(enteredToken);
        resolve();
        app.redraw();
      },
    };
    app.redraw();
  });
}

/**
 * Sends a mutating request and returns its JSON body. If the agent wants another token, it prompts for one and retries,
 * unless the token is unchanged.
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
      if (!(error instanceof ApiError) || (error.status !== 401 && error.kind !== "read-only-token")) throw error;
      const previousToken = tokenStore.get();
      await promptForToken(app, error);
      if (tokenStore.get() === previousToken) throw error;
    }
  }
}

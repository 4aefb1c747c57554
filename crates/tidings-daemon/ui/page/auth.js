/** Changes something at the agent, and asks the user for its token where it needs one. */

import { Refusal, ask, token } from "./api.js";

/** @typedef {import("./main.js").App} App */

/**
 * Asks the user for the agent's token. Returns once there is another one, or the user gives up.
 * @param {App} app
 * @param {Refusal} refusal
 * @returns {Promise<void>}
 */
export function askToken(app, refusal) {
  const former = app.asksToken;
  return new Promise((resolve) => {
    app.asksToken = {
      isWrong: refusal.kind === "wrong-token",
      give(text) {
        if (text !== null) token.set(text);
        app.asksToken = null;
        former?.give(text);
        resolve();
        app.redraw();
      },
    };
    app.redraw();
  });
}

/**
 * @param {App} app
 * @param {Parameters<App["change"]>} what
 */
export async function change(app, ...[method, path, body, headers]) {
  for (;;) {
    try {
      const answer = await ask(path, { method, body, headers });
      return await answer.json();
    } catch (error) {
      if (!(error instanceof Refusal) || error.status !== 401) throw error;
      const before = token.get();
      await askToken(app, error);
      if (token.get() === before) throw error;
    }
  }
}

/** Renders buttons for irreversible actions. The first click only opens a confirmation that explains what will be lost. */

import { button, renderError, runRequest } from "./components.js";
import { h } from "./dom.js";
import { formatList, pluralise } from "./format.js";

/** @import { App } from "./main.js" */

/**
 * @typedef Confirmation The texts and actions of the prompt that confirms a destructive action.
 * @property {string} openLabel the label of the button that opens the confirmation
 * @property {string} [hint] the text shown while the confirmation is closed
 * @property {string} title
 * @property {string[]} consequences sentences that say how much is lost, whether it can come back, and what the safer alternative
 *   is
 * @property {string} confirmLabel the label of the button that performs the action
 * @property {() => Promise<unknown>} run
 * @property {{label: string, run: () => Promise<unknown>}} [alternative] a milder action that can be undone
 * @property {boolean} [isLink] whether the opening button is styled as a link
 */

/**
 * The confirm button stays disabled for this long after the confirmation opens, so that the user has time to read the warning.
 */
const CONFIRM_DELAY_MS = 1_000;

/**
 * Describes how much a node owns, such as "3 keys and 2 services".
 * @param {{keys: number, services: number}} counts
 */
export function describeOwnedData({ keys, services }) {
  return formatList([...(keys ? [pluralise(keys, "key")] : []), ...(services ? [pluralise(services, "service")] : [])]);
}

/**
 * Renders the button, or its confirmation in the same place. "Cancel" appears where the button was and takes the focus, so
 * neither a double click nor a held Enter key destroys anything. Only one confirmation is open at a time.
 * @param {App} app
 * @param {string} id
 * @param {Confirmation} confirmation
 */
export function renderDestructiveButton(app, id, confirmation) {
  const { openLabel, hint, isLink } = confirmation;
  const prompt = promptState(app);
  if (prompt.id === id) return renderOpenPrompt(app, id, confirmation);
  const openPrompt = (/** @type {MouseEvent} */ { currentTarget }) => {
    const { width } = /** @type {Element} */ (currentTarget).getBoundingClientRect();
    Object.assign(prompt, { id, lastClosedId: "", openedAt: performance.now(), width });
    app.redraw();
    app.redrawAfter(CONFIRM_DELAY_MS + 20);
  };
  const props = {
    key: "ask",
    type: "button",
    class: isLink ? "plain muted" : null,
    disabled: areButtonsDisabled(app),
    focus: prompt.lastClosedId === id,
    onclick: openPrompt,
  };
  const request = requestState(app);
  return h(
    "div",
    { key: id, class: "confirmation" },
    hint ? h("div", { class: "confirmation-text" }, h("p", null, hint)) : null,
    h("p", { class: "confirmation-buttons" }, h("button", props, openLabel), saferAlternativeButton(app, id, confirmation)),
    request.id === id ? renderError(request.error) : null,
  );
}

/**
 * Renders the open confirmation, with its consequences and buttons.
 * @param {App} app
 * @param {string} id
 * @param {Confirmation} confirmation
 */
function renderOpenPrompt(app, id, confirmation) {
  const { title, consequences, confirmLabel, run } = confirmation;
  const { openedAt, width } = promptState(app);
  const isConfirmDelayed = performance.now() - openedAt < CONFIRM_DELAY_MS;
  const onKeepClick = () => closePrompt(app, id);
  const onKeyDown = (/** @type {KeyboardEvent} */ event) => {
    if (event.key === "Escape") closePrompt(app, id);
  };
  const keepButton = h(
    "button",
    { key: "keep", type: "button", class: "main", focus: true, style: { "min-width": `${width}px` }, onclick: onKeepClick },
    "Cancel",
  );
  const confirmButton = button(isConfirmDelayed ? `${confirmLabel} (1 s)` : confirmLabel, () => closeAndRun(app, id, run), {
    disabled: areButtonsDisabled(app) || isConfirmDelayed,
  });
  return h(
    "div",
    { key: id, class: "confirmation", role: "group", "aria-label": title, onkeydown: onKeyDown },
    h("div", { class: "confirmation-text", role: "status" }, h("strong", null, title), h("p", null, consequences.join(" "))),
    h(
      "p",
      { class: "confirmation-buttons" },
      keepButton,
      saferAlternativeButton(app, id, confirmation),
      h("span", { class: "confirm-action" }, confirmButton),
    ),
  );
}

/**
 * Renders the button that offers a reversible action instead of the destructive one, if the confirmation has such an action.
 * @param {App} app
 * @param {string} id
 * @param {Confirmation} confirmation
 */
function saferAlternativeButton(app, id, { alternative }) {
  if (!alternative) return null;
  const onclick = () => closeAndRun(app, id, alternative.run);
  return h("button", { key: "mild", type: "button", disabled: areButtonsDisabled(app), onclick }, alternative.label);
}

/**
 * Returns the UI state that records which confirmation is open. Its `id` is empty if none is open.
 * @param {App} app
 */
const promptState = (app) => (app.uiState.confirmation ??= { id: "", lastClosedId: "", openedAt: 0, width: 0 });

/**
 * Returns the UI state (in flight or failed) of the latest HTTP request that was sent from a confirmation.
 * @param {App} app
 */
const requestState = (app) => (app.uiState.destructiveRequest ??= { id: "" });

/**
 * Returns whether the buttons are disabled, because the agent is unreachable or a request is in flight.
 * @param {App} app
 */
const areButtonsDisabled = (app) => !app.connection.isOpen || Boolean(requestState(app).isBusy);

/**
 * Closes the confirmation, and returns the keyboard focus to the button that opened it.
 * @param {App} app
 * @param {string} id
 */
function closePrompt(app, id) {
  Object.assign(promptState(app), { id: "", lastClosedId: id });
  app.redraw();
}

/**
 * Closes the confirmation and runs `operation`. If that fails, the error is shown below the button that opened the confirmation.
 * @param {App} app
 * @param {string} id
 * @param {() => Promise<unknown>} operation
 */
function closeAndRun(app, id, operation) {
  closePrompt(app, id);
  const request = requestState(app);
  request.id = id;
  runRequest(app, request, operation);
}

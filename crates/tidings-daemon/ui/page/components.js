/** Provides the small components that several screens share, such as icons, badges, buttons and input fields. */

import { h } from "./dom.js";
import { toSentence } from "./format.js";
import { routeUrl } from "./routes.js";

/** @import { Content } from "./dom.js" */
/** @import { App } from "./main.js" */

/**
 * Maps each icon shape to the node states, instance states and severities that are drawn with it. A state that is not listed is
 * drawn as a plain ring.
 */
const STATES_BY_SHAPE = {
  alarm: ["alarm", "unreachable", "lost"],
  warn: ["warn", "suspected", "behind", "failing"],
  dot: ["departed", "maintenance"],
  dotted: ["unchecked", "older", "unknown", "silent"],
};

/**
 * Returns the SVG shape for a state, centred on the origin.
 * @param {string} state
 */
export function statusShape(state) {
  const [shape = "ring"] = Object.entries(STATES_BY_SHAPE).find(([, states]) => states.includes(state)) ?? [];
  return ICON_SHAPES[/** @type {keyof ICON_SHAPES} */ (shape)];
}

/**
 * Renders the icon for a state. A closed ring means healthy. A disc with a piece cut out means an alarm, and a triangle means a
 * warning. A dot means departed or in maintenance, and a dotted ring means unknown. The icon is always accompanied by text.
 * @param {string} state a state or a severity
 */
export const statusIcon = (state) =>
  h("svg", { class: "status-icon", width: 16, height: 16, viewBox: "-8 -8 16 16", "aria-hidden": "true" }, statusShape(state));

const ICON_SHAPES = {
  ring: h("circle", { r: 5.25 }),
  alarm: h("path", { class: "alarm", d: "M0 0V-7A7 7 0 1 0 7 0Z" }),
  warn: h("path", { class: "warn", d: "M0 -6.5L7 5.75H-7Z" }),
  dot: h("circle", { class: "dot", r: 3 }),
  dotted: h("circle", { class: "dotted", r: 5.5 }),
};

/**
 * Renders content on a red background for an alarm, on amber for a warning, and as plain text otherwise.
 * @param {import("./cluster.js").Severity} severity
 * @param {...Content} children
 */
export const severityBadge = (severity, ...children) => h("span", { class: severity ? `badge ${severity}` : null }, ...children);

/**
 * Renders the headline of a screen, with one line per sentence.
 * @param {(string | {text: string, severity: import("./cluster.js").Severity})[]} sentences
 * @param {"large" | "name" | ""} [size]
 */
export function renderHeadline(sentences, size = "") {
  const lines = sentences.map((sentence) =>
    typeof sentence === "string" ? { text: sentence, severity: /** @type {const} */ ("") } : sentence,
  );
  return h(
    "h1",
    { class: size || null },
    lines.map(({ text, severity }) => h("span", { class: "line" }, severityBadge(severity, preventHyphenBreaks(text)), " ")),
  );
}

/**
 * Returns the URL fragment of a node's screen.
 * @param {string} name
 */
export const nodeUrl = (name) => routeUrl("nodes", name);

/**
 * Returns the URL fragment of a service's screen.
 * @param {string} name
 */
export const serviceUrl = (name) => routeUrl("services", name);

/**
 * Renders a button that calls `onclick`.
 * @param {Content} label
 * @param {(event: MouseEvent) => void} onclick
 * @param {{isPrimary?: boolean, isSmall?: boolean, isSelected?: boolean, disabled?: boolean}} [options]
 *   `isSelected` is set only for a button in a group of choices
 */
export function button(label, onclick, { isSelected, isPrimary = isSelected, isSmall = false, disabled = false } = {}) {
  const ariaPressed = isSelected === undefined ? null : String(isSelected);
  return h(
    "button",
    {
      type: "button",
      class: [isPrimary && "main", isSmall && "small"].filter(Boolean).join(" ") || null,
      "aria-pressed": ariaPressed,
      disabled,
      onclick,
    },
    label,
  );
}

/**
 * Renders a button that copies `text` to the clipboard. If the browser does not permit that, the text is shown instead.
 * @param {App} app
 * @param {string} label
 * @param {string} text
 * @param {boolean} [isPrimary]
 */
export function copyButton(app, label, text, isPrimary = false) {
  const uiState = (app.uiState.copied ??= { text: null, didSucceed: false });
  const copyToClipboard = async () => {
    const didSucceed = await (navigator.clipboard?.writeText(text) ?? Promise.reject()).then(
      () => true,
      () => false,
    );
    Object.assign(uiState, { text, didSucceed });
    app.redraw();
    if (didSucceed)
      setTimeout(() => {
        uiState.text = null;
        app.redraw();
      }, 2_000);
  };
  const isLastCopied = uiState.text === text;
  return [
    button(isLastCopied && uiState.didSucceed ? "Copied" : label, copyToClipboard, { isPrimary }),
    isLastCopied && !uiState.didSucceed ? h("code", { class: "copied", tabindex: 0 }, text) : null,
  ];
}

/**
 * Renders an input field with its label.
 * @param {string} label
 * @param {import("./dom.js").Props} props
 */
export function labelledInput(label, props) {
  return h(
    "label",
    { class: "field" },
    h("span", null, label),
    h("input", { autocomplete: "off", spellcheck: "false", ...props }),
  );
}

/**
 * Renders names and descriptions in two columns.
 * @param {[string, Content][]} rows
 */
export function definitionList(rows) {
  return h(
    "dl",
    { class: "facts" },
    rows.map(([name, description]) => h("div", null, h("dt", null, name), h("dd", null, description))),
  );
}

/**
 * Renders a warning as a sentence with an icon.
 * @param {string} text
 */
export const renderWarning = (text) => h("p", null, statusIcon("warn"), " ", toSentence(text));

/**
 * Renders why a request failed, and the fix that the agent suggests.
 * @param {unknown} error
 */
export function renderError(error) {
  if (!error) return null;
  const { message, fix } = /** @type {{message: string, fix?: string}} */ (error);
  return h(
    "p",
    { class: "error-message", role: "alert" },
    h("strong", null, toSentence(message)),
    fix ? ` ${toSentence(fix)}` : null,
  );
}

/**
 * Runs a request to the agent, and records in `uiState` whether it is in flight and why it failed. Does nothing while the previous
 * request is in flight, because a button is only disabled by the next frame.
 * @param {App} app
 * @param {{isBusy?: boolean, error?: unknown}} uiState
 * @param {() => Promise<unknown>} request
 */
export async function runRequest(app, uiState, request) {
  if (uiState.isBusy) return;
  Object.assign(uiState, { isBusy: true, error: null });
  app.redraw();
  await request().catch((error) => {
    uiState.error = error;
  });
  uiState.isBusy = false;
  app.redraw();
}

/**
 * Wraps hyphenated names in `text` so that the browser does not break lines inside them.
 * @param {string} text
 */
const preventHyphenBreaks = (text) =>
  text.split(/(?<!\S)((?=\S*-)\S{3,26})(?!\S)/).map((word, i) => (i % 2 ? h("span", { class: "nowrap" }, word) : word));

/**
 * Renders a key's full value. Whitespace at its end is invisible, so a note mentions it, and the text stays exact for copying.
 * @param {string} value
 * @param {string} [label]
 * @returns {Content}
 */
export function renderValue(value, label = "Value") {
  const ending = /[\n\r]$/.test(value) ? "a line break" : /\s$/.test(value) && "whitespace";
  return [
    h("pre", { tabindex: 0, role: "group", "aria-label": label }, value),
    ending && h("p", { class: "muted" }, `This value ends with ${ending}.`),
  ];
}

/** What several screens are made of. */

import { address } from "./routes.js";
import { Refusal } from "./api.js";
import { h } from "./dom.js";
import { sentence } from "./format.js";

/**
 * @typedef {import("./dom.js").Part} Part
 * @typedef {import("./main.js").App} App
 */

/** The shape for each state of a node, of an instance, and for each level. */
const SHAPES = {
  alarm: ["alarm", "unreachable", "lost"],
  warn: ["warn", "suspected", "behind", "failing"],
  dot: ["departed", "left", "maintenance"],
  dotted: ["unchecked", "older", "unknown", "silent"],
};

/** The shape of a sign, around the origin of a drawing. @param {string} state */
export function mark(state) {
  const [shape = "ring"] = Object.entries(SHAPES).find(([, states]) => states.includes(state)) ?? [];
  return SIGNS[/** @type {keyof SIGNS} */ (shape)];
}

/**
 * The sign of a state: a closed ring is well, a disc with a piece cut out an alarm, and a triangle a warning. A dot has left or is in
 * maintenance, and a dotted ring is what nobody knows. A word always stands beside it.
 * @param {string} state a state, or a level
 */
export const sign = (state) =>
  h("svg", { class: "sign", width: 16, height: 16, viewBox: "-8 -8 16 16", "aria-hidden": "true" }, mark(state));

const SIGNS = {
  ring: h("circle", { r: 5.25 }),
  alarm: h("path", { class: "alarm", d: "M0 0V-7A7 7 0 1 0 7 0Z" }),
  warn: h("path", { class: "warn", d: "M0 -6.5L7 5.75H-7Z" }),
  dot: h("circle", { class: "dot", r: 3 }),
  dotted: h("circle", { class: "dotted", r: 5.5 }),
};

/**
 * What is wrong, on its ground: white on red, or ink on amber. Without a level, it is plain text.
 * @param {import("./cluster.js").Level} level
 * @param {...Part} parts
 */
export const plate = (level, ...parts) => h("span", { class: level ? `plate ${level}` : null }, ...parts);

/**
 * The headline of a screen, a line for each sentence.
 * @param {(string | {text: string, level: import("./cluster.js").Level})[]} sentences
 * @param {"large" | "name" | ""} [size]
 */
export function title(sentences, size = "") {
  const lines = sentences.map((one) => (typeof one === "string" ? { text: one, level: /** @type {const} */ ("") } : one));
  return h(
    "h1",
    { class: size || null },
    lines.map(({ text, level }) => h("span", { class: "line" }, plate(level, whole(text)), " ")),
  );
}

/** @param {string} name */
export const toNode = (name) => address("nodes", name);

/** @param {string} name */
export const toService = (name) => address("services", name);

/**
 * @param {Part} label
 * @param {(event: MouseEvent) => void} onclick
 * @param {{isMain?: boolean, isSmall?: boolean, isChosen?: boolean, disabled?: boolean}} [how] `isChosen` if it is one of several to choose from
 */
export function button(label, onclick, { isChosen, isMain = isChosen, isSmall = false, disabled = false } = {}) {
  const pressed = isChosen === undefined ? null : String(isChosen);
  return h(
    "button",
    {
      type: "button",
      class: [isMain && "main", isSmall && "small"].filter(Boolean).join(" ") || null,
      "aria-pressed": pressed,
      disabled,
      onclick,
    },
    label,
  );
}

/**
 * A button that copies a text. Where the browser gives no leave to copy, it shows the text.
 * @param {App} app
 * @param {string} label
 * @param {string} text
 * @param {boolean} [isMain]
 */
export function copying(app, label, text, isMain = false) {
  const memo = (app.memo.copied ??= { text: null, isDone: false });
  const copy = async () => {
    const isDone = await (navigator.clipboard?.writeText(text) ?? Promise.reject()).then(
      () => true,
      () => false,
    );
    Object.assign(memo, { text, isDone });
    app.redraw();
    if (isDone) setTimeout(() => (Object.assign(memo, { text: null }), app.redraw()), 2_000);
  };
  const isLast = memo.text === text;
  return [
    button(isLast && memo.isDone ? "Copied" : label, copy, { isMain }),
    isLast && !memo.isDone ? h("code", { class: "copied", tabindex: 0 }, text) : null,
  ];
}

/**
 * A field with its label.
 * @param {string} label
 * @param {import("./dom.js").Props} props
 */
export function field(label, props) {
  return h(
    "label",
    { class: "field" },
    h("span", null, label),
    h("input", { autocomplete: "off", spellcheck: "false", ...props }),
  );
}

/**
 * Facts in two columns.
 * @param {[string, Part][]} rows
 */
export function facts(rows) {
  return h(
    "dl",
    { class: "facts" },
    rows.map(([name, what]) => h("div", null, h("dt", null, name), h("dd", null, what))),
  );
}

/**
 * Why something was not done, and what to do.
 * @param {unknown} error
 */
export function trouble(error) {
  if (!error) return null;
  const [fact, fix] = error instanceof Refusal ? [error.message, error.fix] : ["The agent did not answer", ""];
  return h("p", { class: "trouble", role: "alert" }, h("strong", null, sentence(fact)), fix ? ` ${sentence(fix)}` : null);
}

/**
 * Does something at the agent. Keeps in `memo` whether it is under way, and why it failed.
 * @param {App} app
 * @param {{isBusy?: boolean, error?: unknown}} memo
 * @param {() => Promise<unknown>} act
 */
export async function perform(app, memo, act) {
  Object.assign(memo, { isBusy: true, error: null });
  app.redraw();
  await act().catch((error) => void (memo.error = error));
  memo.isBusy = false;
  app.redraw();
}

/**
 * A text whose names are not broken at their hyphens.
 * @param {string} text
 */
const whole = (text) =>
  text.split(/(?<!\S)((?=\S*-)\S{3,26})(?!\S)/).map((word, i) => (i % 2 ? h("span", { class: "whole" }, word) : word));

/** Buttons for what can't be undone: the first click only asks, and says what goes. */

import { h } from "./dom.js";
import { button, perform, trouble } from "./components.js";
import { count, list } from "./format.js";

/**
 * @typedef {import("./main.js").App} App
 *
 * @typedef Question
 * @property {string} opens what the button says that only asks
 * @property {string} [before] what stands in the place of the question before it is asked
 * @property {string} title
 * @property {string[]} goes what goes, in numbers; whether it can come back; and what is milder
 * @property {string} does what the button says that does it
 * @property {() => Promise<unknown>} act
 * @property {{label: string, act: () => Promise<unknown>}} [mild] what does less, and can be undone
 * @property {boolean} [isLink] whether the button that asks is a link
 */

/** For how long the button that does it is off, in milliseconds: nobody reads the question in less. */
const READING = 1_000;

/**
 * What an owner has, in numbers: "3 keys and 2 services".
 * @param {{keys: number, services: number}} own
 */
export function belongings({ keys, services }) {
  return list([...(keys ? [count(keys, "key")] : []), ...(services ? [count(services, "service")] : [])]);
}

/**
 * The button, or the question in its place. "Keep it" is where the button was and has the focus, so that neither a double click nor a
 * held Enter does anything. One question is open at a time.
 * @param {App} app
 * @param {string} id
 * @param {Question} what
 */
export function destroys(app, id, { opens, before, title, goes, does, act, mild, isLink }) {
  const memo = (app.memo.question ??= { id: "", kept: "", at: 0, width: 0 });
  const done = (app.memo.destroyed ??= { id: "" });
  const off = !app.link.isOpen || Boolean(done.isBusy);
  const change = (/** @type {() => Promise<unknown>} */ then) => (close(), Object.assign(done, { id }), perform(app, done, then));
  const close = () => (Object.assign(memo, { id: "", kept: id }), app.redraw());
  const open = (/** @type {MouseEvent} */ { currentTarget }) => {
    const { width } = /** @type {Element} */ (currentTarget).getBoundingClientRect();
    Object.assign(memo, { id, kept: "", at: performance.now(), width });
    app.redraw();
    app.later(READING + 20);
  };
  const other = mild
    ? h("button", { key: "mild", type: "button", disabled: off, onclick: () => change(mild.act) }, mild.label)
    : null;
  const error = done.id === id ? trouble(done.error) : null;
  if (memo.id !== id) {
    const props = {
      key: "ask",
      type: "button",
      class: isLink ? "plain soft" : null,
      disabled: off,
      focus: memo.kept === id,
      onclick: open,
    };
    return h(
      "div",
      { key: id, class: "asks", onkeydown: once },
      before ? h("div", { class: "asked" }, h("p", null, before)) : null,
      h("p", { class: "choices" }, h("button", props, opens), other),
      error,
    );
  }
  const wait = performance.now() - memo.at < READING;
  // The second click of a double click was meant for the button before.
  const keep = (/** @type {MouseEvent} */ { detail }) => void (detail < 2 && close());
  const keys = (/** @type {KeyboardEvent} */ event) => (once(event), event.key === "Escape" && close());
  return h(
    "div",
    { key: id, class: "asks", role: "group", "aria-label": title, onkeydown: keys },
    h("div", { class: "asked", role: "status" }, h("strong", null, title), h("p", null, goes.join(" "))),
    h(
      "p",
      { class: "choices" },
      h(
        "button",
        { key: "keep", type: "button", class: "main", focus: true, style: { "min-width": `${memo.width}px` }, onclick: keep },
        "Keep it",
      ),
      other,
      h(
        "span",
        { class: "does" },
        button(wait ? `${does}, in 1 s` : does, () => void change(act), { disabled: off || wait }),
      ),
    ),
  );
}

/** A key that is held is no second decision. @param {KeyboardEvent} event */
const once = (event) => void (event.repeat && event.key === "Enter" && event.preventDefault());

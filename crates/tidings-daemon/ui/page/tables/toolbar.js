/** What stands above a table: a field to search, buttons to choose among its rows, and how they are grouped. All of it is in the address. */

import { h } from "../dom.js";
import { button } from "../components.js";
import { figure } from "../format.js";

/** @typedef {import("../main.js").App} App */

/**
 * @param {App} app
 * @param {string} where in which columns it looks
 */
export function search(app, where) {
  const find = (/** @type {Event} */ event) => app.refine({ find: /** @type {HTMLInputElement} */ (event.target).value });
  return h("input", {
    key: "search",
    class: "search",
    type: "search",
    "aria-label": `Search: ${where.toLowerCase()}`,
    placeholder: where,
    autocomplete: "off",
    spellcheck: "false",
    value: app.route.params.find ?? "",
    oninput: find,
  });
}

/**
 * A button for all rows, and one for each kind of them.
 * @param {App} app
 * @param {string} param where the choice stands in the address
 * @param {number} all
 * @param {(readonly [string, number, string?])[]} kinds what stands in the address, how many there are, and what the button says
 */
export function filters(app, param, all, kinds) {
  const now = app.route.params[param] ?? "";
  const one = (/** @type {string} */ kind, /** @type {string} */ label, /** @type {number} */ count) =>
    button(`${label} ${figure(count)}`, () => app.refine({ [param]: kind }), { isChosen: now === kind });
  const capital = (/** @type {string} */ text) => text.charAt(0).toUpperCase() + text.slice(1);
  return h(
    "p",
    { key: "filters", class: "filters" },
    one("", "All", all),
    kinds.map(([kind, count, label]) => one(kind, label ?? capital(kind), count)),
  );
}

/**
 * How rows are grouped or sorted, and the other way.
 * @param {App} app
 * @param {string} param where the choice stands in the address
 * @param {string} usual
 * @param {string} other
 */
export function grouping(app, param, usual, other) {
  const now = (app.route.params[param] ?? usual).replace(/^-/, "");
  const next = now === usual ? other : usual;
  return h(
    "p",
    { key: "by", class: "by soft" },
    "by ",
    h(
      "button",
      {
        type: "button",
        class: "plain",
        title: `Show them by ${next}`,
        onclick: () => app.refine({ [param]: next === usual ? "" : next }),
      },
      now,
    ),
  );
}

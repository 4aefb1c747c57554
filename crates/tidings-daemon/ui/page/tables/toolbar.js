/**
 * Renders the controls above a table: the search field, the filter buttons and the grouping toggle. Their state is stored in the
 * URL.
 */

import { button } from "../components.js";
import { h } from "../dom.js";
import { formatNumber } from "../format.js";

/** @import { App } from "../main.js" */

/**
 * Renders the search field, which stores its text in the `find` parameter of the URL.
 * @param {App} app
 * @param {string} placeholder names the columns that are searched
 */
export function searchField(app, placeholder) {
  const onInput = (/** @type {Event} */ event) =>
    app.setRouteParams({ find: /** @type {HTMLInputElement} */ (event.target).value });
  return h("input", {
    key: "search",
    class: "search",
    type: "search",
    "aria-label": `Search: ${placeholder.toLowerCase()}`,
    placeholder,
    autocomplete: "off",
    spellcheck: "false",
    value: app.route.params.find ?? "",
    oninput: onInput,
  });
}

/**
 * Renders a button for all rows, and one for each filter.
 * @param {App} app
 * @param {string} param the URL parameter that stores the choice
 * @param {number} totalCount
 * @param {(readonly [string, number, string?])[]} filters each filter's value in the URL, number of rows, and optional label
 */
export function filterButtons(app, param, totalCount, filters) {
  const current = app.route.params[param] ?? "";
  const filterButton = (/** @type {string} */ value, /** @type {string} */ label, /** @type {number} */ count) =>
    button(`${label} ${formatNumber(count)}`, () => app.setRouteParams({ [param]: value }), { isSelected: current === value });
  const capitalise = (/** @type {string} */ text) => text.charAt(0).toUpperCase() + text.slice(1);
  return h(
    "p",
    { key: "filters", class: "filters" },
    filterButton("", "All", totalCount),
    filters.map(([value, count, label]) => filterButton(value, label ?? capitalise(value), count)),
  );
}

/**
 * Renders a toggle between two ways of grouping or sorting the rows.
 * @param {App} app
 * @param {string} param the URL parameter that stores the choice
 * @param {string} defaultValue
 * @param {string} alternative
 */
export function groupingToggle(app, param, defaultValue, alternative) {
  const current = (app.route.params[param] ?? defaultValue).replace(/^-/, "");
  const nextValue = current === defaultValue ? alternative : defaultValue;
  return h(
    "p",
    { key: "by", class: "grouping muted" },
    "by ",
    h(
      "button",
      {
        type: "button",
        class: "plain",
        title: `Arrange the rows by ${nextValue}`,
        onclick: () => app.setRouteParams({ [param]: nextValue === defaultValue ? "" : nextValue }),
      },
      current,
    ),
  );
}

/** What stands beside the table of nodes: the circle of all nodes, and the exchanges between them. */

import { circle } from "../circle.js";
import { h } from "../dom.js";
import { exchanges, links } from "../exchanges.js";
import { brief } from "../format.js";

/**
 * @typedef {import("../main.js").App} App
 */

/** The radius of the circle, in pixels, and for how many nodes it shows to whom this one writes first. */
const [RADIUS, MANY] = [130, 140];

/** @param {App} app @returns {{isOfExchanges: boolean | undefined, pointed: string}} */
const memoOf = (app) => (app.memo.aside ??= { isOfExchanges: undefined, pointed: "" });

/** Whether exchanges are shown: those of a demo are, unless its user chose otherwise. @param {App} app */
const isOfExchanges = (app) => memoOf(app).isOfExchanges ?? Boolean(app.demo);

/**
 * What a row of the table does with the pointer: while exchanges are shown, only those of its node are.
 * @param {App} app
 * @param {string} name
 */
export function pointing(app, name) {
  const point = (/** @type {string} */ pointed) => () => (Object.assign(memoOf(app), { pointed }), app.redraw());
  return isOfExchanges(app) ? { onmouseenter: point(name), onmouseleave: point("") } : {};
}

/** @param {App} app @returns {string[]} */
export const asks = (app) => (isOfExchanges(app) ? ["exchanges"] : []);

/**
 * @param {App} app
 * @param {string} label what the circle shows, in a sentence
 * @param {import("../dom.js").Part} controls
 */
export function aside(app, label, controls) {
  if (app.state.scene.nodes.size < 2) return controls ? h("aside", { "aria-label": "Controls" }, controls) : null;
  const isOn = isOfExchanges(app);
  const toggle = () => (Object.assign(memoOf(app), { isOfExchanges: !isOn }), app.redraw());
  /** @type {(app: App, order: {name: string}[], radius: number) => import("../dom.js").Part} */
  const inside = (app, order, radius) => [
    order.length > MANY ? links(app, order, app.self, radius) : null,
    exchanges(app, order, radius, memoOf(app).pointed),
  ];
  const whose = app.demo
    ? "Lines are the exchanges of the last rounds."
    : `Lines are the exchanges of ${brief(app.self)} in the last 30\u00a0s.`;
  return h(
    "aside",
    { "aria-label": "Circle" },
    circle(app, { radius: Math.min(RADIUS, (app.width - 180) / 2), label, isSaid: false, ...(isOn ? { inside } : {}) }),
    h(
      "p",
      { class: "soft" },
      isOn
        ? `${whose} A broken one got no answer.${app.state.scene.nodes.size > MANY ? " Thick ones lead to the nodes that it writes to first." : ""} `
        : "",
      h("button", { type: "button", class: "plain", onclick: toggle }, isOn ? "Show writes" : "Show exchanges"),
    ),
    controls,
  );
}

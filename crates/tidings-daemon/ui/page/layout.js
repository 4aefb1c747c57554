/** What stands around each screen: the menu, who sees this, and what is shown while the agent can't be heard. */

import { noSeed } from "./single-node.js";
import { address, pageOf } from "./routes.js";
import { byName, nodes, services, worst } from "./cluster.js";
import { h } from "./dom.js";
import { button, field, plate, title } from "./components.js";
import { factsOf } from "./facts.js";
import { verdict } from "./verdict.js";
import { brief, figure } from "./format.js";

/**
 * @typedef {import("./main.js").App} App
 * @typedef {import("./cluster.js").Level} Level
 */

/** The screens, and whether a phone has them behind "More". @type {[string, string, boolean][]} */
const MENU = [
  ["", "Overview", false],
  ["nodes", "Nodes", false],
  ["services", "Services", false],
  ["keys", "Keys", false],
  ["lag", "Lag", true],
  ["trace", "Trace", true],
  ["messages", "Messages", true],
];
/** The screens of one thing stand under those of all. @type {Record<string, string>} */
const UNDER = { node: "nodes", service: "services" };
/** How many other agents the list behind "seen by" names. */
const PAGES = 12;

const THEME = "tidings theme";
const THEMES = ["system", "light", "dark"];

/** Whether nothing is wrong, as far as the page knows. @param {App} app */
const isWell = (app) => app.link.isOpen && app.state.isSynced && verdict(app).isWell;

/**
 * How many are wrong, by screen.
 * @param {App} app
 * @returns {Record<string, {count: string, level: Level}>}
 */
function wrong(app) {
  const all = nodes(app);
  const of = (/** @type {{level: Level}[]} */ some) => ({
    count: figure(some.filter((one) => one.level).length),
    level: worst(some),
  });
  const own = all.map((node) => ({
    level: /** @type {Level} */ (node.state === "unreachable" ? "alarm" : node.state === "suspected" ? "warn" : ""),
  }));
  const late = all.map((node) => ({ level: /** @type {Level} */ (node.behind ? "warn" : "") }));
  const isApart = noSeed(factsOf(app)) !== null;
  return { nodes: isApart ? { count: "!", level: "alarm" } : of(own), services: of(services(app.services ?? [])), lag: of(late) };
}

/** @param {App} app */
export function frame(app) {
  const { route, link, self } = app;
  // Without its agent, the page does not know what is wrong now.
  const counts = app.state.isSynced && link.isOpen ? wrong(app) : {};
  const here = UNDER[route.screen] ?? route.screen;
  const item = (/** @type {string} */ screen, /** @type {string} */ name, /** @type {string | null} */ kind) => {
    const { count = "", level = /** @type {Level} */ ("") } = counts[screen] ?? {};
    return h(
      "a",
      { key: screen, class: kind, href: address(screen), "aria-current": screen === here ? "page" : null },
      name,
      level ? plate(level, count) : null,
    );
  };
  return [
    h(
      "header",
      { key: "header", class: `theme-${localStorage.getItem(THEME) ?? "system"}` },
      h("a", { class: "logo", href: "#/", "aria-label": "tidings" }, logo(isWell(app)), h("span", null, "tidings")),
      h(
        "nav",
        { "aria-label": "Screens" },
        MENU.map(([screen, name, isRare]) => item(screen, name, isRare ? "rare" : null)),
        h(
          "button",
          {
            key: "more",
            type: "button",
            class: MENU.some(([screen, , isRare]) => isRare && screen === here) ? "more here" : "more",
            popovertarget: "more",
          },
          "More",
        ),
      ),
      h(
        "p",
        { class: "seen" },
        link.isOpen ? "seen by" : "no answer from",
        h(
          "button",
          { type: "button", class: "plain", popovertarget: "agents" },
          brief(self, app.width < 1000 ? 14 : 24) || "the agent",
        ),
      ),
    ),
    h(
      "div",
      { key: "more", id: "more", popover: "auto" },
      h(
        "ul",
        null,
        MENU.filter(([, , isRare]) => isRare).map(([screen, name]) => h("li", null, item(screen, name, null))),
      ),
    ),
    h("div", { key: "agents", id: "agents", popover: "auto" }, pages(app), themes(app)),
  ];
}

/** A ring, which is open while anything is wrong. @param {boolean} isClosed */
const logo = (isClosed) =>
  h(
    "svg",
    { viewBox: "0 0 20 20", "aria-hidden": "true" },
    h("path", { d: isClosed ? "M10 2A8 8 0 1 1 9.99 2Z" : "M16.6 5.5A8 8 0 1 1 10 2" }),
  );

/**
 * The pages of other agents.
 * @param {App} app
 */
function pages({ members, self, route }) {
  const others = [...members.values()].filter((one) => pageOf(one) && one.state === "live" && one.name !== self).sort(byName);
  if (!others.length) return null;
  const here = address(UNDER[route.screen] ?? route.screen, route.name, route.params);
  return [
    h("h2", null, "See it by another agent"),
    h(
      "ul",
      null,
      others.slice(0, PAGES).map((one) => h("li", { key: one.name }, h("a", { href: `${pageOf(one)}${here}` }, brief(one.name)))),
    ),
    others.length > PAGES
      ? h("p", { class: "soft" }, `and ${figure(others.length - PAGES)} more: each node's page has a link`)
      : null,
  ];
}

/** @param {App} app */
function themes(app) {
  const chosen = localStorage.getItem(THEME) ?? "system";
  const choose = (/** @type {string} */ theme) => () => (localStorage.setItem(THEME, theme), app.redraw());
  return [
    h("h2", null, "Theme"),
    h(
      "p",
      { class: "actions" },
      THEMES.map((theme) => button(theme, choose(theme), { isChosen: theme === chosen })),
    ),
  ];
}

/** A question that is answered sooner than this is not mentioned, in milliseconds. */
const QUICK = 300;

/**
 * What is shown until the agent has said how its cluster is.
 * @param {App} app
 */
export function waiting(app) {
  const { link, asksToken, now, opened, self } = app;
  if (asksToken) return [title([asked(asksToken)]), tokenForm(app)];
  if (link.failed)
    return [
      title([{ text: "No answer from the agent.", level: "alarm" }], "large"),
      h("p", null, "This page can't reach its agent, and tries again. If the agent was stopped, start it again."),
      h("p", { class: "actions" }, button("Try now", app.reconnect, { isMain: true })),
    ];
  if (now - opened < QUICK) app.later(QUICK);
  return title([now - opened < QUICK ? "" : `Asking ${brief(self) || "the agent"}.`]);
}

/** @param {{isWrong: boolean}} asksToken */
const asked = ({ isWrong }) => (isWrong ? "That is none of the agent's tokens." : "This agent asks for its token.");

/**
 * Asks for the token while the rest of the page goes on.
 * @param {App} app
 */
export function wanted(app) {
  if (!app.asksToken) return null;
  return h(
    "aside",
    { key: "token", class: "token", role: "dialog", "aria-label": "A token is needed" },
    h("p", null, asked(app.asksToken)),
    tokenForm(app),
  );
}

/** @param {App} app */
function tokenForm(app) {
  const { asksToken } = app;
  if (!asksToken) return null;
  const memo = (app.memo.token ??= { text: "" });
  const give = (/** @type {Event} */ event) => {
    event.preventDefault();
    const { text } = memo;
    memo.text = "";
    if (text) asksToken.give(text);
  };
  return h(
    "form",
    {
      key: "token",
      onsubmit: give,
      onkeydown: (/** @type {KeyboardEvent} */ event) =>
        void (event.key === "Escape" && app.state.isSynced && asksToken.give(null)),
    },
    field("Token", {
      type: "password",
      focus: true,
      value: memo.text,
      oninput: (/** @type {Event} */ event) => void (memo.text = /** @type {HTMLInputElement} */ (event.target).value),
    }),
    h(
      "p",
      { class: "actions" },
      h("button", { class: "main" }, "Go on"),
      app.state.isSynced ? button("Cancel", () => asksToken.give(null)) : null,
    ),
    h("p", { class: "soft" }, "It is kept for this tab alone."),
  );
}

/**
 * Says that the page has lost its agent, above what was known before.
 * @param {App} app
 */
export function outdated(app) {
  const {
    headline: [{ text, level }],
    say: [from],
  } = verdict(app);
  return h("p", { key: "outdated", class: "outdated", role: "status" }, plate(level, text), " ", from);
}

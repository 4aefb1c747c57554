/**
 * Renders what surrounds every screen: the menu, the agent and theme pickers, the token prompt, and the notices shown while the
 * agent is unreachable.
 */

import { closeTokenPrompt, submitToken } from "./auth.js";
import { compareByName, groupByService, listNodes, worstSeverity } from "./cluster.js";
import { button, labelledInput, renderError, renderHeadline, runRequest, severityBadge } from "./components.js";
import { h } from "./dom.js";
import { collectFacts } from "./facts.js";
import { formatNumber, shortName } from "./format.js";
import { memberPageUrl, routeUrl } from "./routes.js";
import { findSilentSeeds } from "./single-node.js";
import { computeVerdict } from "./verdict.js";

/** @import { Severity } from "./cluster.js" */
/** @import { App } from "./main.js" */

/**
 * Each menu item consists of a screen name, a label, and a flag that moves the item into the "More" submenu on a phone.
 * @type {[string, string, boolean][]}
 */
const MENU_ITEMS = [
  ["", "Overview", false],
  ["nodes", "Nodes", false],
  ["services", "Services", false],
  ["keys", "Keys", false],
  ["lag", "Lag", true],
  ["trace", "Trace", true],
  ["messages", "Messages", true],
];
/**
 * Maps each detail screen to the list screen that the menu highlights for it.
 * @type {Record<string, string>}
 */
const PARENT_SCREENS = { node: "nodes", service: "services" };
/** The header's "seen by" popover, which switches to another agent's page, links to at most this many agents. */
const MAX_AGENT_LINKS = 12;

const THEME_STORAGE_KEY = "tidings theme";
const THEMES = ["system", "light", "dark"];

/**
 * Returns whether the page is connected and knows of no problem.
 * @param {App} app
 */
const isHealthy = (app) => app.connection.isOpen && app.state.isSynced && computeVerdict(app).isHealthy;

/**
 * Returns the number and the worst severity of the problems on each screen, for the badges in the menu.
 * @param {App} app
 * @returns {Record<string, {label: string, severity: Severity}>}
 */
function problemBadges(app) {
  const nodes = listNodes(app);
  const badgeFor = (/** @type {{severity: Severity}[]} */ items) => ({
    label: formatNumber(items.filter((item) => item.severity).length),
    severity: worstSeverity(items),
  });
  const stateSeverities = nodes.map((node) => ({
    severity: /** @type {Severity} */ (node.state === "unreachable" ? "alarm" : node.state === "suspected" ? "warn" : ""),
  }));
  const lagSeverities = nodes.map((node) => ({ severity: /** @type {Severity} */ (node.missingWrites ? "warn" : "") }));
  const areSeedsSilent = findSilentSeeds(collectFacts(app)) !== null;
  return {
    nodes: areSeedsSilent ? { label: "!", severity: "alarm" } : badgeFor(stateSeverities),
    services: badgeFor(groupByService(app.services ?? [])),
    lag: badgeFor(lagSeverities),
  };
}

/**
 * Renders the header with the menu and its popovers.
 * @param {App} app
 */
export function renderHeader(app) {
  const { route, connection, self } = app;
  // While disconnected, the page does not know the current problems.
  const badges = app.state.isSynced && connection.isOpen ? problemBadges(app) : {};
  const currentScreen = PARENT_SCREENS[route.screen] ?? route.screen;
  const menuLink = (/** @type {string} */ screen, /** @type {string} */ name, /** @type {string | null} */ className) => {
    const { label = "", severity = /** @type {Severity} */ ("") } = badges[screen] ?? {};
    return h(
      "a",
      { key: screen, class: className, href: routeUrl(screen), "aria-current": screen === currentScreen ? "page" : null },
      name,
      severity ? severityBadge(severity, label) : null,
    );
  };
  return [
    h(
      "header",
      { key: "header", class: `theme-${localStorage.getItem(THEME_STORAGE_KEY) ?? "system"}` },
      h("a", { class: "logo", href: "#/", "aria-label": "tidings" }, renderLogo(isHealthy(app)), h("span", null, "tidings")),
      h(
        "nav",
        { "aria-label": "Screens" },
        MENU_ITEMS.map(([screen, name, isInMoreMenu]) => menuLink(screen, name, isInMoreMenu ? "in-more-menu" : null)),
        h(
          "button",
          {
            key: "more",
            type: "button",
            class: MENU_ITEMS.some(([screen, , isInMoreMenu]) => isInMoreMenu && screen === currentScreen)
              ? "more current"
              : "more",
            popovertarget: "more",
          },
          "More",
        ),
      ),
      h(
        "p",
        { class: "seen-by" },
        describeConnection(connection),
        h(
          "button",
          { type: "button", class: "plain", popovertarget: "agents" },
          shortName(self, app.width < 1000 ? 14 : 24) || "the agent",
        ),
      ),
    ),
    h(
      "div",
      { key: "more", id: "more", popover: "auto", onclick: () => document.getElementById("more")?.hidePopover() },
      h(
        "ul",
        null,
        MENU_ITEMS.filter(([, , isInMoreMenu]) => isInMoreMenu).map(([screen, name]) =>
          h("li", null, menuLink(screen, name, null)),
        ),
      ),
    ),
    h("div", { key: "agents", id: "agents", popover: "auto" }, renderAgentLinks(app), renderThemePicker(app)),
  ];
}

/**
 * Returns the words that precede the agent's name in the header.
 * @param {App["connection"]} connection
 */
function describeConnection({ isOpen, needsToken, refusal, failedAttempts }) {
  if (isOpen) return "seen by";
  if (needsToken) return "token needed for";
  if (refusal) return "refused by";
  return failedAttempts ? "no response from" : "connecting to";
}

/**
 * Renders the logo, a ring that is open while there is a problem.
 * @param {boolean} isClosed
 */
const renderLogo = (isClosed) =>
  h(
    "svg",
    { viewBox: "0 0 20 20", "aria-hidden": "true" },
    h("path", { d: isClosed ? "M10 2A8 8 0 1 1 9.99 2Z" : "M16.6 5.5A8 8 0 1 1 10 2" }),
  );

/**
 * Renders links to the current screen on the pages of other live agents.
 * @param {App} app
 */
function renderAgentLinks({ members, self, route }) {
  const otherAgents = [...members.values()]
    .filter((member) => memberPageUrl(member) && member.state === "live" && member.name !== self)
    .sort(compareByName);
  if (!otherAgents.length) return null;
  const currentRoute = routeUrl(PARENT_SCREENS[route.screen] ?? route.screen, route.name, route.params);
  return [
    h("h2", null, "View from another agent"),
    h(
      "ul",
      null,
      otherAgents
        .slice(0, MAX_AGENT_LINKS)
        .map((member) =>
          h("li", { key: member.name }, h("a", { href: `${memberPageUrl(member)}${currentRoute}` }, shortName(member.name))),
        ),
    ),
    otherAgents.length > MAX_AGENT_LINKS
      ? h(
          "p",
          { class: "muted" },
          `and ${formatNumber(otherAgents.length - MAX_AGENT_LINKS)} more. To open another agent's page, select its node under Nodes.`,
        )
      : null,
  ];
}

/**
 * Renders the buttons that select the colour theme.
 * @param {App} app
 */
function renderThemePicker(app) {
  const currentTheme = localStorage.getItem(THEME_STORAGE_KEY) ?? "system";
  const themeSetter = (/** @type {string} */ theme) => () => {
    localStorage.setItem(THEME_STORAGE_KEY, theme);
    app.redraw();
  };
  return [
    h("h2", null, "Theme"),
    h(
      "p",
      { class: "actions" },
      THEMES.map((theme) => button(theme, themeSetter(theme), { isSelected: theme === currentTheme })),
    ),
  ];
}

/** The loading message appears only after this delay, so that it does not flash when the agent answers quickly. */
const LOADING_DELAY_MS = 300;

/**
 * Renders the placeholder that is shown until the agent has sent the initial state of the cluster.
 * @param {App} app
 */
export function renderLoading(app) {
  const { connection, tokenPrompt, now, openedAt, self } = app;
  if (tokenPrompt) return [renderHeadline([tokenPrompt.message]), renderTokenForm(app, tokenPrompt)];
  if (connection.refusal)
    return [
      renderHeadline([{ text: "The agent refused this page's request.", severity: "warn" }], "large"),
      renderError(connection.refusal),
      h("p", { class: "actions" }, button("Retry now", app.reconnect, { isPrimary: true })),
    ];
  if (connection.failedAttempts)
    return [
      renderHeadline([{ text: "No response from the agent.", severity: "alarm" }], "large"),
      h("p", null, "This page cannot reach the agent and will keep retrying. If the agent has stopped, start it again."),
      h("p", { class: "actions" }, button("Retry now", app.reconnect, { isPrimary: true })),
    ];
  if (now - openedAt < LOADING_DELAY_MS) app.redrawAfter(LOADING_DELAY_MS);
  return renderHeadline([now - openedAt < LOADING_DELAY_MS ? "" : `Connecting to ${shortName(self) || "the agent"}…`]);
}

/**
 * Renders the token prompt as a dialog that leaves the rest of the page usable.
 * @param {App} app
 */
export function renderTokenDialog(app) {
  if (!app.tokenPrompt) return null;
  return h(
    "div",
    { key: "token", class: "token", role: "dialog", "aria-label": "API token required" },
    h("p", { role: "alert" }, app.tokenPrompt.message),
    renderTokenForm(app, app.tokenPrompt),
  );
}

/**
 * Renders the form in which the user enters the API token.
 * @param {App} app
 * @param {import("./auth.js").TokenPrompt} prompt
 */
function renderTokenForm(app, prompt) {
  const onSubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    if (prompt.text) runRequest(app, prompt, () => submitToken(app, prompt));
  };
  return h(
    "form",
    {
      // Only a new field takes the focus.
      key: `token ${prompt.takesFocus}`,
      onsubmit: onSubmit,
      onkeydown: (/** @type {KeyboardEvent} */ event) => {
        if (event.key === "Escape" && app.state.isSynced) closeTokenPrompt(app, false);
      },
    },
    labelledInput("Token", {
      type: "password",
      focus: prompt.takesFocus || !app.state.isSynced,
      value: prompt.text,
      oninput: (/** @type {Event} */ event) => {
        prompt.text = /** @type {HTMLInputElement} */ (event.target).value;
      },
    }),
    h(
      "p",
      { class: "actions" },
      h("button", { class: "main" }, prompt.isBusy ? "Checking…" : "Continue"),
      app.state.isSynced ? button("Cancel", () => closeTokenPrompt(app, false)) : null,
    ),
    renderError(prompt.error),
    h("p", { class: "muted" }, "The browser stores the token only for this tab, until you close the tab."),
  );
}

/**
 * Renders a banner saying that the connection to the agent is lost and the screen below it may be stale.
 * @param {App} app
 */
export function renderStaleBanner(app) {
  const {
    headline: [{ text, severity }],
    details: [staleSince],
    actions: [action],
  } = computeVerdict(app);
  return h(
    "p",
    { key: "outdated", class: "stale-banner", role: "status" },
    severityBadge(severity, text),
    " ",
    staleSince,
    " ",
    app.connection.needsToken && action.onClick && button(action.label, action.onClick, { isSmall: true }),
  );
}

/** Implements the Overview screen, which says what is wrong, where, since when, and what to do about it. */

import { describeChanges, describeSharedChanges, recentChanges } from "../changes.js";
import { renderClusterCircle, renderNodeAndSeed } from "../circle.js";
import { button, copyButton, definitionList, renderHeadline } from "../components.js";
import { h } from "../dom.js";
import { firstFailingService } from "../endpoints.js";
import { formatTime } from "../format.js";
import { overviewSections } from "../overview-rows.js";
import { routeUrl } from "../routes.js";
import { loopbackNotice } from "../single-node.js";
import { renderTimelineChart } from "../timeline-chart.js";
import { SAME_EVENT_WINDOW_MS, currentTimeWindow } from "../timeline.js";
import { computeVerdict } from "../verdict.js";

/** @import { App } from "../main.js" */

/** While the cluster is healthy, this many recent changes appear below the headline. */
const MAX_RECENT_CHANGES = 4;
/** The full list shows at most this many changes. */
const MAX_LISTED_CHANGES = 200;
const HOUR_MS = 3_600_000;

/**
 * Returns the names of the API endpoints to poll for this screen. Failed probes and health check results are polled only while a
 * node or an instance is failing.
 * @param {App} app
 */
export function requiredFeeds(app) {
  const { state, members } = app;
  const isAnyNodeSilent = [...state.snapshot.nodes.values()].some(
    (node) => node.state === "unreachable" || members.get(node.name)?.answers === false,
  );
  return ["views", ...(isAnyNodeSilent ? ["evidence"] : []), ...(firstFailingService(app) ? ["checks"] : [])];
}

/**
 * Renders the Overview screen.
 * @param {App} app
 */
export function render(app) {
  const verdict = computeVerdict(app);
  const isAlone = app.state.snapshot.nodes.size < 2;
  const timeWindow = currentTimeWindow(app);
  const radius = app.width < 1000 ? Math.min(170, app.width / 2 - 72) : app.width < 1300 ? 150 : 214;
  const isHeadlineLong = verdict.headline.some(({ text }) => text.length > 60);
  // A real problem comes before the notice.
  const notice = loopbackNotice(app.status?.loopback, isAlone);
  return [
    h(
      "div",
      { key: "said", class: "verdict" },
      renderHeadline(verdict.headline, isHeadlineLong ? "" : "large"),
      verdict.isHealthy ? notice : null,
      verdict.details.length
        ? h(
            "p",
            { key: "say" },
            verdict.details.flatMap((sentence) => [sentence, " "]),
          )
        : null,
      verdict.adviceRows.length ? definitionList(verdict.adviceRows) : null,
      verdict.isHealthy ? null : notice,
      verdict.note ? h("div", { key: "note", class: "muted note" }, verdict.note) : null,
      verdict.actions.length
        ? h(
            "p",
            { key: "actions", class: "actions" },
            verdict.actions.map((action, i) => renderAction(app, action, i === 0)),
          )
        : null,
      verdict.isHealthy && (!isAlone || app.timeline?.shared_changes?.length) ? renderRecentChanges(app) : null,
    ),
    (isAlone ? renderNodeAndSeed : renderClusterCircle)(app, {
      radius,
      label: verdict.headline.map(({ text }) => text).join(" "),
    }),
    renderTimelineChart(app, timeWindow, overviewSections(app, timeWindow), {
      problemSince: verdict.problemSince,
      showsWriteRate: !isAlone,
    }),
    app.route.params.past === "list" ? renderChangeList(app) : null,
    h("footer", { key: "foot" }, h("p", null, footerText(app)), renderTimelineOptions(app)),
  ];
}

/**
 * Renders one of the suggested actions below the headline, as a button or a link.
 * @param {App} app
 * @param {import("../verdict.js").FindingAction} renderAction
 * @param {boolean} isPrimary
 */
function renderAction(app, { label, href, copyText = "", onClick }, isPrimary) {
  if (onClick) return button(label, onClick, { isPrimary });
  return href === undefined
    ? copyButton(app, label, copyText, isPrimary)
    : h("a", { key: label, class: isPrimary ? "button main" : "button", href }, label);
}

/**
 * Returns the timeline's changes, including those of shared keys, newest first.
 * @param {App} app
 */
function listChanges(app) {
  return [...describeChanges(recentChanges(app)), ...describeSharedChanges(app.timeline?.shared_changes ?? [])].sort(
    (a, b) => b.at - a.at,
  );
}

/**
 * Renders the latest changes, which are shown while the cluster is healthy.
 * @param {App} app
 */
function renderRecentChanges(app) {
  const { now, route } = app;
  const changes = listChanges(app);
  if (!changes.length || route.params.past) return null;
  return [
    h(
      "div",
      { key: "lately", class: "recent-changes" },
      definitionList(changes.slice(0, MAX_RECENT_CHANGES).map(({ at, text }) => [formatTime(at, now), text])),
    ),
    changes.length > MAX_RECENT_CHANGES
      ? h("p", { key: "all", class: "muted" }, h("a", { href: routeUrl("", "", { past: "list" }) }, "All changes"))
      : null,
  ];
}

/**
 * Returns the footer's text. While the mouse pointer is over the timeline chart, the text lists the state changes near that time.
 * Otherwise it is a legend for the drawings.
 * @param {App} app
 */
function footerText(app) {
  const { uiState, now, state } = app;
  if (state.snapshot.nodes.size < 2) return "This page updates automatically when another node joins.";
  const hoveredTime = uiState.timelineChart?.hoveredTime ?? null;
  const nearbyChanges =
    hoveredTime === null ? [] : listChanges(app).filter((change) => Math.abs(change.at - hoveredTime) <= SAME_EVENT_WINDOW_MS);
  if (nearbyChanges.length)
    return nearbyChanges.slice(0, 4).map((change) => [h("strong", null, formatTime(change.at, now)), ` ${change.text}. `]);
  return "Each ring is one write to a node's own keys, and closes when every node has confirmed that write. Dots mean that a node may or may not have it. Newer writes are further out, and larger writes are thicker. In the timeline, coloured blocks mark problems.";
}

/**
 * Renders the links that switch the timeline between an hour and a day, and that toggle the list of changes.
 * @param {App} app
 */
function renderTimelineOptions({ timeline, now, route: { params } }) {
  // During the agent's first hour, the chart picks its own period, so the links would have no effect.
  const canChoosePeriod = timeline && now - Date.parse(timeline.began) > HOUR_MS;
  const optionLink = (/** @type {string} */ text, /** @type {Record<string, string>} */ changedParams) =>
    h("a", { key: text, href: routeUrl("", "", { ...params, ...changedParams }) }, text);
  return h("p", { key: "choices", class: "timeline-options" }, [
    canChoosePeriod
      ? params.span
        ? optionLink("Show the last hour", { span: "" })
        : optionLink("Show the last day", { span: "day" })
      : null,
    params.past ? optionLink("Hide the list", { past: "" }) : optionLink("List changes", { past: "list" }),
  ]);
}

/**
 * Renders the timeline's changes as a list.
 * @param {App} app
 */
function renderChangeList(app) {
  const { now } = app;
  const changes = listChanges(app);
  return h(
    "section",
    { key: "list", class: "change-list" },
    h("h2", null, changes.length ? "All changes" : app.timeline === undefined ? "Loading changes…" : "Nothing has changed"),
    definitionList(changes.slice(0, MAX_LISTED_CHANGES).map(({ at, text }) => [formatTime(at, now), text])),
    changes.length > MAX_LISTED_CHANGES &&
      h("p", { class: "muted" }, "For older changes, run ", h("code", null, "tidings timeline"), "."),
  );
}

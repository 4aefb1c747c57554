/**
 * Starts the page. This module owns the `App` state, feeds it from the event stream and the poller, selects the screen from the
 * URL, and schedules redraws.
 */

import { createAnnouncer } from "./announcer.js";
import { isUnauthorised } from "./api.js";
import { promptForToken, sendMutation } from "./auth.js";
import { connectToEvents, initialConnectionState, isDisconnected } from "./connection.js";
import { DEMO_CLUSTER_NAME } from "./demo.js";
import { h, patchChildren } from "./dom.js";
import { defineFeeds } from "./endpoints.js";
import { detectCommonDomain, shortName } from "./format.js";
import { hasUnsavedDraft } from "./key-editor.js";
import { canFetchAllKeys } from "./key-metadata.js";
import { renderHeader, renderLoading, renderStaleBanner, renderTokenDialog } from "./layout.js";
import { createPoller } from "./poller.js";
import { parseRoute, routeUrl } from "./routes.js";
import { applyEvents, createStore } from "./store.js";
import { createTabGroup } from "./tab-leader.js";
import { computeVerdict } from "./verdict.js";
import * as keysScreen from "./screens/keys.js";
import * as lagScreen from "./screens/lag.js";
import * as messagesScreen from "./screens/messages.js";
import * as notFoundScreen from "./screens/not-found.js";
import * as nodeScreen from "./screens/node.js";
import * as nodesScreen from "./screens/nodes.js";
import * as overviewScreen from "./screens/overview.js";
import * as serviceScreen from "./screens/service.js";
import * as servicesScreen from "./screens/services.js";
import * as traceScreen from "./screens/trace.js";

/**
 * @typedef App The state and actions that every screen renders from.
 * @property {import("./store.js").StoreState} state
 * @property {import("./connection.js").ConnectionState} connection
 * @property {string} self the name of the agent's own node
 * @property {number} now the current time by the agent's clock
 * @property {number} clockOffset how far the agent's clock is ahead of the browser's, in milliseconds
 * @property {number} openedAt when the page was opened, by the agent's clock
 * @property {number} roundIntervalMs the estimated duration of a gossip round
 * @property {any} status
 * @property {import("./endpoints.js").TrafficSample[]} trafficSamples the samples of the last minute
 * @property {Map<string, import("./endpoints.js").Member>} members
 * @property {Map<string, import("./facts.js").Evidence>} evidence
 * @property {import("./endpoints.js").EvidenceSample[]} evidenceSamples
 * @property {import("./views.js").ClusterViews | undefined} views each node's report of the writes that it lacks
 * @property {Map<number, Set<string>>} confirmedWrites the nodes that have confirmed each write batch, by batch id
 * @property {import("./endpoints.js").HistoryEntry[] | null} history
 * @property {import("./endpoints.js").SharedListing} shared
 * @property {import("./endpoints.js").Topic[] | null} topics
 * @property {import("./endpoints.js").Instance[] | null} services
 * @property {import("./endpoints.js").Instance[] | null} checks the instances of the failing or displayed service, with their checks
 * @property {import("./endpoints.js").Timeline | undefined} timeline
 * @property {import("./exchanges.js").Exchange[] | null} exchanges
 * @property {import("./demo.js").DemoState | null} demo `null` unless the page is served by `tidings demo`
 * @property {import("./routes.js").Route} route
 * @property {number} width
 * @property {number} height
 * @property {boolean} prefersReducedMotion whether animations should be skipped
 * @property {Record<string, any>} uiState the state that screens and components keep between frames
 * @property {import("./auth.js").TokenPrompt | null} tokenPrompt
 * @property {() => void} redraw
 * @property {(params: Record<string, string>) => void} setRouteParams updates parameters in the URL; an empty value removes its
 *   parameter
 * @property {(ms: number) => void} redrawAfter schedules a redraw after a delay
 * @property {(name: string) => void} refreshFeed polls the named API endpoint immediately
 * @property {() => void} reconnect
 * @property {() => void} enterToken opens the prompt for the API token
 * @property {(method: string, path: string, body?: BodyInit, headers?: Record<string, string>) => Promise<any>} mutate
 *
 * @typedef Screen The exports of a module in `screens/`.
 * @property {(app: App) => string[]} requiredFeeds returns the names of the API endpoints to poll while the screen is shown
 * @property {(app: App) => import("./dom.js").Content} render
 * @property {(app: App) => void} [onLeave] stops the screen's background activity
 */

/** @type {Record<string, Screen>} */
const SCREENS = {
  "": overviewScreen,
  nodes: nodesScreen,
  node: nodeScreen,
  services: servicesScreen,
  service: serviceScreen,
  keys: keysScreen,
  lag: lagScreen,
  trace: traceScreen,
  messages: messagesScreen,
  missing: notFoundScreen,
};
/**
 * Maps each list screen to the screen that shows one of its items.
 * @type {Record<string, string>}
 */
const DETAIL_SCREENS = { nodes: "node", services: "service" };

const reducedMotionQuery = matchMedia("(prefers-reduced-motion: reduce)");
const announce = createAnnouncer();
/** After a key is written, the page waits this long before it redraws, so that a burst of writes causes only one redraw. */
const WRITE_REDRAW_DELAY_MS = 100;
let isRedrawScheduled = false;
/** Records when the last frame was drawn and how long that took, in milliseconds. */
let lastFrame = { endedAt: 0, durationMs: 0 };
let currentScreen = "";

/** @type {App} */
const app = {
  state: createStore(),
  connection: initialConnectionState(),
  self: "",
  now: Date.now(),
  clockOffset: 0,
  openedAt: Date.now(),
  roundIntervalMs: 1000,
  status: null,
  trafficSamples: [],
  members: new Map(),
  evidence: new Map(),
  evidenceSamples: [],
  views: undefined,
  confirmedWrites: new Map(),
  history: null,
  shared: {},
  topics: null,
  services: null,
  checks: null,
  timeline: undefined,
  exchanges: null,
  demo: null,
  route: { screen: "", name: "", params: {} },
  width: innerWidth,
  height: innerHeight,
  prefersReducedMotion: reducedMotionQuery.matches,
  uiState: {},
  tokenPrompt: null,
  redraw,
  setRouteParams,
  redrawAfter: (ms) => void setTimeout(redraw, ms),
  refreshFeed: (name) => poller.refresh(name),
  reconnect,
  enterToken: () => void promptForToken(app, { takesFocus: true }),
  mutate: (...args) => sendMutation(app, ...args),
};

const poller = createPoller(defineFeeds(app), {
  onUpdate: redraw,
  onError: (error) => {
    if (isUnauthorised(error)) stopUntilToken();
  },
  onServerDate(date) {
    app.connection.lastHeardAt = Date.now();
    // The `Date` header has a resolution of one second, and a proxy may have removed it.
    const offsetMs = date + 500 - Date.now();
    app.clockOffset = Math.abs(offsetMs) >= 2_000 ? offsetMs : 0;
  },
});

/**
 * The tabs of one browser share a single connection to the event stream through this object. The channel is named after this
 * module's URL, which differs between releases, because tabs can exchange their state only if they run the same code.
 */
const tabGroup = createTabGroup(`tidings ${import.meta.url}`, {
  startStreaming: () => {
    const eventStream = connectToEvents(app.connection, {
      lastEventId: () => app.state.lastEventId,
      onMessages(messages) {
        const events = messages.flatMap(({ data }) => (data ? [JSON.parse(data)] : []));
        const update = { events, id: messages[messages.length - 1].id, connection: app.connection };
        onStreamUpdate(update);
        tabGroup.broadcast(update);
      },
      onStateChange: () => {
        redraw();
        tabGroup.broadcast({ events: [], id: app.state.lastEventId, connection: app.connection });
      },
      onUnauthorised: stopUntilToken,
    });
    retryConnection = eventStream.retryNow;
    return eventStream.close;
  },
  exportState: () => ({ state: app.state, connection: app.connection }),
  importState({ state, connection }) {
    app.state = state;
    // Batch ids can differ between tabs.
    app.confirmedWrites.clear();
    Object.assign(app.connection, connection);
    redraw();
  },
  onUpdate: onStreamUpdate,
  retryNow: () => retryConnection(),
});
let retryConnection = () => {};

/**
 * Stops all reading and prompts for a token. Each tab has its own token, so this tab leaves the event stream to the others.
 */
function stopUntilToken() {
  tabGroup.leave();
  poller.setActiveFeeds([]);
  Object.assign(app.connection, { isOpen: false, failedAttempts: 0, retryAt: null, refusal: null, needsToken: true });
  promptForToken(app, { takesFocus: false });
}

/** Tries to connect now, with the stored token. */
function reconnect() {
  if (!app.connection.needsToken) return tabGroup.retryNow();
  app.connection.needsToken = false;
  onVisibilityChange();
}

/**
 * Applies a batch of events and the connection state to `app`. They come either from this tab's own event stream, or from the
 * browser tab that reads the stream for all tabs.
 * @param {{events: import("./store.js").ClusterEvent[], id: string, connection: import("./connection.js").ConnectionState}} update
 */
function onStreamUpdate({ events, id, connection }) {
  const wasStreamConnected = app.uiState.wasStreamConnected;
  // This tab's own polls may be more recent than the stream.
  const lastHeardAt = Math.max(app.connection.lastHeardAt ?? 0, connection.lastHeardAt ?? 0) || null;
  Object.assign(app.connection, connection, { lastHeardAt });
  app.uiState.wasStreamConnected = connection.isOpen;
  // After a restart, the agent may be running another release.
  if (connection.isOpen && !wasStreamConnected) {
    poller.resetUnsupported();
    poller.refresh("status");
  }
  applyEvents(app.state, events);
  app.state.lastEventId = id;
  if (!events.length && connection.isOpen === wasStreamConnected) return;
  const hasNodeEvents = events.some((event) => event.key === undefined);
  if (hasNodeEvents) for (const name of ["members", "services", "timeline"]) poller.refresh(name);
  if (events.some((event) => event.key !== undefined)) scheduleViewsPoll();
  // Redraws for writes are batched, because writes can be frequent.
  if (hasNodeEvents || !events.length) redraw();
  else
    writeRedrawTimer ??= setTimeout(() => {
      writeRedrawTimer = undefined;
      redraw();
    }, WRITE_REDRAW_DELAY_MS);
}
/** @type {ReturnType<typeof setTimeout> | undefined} */
let writeRedrawTimer;

/** When a write triggers an extra poll of `/v1/views` (which writes each node has), this holds the time of that poll. */
let nextViewsPollAt = 0;

/**
 * Schedules a poll of `/v1/views` (which writes each node has) shortly after a write, when most nodes will have received it. Such
 * polls happen at most once per second.
 */
function scheduleViewsPoll() {
  const now = Date.now();
  if (nextViewsPollAt > now || app.state.snapshot.nodes.size > 140) return;
  nextViewsPollAt = Math.max(now + 150, nextViewsPollAt + 1_000);
  setTimeout(() => poller.refresh("views"), nextViewsPollAt - now);
}

/** Selects the screen that the URL names, and resets the per-screen state if the screen has changed. */
function applyRoute() {
  const { screen, name, params } = parseRoute(location.hash);
  const knownScreen = Object.hasOwn(SCREENS, screen) ? screen : "missing";
  const screenName = (name && DETAIL_SCREENS[knownScreen]) || knownScreen;
  const isSameScreen = app.route.screen === screenName && app.route.name === name;
  app.route = { screen: screenName, name, params };
  if (isSameScreen) return;
  SCREENS[currentScreen]?.onLeave?.(app);
  currentScreen = screenName;
  Object.assign(app, { evidenceSamples: [], history: null });
  scrollTo(0, 0);
}

/** @type {App["setRouteParams"]} */
function setRouteParams(params) {
  const { screen, name } = parseRoute(location.hash);
  history.replaceState(null, "", routeUrl(screen, name, { ...app.route.params, ...params }));
  applyRoute();
  redraw();
}

/**
 * Schedules a redraw. The longer the last redraw took, the longer the delay, so that most of the time is left for handling user
 * input.
 */
function redraw() {
  if (isRedrawScheduled || document.hidden) return;
  isRedrawScheduled = true;
  const delayMs = lastFrame.endedAt + lastFrame.durationMs * 3 - performance.now();
  if (delayMs > 20) setTimeout(() => requestAnimationFrame(renderTimedFrame), delayMs);
  else requestAnimationFrame(renderTimedFrame);
}

/** Renders the page, and records how long that took so that `redraw` can pace later frames. */
function renderTimedFrame() {
  const startedAt = performance.now();
  isRedrawScheduled = false;
  renderPage();
  const now = performance.now();
  lastFrame = { endedAt: now, durationMs: now - startedAt };
}

/** Renders the current screen, and starts polling the API endpoints that the screen needs. */
function renderPage() {
  app.now = Date.now() + app.clockOffset;
  app.self = app.state.self || app.status?.name || "";
  detectCommonDomain([...app.state.snapshot.nodes.keys()]);
  const screen = SCREENS[app.route.screen];
  const isSynced = app.state.isSynced;
  const className = isSynced ? app.route.screen || "overview" : "waiting";
  app.connection.isAgentStarting =
    isSynced && app.status?.generation > (app.state.snapshot.nodes.get(app.self)?.generation ?? Infinity);
  const isStale = isDisconnected(app.connection);
  const mainElement = h(
    "main",
    { key: "main", class: isStale ? `${className} stale` : className },
    isSynced ? [isStale && app.route.screen ? renderStaleBanner(app) : null, screen.render(app)] : renderLoading(app),
  );
  const liveRegion = h("p", { key: "spoken", class: "sr-only", role: "status" }, app.uiState.announcedHeadline ?? "");
  patchChildren(document.body, [renderHeader(app), mainElement, isSynced ? renderTokenDialog(app) : null, liveRegion]);
  const headline = announce(document.querySelector("h1")?.textContent?.trim() ?? "", performance.now());
  if (headline !== app.uiState.announcedHeadline) {
    app.uiState.announcedHeadline = headline;
    redraw();
  }
  const problemTitle = isSynced ? computeVerdict(app).tabTitle : "";
  document.title = [problemTitle || shortName(app.self), "tidings"].filter(Boolean).join(", ");
  const iconUrl = new URL(problemTitle ? "icon-open.svg" : "icon.svg", import.meta.url).href;
  const iconLink = /** @type {HTMLLinkElement} */ (document.querySelector("link[rel=icon]"));
  if (iconLink.href !== iconUrl) iconLink.href = iconUrl;
  // The views are polled once on every screen, because the menu depends on whether this agent can query the other nodes.
  const viewsFeed = app.views === undefined ? ["views"] : [];
  const writeTimesFeed = app.state.undatedWrites && canFetchAllKeys(app) ? ["writeTimes"] : [];
  const demoFeed = app.status?.cluster === DEMO_CLUSTER_NAME ? ["demo"] : [];
  poller.setActiveFeeds(
    isSynced && app.connection.isOpen
      ? ["status", "members", "services", "timeline", ...viewsFeed, ...writeTimesFeed, ...demoFeed, ...screen.requiredFeeds(app)]
      : [],
  );
}

/** Stops all requests while the tab is hidden, and resumes them when it becomes visible. */
function onVisibilityChange() {
  if (document.hidden) {
    tabGroup.leave();
    poller.setActiveFeeds([]);
    SCREENS[app.route.screen].onLeave?.(app);
  } else {
    if (!app.connection.needsToken) tabGroup.join();
    redraw();
  }
}

/**
 * Ignores the second click of a double click, and the repeats of a held Enter key. A quick response would otherwise let them
 * send a request again, or activate the button that has taken the place of the first, such as "End maintenance".
 * @param {MouseEvent | KeyboardEvent} event
 */
function ignoreRepeatedActivation(event) {
  const isRepeat = event instanceof KeyboardEvent ? event.repeat && event.key === "Enter" : event.detail > 1;
  const control = /** @type {Element} */ (event.target).closest(
    "button:not(.sort-button, .expand-toggle), form input:not([type=checkbox])",
  );
  if (!isRepeat || !control) return;
  event.preventDefault();
  event.stopPropagation();
}

addEventListener("click", ignoreRepeatedActivation, { capture: true });
addEventListener("keydown", ignoreRepeatedActivation, { capture: true });
addEventListener("hashchange", () => {
  applyRoute();
  redraw();
});
addEventListener("resize", () => {
  Object.assign(app, { width: innerWidth, height: innerHeight });
  redraw();
});
addEventListener("beforeunload", (event) => {
  if (hasUnsavedDraft(app)) event.preventDefault();
});
addEventListener("pagehide", () => tabGroup.leave());
addEventListener("pageshow", onVisibilityChange);
document.addEventListener("visibilitychange", onVisibilityChange);
reducedMotionQuery.addEventListener("change", () => {
  app.prefersReducedMotion = reducedMotionQuery.matches;
  redraw();
});
// Redrawing every second keeps relative times current. Unchanged elements are not touched, so this is cheap.
setInterval(redraw, 1_000);
applyRoute();
onVisibilityChange();

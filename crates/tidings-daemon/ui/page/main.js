/** Starts the page: which screen is shown, what the agent is asked for it, and when it is drawn anew. */

import { askToken, change } from "./auth.js";
import { address, parse } from "./routes.js";
import { questions } from "./endpoints.js";
import { CLUSTER } from "./demo.js";
import { draw, h } from "./dom.js";
import { feeds } from "./poller.js";
import { frame, outdated, waiting, wanted } from "./layout.js";
import { connect, unopened } from "./connection.js";
import { share } from "./tab-leader.js";
import { begin, take } from "./store.js";
import { verdict } from "./verdict.js";
import { voice } from "./announcer.js";
import { brief, compare } from "./format.js";
import * as keys from "./screens/keys.js";
import * as lag from "./screens/lag.js";
import * as messages from "./screens/messages.js";
import * as missing from "./screens/not-found.js";
import * as node from "./screens/node.js";
import * as nodes from "./screens/nodes.js";
import * as overview from "./screens/overview.js";
import * as service from "./screens/service.js";
import * as services from "./screens/services.js";
import * as trace from "./screens/trace.js";

/**
 * @typedef {import("./endpoints.js").Past} Past
 *
 * @typedef App What the screens draw from.
 * @property {import("./store.js").State} state
 * @property {import("./connection.js").Link} link
 * @property {string} self the agent's own node
 * @property {number} now the agent's time
 * @property {number} ahead how far the agent's clock is before the browser's, in milliseconds
 * @property {number} opened when the page was opened, by the agent's clock
 * @property {number} interval of the rounds, in milliseconds
 * @property {any} status
 * @property {import("./endpoints.js").Reading[]} readings of the last minute
 * @property {Map<string, import("./endpoints.js").Member>} members
 * @property {Map<string, import("./facts.js").Evidence>} evidence
 * @property {import("./endpoints.js").Sample[]} samples
 * @property {import("./views.js").Views | null | undefined} views `null` if the agent can't ask the nodes
 * @property {Map<number, Set<string>>} had which nodes have said that they have which write
 * @property {import("./endpoints.js").Past[] | null} history
 * @property {import("./endpoints.js").Topic[] | null} topics
 * @property {import("./endpoints.js").Instance[] | null} services
 * @property {import("./endpoints.js").Instance[] | null} checks the instances of the service that fails, with their checks
 * @property {import("./endpoints.js").Timeline | null | undefined} timeline `null` if the agent has none
 * @property {import("./exchanges.js").Exchange[] | null} exchanges
 * @property {import("./demo.js").Demo | null} demo what the page of `tidings demo` shows beside that of an agent
 * @property {import("./routes.js").Route} route
 * @property {number} width
 * @property {number} height
 * @property {boolean} isCalm whether little should move
 * @property {Record<string, any>} memo what the screens keep for themselves
 * @property {{isWrong: boolean, give: (text: string | null) => void} | null} asksToken
 * @property {() => void} redraw
 * @property {(params: Record<string, string>) => void} refine changes parameters of the address; an empty one is taken out
 * @property {(ms: number) => void} later draws again after a while
 * @property {(name: string) => void} hurry asks for something at once
 * @property {() => void} reconnect
 * @property {(method: string, path: string, body?: BodyInit, headers?: Record<string, string>) => Promise<any>} change
 *
 * @typedef Screen
 * @property {(app: App) => string[]} needs what it asks the agent for, beside the events
 * @property {(app: App) => import("./dom.js").Part} show
 * @property {(app: App) => void} [leave] ends what goes on for it
 */

/** @type {Record<string, Screen>} */
const SCREENS = { "": overview, nodes, node, services, service, keys, lag, trace, messages, missing };
/** The screens of one thing, by those of all. @type {Record<string, string>} */
const OF_ONE = { nodes: "node", services: "service" };

const still = matchMedia("(prefers-reduced-motion: reduce)");
const say = voice();
/** Writes that come within this time are drawn at once, in milliseconds. */
const TOGETHER = 100;
let isPlanned = false;
/** When the page was drawn last, and how long that took, in milliseconds. */
let drawn = { at: 0, took: 0 };
let shown = "";

/** @type {App} */
const app = {
  state: begin(),
  link: unopened(),
  self: "",
  now: Date.now(),
  ahead: 0,
  opened: Date.now(),
  interval: 1000,
  status: null,
  readings: [],
  members: new Map(),
  evidence: new Map(),
  samples: [],
  views: undefined,
  had: new Map(),
  history: null,
  topics: null,
  services: null,
  checks: null,
  timeline: undefined,
  exchanges: null,
  demo: null,
  route: { screen: "", name: "", params: {} },
  width: innerWidth,
  height: innerHeight,
  isCalm: still.matches,
  memo: {},
  asksToken: null,
  redraw,
  refine,
  later: (ms) => void setTimeout(redraw, ms),
  hurry: (name) => asking.hurry(name),
  reconnect: () => tabs.hurry(),
  change: (...what) => change(app, ...what),
};

const asking = feeds(questions(app), {
  done: redraw,
  refused: (refusal) => void (refusal.status === 401 && askToken(app, refusal)),
  date(date) {
    // The header has whole seconds. A proxy may have taken it away.
    const far = date + 500 - Date.now();
    app.ahead = Math.abs(far) >= 2_000 ? far : 0;
  },
});

/** The part of this tab in reading the events. */
const tabs = share("tidings", {
  read: () => {
    const connection = connect(app.link, {
      id: () => app.state.id,
      take(messages) {
        const events = messages.flatMap(({ data }) => (data ? [JSON.parse(data)] : []));
        const news = { events, id: messages[messages.length - 1].id, link: app.link };
        hear(news);
        tabs.tell(news);
      },
      changed: () => (redraw(), tabs.tell({ events: [], id: app.state.id, link: app.link })),
      refused: (refusal) => askToken(app, refusal),
    });
    hurryLink = connection.hurry;
    return connection.end;
  },
  state: () => ({ state: app.state, link: app.link }),
  load({ state, link }) {
    app.state = state;
    Object.assign(app.link, link);
    redraw();
  },
  take: hear,
  hurry: () => hurryLink(),
});
let hurryLink = () => {};

/** @param {{events: import("./store.js").Event[], id: string, link: import("./connection.js").Link}} news */
function hear({ events, id, link }) {
  const wasOpen = app.memo.wasOpen;
  Object.assign(app.link, link);
  app.memo.wasOpen = link.isOpen;
  // After a restart the agent may be another release.
  if (link.isOpen && !wasOpen) asking.forget();
  take(app.state, events);
  app.state.id = id;
  if (!events.length && link.isOpen === wasOpen) return;
  const isOfNodes = events.some((event) => event.key === undefined);
  if (isOfNodes) for (const name of ["members", "services", "timeline"]) asking.hurry(name);
  if (events.some((event) => event.key !== undefined)) askWhoHasIt();
  // Many writes are drawn together.
  if (isOfNodes || !events.length) redraw();
  else drawsWrites ??= setTimeout(() => ((drawsWrites = undefined), redraw()), TOGETHER);
}
/** @type {ReturnType<typeof setTimeout> | undefined} */
let drawsWrites;

/** When the nodes are asked for the next time because of a write. */
let asksAt = 0;

/** Has the nodes asked soon after a write: most have it within a moment. That is done once a second at most. */
function askWhoHasIt() {
  const now = Date.now();
  if (asksAt > now || app.state.scene.nodes.size > 140) return;
  asksAt = Math.max(now + 150, asksAt + 1_000);
  setTimeout(() => asking.hurry("views"), asksAt - now);
}

/** Which screen the address names. */
function route() {
  const { screen, name, params } = parse(location.hash);
  const found = name && screen in OF_ONE ? OF_ONE[screen] : screen in SCREENS ? screen : "missing";
  const isSame = app.route.screen === found && app.route.name === name;
  app.route = { screen: found, name, params };
  if (isSame) return;
  SCREENS[shown]?.leave?.(app);
  shown = found;
  Object.assign(app, { samples: [], history: null });
  scrollTo(0, 0);
}

/** @type {App["refine"]} */
function refine(params) {
  const { screen, name } = parse(location.hash);
  history.replaceState(null, "", address(screen, name, { ...app.route.params, ...params }));
  route();
  redraw();
}

/** Draws soon. What takes long to draw is drawn less often, so that most of the time is left for the user. */
function redraw() {
  if (isPlanned || document.hidden) return;
  isPlanned = true;
  const wait = drawn.at + drawn.took * 3 - performance.now();
  if (wait > 20) setTimeout(() => requestAnimationFrame(show), wait);
  else requestAnimationFrame(show);
}

function show() {
  const begun = performance.now();
  isPlanned = false;
  paint();
  const now = performance.now();
  drawn = { at: now, took: now - begun };
}

/** Draws the screen that the address names, and asks for what it needs. */
function paint() {
  app.now = Date.now() + app.ahead;
  app.self = app.state.self || app.status?.name || "";
  compare([...app.state.scene.nodes.keys()]);
  const screen = SCREENS[app.route.screen];
  const isKnown = app.state.isSynced;
  const name = isKnown ? app.route.screen || "overview" : "waiting";
  const isOld = !app.link.isOpen && app.link.failed > 0;
  const main = h(
    "main",
    { key: "main", class: isOld ? `${name} old` : name },
    isKnown ? [isOld && app.route.screen ? outdated(app) : null, screen.show(app)] : waiting(app),
  );
  const spoken = h("p", { key: "spoken", class: "spoken", role: "status" }, app.memo.spoken ?? "");
  draw(document.body, [frame(app), main, isKnown ? wanted(app) : null, spoken]);
  const headline = say(document.querySelector("h1")?.textContent?.trim() ?? "", performance.now());
  if (headline !== app.memo.spoken) (Object.assign(app.memo, { spoken: headline }), redraw());
  const wrong = isKnown ? verdict(app).short : "";
  document.title = [wrong || brief(app.self), "tidings"].filter(Boolean).join(", ");
  const icon = new URL(wrong ? "icon-open.svg" : "icon.svg", import.meta.url).href;
  const link = /** @type {HTMLLinkElement} */ (document.querySelector("link[rel=icon]"));
  if (link.href !== icon) link.href = icon;
  // The menu depends on whether this agent can ask the others.
  const views = app.views === undefined ? ["views"] : [];
  const demo = app.status?.cluster === CLUSTER ? ["demo"] : [];
  asking.want(
    isKnown && app.link.isOpen ? ["status", "members", "services", "timeline", ...views, ...demo, ...screen.needs(app)] : [],
  );
}

function look() {
  if (document.hidden) {
    tabs.go();
    asking.want([]);
    SCREENS[app.route.screen].leave?.(app);
  } else {
    tabs.come();
    redraw();
  }
}

addEventListener("hashchange", () => (route(), redraw()));
addEventListener("resize", () => (Object.assign(app, { width: innerWidth, height: innerHeight }), redraw()));
addEventListener("pagehide", () => tabs.go());
addEventListener("pageshow", look);
document.addEventListener("visibilitychange", look);
still.addEventListener("change", () => (Object.assign(app, { isCalm: still.matches }), redraw()));
// Times that have passed are told anew. What is the same stays as it is, and nothing is painted.
setInterval(redraw, 1_000);
route();
look();

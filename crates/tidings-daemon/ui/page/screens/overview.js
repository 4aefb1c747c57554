/** What is wrong, what to do, since when, and where. */

import { address } from "../routes.js";
import { failing } from "../endpoints.js";
import { loopbackNotice } from "../single-node.js";
import { changesOf, inWords } from "../changes.js";
import { circle, pair } from "../circle.js";
import { h } from "../dom.js";
import { hourOf } from "../timeline-chart.js";
import { button, copying, facts, title } from "../components.js";
import { TOGETHER, lastHour } from "../timeline.js";
import { sections } from "../overview-rows.js";
import { verdict } from "../verdict.js";
import { clock } from "../format.js";

/** @typedef {import("../main.js").App} App */

/** How many changes there are below the sentence, while all is well. */
const CHANGES = 4;
/** How many the list has. */
const MOST = 200;

/** @param {App} app */
export function needs(app) {
  const { state, members } = app;
  const isOdd = [...state.scene.nodes.values()].some(
    (node) => node.state === "unreachable" || members.get(node.name)?.answers === false,
  );
  return ["views", ...(isOdd ? ["evidence"] : []), ...(failing(app) ? ["checks"] : [])];
}

/** @param {App} app */
export function show(app) {
  const said = verdict(app);
  const isAlone = app.state.scene.nodes.size < 2;
  const hour = lastHour(app);
  const radius = app.width < 1000 ? Math.min(170, app.width / 2 - 72) : app.width < 1300 ? 150 : 214;
  const isLong = said.headline.some(({ text }) => text.length > 60);
  // A real problem comes before the notice.
  const notice = loopbackNotice(app.status?.loopback, isAlone);
  return [
    h(
      "div",
      { key: "said", class: "sentence" },
      title(said.headline, isLong ? "" : "large"),
      said.isWell ? notice : null,
      said.say.length
        ? h(
            "p",
            { key: "say" },
            said.say.flatMap((one) => [one, " "]),
          )
        : null,
      said.rows.length ? facts(said.rows) : null,
      said.isWell ? null : notice,
      said.isWell && !isAlone ? lately(app) : null,
      said.note ? h("div", { key: "note", class: "soft note" }, said.note) : null,
      said.actions.length
        ? h(
            "p",
            { key: "actions", class: "actions" },
            said.actions.map((one, i) => action(app, one, i === 0)),
          )
        : null,
    ),
    (isAlone ? pair : circle)(app, { radius, label: said.headline.map(({ text }) => text).join(" ") }),
    hourOf(app, hour, sections(app, hour), { began: said.began, isWhole: !isAlone }),
    app.route.params.past === "list" ? past(app) : null,
    h("footer", { key: "foot" }, h("p", null, foot(app)), choices(app)),
  ];
}

/** @param {App} app @param {import("../verdict.js").Action} action @param {boolean} isMain */
function action(app, { label, to, copy = "", act }, isMain) {
  if (act) return button(label, act, { isMain });
  return to === undefined
    ? copying(app, label, copy, isMain)
    : h("a", { key: label, class: isMain ? "button main" : "button", href: to }, label);
}

/**
 * The last changes, while all is well.
 * @param {App} app
 */
function lately(app) {
  const [{ now, route }, all] = [app, inWords(changesOf(app))];
  if (!all.length || route.params.past) return null;
  return [
    h("div", { key: "lately", class: "lately" }, facts(all.slice(0, CHANGES).map(({ at, text }) => [clock(at, now), text]))),
    all.length > CHANGES
      ? h("p", { key: "all", class: "soft" }, h("a", { href: address("", "", { past: "list" }) }, "All changes"))
      : null,
  ];
}

/**
 * What changed around the time that is pointed at, or else what the drawings mean.
 * @param {App} app
 */
function foot(app) {
  const { memo, now, state } = app;
  if (state.scene.nodes.size < 2) return "This page changes by itself once another node is there.";
  const at = memo.hour?.at ?? null;
  const near = at === null ? [] : inWords(changesOf(app)).filter((one) => Math.abs(one.at - at) <= TOGETHER);
  if (near.length) return near.slice(0, 4).map((one) => [h("strong", null, clock(one.at, now)), ` ${one.text}. `]);
  return "One circle is one write, the newest outside and thick if it is large. It closes when every node has it. A line of the last hour is whole while all is well.";
}

/** Other ways to look at the past. @param {App} app */
function choices({ timeline, route: { params } }) {
  const to = (/** @type {string} */ text, /** @type {Record<string, string>} */ more) =>
    h("a", { key: text, href: address("", "", { ...params, ...more }) }, text);
  return h("p", { key: "choices", class: "ways" }, [
    timeline ? (params.span ? to("The last hour", { span: "" }) : to("The last day", { span: "day" })) : null,
    params.past ? to("Without the list", { past: "" }) : to("As a list", { past: "list" }),
  ]);
}

/**
 * The last hour as a list.
 * @param {App} app
 */
function past(app) {
  const [{ now }, all] = [app, inWords(changesOf(app))];
  return h(
    "section",
    { key: "list", class: "past" },
    h("h2", null, all.length ? "All changes" : "Nothing has changed"),
    facts(all.slice(0, MOST).map(({ at, text }) => [clock(at, now), text])),
  );
}

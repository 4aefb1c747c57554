/** One node: its state and since when, what speaks for that, what it has, and its last hour. */

import { address, pageOf } from "../routes.js";
import { nodes } from "../cluster.js";
import { controlsOf } from "../demo.js";
import { belongings, destroys } from "../confirmation.js";
import { h } from "../dom.js";
import { hourOf } from "../timeline-chart.js";
import { copying, facts, title } from "../components.js";
import { judgeNodes, lastHour, lineOf, ofInstance, ofNode } from "../timeline.js";
import { earlier } from "../tables/node-history.js";
import { WORDS } from "../tables/node-columns.js";
import { judgeOne } from "../tables/timeline-column.js";
import { keysOf, servicesOf } from "../tables/node-resources.js";
import { healthOf } from "../tables/service-columns.js";
import { agreement, evidence } from "../tables/evidence.js";
import { brief, clock, count, span } from "../format.js";

/**
 * @typedef {import("../main.js").App} App
 * @typedef {import("../cluster.js").Node} Node
 */

/** How many services have a line in the last hour. */
const LINES = 6;

/** @param {App} app */
export const needs = (app) => ["history", ...(app.state.scene.nodes.has(app.route.name) ? ["evidence", "views"] : [])];

/** @param {App} app */
export function show(app) {
  const { name } = app.route;
  const all = nodes(app);
  const node = all.find((one) => one.name === name);
  const place = node?.zone ? h("a", { href: address("nodes", "", { find: node.zone }) }, node.zone) : brief(name);
  const path = h("p", { class: "path" }, h("a", { href: "#/nodes" }, "Nodes"), " / ", place);
  if (!node) {
    const said = app.history?.length ? "It was forgotten, or removed." : `${brief(app.self)} has never met it.`;
    return [
      path,
      title([`There is no node ${name}.`], "name"),
      h("p", null, said),
      h("footer", { class: "foot" }, earlier(app, name)),
    ];
  }
  return [
    path,
    h(
      "div",
      { class: "halves" },
      h(
        "div",
        null,
        title([headline(node)], "name"),
        h("p", null, lasted(app, node, all)),
        facts(evidence(app, node, all)),
        actions(app, node),
        app.demo ? controlsOf(app, app.demo, name) : null,
      ),
      h("div", null, servicesOf(app, node), keysOf(app, node)),
    ),
    past(app, node),
    h("footer", { class: "foot" }, earlier(app, name), node.state === "live" || name === app.self ? null : removal(app, node)),
  ];
}

/** @param {Node} node */
function headline({ name, state, behind, level }) {
  if (state === "departed") return `${brief(name)} left.`;
  if (state === "live" && behind) return { text: `${brief(name)} is ${count(behind, "write")} behind.`, level };
  return { text: `${brief(name)} is ${WORDS[state]}.`, level };
}

/** Since when that is, and who sees it so. @param {App} app @param {Node} node @param {Node[]} all */
function lasted(app, node, all) {
  const since = node.since === null ? "" : `Since ${clock(node.since, app.now)}, for ${span(app.now - node.since)}.`;
  return [since, agreement(app, node, all), node.name === app.self ? "This page is served by it." : ""].filter(Boolean).join(" ");
}

/** @param {App} app @param {Node} node */
function actions(app, { name, state }) {
  const member = app.members.get(name);
  const page = name === app.self || state !== "live" ? null : pageOf(member);
  if (!member) return null;
  return h(
    "p",
    { class: "actions" },
    copying(app, "Copy its address", member.address, true),
    page ? h("a", { class: "button", href: `${page}${address("")}` }, "Open its page") : null,
  );
}

/** The last hour of the node, and of its services. @param {App} app @param {Node} node */
function past(app, node) {
  const hour = lastHour(app);
  const own = (app.services ?? []).filter((one) => one.node === node.name).slice(0, LINES);
  const states = new Map([[node.name, node.state]]);
  const services = own.map((one) => {
    const { state, word, level } = healthOf(one, states);
    return {
      name: one.service,
      state,
      level,
      count: word,
      to: address("services", one.service),
      line: lineOf(hour, [ofInstance(hour, one, node)], judgeOne),
    };
  });
  const line = lineOf(hour, [ofNode(hour, node)], judgeNodes);
  const rows = [{ name: brief(node.name), state: node.state, level: node.level, count: WORDS[node.state], line }];
  const began = node.level && node.since !== null ? node.since : null;
  return hourOf(app, hour, [{ name: "Node", rows }, ...(services.length ? [{ name: "Services", rows: services }] : [])], {
    began,
  });
}

/** The button that has all nodes forget one that is gone. @param {App} app @param {Node} node */
function removal(app, { name }) {
  const keys = [...(app.state.scene.keys.get(name)?.keys() ?? [])].filter((key) => !key.startsWith("service/")).length;
  const own = belongings({ keys, services: (app.services ?? []).filter((one) => one.node === name).length });
  const forgotten = app.members.get(name)?.forgotten_in_ms;
  return destroys(app, `remove ${name}`, {
    isLink: true,
    opens: "Gone for good? Remove it…",
    title: `Remove ${brief(name)}?`,
    goes: [
      own ? `All nodes forget it, with its ${own}.` : "All nodes forget it.",
      "If it still runs, it joins again.",
      forgotten === undefined ? "" : `Without this, they forget it in ${span(forgotten)}.`,
    ].filter(Boolean),
    does: "Remove",
    act: () => app.change("DELETE", `v1/members/${encodeURIComponent(name)}`),
  });
}

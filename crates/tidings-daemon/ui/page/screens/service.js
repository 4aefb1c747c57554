/** One service: its instances with their last checks, and what can be done with those of this agent. */

import { address } from "../routes.js";
import { nodes } from "../cluster.js";
import { destroys } from "../confirmation.js";
import { h } from "../dom.js";
import { hourOf } from "../timeline-chart.js";
import { sign, title, toNode } from "../components.js";
import { lastHour, lineOf, ofInstance } from "../timeline.js";
import { judgeOne } from "../tables/timeline-column.js";
import { columns, printed, result, rhythm, rowsOf } from "../tables/instance-columns.js";
import { sorted, widths } from "../tables/columns.js";
import { headlineOf } from "../tables/service-columns.js";
import { heads, isNarrow, table } from "../tables/table.js";
import { timesOf } from "../tables/timestamps.js";
import { brief, clock, figure } from "../format.js";

/**
 * @typedef {import("../main.js").App} App
 * @typedef {import("../dom.js").Part} Part
 * @typedef {import("../tables/instance-columns.js").Row} Row
 * @typedef {import("../tables/table.js").Line} Line
 */

/** How many failing instances are open at first, and how many pages of others are named. */
const [OPEN, PAGES] = [3, 6];
/** How many instances have a line in the last hour. */
const LINES = 12;

export const needs = () => ["checks"];

/** @param {App} app */
export function show(app) {
  const { name, params } = app.route;
  const known = (app.services ?? []).filter((one) => one.service === name);
  const path = h("p", { class: "path" }, h("a", { href: "#/services" }, "Services"), ` / ${name}`);
  if (!known.length) return [path, title([app.services ? `There is no service ${name}.` : "Asking for services."], "name")];
  const checks = new Map((app.checks ?? []).map((one) => [`${one.service} ${one.node} ${one.id}`, one.check]));
  const all = known.map((one) => ({ ...one, check: checks.get(`${one.service} ${one.node} ${one.id}`) }));
  const states = new Map(nodes(app).map((node) => [node.name, node.state]));
  const rows = rowsOf(all, states, app.self);
  const { sort = "health" } = params;
  const own = columns(timesOf(app));
  const shown = isNarrow(app) ? own.filter(({ id }) => id === "node" || id === "check") : own;
  const failing = rows.filter((row) => row.mark === "failing").slice(0, OPEN);
  const lines = sorted(rows, own, sort).flatMap((row) =>
    instance(app, row, { columns: shown, isWrong: failing.includes(row), all: rows.length }),
  );
  return [
    path,
    title([headlineOf(name, all, states)], "name"),
    table(app, {
      id: "instances",
      label: `Instances of ${name}`,
      head: heads(app, shown, sort, "health"),
      widths: isNarrow(app) ? undefined : widths(rows, own),
      lines,
    }),
    past(app, rows),
    elsewhere(app, rows),
  ];
}

/**
 * @param {App} app
 * @param {Row} row
 * @param {{columns: import("../tables/columns.js").Column<Row>[], isWrong: boolean, all: number}} how
 * @returns {Line[]}
 */
function instance(app, row, { columns, isWrong, all }) {
  const memo = (app.memo.instances ??= {});
  const key = `${row.service} ${row.node} ${row.id}`;
  const isOpen = memo[key] ?? isWrong;
  const toggle = () => ((memo[key] = !isOpen), app.redraw());
  /** @type {Record<string, () => Part>} */
  const cells = {
    node: () => [
      isNarrow(app) ? [sign(row.mark), h("span", { class: "spoken" }, row.word)] : null,
      h("button", { type: "button", class: "opens", "aria-expanded": String(isOpen), onclick: toggle }, row.name),
      row.isSelf ? h("small", null, " this agent") : null,
    ],
    // Below an open row, the whole check follows.
    ...(isOpen && isNarrow(app) && row.since ? { check: () => `since ${clock(Date.parse(row.since ?? ""), app.now)}` } : {}),
    health: () => [sign(row.mark), h("span", { class: row.level ? "strong" : null }, row.word)],
  };
  const line = {
    key,
    kind: isOpen ? "high open" : "high",
    cells: () =>
      columns.map(({ id, text, isWhole }) => h("td", { key: id, class: isWhole ? "whole" : null }, cells[id]?.() ?? text(row))),
  };
  const more = {
    key: `${key} more`,
    kind: "more",
    cells: () =>
      h("td", { colspan: columns.length }, h("div", { class: "details" }, checked(row, app.now), actions(app, row, all))),
  };
  return isOpen ? [line, more] : [line];
}

/**
 * The last check, whole.
 * @param {Row} row
 * @param {number} now
 */
function checked(row, now) {
  const { check } = row;
  if (check?.state !== "answered")
    return h(
      "p",
      null,
      check || row.checked === false
        ? `Its last check is not known: ${result(row, now)}.`
        : row.reason
          ? `Not live: ${row.reason}.`
          : "Nothing is known of its checks.",
    );
  return h(
    "div",
    null,
    h("pre", { tabindex: 0, role: "group", "aria-label": "Last check" }, printed(check, row.reason)),
    h("p", { class: "soft" }, rhythm(check)),
  );
}

/**
 * What this agent can do with an instance of its own.
 * @param {App} app
 * @param {Row} row
 * @param {number} all how many instances there are
 */
function actions(app, row, all) {
  const { service, id, node, health } = row;
  if (!row.isSelf) return h("p", null, "It can be changed at its own node, ", h("a", { href: toNode(node) }, brief(node)), ".");
  const path = `v1/services/${encodeURIComponent(service)}/${encodeURIComponent(id)}`;
  const then = (/** @type {Promise<unknown>} */ done) => done.finally(() => (app.hurry("services"), app.hurry("checks")));
  const isResting = health === "maintenance";
  return destroys(app, `deregister ${path}`, {
    opens: "Deregister…",
    before: isResting
      ? "It is in maintenance: callers that ask Tidings avoid it."
      : "In maintenance, callers that ask Tidings avoid it.",
    title: `Deregister ${service} on ${row.name}?`,
    goes: [
      all === 1
        ? `All nodes forget the only instance of ${service} at once.`
        : `All nodes forget 1 of ${figure(all)} instances at once.`,
      "It comes back if its program registers again.",
      isResting ? "In maintenance, nobody is sent to it." : "To take it out for a while, use maintenance.",
    ],
    does: "Deregister",
    act: () => then(app.change("DELETE", path)),
    mild: {
      label: isResting ? "End maintenance" : "Use maintenance",
      act: () => then(app.change("PUT", `${path}/maintenance`, isResting ? "off" : "on")),
    },
  });
}

/** The last hour of each instance. @param {App} app @param {Row[]} rows */
function past(app, rows) {
  const hour = lastHour(app);
  const known = new Map(nodes(app).map((node) => [node.name, node]));
  const lines = rows.slice(0, LINES).map((row) => {
    const line = lineOf(hour, [ofInstance(hour, row, known.get(row.node))], judgeOne);
    return { name: row.name, state: row.mark, level: row.level, count: row.word, to: toNode(row.node), line };
  });
  const times = rows.flatMap((row) => (row.level && row.since ? [Date.parse(row.since)] : []));
  return hourOf(app, hour, [{ name: app.route.name, rows: lines }], { began: times.length ? Math.min(...times) : null });
}

/**
 * Where the instances of other nodes can be changed.
 * @param {App} app
 * @param {Row[]} rows
 */
function elsewhere(app, rows) {
  const others = [...new Set(rows.filter((row) => !row.isSelf && row.mark !== "unreachable").map((row) => row.node))].sort();
  if (!others.length) return null;
  const link = (/** @type {string} */ name) => {
    const api = app.members.get(name)?.api;
    return h(
      "a",
      { key: name, href: api ? `${location.protocol}//${api}/${address("services", app.route.name)}` : toNode(name) },
      brief(name),
    );
  };
  const named = others.slice(0, PAGES).flatMap((name, i) => [i ? ", " : "", link(name)]);
  const rest = others.length - PAGES;
  return h(
    "footer",
    { class: "soft" },
    "Each agent changes its own instances. For another one, open the page of its node: ",
    named,
    rest > 0 ? ` and ${figure(rest)} more` : "",
  );
}

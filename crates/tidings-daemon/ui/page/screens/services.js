/** All services in a table, the worst first. */

import { nodes } from "../cluster.js";
import { h } from "../dom.js";
import { plate, sign, title, toService } from "../components.js";
import { judgeInstances, lastHour, lineOf, ofInstance } from "../timeline.js";
import { hours } from "../tables/timeline-column.js";
import { found, widths } from "../tables/columns.js";
import { KINDS, columns, headline, liveOf, rowsOf, shortened } from "../tables/service-columns.js";
import { anew, heads, isNarrow, settled, table } from "../tables/table.js";
import { filters, grouping, search } from "../tables/toolbar.js";
import { timesOf } from "../tables/timestamps.js";
import { list } from "../format.js";

/**
 * @typedef {import("../main.js").App} App
 * @typedef {import("../dom.js").Part} Part
 * @typedef {import("../tables/service-columns.js").Row} Row
 */

export const needs = () => [];

/** @param {App} app */
export function show(app) {
  if (!app.services) return title(["Asking for services."]);
  if (!app.services.length) return none();
  const { find = "", health = "", sort = "health" } = app.route.params;
  const known = new Map(nodes(app).map((node) => [node.name, node]));
  const hour = lastHour(app);
  const all = rowsOf(app.services, new Map([...known].map(([name, node]) => [name, node.state])));
  const own = [
    ...columns(timesOf(app)),
    hours(hour, (/** @type {Row} */ row) =>
      lineOf(
        hour,
        row.instances.map((one) => ofInstance(hour, one, known.get(one.node))),
        judgeInstances,
      ),
    ),
  ];
  const isChosen = KINDS.find(([kind]) => kind === health)?.[2] ?? (() => true);
  const { rows, moved } = settled(app, "services", found(all.filter(isChosen), own, find), own, sort, (row) => row.name);
  const kinds = KINDS.map(([kind, label, is]) => /** @type {const} */ ([kind, all.filter(is).length, label]));
  const shown = isNarrow(app) ? own.slice(0, 2) : own;
  const lines = rows.map((row) => ({
    key: row.name,
    kind: "high",
    cells: () => shown.map(({ id, text, show = text }) => h("td", { key: id }, CELLS[id]?.(row) ?? show(row))),
  }));
  return [
    title(headline(all)),
    h(
      "div",
      { class: "tools" },
      search(app, "Service, node, tag"),
      filters(app, "health", all.length, kinds),
      anew(app, "services", moved),
      grouping(app, "sort", "health", "service"),
    ),
    rows.length
      ? table(app, {
          id: "services",
          label: "Services",
          head: heads(app, shown, sort, "health"),
          widths: isNarrow(app) ? undefined : widths(all, own),
          lines,
        })
      : h("p", { class: "soft" }, "No service has that."),
  ];
}

/** The sign of a service. @param {Row} row */
function mark({ level, isChecked, live, instances }) {
  if (level) return level;
  if (!isChecked) return "unchecked";
  return live || !instances.length ? "passing" : "maintenance";
}

/** @type {Record<string, (row: Row) => Part>} */
const CELLS = {
  service: (row) => [sign(mark(row)), h("a", { class: "name", href: toService(row.name) }, row.name)],
  health: (row) => plate(row.level, liveOf(row)),
  zones: (row) => h("span", { class: "soft" }, shortened(row.zones)),
  tags: (row) => h("span", { class: "soft" }, list(row.tags)),
};

/** What a service is, while there is none. */
function none() {
  return [
    title(["No service yet."]),
    h("p", null, "A service is a program that others look for. Register one at its node, and all nodes know where it runs:"),
    h("pre", { class: "command", tabindex: 0 }, "tidings service register web --address :8080"),
  ];
}

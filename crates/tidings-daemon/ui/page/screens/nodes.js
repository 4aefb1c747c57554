/** All nodes in a table: in their zones if there are many. */

import { controls, story } from "../demo.js";
import { h } from "../dom.js";
import { title } from "../components.js";
import { judgeNodes, lastHour, lineOf, ofNode } from "../timeline.js";
import { aside, asks } from "../tables/nodes-sidebar.js";
import { folding, isOpen, sections } from "../tables/grouping.js";
import { hours } from "../tables/timeline-column.js";
import { WORDS, columns, headline, rowsOf, tried, zoneColumn } from "../tables/node-columns.js";
import { found, widths } from "../tables/columns.js";
import { line, narrowed, together } from "../tables/node-rows.js";
import { anew, heads, isNarrow, settled, table } from "../tables/table.js";
import { filters, grouping, search } from "../tables/toolbar.js";
import * as zones from "../tables/zone-rows.js";
import { figure } from "../format.js";

/**
 * @typedef {import("../main.js").App} App
 * @typedef {import("../tables/node-columns.js").Row} Row
 * @typedef {import("../tables/columns.js").Column<Row>} Column
 *
 * @typedef Listed
 * @property {Row[]} all
 * @property {Row[]} rows those that are searched for, in their order
 * @property {Column[]} own
 * @property {string} sort
 * @property {boolean} isChosen whether some are searched for
 */

/** @param {App} app */
export const needs = (app) => ["views", ...(isDoubted(app) ? ["evidence"] : []), ...asks(app)];

/** Whether there is evidence to ask for. Earlier releases tell the last contact only there. @param {App} app */
const isDoubted = ({ members, self }) =>
  [...members.values()].some((one) => one.name !== self && (!one.answers || one.last_contact_ms === undefined));

/** @param {App} app */
export function show(app) {
  const all = rowsOf(app);
  const { state = "", find = "", by = "zone", sort = "name" } = app.route.params;
  const hour = lastHour(app);
  const isLong = folding(all.length) !== "flat";
  const hasZones = all.some((row) => row.zone);
  const isGrouped = isLong && hasZones && by === "zone";
  const [name, ...details] = columns(app.now);
  const own = [
    name,
    ...(hasZones && !isGrouped ? [zoneColumn] : []),
    ...details,
    hours(hour, (/** @type {Row} */ row) => lineOf(hour, [ofNode(hour, row)], judgeNodes)),
  ];
  const chosen = all.filter((row) => !state || WORDS[row.state] === state);
  const { rows, moved } = settled(app, "nodes", found(chosen, own, find), own, sort, (row) => row.name);
  const isChosen = Boolean(state || find);
  const worst = all.filter((row) => row.state === "unreachable" || row.state === "suspected");
  const states = ["unreachable", "suspected", "left"].map(
    (word) => /** @type {const} */ ([word, all.filter((row) => WORDS[row.state] === word).length]),
  );
  const what = { all, rows, own, sort, isChosen };
  // Before the agent has said in which zones they are, rows would only jump.
  const listed = () => (isGrouped ? inZones(app, what) : flat(app, what));
  return h(
    "div",
    { class: "beside" },
    h(
      "section",
      { "aria-label": "Nodes" },
      title(headline(all)),
      app.demo ? story(app.demo) : null,
      worst.length === 1 ? h("p", null, tried(worst[0].contact, app.evidence.get(worst[0].name))) : null,
      isLong || isChosen
        ? h(
            "div",
            { class: "tools" },
            search(app, "Name, address, service"),
            filters(app, "state", all.length, states),
            anew(app, "nodes", moved),
            isLong && hasZones ? grouping(app, "by", "zone", "name") : null,
          )
        : null,
      !app.members.size ? null : rows.length ? listed() : h("p", { class: "soft" }, "No node has that."),
    ),
    aside(app, `${figure(all.length)} nodes around a circle, with the last writes`, app.demo ? controls(app, app.demo) : null),
  );
}

/** The width in pixels that the longest state needs. */
const STATE_WIDTH = 116;

/** The width of the table in pixels. @param {App} app */
const tableWidth = ({ width }) => width - 96 - (width < 1300 ? 0 : 364);

/** @param {App} app @param {Listed} listed */
function flat(app, { all, rows, own, sort }) {
  const shown = isNarrow(app) ? narrowed(own, sort) : own;
  const shares = widths(all, own);
  // Long names and zones can squeeze fixed columns until their texts overlap. The browser's own layout wraps the names instead.
  const isCrowded = (shares[own.findIndex(({ id }) => id === "state")] / 100) * tableWidth(app) < STATE_WIDTH;
  const wide = isNarrow(app) || isCrowded ? undefined : shares;
  return table(app, {
    id: "nodes",
    label: "Nodes",
    head: heads(app, shown, sort, "name"),
    widths: wide,
    lines: rows.map((row) => line(app, shown, row)),
  });
}

/** Columns where the one for names says whose they are. @param {Column[]} columns @param {string} title */
const titled = (columns, title) => columns.map((column) => (column.id === "name" ? { ...column, title } : column));

/** @param {App} app @param {Listed} listed */
function inZones(app, { all, rows, own, sort, isChosen }) {
  const memo = (app.memo.nodes ??= { open: {}, runs: {} });
  const room = tableWidth(app);
  const shown = isNarrow(app) ? narrowed(own, sort) : own;
  const found = sections(rows, (row) => row.zone).map((zone) => {
    const isWrong = isChosen || zone.rows.some((row) => row.level);
    return { ...zone, isOpen: isOpen({ chosen: memo.open[zone.name], isWrong, all: isChosen ? rows.length : all.length }) };
  });
  const isFolded = found.every((zone) => !zone.isOpen);
  const wide = isFolded ? zones.folded(found, room) : widths(all, own);
  const strokes = (room * (100 - wide[0] - wide[1])) / 100;
  const zone = (/** @type {typeof found[0]} */ one) =>
    zones.line(app, one, {
      isOpen: one.isOpen,
      room: strokes,
      toggle: () => ((memo.open[one.name] = !one.isOpen), app.redraw()),
    });
  const inside = (/** @type {typeof found[0]} */ one) => (one.isOpen ? one.rows.map((row) => line(app, shown, row)) : []);
  const props = { id: "nodes", label: "Nodes by zone" };
  const tables = isNarrow(app)
    ? [
        table(app, {
          ...props,
          head: [h("th", { scope: "col" }, "Zone"), h("th", { scope: "col" }, "a block is not live")],
          lines: found.map(zone),
        }),
        found
          .filter((one) => one.isOpen)
          .map((one) =>
            table(app, {
              id: `zone ${one.name}`,
              label: `Nodes of ${one.name}`,
              head: heads(app, titled(shown, one.name), sort, "name"),
              lines: inside(one),
            }),
          ),
      ]
    : table(app, {
        ...props,
        head: isFolded ? zones.head : heads(app, own, sort, "name"),
        widths: wide,
        lines: found.flatMap((one) => [zone(one), ...inside(one)]),
      });
  const wrong = rows.filter((row) => row.state === "unreachable" || row.state === "suspected");
  if (folding(all.length) !== "folded" || isChosen || !wrong.length) return tables;
  const head = shown.map(({ id, title }) => h("th", { key: id, scope: "col" }, id === "name" ? "Not live" : title));
  // There are addresses "10.6.0.51 to .74".
  const roomy = own.map((column) => (column.id === "address" ? { ...column, width: 19 } : column));
  const lines = together(
    app,
    shown,
    wrong.sort((a, b) => a.seat - b.seat),
    memo.runs,
  );
  return [
    tables,
    table(app, {
      id: "not-live",
      label: "Nodes that are not live",
      head,
      widths: isNarrow(app) ? undefined : widths(all, roomy),
      lines,
    }),
  ];
}

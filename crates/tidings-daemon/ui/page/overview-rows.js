/** The rows of the last hour on Overview: zones, services, and the seeds of a node that is alone. */

import { address } from "./routes.js";
import { ATTEMPTS } from "./single-node.js";
import { nodes, services, worst, zones } from "./cluster.js";
import { judgeInstances, judgeNodes, lineOf, ofInstance, ofNode } from "./timeline.js";
import { brief, count, figure, span } from "./format.js";

/**
 * @typedef {import("./main.js").App} App
 * @typedef {import("./timeline.js").Hour} Hour
 * @typedef {import("./timeline.js").Part} Part
 * @typedef {import("./timeline-chart.js").Row} Row
 * @typedef {import("./timeline-chart.js").Section} Section
 *
 * @typedef Group What has a row, if there is room for it.
 * @property {string} name
 * @property {import("./cluster.js").Level} level
 * @property {Part[]} parts
 * @property {number} live
 * @property {boolean} isChecked
 * @property {string} [note] what is wrong, though none is unreachable
 * @property {number} [suspected] how many of the `live` nodes are suspected
 * @property {string} to
 */

/** How many rows a section has at most. */
const ROWS = 4;

/** @param {App} app @param {Hour} hour @returns {Section[]} */
export function sections(app, hour) {
  const all = nodes(app);
  const present = all.filter((node) => node.state !== "departed");
  if (present.length < 2) return [{ name: "Nodes", rows: present.map((node) => lone(app, hour, node)) }, ...seeds(app, hour)];
  const byNode = new Map(all.map((node) => [node.name, node]));
  const groups = services(app.services ?? []).map((group) => ({
    ...group,
    parts: group.instances.map((one) => ofInstance(hour, one, byNode.get(one.node))),
    to: address("services", group.name),
  }));
  const places = zones(all).map((zone) => ({
    ...zone,
    name: zone.name || "no zone",
    isChecked: true,
    note: noteOf(zone.nodes),
    suspected: countSuspected(zone.nodes),
    parts: zone.nodes.map((node) => ofNode(hour, node)),
    to: address("nodes", "", { find: zone.name }),
  }));
  // Of a few nodes without zones, each has a row.
  const isPlain = places.length === 1 && places[0].name === "no zone";
  const single = present.map((node) => ({
    name: brief(node.name),
    level: node.level,
    parts: [ofNode(hour, node)],
    live: node.state === "unreachable" ? 0 : 1,
    isChecked: true,
    note: noteOf([node]),
    to: address("nodes", node.name),
  }));
  const left = all.filter((node) => node.state === "departed").map((node) => ofNode(hour, node));
  const where = isPlain ? (present.length <= ROWS ? single : [{ ...places[0], name: "all", to: "#/nodes" }]) : places;
  where[where.length - 1].parts.push(...left.filter(({ steps }) => steps.length > 1));
  return [
    { name: "Nodes", rows: rows(hour, where, judgeNodes, "#/nodes") },
    ...(groups.length ? [{ name: "Services", rows: rows(hour, groups, judgeInstances, "#/services") }] : []),
  ];
}

/**
 * Groups as rows: those with something to show have one each, and the others share one.
 * @param {Hour} hour
 * @param {Group[]} groups
 * @param {typeof judgeNodes} judge
 * @param {string} to where all are
 * @returns {Row[]}
 */
function rows(hour, groups, judge, to) {
  const own = groups.map((group) => ({ ...group, line: lineOf(hour, group.parts, judge) }));
  if (own.length <= ROWS) return own.map((one) => row(one));
  const busy = own.filter((one) => one.level || one.line.blocks.length || one.line.marks.length);
  const calm = own.filter((one) => !busy.includes(one));
  const room = calm.length ? ROWS - 1 : ROWS;
  const shown = busy.length > room ? busy.slice(0, room - 1) : busy;
  const share = (/** @type {typeof own} */ some) => {
    if (some.length < 2) return some.map((one) => row(one));
    const parts = some.flatMap((one) => one.parts);
    const live = some.reduce((all, one) => all + one.live, 0);
    const suspected = some.reduce((all, one) => all + (one.suspected ?? 0), 0);
    return [
      row({
        name: `${figure(some.length)} more`,
        level: worst(some),
        parts,
        live,
        suspected,
        isChecked: true,
        to,
        line: lineOf(hour, parts, judge),
      }),
    ];
  };
  return [...shown.map((one) => row(one)), ...share(busy.slice(shown.length)), ...share(calm)];
}

/** @param {import("./cluster.js").Node[]} nodes */
const countSuspected = (nodes) => nodes.filter((node) => node.state === "suspected").length;

/** What is wrong with nodes that are live. @param {import("./cluster.js").Node[]} nodes */
function noteOf(nodes) {
  const [suspected, late] = [countSuspected(nodes), nodes.filter((node) => node.behind).length];
  return suspected ? `${figure(suspected)} suspected` : late ? `${figure(late)} behind` : undefined;
}

/** @param {Group & {line: import("./timeline.js").Line}} group @returns {Row} */
function row({ name, level, parts, live, suspected = 0, isChecked, note, to, line }) {
  const present = parts.filter(({ steps }) => steps[steps.length - 1].how !== "absent").length;
  const said =
    !isChecked && live === present
      ? count(present, "instance")
      : live === present && note
        ? note
        : `${figure(live - suspected)} of ${figure(present)} live`;
  return { name, level, state: level || (isChecked ? "live" : "unchecked"), count: said, to, line };
}

/** @param {App} app @param {Hour} hour @param {import("./cluster.js").Node} node @returns {Row} */
function lone(app, hour, node) {
  const began = Date.parse(app.timeline?.began ?? "") || null;
  const line = lineOf(hour, [ofNode(hour, node)], judgeNodes);
  return {
    name: brief(node.name),
    level: "",
    state: "live",
    count: began === null ? "live" : `live for ${span(app.now - began)}`,
    to: address("nodes", node.name),
    line,
  };
}

/** @param {App} app @param {Hour} hour @returns {Section[]} */
function seeds({ status }, hour) {
  const all = /** @type {import("./endpoints.js").Seed[]} */ (status?.seeds ?? []);
  const rows = all.slice(0, ROWS).map(({ address: name, attempts, answered_at: at }) => {
    const answered = at !== undefined && attempts < ATTEMPTS;
    const level = /** @type {import("./cluster.js").Level} */ (answered ? "" : "alarm");
    const texts = [`${count(attempts, "attempt")}, no answer`, "no answer"];
    const blocks = answered ? [] : [{ from: hour.began, to: hour.to, level, texts }];
    return {
      name,
      level,
      state: level || "live",
      count: answered ? "answered" : "no answer",
      line: { from: hour.began, blocks, marks: [] },
    };
  });
  return rows.length ? [{ name: "Seeds", rows }] : [];
}

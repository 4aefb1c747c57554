/** Who is behind, and about whom the nodes disagree. */

import { groups, nodes } from "../cluster.js";
import { h } from "../dom.js";
import { plate, sign, title, toNode } from "../components.js";
import { describeAgreement, disputed, headline, late, oldest, owners, unasked } from "../tables/lag-analysis.js";
import { sheet } from "../tables/lag-matrix.js";
import { isNarrow, table } from "../tables/table.js";
import { lags } from "../views.js";
import { brief, count, figure, list } from "../format.js";

/**
 * @typedef {import("../main.js").App} App
 * @typedef {import("../cluster.js").Node} Node
 * @typedef {import("../tables/table.js").Line} Line
 * @typedef {import("../dom.js").Part} Part
 */

/** From so many nodes on, there is a sheet of all pairs. */
const MANY = 13;
/** Up to how many nodes that could not be asked have a row each, and how many are named otherwise. */
const [ROWS, NAMED] = [8, 12];
/** How long a node has to be behind before there is advice, in milliseconds. */
const LONG = 30_000;

export const needs = () => ["views"];

/** @param {string[]} titles */
const heads = (...titles) => titles.map((title) => h("th", { key: title, scope: "col" }, title));

/** @param {string} name */
const link = (name) => h("a", { class: "name", href: toNode(name), title: name }, brief(name, 24));

/** @param {App} app */
export function show(app) {
  const { views } = app;
  if (views === null) return [title(["This agent can't ask who is behind."]), h("p", null, "Agents of a later release can.")];
  if (!views) return title(["Asking all nodes."]);
  const present = nodes(app).filter((node) => node.state !== "departed");
  const [behind, mute, differ] = [late(app), unasked(app, present), disputed(app, present)];
  const agree = present.length - mute.length - behind.filter(({ name }) => !mute.some((one) => one.name === name)).length;
  const pairs = lags(views, app.state).filter((lag) => !lag.isNews);
  return [
    title(headline(behind, mute, agree)),
    said(app, behind),
    behind.length || mute.length
      ? missing(app, behind, mute, agree)
      : h("p", null, "Each has all writes that are older than 2 s."),
    differ.length
      ? disagreement(app, differ)
      : present.length > 1
        ? h("p", { class: "soft" }, describeAgreement(present.length - mute.length, mute.length))
        : null,
    pairs.length && present.length >= MANY
      ? [
          h("h2", null, "Who lacks writes of whom"),
          h(
            "p",
            { class: "soft" },
            "A row is what one node has, and a column what one wrote. A square lacks writes, and a large one lacks many.",
          ),
          sheet(
            app,
            present.map((node) => node.name),
            pairs,
          ),
        ]
      : null,
  ];
}

/**
 * On whose writes the first one is furthest behind, and what to do if that lasts.
 * @param {App} app
 * @param {import("../tables/lag-analysis.js").Late[]} behind
 */
function said(app, behind) {
  const memo = (app.memo.lag ??= { name: "", since: 0 });
  const [first] = behind;
  if (memo.name !== (first?.name ?? "")) Object.assign(memo, { name: first?.name ?? "", since: app.now });
  if (!first) return null;
  const [[owner, writes]] = first.owners;
  const most =
    first.owners.length > 1 || behind.length > 1
      ? `${brief(first.name)} is furthest behind on ${brief(owner)}, by ${count(writes, "write")}.`
      : `All of them are of ${brief(owner)}.`;
  return h("p", null, most, app.now - memo.since > LONG ? " That lasts: look at its load, and at lost datagrams." : "");
}

/**
 * @param {App} app
 * @param {import("../tables/lag-analysis.js").Late[]} behind
 * @param {import("../tables/lag-analysis.js").Unasked[]} mute
 * @param {number} agree
 */
function missing(app, behind, mute, agree) {
  const isSmall = isNarrow(app);
  /** @type {(key: string, cells: Part[]) => Line} */
  const line = (key, cells) => ({
    key,
    cells: () => (isSmall ? [cells[0], cells[1]] : cells).map((cell, i) => h("td", { key: i }, cell)),
  });
  const shown = mute.filter(({ name }) => !behind.some((one) => one.name === name));
  const lines = [
    ...behind.map((one) =>
      line(one.name, [[sign("behind"), link(one.name)], plate("warn", count(one.writes, "write")), owners(one), oldest(one)]),
    ),
    ...(shown.length > ROWS
      ? groups(shown, (one) => one.state).map(([state, all]) =>
          line(state, [
            [sign(state), count(all.length, "node")],
            isSmall ? state : "not known",
            `${state === "silent" ? "no answer" : state}: ${list(
              all.map(({ name }) => brief(name)),
              NAMED,
            )}`,
            "",
          ]),
        )
      : shown.map(({ name, state, why }) => line(name, [[sign(state), link(name)], isSmall ? why : "not known", why, ""]))),
    ...(agree
      ? [
          line("agree", [
            [sign("live"), behind.length || shown.length ? `${figure(agree)} more` : figure(agree)],
            "nothing",
            "",
            "",
          ]),
        ]
      : []),
  ];
  const titles = ["Node", "Behind", "On the writes of", "Oldest missing write"];
  return h(
    "div",
    { class: "narrow" },
    table(app, {
      id: "behind",
      label: "Nodes that are behind",
      head: heads(...(isSmall ? titles.slice(0, 2) : titles)),
      widths: isSmall ? undefined : [17, 17, 44, 22],
      lines,
    }),
  );
}

/**
 * @param {App} app
 * @param {import("../tables/lag-analysis.js").Disputed[]} differ
 */
function disagreement(app, differ) {
  const names = (/** @type {string[]} */ all) =>
    list(
      all.map((name) => brief(name)),
      6,
    );
  const lines = differ.map(({ name, lost, live }) => ({
    key: name,
    cells: () => [h("td", null, link(name)), h("td", null, names(lost)), h("td", null, names(live))],
  }));
  const [{ name, lost }] = differ;
  const who = lost.length === 1 ? brief(lost[0]) : `the other ${figure(lost.length)}`;
  return h(
    "div",
    { class: "narrow" },
    h("h2", null, "Nodes that others disagree about"),
    table(app, {
      id: "disputed",
      label: "Nodes that others disagree about",
      head: heads("Node", "Seen as unreachable by", "Seen as live by"),
      widths: isNarrow(app) ? undefined : [17, 50, 33],
      lines,
    }),
    differ.length === 1
      ? h("p", { class: "soft" }, `If that lasts, ${brief(name)} runs, and the network between it and ${who} is at fault.`)
      : null,
  );
}

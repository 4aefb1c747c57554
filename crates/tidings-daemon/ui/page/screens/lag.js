/**
 * Implements the Lag screen. It shows the nodes that lack writes, and the nodes that some peers see as live and others as
 * unreachable.
 */

import { groupBy, listNodes } from "../cluster.js";
import { nodeUrl, renderHeadline, severityBadge, statusIcon } from "../components.js";
import { h } from "../dom.js";
import { formatList, formatNumber, pluralise, shortName } from "../format.js";
import {
  describeLivenessAgreement,
  disputedNodes,
  formatLagByOwner,
  formatOldestMissingWriteAge,
  lagHeadline,
  laggingNodes,
  unansweredNodes,
} from "../tables/lag-analysis.js";
import { renderLagMatrix } from "../tables/lag-matrix.js";
import { isNarrowScreen, renderTable } from "../tables/table.js";
import { listReplicaLags } from "../views.js";

/** @import { Content } from "../dom.js" */
/** @import { App } from "../main.js" */
/** @import { TableRow } from "../tables/table.js" */

/** In a cluster with at least this many nodes, the screen also shows a matrix of which node lacks which other node's writes. */
const MIN_MATRIX_NODES = 13;
/** If at most this many nodes did not answer the query for their lag, each gets its own table row. */
const MAX_UNANSWERED_ROWS = 8;
/** When the nodes that did not answer share one table row, that row lists at most this many names. */
const MAX_LISTED_NAMES = 12;
/** The screen shows troubleshooting advice once the same node has had the largest replication lag for this long. */
const ADVICE_DELAY_MS = 30_000;

export const requiredFeeds = () => ["views"];

/**
 * Returns the label for a group of nodes that did not report their lag.
 * @param {string} state
 */
const groupLabel = (state) => (state === "silent" ? "no reply" : state);

/**
 * Renders column headers that do not sort the table.
 * @param {string[]} titles
 */
const unsortableHeaders = (...titles) => titles.map((title) => h("th", { key: title, scope: "col" }, title));

/**
 * Renders a node's name as a link to its screen.
 * @param {string} name
 */
const nodeLink = (name) => h("a", { class: "name", href: nodeUrl(name), title: name }, shortName(name, 24));

/**
 * Renders the Lag screen.
 * @param {App} app
 */
export function render(app) {
  const { views } = app;
  if (!views) return renderHeadline(["Querying all nodes…"]);
  const presentNodes = listNodes(app).filter((node) => node.state !== "departed");
  const lagging = laggingNodes(app);
  const unanswered = unansweredNodes(app, presentNodes);
  const disputed = disputedNodes(app, presentNodes);
  const upToDateCount =
    presentNodes.length - unanswered.length - lagging.filter(({ name }) => !unanswered.some((node) => node.name === name)).length;
  const lags = listReplicaLags(views, app.state).filter((lag) => !lag.isRecent);
  return [
    renderHeadline(lagHeadline(lagging, unanswered, upToDateCount)),
    renderWorstLag(app, lagging),
    lagging.length || unanswered.length
      ? renderLagTable(app, lagging, unanswered, upToDateCount)
      : h("p", null, "Every node has received all writes that are more than 2 s old."),
    disputed.length
      ? renderLivenessDisagreements(app, disputed)
      : presentNodes.length > 1
        ? h("p", { class: "muted" }, describeLivenessAgreement(presentNodes.length - unanswered.length, unanswered.length))
        : null,
    lags.length && presentNodes.length >= MIN_MATRIX_NODES
      ? [
          h("h2", null, "Missing writes by node"),
          h(
            "p",
            { class: "muted" },
            "A square means that the node in that row has not yet received writes from the node in that column. The larger the square, the more writes are missing.",
          ),
          renderLagMatrix(
            app,
            presentNodes.map((node) => node.name),
            lags,
          ),
        ]
      : null,
  ];
}

/**
 * Renders a note about the node that is furthest behind, naming the peer whose writes it lacks most. Adds advice if the lag
 * persists.
 * @param {App} app
 * @param {import("../tables/lag-analysis.js").LaggingNode[]} lagging
 */
function renderWorstLag(app, lagging) {
  const uiState = (app.uiState.lag ??= { name: "", since: 0 });
  const [worstNode] = lagging;
  if (uiState.name !== (worstNode?.name ?? "")) Object.assign(uiState, { name: worstNode?.name ?? "", since: app.now });
  if (!worstNode) return null;
  const [[owner, writeCount]] = worstNode.owners;
  const lagText =
    worstNode.owners.length > 1 || lagging.length > 1
      ? `${shortName(worstNode.name)} is furthest behind. Its largest gap is ${pluralise(writeCount, "write")} from ${shortName(owner)}.`
      : `All the missing writes are from ${shortName(owner)}.`;
  return h(
    "p",
    null,
    lagText,
    app.now - uiState.since > ADVICE_DELAY_MS
      ? ` The lag is not clearing, so check ${shortName(worstNode.name)} for high load and packet loss.`
      : "",
  );
}

/**
 * Renders the table of nodes that lack writes, or that did not answer the query for their lag.
 * @param {App} app
 * @param {import("../tables/lag-analysis.js").LaggingNode[]} lagging
 * @param {import("../tables/lag-analysis.js").UnansweredNode[]} unanswered
 * @param {number} upToDateCount
 */
function renderLagTable(app, lagging, unanswered, upToDateCount) {
  const isPhone = isNarrowScreen(app);
  /** @type {(key: string, cells: Content[]) => TableRow} */
  const tableRow = (key, cells) => ({
    key,
    cells: () => (isPhone ? [cells[0], cells[1]] : cells).map((cell, i) => h("td", { key: i }, cell)),
  });
  const unansweredWithoutLag = unanswered.filter(({ name }) => !lagging.some((node) => node.name === name));
  /** @type {(state: string, nodes: {name: string}[]) => TableRow} */
  const unansweredGroupRow = (state, nodes) => {
    const names = nodes.map(({ name }) => shortName(name));
    const description = `${groupLabel(state)}: ${formatList(names, MAX_LISTED_NAMES)}`;
    return tableRow(state, [
      [statusIcon(state), pluralise(nodes.length, "node")],
      isPhone ? groupLabel(state) : "unknown",
      description,
      "",
    ]);
  };
  const rows = [
    ...lagging.map((node) =>
      tableRow(node.name, [
        [statusIcon("behind"), nodeLink(node.name)],
        severityBadge("warn", pluralise(node.missingWrites, "write")),
        formatLagByOwner(node),
        formatOldestMissingWriteAge(node),
      ]),
    ),
    ...(unansweredWithoutLag.length > MAX_UNANSWERED_ROWS
      ? groupBy(unansweredWithoutLag, (node) => node.state).map(([state, nodes]) => unansweredGroupRow(state, nodes))
      : unansweredWithoutLag.map(({ name, state, reason }) =>
          tableRow(name, [[statusIcon(state), nodeLink(name)], isPhone ? reason : "unknown", reason, ""]),
        )),
    ...(upToDateCount
      ? [
          tableRow("agree", [
            [
              statusIcon("live"),
              lagging.length || unansweredWithoutLag.length ? `${formatNumber(upToDateCount)} more` : formatNumber(upToDateCount),
            ],
            "none",
            "",
            "",
          ]),
        ]
      : []),
  ];
  const titles = ["Node", "Missing writes", "Written by", "Oldest missing write"];
  return h(
    "div",
    { class: "narrow" },
    renderTable(app, {
      id: "behind",
      label: "Nodes that are behind",
      headers: unsortableHeaders(...(isPhone ? titles.slice(0, 2) : titles)),
      widths: isPhone ? undefined : [17, 17, 44, 22],
      rows,
    }),
  );
}

/**
 * Renders the table of nodes that some see as unreachable and others as live.
 * @param {App} app
 * @param {import("../tables/lag-analysis.js").DisputedNode[]} disputed
 */
function renderLivenessDisagreements(app, disputed) {
  const formatNames = (/** @type {string[]} */ names) =>
    formatList(
      names.map((name) => shortName(name)),
      6,
    );
  const rows = disputed.map(({ name, seenUnreachableBy, seenLiveBy }) => ({
    key: name,
    cells: () => [
      h("td", null, nodeLink(name)),
      h("td", null, formatNames(seenUnreachableBy)),
      h("td", null, formatNames(seenLiveBy)),
    ],
  }));
  const [{ name, seenUnreachableBy }] = disputed;
  const observers =
    seenUnreachableBy.length === 1
      ? shortName(seenUnreachableBy[0])
      : `the ${formatNumber(seenUnreachableBy.length)} nodes that see it as unreachable`;
  return h(
    "div",
    { class: "narrow" },
    h("h2", null, "Nodes whose state the cluster disagrees about"),
    renderTable(app, {
      id: "disputed",
      label: "Nodes whose state the cluster disagrees about",
      headers: unsortableHeaders("Node", "Seen as unreachable by", "Seen as live by"),
      widths: isNarrowScreen(app) ? undefined : [17, 50, 33],
      rows,
    }),
    disputed.length === 1
      ? h(
          "p",
          { class: "muted" },
          `If the disagreement continues, ${shortName(name)} is running, but the network between ${shortName(name)} and ${observers} is faulty.`,
        )
      : null,
  );
}

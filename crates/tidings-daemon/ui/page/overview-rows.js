/**
 * Builds the rows of the Overview's timeline chart: one per zone and service, and one per seed if the node has not joined a
 * cluster yet.
 */

import { groupByService, groupByZone, listNodes, worstSeverity } from "./cluster.js";
import { formatDuration, formatNumber, pluralise, shortName } from "./format.js";
import { routeUrl } from "./routes.js";
import { SILENT_SEED_ATTEMPTS } from "./single-node.js";
import {
  buildTrack,
  forgottenNodes,
  goneServices,
  nodeHistory,
  serviceHistoryLookup,
  summariseInstances,
  summariseNodes,
} from "./timeline.js";

/** @import { App } from "./main.js" */
/** @import { ChartRow, ChartSection } from "./timeline-chart.js" */
/** @import { SubjectHistory, TimeWindow } from "./timeline.js" */

/**
 * @typedef RowGroup A zone, service or node that gets its own row in the timeline chart if there is space.
 * @property {string} name
 * @property {import("./cluster.js").Severity} severity
 * @property {SubjectHistory[]} histories
 * @property {number} liveCount
 * @property {number} presentCount
 * @property {boolean} isChecked
 * @property {string} [note] describes a problem other than unreachability
 * @property {number} [suspectedCount] how many of the live nodes are suspected
 * @property {string} href
 */

/** Each section of the timeline chart, such as the zones or the services, has at most this many rows. */
const MAX_ROWS_PER_SECTION = 4;

/**
 * Returns the sections of the Overview's timeline chart.
 * @param {App} app
 * @param {TimeWindow} timeWindow
 * @returns {ChartSection[]}
 */
export function overviewSections(app, timeWindow) {
  const nodes = listNodes(app);
  const presentNodes = nodes.filter((node) => node.state !== "departed");
  const goneNodes = [
    ...nodes.filter((node) => node.state === "departed"),
    ...forgottenNodes(timeWindow, new Map(nodes.map((node) => [node.name, node]))),
  ];
  const goneRows = rowsForGoneNodes(timeWindow, goneNodes);
  const goneServiceRows = rowsForGoneServices(goneServices(app, timeWindow));
  if (presentNodes.length < 2)
    return [
      { name: "Nodes", rows: [...presentNodes.map((node) => singleNodeRow(app, timeWindow, node)), ...goneRows] },
      ...serviceSections(goneServiceRows),
      ...seedSections(app, timeWindow),
    ];
  const historiesOf = serviceHistoryLookup(timeWindow, nodes);
  const serviceGroups = groupByService(app.services ?? []).map((service) => ({
    ...service,
    histories: historiesOf(service),
    presentCount: service.instances.length,
    href: routeUrl("services", service.name),
  }));
  const zoneGroups = groupByZone(nodes).map((zone) => ({
    ...zone,
    name: zone.name || "no zone",
    isChecked: true,
    note: describeWarnings(zone.nodes),
    presentCount: zone.nodes.length,
    suspectedCount: countSuspected(zone.nodes),
    histories: zone.nodes.map((node) => nodeHistory(timeWindow, node)),
    href: routeUrl("nodes", "", { find: zone.name }),
  }));
  // In a small cluster without zones, each node gets its own row.
  const hasNoZones = zoneGroups.length === 1 && zoneGroups[0].name === "no zone";
  const singleNodeGroups = presentNodes.map((node) => ({
    name: shortName(node.name),
    severity: node.severity,
    histories: [nodeHistory(timeWindow, node)],
    liveCount: node.state === "unreachable" ? 0 : 1,
    presentCount: 1,
    isChecked: true,
    note: describeWarnings([node]),
    href: routeUrl("nodes", node.name),
  }));
  const nodeGroups = hasNoZones
    ? presentNodes.length <= MAX_ROWS_PER_SECTION
      ? singleNodeGroups
      : [{ ...zoneGroups[0], name: "all", href: "#/nodes" }]
    : zoneGroups;
  return [
    { name: "Nodes", rows: [...chartRowsForGroups(timeWindow, nodeGroups, summariseNodes, "#/nodes"), ...goneRows] },
    ...serviceSections([...chartRowsForGroups(timeWindow, serviceGroups, summariseInstances, "#/services"), ...goneServiceRows]),
  ];
}

const serviceSections = (/** @type {ChartRow[]} */ rows) => (rows.length ? [{ name: "Services", rows }] : []);

/**
 * Returns a row for each service that is no longer registered. If there are too many, they share one row.
 * @param {ReturnType<typeof goneServices>} services
 * @returns {ChartRow[]}
 */
function rowsForGoneServices(services) {
  const from = Math.min(...services.map(({ track }) => track.from));
  const warnings = services.flatMap(({ track }) => track.blocks).filter(({ severity }) => severity === "warn");
  const merged = {
    name: pluralise(services.length, "service"),
    track: { from, to: from, blocks: [...warnings, ...services.flatMap(namedAlarms)], marks: [] },
  };
  const rows = services.length > MAX_ROWS_PER_SECTION ? [merged] : services;
  return rows.map(({ name, track }) => ({ name, severity: "", state: "departed", statusText: "gone", track }));
}

/**
 * Returns one row for the history of the departed and forgotten nodes, or no row if nothing happened to them in the window.
 * @param {TimeWindow} timeWindow
 * @param {import("./cluster.js").ClusterNode[]} nodes
 * @returns {ChartRow[]}
 */
function rowsForGoneNodes(timeWindow, nodes) {
  const histories = nodes
    .map((node) => nodeHistory(timeWindow, node))
    .filter(({ steps }) => steps.some(({ condition }) => condition !== "absent"));
  if (!histories.length) return [];
  const name = histories.length === 1 ? histories[0].name : pluralise(histories.length, "node");
  const track = buildTrack(timeWindow, histories, summariseNodes);
  return [{ name, severity: "", state: "departed", statusText: "gone", href: "#/nodes", track }];
}

/**
 * Returns one chart row per group (a zone, a service or a node). If there are too many groups, only those with problems or events
 * get their own row, and the rest share one row.
 * @param {TimeWindow} timeWindow
 * @param {RowGroup[]} groups
 * @param {typeof summariseNodes} summarise
 * @param {string} href the link target of a row that merges several groups
 * @returns {ChartRow[]}
 */
function chartRowsForGroups(timeWindow, groups, summarise, href) {
  const groupsWithTracks = groups.map((group) => ({ ...group, track: buildTrack(timeWindow, group.histories, summarise) }));
  if (groupsWithTracks.length <= MAX_ROWS_PER_SECTION) return groupsWithTracks.map((group) => chartRowForGroup(group));
  const groupsWithEvents = groupsWithTracks.filter(
    (group) => group.severity || group.track.blocks.length || group.track.marks.length,
  );
  const groupsWithoutEvents = groupsWithTracks.filter((group) => !groupsWithEvents.includes(group));
  const availableRows = groupsWithoutEvents.length ? MAX_ROWS_PER_SECTION - 1 : MAX_ROWS_PER_SECTION;
  const shownGroups = groupsWithEvents.length > availableRows ? groupsWithEvents.slice(0, availableRows - 1) : groupsWithEvents;
  const mergeIntoRow = (/** @type {typeof groupsWithTracks} */ mergedGroups) => {
    if (mergedGroups.length < 2) return mergedGroups.map((group) => chartRowForGroup(group));
    const histories = mergedGroups.flatMap((group) => group.histories);
    const liveCount = mergedGroups.reduce((sum, group) => sum + group.liveCount, 0);
    const suspectedCount = mergedGroups.reduce((sum, group) => sum + (group.suspectedCount ?? 0), 0);
    const track = buildTrack(timeWindow, histories, summarise);
    // The instances of other services do not make up for a service that has none.
    if (summarise === summariseInstances) track.blocks.push(...mergedGroups.flatMap(namedAlarms));
    return [
      chartRowForGroup({
        name: `${formatNumber(mergedGroups.length)} more`,
        severity: worstSeverity(mergedGroups),
        liveCount,
        presentCount: mergedGroups.reduce((sum, group) => sum + group.presentCount, 0),
        suspectedCount,
        isChecked: true,
        href,
        track,
      }),
    ];
  };
  return [
    ...shownGroups.map((group) => chartRowForGroup(group)),
    ...mergeIntoRow(groupsWithEvents.slice(shownGroups.length)),
    ...mergeIntoRow(groupsWithoutEvents),
  ];
}

/**
 * Returns the alarms of a group's track, labelled with the group's name.
 * @param {{name: string, track: import("./timeline.js").Track}} group
 */
const namedAlarms = ({ name, track }) =>
  track.blocks
    .filter((block) => block.severity === "alarm")
    .map((block) => ({ ...block, labels: block.labels.map((label) => `${name}: ${label}`) }));

/**
 * Returns how many of the nodes are suspected.
 * @param {import("./cluster.js").ClusterNode[]} nodes
 */
const countSuspected = (nodes) => nodes.filter((node) => node.state === "suspected").length;

/**
 * Returns a text that says how many of the nodes are suspected. If none are, the text says how many lack writes. Returns
 * `undefined` if neither applies.
 * @param {import("./cluster.js").ClusterNode[]} nodes
 */
function describeWarnings(nodes) {
  const suspectedCount = countSuspected(nodes);
  const laggingCount = nodes.filter((node) => node.missingWrites).length;
  return suspectedCount
    ? `${formatNumber(suspectedCount)} suspected`
    : laggingCount
      ? `${formatNumber(laggingCount)} behind`
      : undefined;
}

/**
 * Returns the timeline chart's row for a zone, a service or a node, with a status such as "2 of 3 live".
 * @param {Omit<RowGroup, "histories"> & {track: import("./timeline.js").Track}} group
 * @returns {ChartRow}
 */
function chartRowForGroup({ name, severity, liveCount, presentCount, suspectedCount = 0, isChecked, note, href, track }) {
  let statusText = `${formatNumber(liveCount - suspectedCount)} of ${formatNumber(presentCount)} live`;
  if (liveCount === presentCount && !isChecked) statusText = pluralise(presentCount, "instance");
  else if (liveCount === presentCount && note) statusText = note;
  const state = severity || (!liveCount ? "maintenance" : isChecked ? "live" : "unchecked");
  return { name, severity, state, statusText, href, track };
}

/**
 * Returns the timeline chart's row for the only node of a single-node cluster.
 * @param {App} app
 * @param {TimeWindow} timeWindow
 * @param {import("./cluster.js").ClusterNode} node
 * @returns {ChartRow}
 */
function singleNodeRow(app, timeWindow, node) {
  const startedAt = Date.parse(app.timeline?.began ?? "") || null;
  const track = buildTrack(timeWindow, [nodeHistory(timeWindow, node)], summariseNodes);
  return {
    name: shortName(node.name),
    severity: "",
    state: "live",
    statusText: startedAt === null ? "live" : `live for ${formatDuration(app.now - startedAt)}`,
    href: routeUrl("nodes", node.name),
    track,
  };
}

/**
 * Returns the timeline chart's section for the seeds, with one row per seed. The result is empty if there are no seeds.
 * @param {App} app
 * @param {TimeWindow} timeWindow
 * @returns {ChartSection[]}
 */
function seedSections({ status }, timeWindow) {
  const seeds = /** @type {import("./endpoints.js").Seed[]} */ (status?.seeds ?? []);
  const rows = seeds.slice(0, MAX_ROWS_PER_SECTION).map(({ address: name, attempts, answered_at: answeredAt }) => {
    const isAnswering = answeredAt !== undefined && attempts < SILENT_SEED_ATTEMPTS;
    const severity = /** @type {import("./cluster.js").Severity} */ (isAnswering ? "" : "alarm");
    const labels = [`${pluralise(attempts, "attempt")}, no reply`, "no reply"];
    const blocks = isAnswering ? [] : [{ from: timeWindow.knownSince, to: timeWindow.to, severity, labels }];
    return {
      name,
      severity,
      state: severity || "live",
      statusText: isAnswering ? "replied" : "no reply",
      track: { from: timeWindow.knownSince, blocks, marks: [] },
    };
  });
  return rows.length ? [{ name: "Seeds", rows }] : [];
}

/**
 * Renders zones as table rows. Each row shows the number of live nodes in the zone, and a small drawing with one mark per node.
 */

import { severityBadge, statusIcon } from "../components.js";
import { h } from "../dom.js";
import { formatNumber } from "../format.js";
import { rowState } from "./node-rows.js";
import { renderNodeStrip } from "./node-strip.js";
import { isNarrowScreen } from "./table.js";

/** @import { App } from "../main.js" */
/** @import { NodeRow } from "./node-columns.js" */

/**
 * @typedef {import("./grouping.js").NamedGroup<NodeRow>} ZoneGroup
 */

/** On a phone, the drawing of a zone's nodes (one mark per node) is this wide. */
const PHONE_NODE_DRAWING_WIDTH_PX = 136;
/** The column with a zone's state has this width. */
const STATE_COLUMN_PX = 150;
/** The drawing of a zone's nodes (one mark per node) spans this many table columns. */
const NODE_DRAWING_COLUMN_SPAN = 6;

/** These headers are shown while all zones are collapsed. */
export const collapsedHeaders = [
  ["Zone", 1],
  ["State", 1],
  ["Nodes in name order (line: healthy, block: has a problem)", NODE_DRAWING_COLUMN_SPAN],
].map(([title, colspan]) => h("th", { scope: "col", colspan }, title));

/**
 * Returns the column widths, in percent, that apply while all zones are collapsed.
 * @param {ZoneGroup[]} zones
 * @param {number} tableWidth in pixels
 */
export function collapsedColumnWidths(zones, tableWidth) {
  const longestName = Math.min(30, Math.max(5, ...zones.map(({ name }) => name.length)));
  const nameWidth = ((longestName * 9 + 20) / tableWidth) * 100;
  const stateWidth = (STATE_COLUMN_PX / tableWidth) * 100;
  return [
    nameWidth,
    stateWidth,
    ...Array.from({ length: NODE_DRAWING_COLUMN_SPAN }, () => (100 - nameWidth - stateWidth) / NODE_DRAWING_COLUMN_SPAN),
  ];
}

/**
 * Returns the severity and the status text of a zone.
 * @param {NodeRow[]} rows
 * @param {boolean} isCompact
 */
function summariseZone(rows, isCompact) {
  const presentRows = rows.filter((row) => row.state !== "departed");
  const countInState = (/** @type {string} */ state) => rows.filter((row) => rowState(row) === state).length;
  const unreachableCount = countInState("unreachable");
  const suspectedCount = countInState("suspected");
  const laggingCount = countInState("behind");
  const liveText = `${formatNumber(presentRows.length - unreachableCount - suspectedCount)} of ${formatNumber(presentRows.length)}${isCompact ? "" : " live"}`;
  if (unreachableCount) return { severity: /** @type {const} */ ("alarm"), text: liveText };
  if (suspectedCount || laggingCount)
    return {
      severity: /** @type {const} */ ("warn"),
      text: suspectedCount ? `${formatNumber(suspectedCount)} suspected` : `${formatNumber(laggingCount)} behind`,
    };
  return { severity: /** @type {const} */ (""), text: liveText };
}

/**
 * Returns the table row of a zone, with a button that expands or collapses it.
 * @param {App} app
 * @param {ZoneGroup} zone
 * @param {{isOpen: boolean, toggle: () => void, stripWidth: number}} options `stripWidth` is the width of the drawing of the
 *   zone's nodes, in pixels
 * @returns {import("./table.js").TableRow}
 */
export function zoneTableRow(app, { name, rows }, { isOpen, toggle, stripWidth }) {
  const { severity, text } = summariseZone(rows, isNarrowScreen(app));
  const toggleButton = h(
    "button",
    { type: "button", class: "expand-toggle", "aria-expanded": String(isOpen), onclick: toggle },
    name || "no zone",
  );
  const icon = statusIcon(severity || "live");
  const status = severity ? severityBadge(severity, text) : h("span", { class: "muted" }, text);
  const renderStrip = () =>
    renderNodeStrip(
      [...rows].sort((a, b) => a.nameIndex - b.nameIndex),
      isNarrowScreen(app) ? PHONE_NODE_DRAWING_WIDTH_PX : stripWidth,
    );
  const cells = () =>
    isNarrowScreen(app)
      ? [h("td", null, icon, toggleButton), h("td", null, h("span", { class: "status-and-strip" }, status, renderStrip()))]
      : [h("td", null, toggleButton), h("td", null, icon, status), h("td", { colspan: NODE_DRAWING_COLUMN_SPAN }, renderStrip())];
  return { key: `zone ${name}`, className: isOpen ? "group open" : "group", cells };
}

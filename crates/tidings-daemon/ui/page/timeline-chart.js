/**
 * Draws the timeline chart, with one track (a horizontal line along the time axis) per zone, service, node or instance. Blocks on
 * a track show the periods with problems. The data comes from `timeline.js`.
 */

import { severityBadge, statusIcon } from "./components.js";
import { h } from "./dom.js";
import { formatNumber, formatTime } from "./format.js";
import { splitIntoSequences } from "./tables/grouping.js";
import { chooseTicks } from "./ticks.js";
import { SAME_EVENT_WINDOW_MS, describeTimeWindow } from "./timeline.js";

/** @import { App } from "./main.js" */
/** @import { TimeWindow, Track, TrackBlock } from "./timeline.js" */

/**
 * @typedef ChartRow One row of the chart.
 * @property {string} name
 * @property {string} state a state or a severity, which selects the icon
 * @property {import("./cluster.js").Severity} severity
 * @property {string} statusText such as "2 of 3 live"
 * @property {string} [href] the link target of the row
 * @property {Track} track
 *
 * @typedef {{name: string, rows: ChartRow[]}} ChartSection
 */

/** The column of row labels on the left of the timeline chart is this wide. */
const LABEL_COLUMN_PX = 352;
/** This is the estimated width of one character of a label in the timeline chart. */
const CHAR_WIDTH_PX = 7;
/** The bars in the chart of writes per second are at least this far apart. */
const MIN_BAR_SPACING_PX = 5.5;
/** A chart with more rows than this uses a smaller row height. */
const DENSE_ROW_THRESHOLD = 6;
const DRAWING_ORDER = ["maintenance", "warn", "alarm"];

/**
 * Returns the chart's UI state, which holds the time under the pointer.
 * @param {App} app
 */
const uiStateFor = (app) => (app.uiState.timelineChart ??= { hoveredTime: null });

/**
 * Returns the width in pixels of a track, which is the part of a chart row that runs along the time axis.
 * @param {App} app
 */
const trackWidth = ({ width }) => (width < 1000 ? 110 : width - 96 - LABEL_COLUMN_PX);

/**
 * Returns the position of a time within the period that the chart shows, as a CSS percentage.
 * @param {TimeWindow} timeWindow
 * @param {number} at
 */
const percentOffset = ({ from, to }, at) => `${(((Math.min(to, Math.max(from, at)) - from) / (to - from)) * 100).toFixed(2)}%`;

/** A label beside a block or a mark is this far from it. A mark at the end of a block fits into that gap. */
const LABEL_GAP_PX = 8;

/**
 * Returns the estimated width of a label in pixels.
 * @param {string} text
 */
const textWidth = (text) => text.length * CHAR_WIDTH_PX + 14;

/**
 * Finds a free place beside each block or mark that has a text. A label is left out rather than placed out of order, so that the
 * labels of a row read from left to right as the events happened.
 * @param {{start: number, end: number, text?: string, isBlock?: boolean}[]} items the pixel ranges that are drawn on
 * @param {number} width
 */
export function placeSideLabels(items, width) {
  const timeOf = (/** @type {(typeof items)[number]} */ item) => (item.isBlock ? item.start : (item.start + item.end) / 2);
  /** @type {{text: string, left: number, isBefore: boolean}[]} */
  const labels = [];
  let minLeft = 0;
  const ordered = [...items].sort((a, b) => timeOf(a) - timeOf(b));
  for (const [i, { start, end, text }] of ordered.entries()) {
    if (!text) continue;
    const fits = (/** @type {number} */ left) =>
      left >= minLeft &&
      left + textWidth(text) <= width &&
      items.every((item) => item.end <= left || item.start >= left + textWidth(text));
    const sides = [end + LABEL_GAP_PX, start - LABEL_GAP_PX - textWidth(text)];
    // An event that follows closely needs the space on the right for its own label.
    const isFollowed = ordered[i + 1]?.start < end + LABEL_GAP_PX + textWidth(text);
    const left = (isFollowed ? sides.reverse() : sides).find(fits);
    if (left === undefined) continue;
    labels.push({ text, left, isBefore: left < start });
    minLeft = left + textWidth(text);
  }
  return labels;
}

/**
 * Joins each series of adjoining blocks of one severity, unless all of them have room for their own label. The label of just one
 * would seem to describe the whole series.
 * @param {TrackBlock[]} blocks
 * @param {(block: TrackBlock) => boolean} hasRoomForLabel
 * @returns {TrackBlock[]}
 */
function joinNarrowBlocks(blocks, hasRoomForLabel) {
  const adjoins = (/** @type {TrackBlock} */ a, /** @type {TrackBlock} */ b) =>
    Boolean(a.peak && b.peak) && a.to === b.from && a.severity === b.severity;
  return splitIntoSequences(blocks, adjoins).flatMap((series) => {
    if (series.length === 1 || series.every(hasRoomForLabel)) return series;
    const [{ label }] = series.flatMap((block) => block.peak ?? []).sort((a, b) => b.rank - a.rank);
    return [{ from: series[0].from, to: series[series.length - 1].to, severity: series[0].severity, labels: [label] }];
  });
}

/**
 * Renders the timeline of one chart row, with a block for each period of problems and a mark for each event, such as a restart.
 * @param {TimeWindow} timeWindow
 * @param {Track} track
 * @param {number} width in pixels; labels are omitted if they do not fit
 */
export function renderTrack(timeWindow, track, width) {
  const offsetAt = (/** @type {number} */ time) => percentOffset(timeWindow, time);
  const toPixels = (/** @type {number} */ at) => ((at - timeWindow.from) / (timeWindow.to - timeWindow.from)) * width;
  /** @type {Parameters<typeof placeSideLabels>[0]} */
  const items = track.marks.map(({ at, text }) => ({ start: toPixels(at) - 7, end: toPixels(at) + 7, text }));
  const findInnerLabel = (/** @type {TrackBlock} */ { from, to, severity, labels }) =>
    severity === "maintenance" ? undefined : labels.find((text) => textWidth(text) <= toPixels(to) - toPixels(from));
  const joinedBlocks = joinNarrowBlocks(track.blocks, (block) => findInnerLabel(block) !== undefined);
  // Blocks can overlap, so the worst are drawn last.
  const blocksBySeverity = DRAWING_ORDER.flatMap((severity) => joinedBlocks.filter((block) => block.severity === severity));
  const blocks = blocksBySeverity.map((block) => {
    const { from, to, severity, labels, sideLabel = labels[0] } = block;
    const innerLabel = findInnerLabel(block);
    items.push({ start: toPixels(from), end: toPixels(to), text: innerLabel ? undefined : sideLabel, isBlock: true });
    const width = `max(${severity === "maintenance" ? 0 : 5}px, ${((to - from) / (timeWindow.to - timeWindow.from)) * 100}%)`;
    // A block that is still open is anchored on the right, so that it is visible even if it has only just begun.
    const position = to === timeWindow.to ? { right: "0" } : { left: offsetAt(from) };
    return h("span", { class: `block ${severity}`, style: { ...position, width } }, innerLabel);
  });
  const marks = track.marks.map((mark) =>
    h("span", { class: mark.isRemoval ? "mark removal" : "mark", style: { left: offsetAt(mark.at) } }),
  );
  const sideLabels = placeSideLabels(width < 300 ? [] : items, width).map(({ text, left, isBefore }) => {
    const style = isBefore ? { right: `${width - left - textWidth(text)}px` } : { left: `${left}px` };
    return h("span", { class: "side-label", style }, text);
  });
  return h(
    "span",
    { class: "track", "aria-hidden": "true" },
    h("span", {
      class: "baseline",
      style: { left: offsetAt(track.from), right: `calc(100% - ${offsetAt(track.to ?? timeWindow.to)})` },
    }),
    blocks,
    marks,
    sideLabels,
  );
}

/**
 * Renders one row of the timeline chart: its icon, name, status text and timeline.
 * @param {TimeWindow} timeWindow
 * @param {number} width
 * @param {ChartRow} row
 */
function renderChartRow(timeWindow, width, { name, state, severity, statusText, href, track }) {
  const cells = [
    state ? statusIcon(state) : h("span", null),
    h("span", { class: severity ? "row-name problem" : "row-name", title: name }, name),
    h("span", { class: "count" }, severityBadge(severity, statusText)),
    renderTrack(timeWindow, track, width),
  ];
  return h(href ? "a" : "div", { key: name, class: "row", href }, cells);
}

/**
 * Returns the SVG path of the bar chart of writes per second.
 * @param {import("./endpoints.js").Timeline["counts"]} counts
 * @param {TimeWindow} timeWindow
 * @param {number} width
 */
function writeRateBarsPath({ every_ms: intervalMs, values }, timeWindow, width) {
  const durationMs = timeWindow.to - timeWindow.from;
  const barCount = Math.max(1, Math.min(Math.floor(width / MIN_BAR_SPACING_PX), Math.floor(durationMs / intervalMs)));
  const msPerBar = durationMs / barCount;
  const slotWidth = width / barCount;
  /** @type {Map<number, {sum: number, count: number, from: number}>} */
  const bars = new Map();
  for (const { at, writes } of values) {
    const offsetMs = Date.parse(at) - timeWindow.from;
    // If every sample has its own bar, the bar starts at the sample's exact time.
    const barIndex = Math.floor(offsetMs / msPerBar);
    const { sum, count, from } = bars.get(barIndex) ?? {
      sum: 0,
      count: 0,
      from: barCount * intervalMs > durationMs - intervalMs ? offsetMs / msPerBar : barIndex,
    };
    if (barIndex >= 0) bars.set(barIndex, { sum: sum + (writes * 1000) / intervalMs, count: count + 1, from });
  }
  const rates = [...bars.values()].map(({ sum, count, from }) => ({ x: from * slotWidth, rate: sum / count }));
  const maxRate = Math.max(0.1, ...rates.map(({ rate }) => rate));
  return rates
    .map(({ x, rate }) => `M${x.toFixed(1)} 46v${(-44 * (rate / maxRate)).toFixed(1)}h${(slotWidth * 0.64).toFixed(1)}V46z`)
    .join("");
}

/**
 * Returns the writes per second in the last complete interval. The agent omits the intervals in which nothing happened.
 * @param {Pick<import("./endpoints.js").Timeline, "at" | "counts">} timeline
 */
export function currentWriteRate({ at, counts: { every_ms: intervalMs, values } }) {
  const latest = values[values.length - 1];
  return Date.parse(at) - Date.parse(latest.at) <= 2 * intervalMs ? (latest.writes * 1000) / intervalMs : 0;
}

/**
 * Renders the row that shows the cluster's write rate.
 * @param {App} app
 * @param {TimeWindow} timeWindow
 * @param {number} width
 */
function renderWriteRate({ timeline, uiState }, timeWindow, width) {
  if (!timeline?.counts.values.length) return null;
  // The path is cached, because the counts change only every ten seconds and the page is drawn more often.
  const cacheKey = JSON.stringify([timeline.at, timeWindow.from, timeWindow.to, width]);
  if (uiState.bars?.cacheKey !== cacheKey)
    uiState.bars = { cacheKey, path: writeRateBarsPath(timeline.counts, timeWindow, width) };
  const currentRate = currentWriteRate(timeline);
  return h(
    "div",
    { key: "writes", class: "section writes" },
    h("span", { class: "section-name" }, "Writes"),
    h(
      "div",
      { class: "row" },
      h("span", null),
      h("span", { class: "row-name" }, "per second"),
      h(
        "span",
        { class: "count" },
        `${currentRate < 10 ? Number(currentRate.toFixed(1)) : formatNumber(Math.round(currentRate))} now`,
      ),
      h(
        "svg",
        { class: "bars", viewBox: `0 0 ${width} 46`, preserveAspectRatio: "none", "aria-hidden": "true" },
        h("path", { d: uiState.bars.path }),
      ),
    ),
  );
}

/**
 * Renders the time labels above the tracks, and the vertical cursor.
 * @param {TimeWindow} timeWindow
 * @param {number} width
 * @param {number} now
 * @param {number | null} cursorTime the start of the current problem, or the time under the pointer
 */
function renderTimeAxis(timeWindow, width, now, cursorTime) {
  const durationMs = timeWindow.to - timeWindow.from;
  const pixelsToMs = (/** @type {number} */ pixels) => (pixels / width) * durationMs;
  // A label at the very start would reach into the column beside the axis.
  const ticks = chooseTicks(timeWindow.from, timeWindow.to).filter(({ at }) => at - timeWindow.from > pixelsToMs(16));
  // A label that would overlap "now" or the cursor's label is omitted.
  const isSpaceFree = (/** @type {number} */ at) =>
    timeWindow.to - at > pixelsToMs(54) && (cursorTime === null || Math.abs(at - cursorTime) > pixelsToMs(60));
  return h(
    "div",
    { key: "axis", class: "axis", "aria-hidden": "true" },
    ticks.map(({ at, label }) =>
      h("span", { key: at, class: "time", style: { left: percentOffset(timeWindow, at) } }, isSpaceFree(at) ? label : ""),
    ),
    cursorTime !== null && timeWindow.to - cursorTime < pixelsToMs(66) ? null : h("span", { key: "now", class: "now" }, "now"),
    cursorTime === null
      ? null
      : h(
          "span",
          {
            key: "mark",
            class: timeWindow.to - cursorTime < pixelsToMs(36) ? "cursor last" : "cursor",
            style: { left: percentOffset(timeWindow, cursorTime) },
          },
          h("span", null, formatTime(cursorTime, now)),
        ),
  );
}

/**
 * Renders the timeline chart for the given sections.
 * @param {App} app
 * @param {TimeWindow} timeWindow
 * @param {ChartSection[]} sections
 * @param {{problemSince?: number | null, showsWriteRate?: boolean}} [options] `problemSince` is the default position of the cursor
 */
export function renderTimelineChart(app, timeWindow, sections, { problemSince = null, showsWriteRate = false } = {}) {
  const uiState = uiStateFor(app);
  const width = trackWidth(app);
  const setHoveredTime = (/** @type {number | null} */ at) => {
    if (uiState.hoveredTime !== at) {
      uiState.hoveredTime = at;
      app.redraw();
    }
  };
  const onPointerMove = (/** @type {PointerEvent} */ event) => {
    const bounds = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
    const fraction = (event.clientX - bounds.left - LABEL_COLUMN_PX) / (bounds.width - LABEL_COLUMN_PX);
    const at = timeWindow.from + fraction * (timeWindow.to - timeWindow.from);
    setHoveredTime(
      fraction < 0 || event.pointerType !== "mouse" ? null : Math.round(at / SAME_EVENT_WINDOW_MS) * SAME_EVENT_WINDOW_MS,
    );
  };
  return h(
    "section",
    {
      key: "hour",
      class: sections.flatMap(({ rows }) => rows).length > DENSE_ROW_THRESHOLD ? "timeline dense" : "timeline",
      "aria-labelledby": "hour",
      onpointermove: onPointerMove,
      onpointerleave: () => setHoveredTime(null),
    },
    h("h2", { id: "hour" }, `The last ${describeTimeWindow(timeWindow)}`),
    renderTimeAxis(
      timeWindow,
      width,
      app.now,
      uiState.hoveredTime ?? (problemSince !== null && problemSince > timeWindow.from ? problemSince : null),
    ),
    sections.map(({ name, rows }) =>
      h(
        "div",
        { key: name, class: "section" },
        h("span", { class: "section-name" }, name),
        rows.map((row) => renderChartRow(timeWindow, width, row)),
      ),
    ),
    showsWriteRate ? renderWriteRate(app, timeWindow, width) : null,
  );
}

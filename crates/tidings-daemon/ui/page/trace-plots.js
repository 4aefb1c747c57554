/**
 * Draws the two plots of a traced write. One shows when each node received the write. The other compares the measured and the
 * expected number of nodes reached over time.
 */

import { h } from "./dom.js";
import { formatNumber, pluralise, shortName } from "./format.js";
import { orderOnRing, pointOnCircle } from "./geometry.js";

/** @import { App } from "./main.js" */
/** @import { Trace, TracedNode } from "./screens/trace.js" */

/**
 * @typedef {{width: number, height: number, maxMs: number, elapsedMs: number}} PlotFrame The size and time scale of a plot.
 *   `maxMs` is the end of the time axis, and `elapsedMs` is how far the animation has got.
 */

/** Nodes are labelled with their names in clusters of up to this size. */
const MAX_LABELLED_NODES = 12;
/** Nodes get individual markers in clusters of up to this size. */
const MAX_MARKED_NODES = 140;
/** An arrival time gets no error bar if its uncertainty is smaller than this. */
const MIN_ERROR_BAR_MS = 5;
/**
 * The plot labels at most this many of the nodes that did not answer, or whose arrival time is beyond the end of the time axis.
 */
const MAX_LABELLED_MISSING_NODES = 8;

/**
 * Formats a latency, such as "2.4 ms", "812 ms" or "12 s".
 * @param {number} ms
 */
export const formatLatency = (ms) =>
  ms < 9.95 ? `${ms.toFixed(1)} ms` : ms < 9_950 ? `${formatNumber(Math.round(ms))} ms` : `${(ms / 1000).toFixed(0)} s`;

/**
 * Returns the nodes that received the write, in order of arrival.
 * @param {Trace} trace
 */
export const reachedNodes = (trace) =>
  trace.nodes.flatMap((node) => (node.after_ms === undefined ? [] : [{ ...node, afterMs: node.after_ms }]));

/**
 * Returns the end of the time axis, which is slightly after nearly all nodes received the write.
 * @param {Trace} trace
 */
export function timeAxisEnd(trace) {
  const nodesWithWrite = reachedNodes(trace);
  const p98Ms = nodesWithWrite[Math.max(1, Math.ceil(nodesWithWrite.length * 0.98)) - 1]?.afterMs ?? 0;
  const expectedMs = trace.expected[trace.expected.length - 1]?.after_ms ?? 0;
  return Math.max(1, 1.1 * Math.max(p98Ms, expectedMs));
}

/**
 * Returns up to seven round values for the ticks of a scale that ends at `maxMs`.
 * @param {number} maxMs
 */
function scaleTicks(maxMs) {
  const powerOfTen = 10 ** Math.floor(Math.log10(maxMs / 4));
  const step = [1, 2, 5, 10].map((factor) => factor * powerOfTen).find((candidate) => maxMs / candidate <= 7) ?? 10 * powerOfTen;
  return Array.from({ length: Math.floor(maxMs / step) }, (_, i) => (i + 1) * step);
}

/**
 * Renders the SVG element of a plot, with its origin at `x`, `y`.
 * @param {PlotFrame} frame
 * @param {number} x
 * @param {number} y
 * @param {string} ariaLabel
 * @param {...import("./dom.js").Content} children
 */
const renderPlot = ({ width, height }, x, y, ariaLabel, ...children) =>
  h(
    "svg",
    { class: "plot", width, height, viewBox: `${-x} ${-y} ${width} ${height}`, role: "img", "aria-label": ariaLabel },
    children,
  );

/**
 * Renders a node's name outside the circle.
 * @param {string} name
 * @param {number} turns
 * @param {number} radius
 * @param {{note?: string, hasLeaderLine?: boolean, maxChars: number}} options
 */
function renderNodeLabel(name, turns, radius, { note = "", hasLeaderLine = false, maxChars }) {
  const [x, y] = pointOnCircle(turns, radius + (hasLeaderLine ? 26 : 16));
  const [nearX, nearY] = pointOnCircle(turns, radius + 4);
  const anchor = Math.abs(x) < 20 ? "middle" : x < 0 ? "end" : "start";
  const labelX = hasLeaderLine && anchor !== "middle" ? x + (x < 0 ? -18 : 18) : x;
  const textProps = {
    x: labelX + (hasLeaderLine ? (anchor === "end" ? -5 : anchor === "start" ? 5 : 0) : 0),
    "text-anchor": anchor,
  };
  return h(
    "g",
    { key: `name ${name}` },
    hasLeaderLine
      ? h("path", {
          class: "hairline",
          d: `M${nearX.toFixed(1)} ${nearY.toFixed(1)}L${x.toFixed(1)} ${y.toFixed(1)}H${labelX.toFixed(1)}`,
        })
      : null,
    h("text", { ...textProps, y: y + 5, class: "strong" }, shortName(name, maxChars)),
    note ? h("text", { ...textProps, y: y + 22 }, note) : null,
  );
}

/**
 * Returns how many characters of a name fit in a plot of this width.
 * @param {number} width
 */
const maxLabelChars = (width) => (width < 500 ? 8 : 14);

/**
 * Returns the largest radius that leaves space for the labels.
 * @param {{width: number, height: number}} size
 * @param {number} nodeCount
 */
const plotRadius = ({ width, height }, nodeCount) =>
  Math.max(40, Math.min(width / 2 - (width >= 500 ? 112 : nodeCount <= MAX_LABELLED_NODES ? 72 : 60), height / 2 - 44));

/**
 * Renders a placeholder plot that shows only the nodes, for use before any write has been traced.
 * @param {App} app
 * @param {{width: number, height: number}} size
 */
export function renderEmptyPlot(app, size) {
  const liveNodes = [...app.state.snapshot.nodes.values()].filter((node) => node.state === "live");
  if (liveNodes.length < 2) return null;
  const orderedNodes = orderOnRing(liveNodes.map((node) => ({ ...node, place: app.members.get(node.name)?.place })));
  const radius = plotRadius(size, orderedNodes.length);
  const renderPlaceholder = (/** @type {number} */ i) => {
    const [x, y] = pointOnCircle(i / orderedNodes.length, radius);
    return h("circle", {
      key: `seat ${orderedNodes[i].name}`,
      class: "placeholder",
      cx: x,
      cy: y,
      r: orderedNodes.length > MAX_LABELLED_NODES ? 3 : 5.5,
    });
  };
  return renderPlot(
    { ...size, maxMs: 0, elapsedMs: 0 },
    size.width / 2,
    size.height / 2,
    `${pluralise(liveNodes.length, "node")} around ${app.self}`,
    h("circle", { class: "scale", r: radius }),
    h("circle", { r: 6 }),
    h("text", { class: "strong", y: 26, "text-anchor": "middle" }, shortName(app.self, 16)),
    orderedNodes.map(({ name }, i) =>
      name === app.self
        ? null
        : [
            orderedNodes.length > MAX_MARKED_NODES ? null : renderPlaceholder(i),
            orderedNodes.length > MAX_LABELLED_NODES
              ? null
              : renderNodeLabel(name, i / orderedNodes.length, radius, { maxChars: maxLabelChars(size.width) }),
          ],
    ),
  );
}

/**
 * Renders the radial plot of a traced write. A node's angle is its position on the ring of node ids. Its distance from the centre
 * is proportional to the time that the write took to arrive.
 * @param {App} app
 * @param {Trace} trace
 * @param {PlotFrame} frame
 */
export function renderRadialPlot(app, trace, frame) {
  const { width, height, maxMs, elapsedMs } = frame;
  const radius = plotRadius(frame, trace.nodes.length);
  const radiusAt = (/** @type {number} */ ms) => (ms / maxMs) * radius;
  const orderedNodes = orderOnRing(trace.nodes.map((node) => ({ ...node, place: app.members.get(node.name)?.place })));
  const points = orderedNodes.map((node, index) => {
    const isOnScale = node.after_ms !== undefined && node.after_ms <= maxMs;
    const [x, y] = pointOnCircle(index / orderedNodes.length, isOnScale ? radiusAt(Math.min(node.after_ms ?? 0, elapsedMs)) : 0);
    return {
      node,
      turns: index / orderedNodes.length,
      x,
      y,
      isOnScale,
      hasArrived: isOnScale && (node.after_ms ?? 0) <= elapsedMs,
    };
  });
  const arrivedPoints = points.filter(({ hasArrived, node }) => hasArrived && node.by !== "own");
  const missingPoints = points.filter(({ isOnScale }) => !isOnScale).slice(0, MAX_LABELLED_MISSING_NODES);
  const maxChars = maxLabelChars(width);
  return renderPlot(
    frame,
    width / 2,
    height / 2,
    `The time that the write took to reach each of ${formatNumber(orderedNodes.length)} nodes`,
    scaleTicks(maxMs).map((ms) => h("circle", { key: `mark ${ms}`, class: "scale", r: radiusAt(ms) })),
    h("path", { key: "shape", class: "shape", d: `M${points.map(({ x, y }) => `${x.toFixed(1)} ${y.toFixed(1)}`).join("L")}Z` }),
    orderedNodes.length > MAX_MARKED_NODES
      ? null
      : arrivedPoints.map(({ node, turns, x, y }) => [
          renderErrorBar(node, turns, radiusAt),
          renderDeliveryMethodMarker(node, x, y),
        ]),
    scaleTicks(maxMs).map((ms, i, ticks) => {
      // The tick labels sit between two nodes, where they cannot cover a node's line.
      const [x, y] = pointOnCircle(0.5 / orderedNodes.length, radiusAt(ms));
      return h(
        "text",
        { key: `time ${ms}`, class: "haloed", x, y: y + 4, "text-anchor": "middle" },
        i === ticks.length - 1 ? `${formatNumber(ms)} ms` : formatNumber(ms),
      );
    }),
    orderedNodes.length > MAX_LABELLED_NODES
      ? null
      : arrivedPoints.map(({ node, turns, x, y }) =>
          renderNodeLabel(node.name, turns, Math.max(Math.hypot(x, y), radius / 2), { maxChars }),
        ),
    missingPoints.map(({ node, turns }) =>
      renderNodeLabel(node.name, turns, radius, {
        note: node.after_ms === undefined ? "no reply" : formatLatency(node.after_ms),
        hasLeaderLine: true,
        maxChars,
      }),
    ),
    h("circle", { key: "writer", r: 6 }),
    h("text", { key: "owner", class: "strong haloed", y: 26, "text-anchor": "middle" }, shortName(trace.owner, 16)),
  );
}

/**
 * Renders a node's marker, whose shape shows how the write arrived: pushed as a rumor, in a periodic gossip round, or over a TCP
 * stream.
 * @param {TracedNode} node
 * @param {number} x
 * @param {number} y
 */
function renderDeliveryMethodMarker({ name, by }, x, y) {
  const markerProps = { key: `way ${name}`, transform: `translate(${x.toFixed(1)} ${y.toFixed(1)})` };
  if (by === "round") return h("rect", { ...markerProps, x: -4, y: -4, width: 8, height: 8 });
  if (by === "stream") return h("path", { ...markerProps, d: "M0 -5.5L5 4H-5Z" });
  return h("circle", { ...markerProps, r: 2.8 });
}

/**
 * Renders an error bar for a node's arrival time, if the error is large enough to matter.
 * @param {TracedNode} node
 * @param {number} turns
 * @param {(ms: number) => number} radiusAt
 */
function renderErrorBar({ name, after_ms = 0, error_ms = 0 }, turns, radiusAt) {
  if (error_ms < MIN_ERROR_BAR_MS) return null;
  const [x1, y1] = pointOnCircle(turns, radiusAt(Math.max(0, after_ms - error_ms)));
  const [x2, y2] = pointOnCircle(turns, radiusAt(after_ms + error_ms));
  return h("path", {
    key: `error ${name}`,
    class: "hairline",
    d: `M${x1.toFixed(1)} ${y1.toFixed(1)}L${x2.toFixed(1)} ${y2.toFixed(1)}`,
  });
}

/**
 * Renders a curve's name, joined to the point `x`, `y` by a horizontal leader line.
 * @param {string} name
 * @param {number} x
 * @param {number} y
 * @param {number} direction -1 to put the name on the left, 1 to put it on the right
 */
function renderCurveLabel(name, x, y, direction) {
  return h(
    "g",
    { key: name },
    h("path", { class: "hairline", d: `M${x + direction * 4} ${y}H${x + direction * 70}` }),
    h("text", { class: "strong", x: x + direction * 76, y: y + 5, "text-anchor": direction < 0 ? "end" : "start" }, name),
  );
}

/**
 * Renders the number of nodes that had the write over time. The measured curve is thick. The expected curve is dashed, and a band
 * around it shows the range in which nearly all writes should fall.
 * @param {Trace} trace
 * @param {PlotFrame} frame
 */
export function renderCoverageCurve(trace, frame) {
  const { width, height, maxMs, elapsedMs } = frame;
  const left = 34;
  const right = width - 8;
  const top = 34;
  const bottom = height - 34;
  const nodeCount = trace.nodes.length;
  const xAt = (/** @type {number} */ ms) => left + (Math.min(ms, maxMs) / maxMs) * (right - left);
  const yAt = (/** @type {number} */ reachedCount) => bottom - (reachedCount / nodeCount) * (bottom - top);
  const nodesWithWrite = reachedNodes(trace).filter((node) => node.afterMs <= elapsedMs);
  const measuredPath = nodesWithWrite
    .map((node, i) => `${i ? "H" : "M"}${xAt(node.afterMs).toFixed(1)}${i ? "V" : " "}${yAt(i + 1).toFixed(1)}`)
    .join("");
  const expectedPoints = (/** @type {"after_ms" | "least_ms" | "most_ms"} */ field) =>
    trace.expected.map((point) => `${xAt(point[field]).toFixed(1)} ${yAt(point.nodes).toFixed(1)}`);
  const gridCounts = nodeCount > 3 ? [0, Math.round(nodeCount / 2), nodeCount] : [0, nodeCount];
  const ticks = scaleTicks(maxMs);
  const expectedAnchor = trace.expected[Math.floor(trace.expected.length * 0.25)];
  const measuredAnchor = nodesWithWrite[Math.floor(nodesWithWrite.length * 0.62)];
  return renderPlot(
    frame,
    0,
    0,
    `${formatNumber(nodesWithWrite.length)} of ${pluralise(nodeCount, "node")} received the write within ${formatLatency(nodesWithWrite[nodesWithWrite.length - 1]?.afterMs ?? 0)}`,
    h("text", { class: "strong", x: left, y: 14 }, "Nodes that have received the write"),
    gridCounts.map((count) => [
      h("path", { key: `level ${count}`, class: "scale", d: `M${left} ${yAt(count)}H${right}` }),
      h("text", { key: `nodes ${count}`, x: left - 10, y: yAt(count) + 5, "text-anchor": "end" }, formatNumber(count)),
    ]),
    [0, ...ticks].map((ms, i) =>
      h(
        "text",
        { key: `time ${ms}`, x: xAt(ms), y: bottom + 22, "text-anchor": i ? "middle" : "start" },
        i === ticks.length ? `${formatNumber(ms)} ms` : formatNumber(ms),
      ),
    ),
    trace.expected.length
      ? [
          h("path", {
            key: "band",
            class: "band",
            d: `M${[...expectedPoints("least_ms"), ...expectedPoints("most_ms").reverse()].join("L")}Z`,
          }),
          h("path", { key: "expected", class: "expected", d: `M${expectedPoints("after_ms").join("L")}` }),
        ]
      : null,
    measuredPath ? h("path", { key: "measured", class: "measured", d: `${measuredPath}H${xAt(elapsedMs).toFixed(1)}` }) : null,
    width > 500 && elapsedMs >= maxMs && measuredAnchor && xAt(measuredAnchor.afterMs) > left + 190
      ? renderCurveLabel("measured", xAt(measuredAnchor.afterMs), yAt(nodesWithWrite.indexOf(measuredAnchor) + 1), -1)
      : null,
    width > 500 && expectedAnchor && nodeCount > MAX_LABELLED_NODES
      ? renderCurveLabel(
          "expected",
          xAt(expectedAnchor.after_ms),
          yAt(expectedAnchor.nodes),
          xAt(expectedAnchor.after_ms) < right - 150 ? 1 : -1,
        )
      : null,
  );
}

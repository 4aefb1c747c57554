/** Implements the Trace screen, which writes a key and shows when each node received it. */

import { apiFetch, keyPath } from "../api.js";
import { withToken } from "../auth.js";
import { labelledInput, renderError, renderHeadline, runRequest } from "../components.js";
import { h } from "../dom.js";
import { formatBytes, formatList, formatNumber, pluralise, shortName, truncate } from "../format.js";
import { hasSameContent, preconditionFor, readKey, renderConflict, writeParams } from "../key-editor.js";
import {
  formatLatency,
  reachedNodes,
  renderCoverageCurve,
  renderEmptyPlot,
  renderRadialPlot,
  timeAxisEnd,
} from "../trace-plots.js";

/** @import { StoredKey } from "../key-editor.js" */
/** @import { App } from "../main.js" */

/**
 * @typedef TracedNode The arrival of the traced write at one node.
 * @property {string} name
 * @property {string} state
 * @property {string} [by]
 * @property {number} [after_ms]
 * @property {number} [error_ms]
 * @property {number} [copies]
 *
 * @typedef Trace The agent's record of when one write reached each node.
 * @property {string} owner
 * @property {string} key
 * @property {number} copies
 * @property {number} bytes
 * @property {TracedNode[]} nodes
 * @property {{nodes: number, after_ms: number, least_ms: number, most_ms: number}[]} expected
 *
 * @typedef TraceScreenState The UI state of the Trace screen.
 * @property {string} key
 * @property {string} value
 * @property {Trace | null} trace
 * @property {number} animationStart when the animation of the trace began
 * @property {StoredKey | null} [conflict] the existing key that the last attempt would have overwritten
 * @property {boolean} [isBusy]
 * @property {unknown} [error]
 */

/** The animation replays a trace this many times slower than real time. */
const SLOW_MOTION_FACTOR = 25;

export const requiredFeeds = () => [];

/**
 * Renders the Trace screen.
 * @param {App} app
 */
export function render(app) {
  /** @type {TraceScreenState} */
  const uiState = (app.uiState.trace ??= { key: "", value: "", trace: null, animationStart: 0 });
  const { trace } = uiState;
  const { headline, paragraphs } = trace
    ? summariseTrace(trace)
    : {
        headline: "Write a key, and see when each node receives it.",
        paragraphs: [
          "Nodes push a new write to their peers immediately. A node that misses the push receives the write in a later gossip round, when it compares its state with a peer.",
        ],
      };
  return [
    h(
      "div",
      { class: "top" },
      h(
        "div",
        null,
        renderHeadline([headline], "large"),
        paragraphs.filter(Boolean).map((paragraph) => h("p", null, paragraph)),
      ),
      renderTraceForm(app, uiState),
    ),
    trace ? (trace.nodes.length > 1 ? renderPlots(app, uiState, trace) : null) : renderEmptyPlot(app, plotSize(app)),
  ];
}

/**
 * Returns the size available to each of the Trace screen's two plots.
 * @param {App} app
 */
function plotSize(app) {
  if (app.width < 1000) return { width: Math.min(app.width - 40, 500), height: Math.min(app.width - 40, 500) };
  return { width: (app.width - 96 - 40) / 2, height: Math.max(380, Math.min(560, app.height - 400)) };
}

/**
 * Returns the headline and the paragraphs that summarise how a traced write spread through the cluster.
 * @param {Trace} trace
 */
function summariseTrace(trace) {
  const nodesWithWrite = reachedNodes(trace);
  const lastNode = nodesWithWrite[nodesWithWrite.length - 1];
  const lateNodes = nodesWithWrite.filter((node) => node.afterMs > timeAxisEnd(trace));
  const onTimeNodes = nodesWithWrite.slice(0, nodesWithWrite.length - lateNodes.length);
  const silentNames = trace.nodes.filter((node) => node.state === "silent").map((node) => shortName(node.name));
  const expectedFullCoverage = trace.expected[trace.expected.length - 1];
  const writeSentence = [`${shortName(trace.owner)} wrote `, h("strong", null, truncate(trace.key, 60)), "."];
  if (trace.nodes.length < 2)
    return {
      headline: "There is no other node to trace the write to.",
      paragraphs: [writeSentence, "Start a second node to see how long a write takes to reach it."],
    };
  let subject = onTimeNodes.length === 2 ? "Both nodes" : `All ${formatNumber(onTimeNodes.length)} nodes`;
  if (onTimeNodes.length < trace.nodes.length) subject = pluralise(onTimeNodes.length, "node");
  const exceptions = [
    ...lateNodes
      .map(
        (node) =>
          `${shortName(node.name)} received the write after ${formatLatency(node.afterMs)}${node.by === "round" ? ", in a gossip round" : ""}.`,
      )
      .slice(0, 4),
    silentNames.length ? `${formatList(silentNames)} did not reply.` : "",
  ];
  return {
    headline: `${subject} received the write within ${formatLatency((onTimeNodes[onTimeNodes.length - 1] ?? lastNode).afterMs)}.`,
    paragraphs: [
      [...writeSentence, ` ${[...exceptions, describeDeliveryMethods(nodesWithWrite, lateNodes)].filter(Boolean).join(" ")}`],
      expectedFullCoverage
        ? `A model predicts ${formatLatency(expectedFullCoverage.after_ms)} to reach all nodes, and nearly always ${formatLatency(expectedFullCoverage.least_ms)} to ${formatLatency(expectedFullCoverage.most_ms)}.`
        : null,
    ],
  };
}

/**
 * Describes how the traced write reached the nodes: pushed as a rumor, in a periodic gossip round, or over a TCP stream.
 * @param {ReturnType<typeof reachedNodes>} reached
 * @param {TracedNode[]} lateNodes the nodes that are already described individually
 */
function describeDeliveryMethods(reached, lateNodes) {
  const phrases = /** @type {const} */ ([
    ["round", "in a gossip round"],
    ["stream", "over a TCP stream"],
  ]).flatMap(([route, routeText]) => {
    const names = reached.filter((node) => node.by === route && !lateNodes.includes(node)).map((node) => shortName(node.name));
    return names.length ? [`${formatList(names)} received it ${routeText}`] : [];
  });
  const rumorCount = reached.length - 1 - reached.filter((node) => node.by === "round" || node.by === "stream").length;
  if (!rumorCount) return phrases.length ? `${phrases.join(", ")}.` : "";
  return phrases.length
    ? `${phrases.join(", ")}, and the other nodes by immediate push.`
    : `${lateNodes.length ? "The other nodes" : "All nodes"} received it by immediate push.`;
}

/**
 * Writes and traces the form's key, which keeps its lifetime. If that would replace a value other than `approved`, records the
 * conflict instead.
 * @param {App} app
 * @param {TraceScreenState} uiState
 * @param {StoredKey | null} approved
 */
async function traceWrite(app, uiState, approved) {
  const key = uiState.key.trim() || "trace";
  const { value } = uiState;
  const current = value ? await readKey(keyPath(app.self, key)) : null;
  uiState.conflict = current && current.value !== value && !hasSameContent(current, approved) ? current : null;
  if (uiState.conflict) return;
  const query = value ? writeParams({ kind: "owned" }, current) : "again=true";
  const request = value ? { body: value, headers: preconditionFor(current) } : {};
  const response = await apiFetch(`v1/trace/${encodeURIComponent(key)}?${query}`, { method: "POST", ...request });
  uiState.trace = await response.json();
  uiState.animationStart = performance.now();
}

/**
 * Renders the form that writes a key and traces the write.
 * @param {App} app
 * @param {TraceScreenState} uiState
 */
function renderTraceForm(app, uiState) {
  const bindInput = (/** @type {"key" | "value"} */ name) => ({
    value: uiState[name],
    oninput: (/** @type {Event} */ event) => {
      uiState[name] = /** @type {HTMLInputElement} */ (event.target).value;
      uiState.conflict = null;
      app.redraw();
    },
  });
  const { conflict } = uiState;
  const disabled = !app.connection.isOpen || uiState.isBusy;
  const write = (/** @type {StoredKey | null} */ approved) =>
    runRequest(app, uiState, () => withToken(app, () => traceWrite(app, uiState, approved)));
  const onSubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    write(null);
  };
  return h(
    "form",
    { onsubmit: onSubmit },
    labelledInput(`Key to write on ${shortName(app.self)}`, { ...bindInput("key"), placeholder: "trace" }),
    labelledInput("Value", { ...bindInput("value"), placeholder: "default: current value, else the time" }),
    h(
      "p",
      { class: "actions" },
      h("button", { class: "main", disabled }, uiState.isBusy ? "Querying all nodes…" : uiState.trace ? "Write again" : "Write"),
    ),
    conflict && renderConflict("This key already exists", conflict, () => write(conflict), disabled),
    renderError(uiState.error),
  );
}

/**
 * Renders the two plots of a traced write: the arrival time per node, and the coverage over time. They replay the write's spread
 * in slow motion, and then show the final state.
 * @param {App} app
 * @param {TraceScreenState} uiState
 * @param {Trace} trace
 */
function renderPlots(app, uiState, trace) {
  const maxMs = timeAxisEnd(trace);
  const animationMs = app.prefersReducedMotion ? Infinity : (performance.now() - uiState.animationStart) / SLOW_MOTION_FACTOR;
  if (animationMs < maxMs) app.redrawAfter(30);
  const elapsedMs = Math.min(maxMs, animationMs);
  const size = plotSize(app);
  // The radial plot is scaled to the measured times, so that it fills its space even if more time was expected.
  const radialMaxMs = 1.1 * Math.max(0, ...reachedNodes(trace).flatMap(({ afterMs }) => (afterMs <= maxMs ? [afterMs] : [])));
  const maxErrorMs = Math.max(0, ...reachedNodes(trace).map((node) => node.error_ms ?? 0));
  return h(
    "div",
    { class: "plots" },
    h(
      "div",
      null,
      renderRadialPlot(app, trace, { ...size, maxMs: Math.max(1, Math.min(maxMs, radialMaxMs)), elapsedMs }),
      h(
        "p",
        { class: "muted" },
        "The further a node is from the centre, the later it received the write. A dot marks an immediate push, a square a periodic gossip round, and a triangle a TCP stream.",
      ),
    ),
    h(
      "div",
      null,
      renderCoverageCurve(trace, { ...size, maxMs, elapsedMs }),
      h(
        "p",
        { class: "muted" },
        `Nodes received ${pluralise(trace.copies, "copy", "copies")} of the write, ${formatBytes(trace.bytes)} in total. The model expects 99 of 100 traces to fall in the shaded band. Times use ${shortName(trace.owner)}'s clock, ± ${formatLatency(maxErrorMs)}.`,
      ),
    ),
  );
}

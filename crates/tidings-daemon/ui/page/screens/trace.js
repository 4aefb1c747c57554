/** One write, and when each node had it. */

import { h } from "../dom.js";
import { field, perform, title, trouble } from "../components.js";
import { curve, end, reached, shape, time, waiting } from "../trace-plots.js";
import { brief, clip, count, figure, list, size } from "../format.js";

/**
 * @typedef {import("../main.js").App} App
 *
 * @typedef Traced What is known of the write at a node.
 * @property {string} name
 * @property {string} state
 * @property {string} [by]
 * @property {number} [after_ms]
 * @property {number} [error_ms]
 * @property {number} [copies]
 *
 * @typedef Trace A trace, as the agent returns it.
 * @property {string} owner
 * @property {string} key
 * @property {number} copies
 * @property {number} bytes
 * @property {Traced[]} nodes
 * @property {{nodes: number, after_ms: number, least_ms: number, most_ms: number}[]} expected
 *
 * @typedef Memo
 * @property {string} key
 * @property {string} value
 * @property {Trace | null} trace
 * @property {number} shownAt when the trace was begun to be shown
 * @property {boolean} [isBusy]
 * @property {unknown} [error]
 */

/** A trace is shown so many times slower than it was. */
const SLOWLY = 25;

export const needs = () => [];

/** @param {App} app */
export function show(app) {
  /** @type {Memo} */
  const memo = (app.memo.trace ??= { key: "", value: "", trace: null, shownAt: 0 });
  const { trace } = memo;
  const { headline, facts } = trace
    ? summary(trace)
    : {
        headline: "Write a key, and see when each node has it.",
        facts: [
          "A node sends a write on at once, as a rumor. A node that no rumor reaches gets it in a round, when two nodes compare what they have.",
        ],
      };
  return [
    h(
      "div",
      { class: "top" },
      h(
        "div",
        null,
        title([headline], "large"),
        facts.filter(Boolean).map((fact) => h("p", null, fact)),
      ),
      form(app, memo),
    ),
    trace ? (trace.nodes.length > 1 ? plots(app, memo, trace) : null) : waiting(app, room(app)),
  ];
}

/** The room for each of the two drawings. @param {App} app */
function room(app) {
  if (app.width < 1000) return { width: Math.min(app.width - 40, 500), height: Math.min(app.width - 40, 500) };
  return { width: (app.width - 96 - 40) / 2, height: Math.max(380, Math.min(560, app.height - 400)) };
}

/** @param {Trace} trace */
function summary(trace) {
  const had = reached(trace);
  const last = had[had.length - 1];
  const late = had.filter((node) => node.after > end(trace));
  const intime = had.slice(0, had.length - late.length);
  const missing = (/** @type {string} */ state) =>
    trace.nodes.filter((node) => node.state === state).map((node) => brief(node.name));
  const [silent, older] = [missing("silent"), missing("older")];
  const all = trace.expected[trace.expected.length - 1];
  const wrote = [`${brief(trace.owner)} wrote `, h("strong", null, clip(trace.key, 60)), "."];
  if (trace.nodes.length < 2)
    return { headline: "No other node is there.", facts: [wrote, "With a second node, you see when it has the write."] };
  const who =
    intime.length < trace.nodes.length
      ? count(intime.length, "node")
      : intime.length === 2
        ? "Both nodes"
        : `All ${figure(intime.length)} nodes`;
  const others = [
    ...late
      .map((node) => `${brief(node.name)} had it after ${time(node.after)}${node.by === "round" ? ", in a round" : ""}.`)
      .slice(0, 4),
    silent.length ? `${list(silent)} did not answer.` : "",
    older.length ? `${count(older.length, "node runs", "nodes run")} a release that can't be asked.` : "",
  ];
  return {
    headline: `${who} had it after ${time((intime[intime.length - 1] ?? last).after)}.`,
    facts: [
      [...wrote, ` ${[...others, ways(had, late)].filter(Boolean).join(" ")}`],
      all ? `Expected are ${time(all.after_ms)} for all, and nearly always ${time(all.least_ms)} to ${time(all.most_ms)}.` : null,
    ],
  };
}

/**
 * By which ways the write came.
 * @param {ReturnType<typeof reached>} had
 * @param {Traced[]} late those that are named for themselves
 */
function ways(had, late) {
  const said = /** @type {const} */ ([
    ["round", "in a round"],
    ["stream", "by stream"],
  ]).flatMap(([way, how]) => {
    const names = had.filter((node) => node.by === way && !late.includes(node)).map((node) => brief(node.name));
    return names.length ? [`${list(names)} got it ${how}`] : [];
  });
  const rest = had.length - 1 - had.filter((node) => node.by === "round" || node.by === "stream").length;
  if (!rest) return said.length ? `${said.join(", ")}.` : "";
  return said.length ? `${said.join(", ")}, the others as a rumor.` : `${late.length ? "The others" : "All"} got it as a rumor.`;
}

/**
 * @param {App} app
 * @param {Memo} memo
 */
function form(app, memo) {
  const text = (/** @type {"key" | "value"} */ name) => ({
    value: memo[name],
    oninput: (/** @type {Event} */ event) => void (memo[name] = /** @type {HTMLInputElement} */ (event.target).value),
  });
  const write = (/** @type {Event} */ event) => {
    event.preventDefault();
    perform(app, memo, async () => {
      const path = `v1/trace/${encodeURIComponent(memo.key || "trace")}`;
      memo.trace = await (memo.value ? app.change("POST", path, memo.value) : app.change("POST", `${path}?again=true`));
      memo.shownAt = performance.now();
    });
  };
  return h(
    "form",
    { onsubmit: write },
    field(`Key of ${brief(app.self)}`, { ...text("key"), placeholder: "trace" }),
    field("Value", { ...text("value"), placeholder: "unchanged; a new key has the time" }),
    h(
      "p",
      { class: "actions" },
      h(
        "button",
        { class: "main", disabled: !app.link.isOpen || memo.isBusy },
        memo.isBusy ? "Asking all nodes" : memo.trace ? "Again" : "Write",
      ),
    ),
    trouble(memo.error),
  );
}

/**
 * Both drawings. They show what was known at a moment that goes by slowly, and then stay.
 * @param {App} app
 * @param {Memo} memo
 * @param {Trace} trace
 */
function plots(app, memo, trace) {
  const most = end(trace);
  const shown = app.isCalm ? Infinity : (performance.now() - memo.shownAt) / SLOWLY;
  if (shown < most) app.later(30);
  const [now, at] = [Math.min(most, shown), room(app)];
  // The shape fills its room, also where more time is expected.
  const last = 1.1 * Math.max(0, ...reached(trace).flatMap(({ after }) => (after <= most ? [after] : [])));
  const error = Math.max(0, ...reached(trace).map((node) => node.error_ms ?? 0));
  return h(
    "div",
    { class: "plots" },
    h(
      "div",
      null,
      shape(app, trace, { ...at, most: Math.max(1, Math.min(most, last)), now }),
      h(
        "p",
        { class: "soft" },
        "The further out, the later a node had it. A dot came as a rumor, a square in a round, a triangle by stream.",
      ),
    ),
    h(
      "div",
      null,
      curve(trace, { ...at, most, now }),
      h(
        "p",
        { class: "soft" },
        `${count(trace.copies, "copy", "copies")} of ${size(trace.bytes)} in all. The band has 99 of 100 runs. Times are ${brief(trace.owner)}'s own, ± ${time(error)}.`,
      ),
    ),
  );
}

/** Draws the last hour: a line for each zone, service, node or instance, which is whole while all is well. */

import { h } from "./dom.js";
import { plate, sign } from "./components.js";
import { TOGETHER } from "./timeline.js";
import { chooseTicks } from "./ticks.js";
import { clock, figure } from "./format.js";

/**
 * @typedef {import("./main.js").App} App
 * @typedef {import("./dom.js").Part} Part
 * @typedef {import("./timeline.js").Line} Line
 * @typedef {import("./timeline.js").Hour} Hour
 *
 * @typedef Row
 * @property {string} name
 * @property {string} state a state or a level, for the sign
 * @property {import("./cluster.js").Level} level
 * @property {string} count "2 of 3 live"
 * @property {string} [to] where it leads
 * @property {Line} line
 *
 * @typedef {{name: string, rows: Row[]}} Section
 */

/** The room beside the lines, and for a letter in them, in pixels. */
const [BESIDE, LETTER] = [352, 7];
/** How far apart bars are at least, in pixels. */
const BAR = 5.5;
const MINUTE = 60_000;
/** With more rows than this, they are lower. */
const DENSE = 6;

/** The time that is pointed at. @param {App} app */
const memoOf = (app) => (app.memo.hour ??= { at: null });

/** The width of a line, in pixels. @param {App} app */
const room = ({ width }) => (width < 1000 ? 110 : width - 96 - BESIDE);

/** @param {Hour} hour @param {number} at */
const place = ({ from, to }, at) => `${(((Math.min(to, Math.max(from, at)) - from) / (to - from)) * 100).toFixed(2)}%`;

/**
 * A line with what happened on it.
 * @param {Hour} hour
 * @param {Line} line
 * @param {number} width in pixels; without room for words, there are none
 */
export function track(hour, line, width) {
  const at = (/** @type {number} */ time) => place(hour, time);
  const pixels = (/** @type {number} */ ms) => (ms / (hour.to - hour.from)) * width;
  const long = (/** @type {string} */ text) => text.length * LETTER + 14;
  /** What stands beside a block or a mark, where nothing else does. @type {[number, number][]} */
  const taken = [
    ...line.blocks.map((one) => /** @type {[number, number]} */ ([pixels(one.from - hour.from), pixels(one.to - hour.from)])),
    ...line.marks.map(
      (one) => /** @type {[number, number]} */ ([pixels(one.at - hour.from) - 7, pixels(one.at - hour.from) + 7]),
    ),
  ];
  const beside = (/** @type {string} */ text, /** @type {number} */ from, /** @type {number} */ to) => {
    const [after, before] = [pixels(to - hour.from) + 4, pixels(from - hour.from) - 4];
    const isFree = (/** @type {number} */ left) =>
      left >= 0 && left + long(text) <= width && taken.every(([a, b]) => b <= left || a >= left + long(text));
    const left = [after + 4, before - long(text) - 4].find(isFree);
    if (left === undefined || width < 300) return null;
    taken.push([left, left + long(text)]);
    return left > before
      ? h("span", { class: "said", style: { left: `${left}px` } }, text)
      : h("span", { class: "said", style: { right: `${width - before + 4}px` } }, text);
  };
  const blocks = line.blocks.map(({ from, to, level, texts, beside: aside = texts[0] }) => {
    const wide = pixels(to - from);
    const inside = level === "rest" ? undefined : texts.find((text) => long(text) <= wide);
    const width = `max(${level === "rest" ? 0 : 5}px, ${((to - from) / (hour.to - hour.from)) * 100}%)`;
    // One that has just begun is seen, too.
    const where = to === hour.to ? { right: "0" } : { left: at(from) };
    return [h("span", { class: `block ${level}`, style: { ...where, width } }, inside), inside ? null : beside(aside, from, to)];
  });
  const marks = line.marks.map((mark) => [
    h("span", { class: mark.isGone ? "mark gone" : "mark", style: { left: at(mark.at) } }),
    beside(mark.text, mark.at, mark.at),
  ]);
  return h(
    "span",
    { class: "track", "aria-hidden": "true" },
    h("span", { class: "whole-line", style: { left: at(line.from) } }),
    blocks,
    marks,
  );
}

/** @param {Hour} hour @param {number} width @param {Row} row */
function drawn(hour, width, { name, state, level, count, to, line }) {
  const parts = [
    state ? sign(state) : h("span", null),
    h("span", { class: level ? "what wrong" : "what" }, name),
    h("span", { class: "count" }, plate(level, count)),
    track(hour, line, width),
  ];
  return h(to ? "a" : "div", { key: name, class: "row", href: to }, parts);
}

/**
 * The path of bars for the writes a second.
 * @param {import("./endpoints.js").Timeline["counts"]} counts
 * @param {Hour} hour
 * @param {number} width
 */
function barsOf({ every_ms: every, values }, hour, width) {
  const span = hour.to - hour.from;
  const all = Math.max(1, Math.min(Math.floor(width / BAR), Math.floor(span / every)));
  const [step, wide] = [span / all, width / all];
  /** @type {Map<number, {sum: number, count: number, from: number}>} */
  const bars = new Map();
  for (const { at, writes } of values) {
    const since = Date.parse(at) - hour.from;
    // Where each count has a bar, that is where it began.
    const bar = Math.floor(since / step);
    const { sum, count, from } = bars.get(bar) ?? { sum: 0, count: 0, from: all * every > span - every ? since / step : bar };
    if (bar >= 0) bars.set(bar, { sum: sum + (writes * 1000) / every, count: count + 1, from });
  }
  const rates = [...bars.values()].map(({ sum, count, from }) => ({ x: from * wide, rate: sum / count }));
  const most = Math.max(0.1, ...rates.map(({ rate }) => rate));
  return rates
    .map(({ x, rate }) => `M${x.toFixed(1)} 46v${(-44 * (rate / most)).toFixed(1)}h${(wide * 0.64).toFixed(1)}V46z`)
    .join("");
}

/**
 * How many writes there were.
 * @param {App} app
 * @param {Hour} hour
 * @param {number} width
 */
function writes({ timeline, memo }, hour, width) {
  if (!timeline?.counts.values.length) return null;
  // They change once in ten seconds, and the page is drawn more often.
  const drawn = JSON.stringify([timeline.at, hour.from, hour.to, width]);
  if (memo.bars?.drawn !== drawn) memo.bars = { drawn, path: barsOf(timeline.counts, hour, width) };
  const { every_ms: every, values } = timeline.counts;
  const now = (values[values.length - 1].writes * 1000) / every;
  return h(
    "div",
    { key: "writes", class: "section writes" },
    h("span", { class: "kind" }, "Writes"),
    h(
      "div",
      { class: "row" },
      h("span", null),
      h("span", { class: "what" }, "a second"),
      h("span", { class: "count" }, `${now < 10 ? Number(now.toFixed(1)) : figure(Math.round(now))} now`),
      h(
        "svg",
        { class: "bars", viewBox: `0 0 ${width} 46`, preserveAspectRatio: "none", "aria-hidden": "true" },
        h("path", { d: memo.bars.path }),
      ),
    ),
  );
}

/**
 * The times above the lines, and the one upright line.
 * @param {Hour} hour
 * @param {number} width
 * @param {number} now
 * @param {number | null} mark the beginning of what is wrong now, or the time that is pointed at
 */
function axis(hour, width, now, mark) {
  const span = hour.to - hour.from;
  const far = (/** @type {number} */ pixels) => (pixels / width) * span;
  // A label at the very start would reach into the column beside the axis.
  const ticks = chooseTicks(hour.from, hour.to).filter(({ at }) => at - hour.from > far(16));
  // A time that would stand below another one is left out.
  const isFree = (/** @type {number} */ at) => hour.to - at > far(54) && (mark === null || Math.abs(at - mark) > far(60));
  return h(
    "div",
    { key: "axis", class: "axis", "aria-hidden": "true" },
    ticks.map(({ at, label }) =>
      h("span", { key: at, class: "time", style: { left: place(hour, at) } }, isFree(at) ? label : ""),
    ),
    mark !== null && hour.to - mark < far(66) ? null : h("span", { key: "now", class: "now" }, "now"),
    mark === null
      ? null
      : h(
          "span",
          { key: "mark", class: hour.to - mark < far(36) ? "upright last" : "upright", style: { left: place(hour, mark) } },
          h("span", null, clock(mark, now)),
        ),
  );
}

/**
 * The last hour of some rows.
 * @param {App} app
 * @param {Hour} hour
 * @param {Section[]} sections
 * @param {{began?: number | null, isWhole?: boolean}} [how] since when something is wrong; whether there are the writes of the cluster
 */
export function hourOf(app, hour, sections, { began = null, isWhole = false } = {}) {
  const [memo, width] = [memoOf(app), room(app)];
  const point = (/** @type {number | null} */ at) => void (memo.at !== at && ((memo.at = at), app.redraw()));
  const move = (/** @type {PointerEvent} */ event) => {
    const box = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
    const share = (event.clientX - box.left - BESIDE) / (box.width - BESIDE);
    const at = hour.from + share * (hour.to - hour.from);
    point(share < 0 || event.pointerType !== "mouse" ? null : Math.round(at / TOGETHER) * TOGETHER);
  };
  const names = { [MINUTE]: "minute", [10 * MINUTE]: "10 minutes", [60 * MINUTE]: "hour", [1440 * MINUTE]: "day" };
  return h(
    "section",
    {
      key: "hour",
      class: sections.flatMap(({ rows }) => rows).length > DENSE ? "hour dense" : "hour",
      "aria-labelledby": "hour",
      onpointermove: move,
      onpointerleave: () => point(null),
    },
    h("h2", { id: "hour" }, app.timeline === null ? "Since the page was opened" : `The last ${names[hour.to - hour.from]}`),
    axis(hour, width, app.now, memo.at ?? (began !== null && began > hour.from ? began : null)),
    sections.map(({ name, rows }) =>
      h(
        "div",
        { key: name, class: "section" },
        h("span", { class: "kind" }, name),
        rows.map((row) => drawn(hour, width, row)),
      ),
    ),
    isWhole ? writes(app, hour, width) : null,
  );
}

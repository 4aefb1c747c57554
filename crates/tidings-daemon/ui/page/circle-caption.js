/** What the middle of the circle says: of all writes, or of the one that is pointed at. */

import { MOMENT, holds } from "./views.js";
import { brief, clip, count, figure } from "./format.js";

/**
 * @typedef {import("./main.js").App} App
 * @typedef {import("./store.js").Circle} Write
 * @typedef {import("./cluster.js").Node} Node
 */

/** How near to a ring the mouse has to be, in pixels. */
const NEAR = 2.6;

/**
 * The rings that there are, and the one that is pointed at.
 * @param {App} app
 * @returns {{rings: {id: number, at: number, thick: number}[], pointed: number | null}}
 */
export const memoOf = (app) => (app.memo.circle ??= { rings: [], pointed: null });

/**
 * What the mouse does: it points at a ring.
 * @param {App} app
 */
export function pointing(app) {
  const memo = memoOf(app);
  const point = (/** @type {number | null} */ id) => void (memo.pointed !== id && ((memo.pointed = id), app.redraw()));
  return {
    onpointermove(/** @type {PointerEvent} */ event) {
      const box = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
      const far = Math.hypot(event.clientX - box.left - box.width / 2, event.clientY - box.top - box.height / 2);
      point(memo.rings.find(({ at, thick }) => Math.abs(far - at) <= thick / 2 + NEAR)?.id ?? null);
    },
    onpointerleave: () => point(null),
  };
}

/**
 * Who has a write, or lacks it.
 * @param {App} app
 * @param {Node[]} live
 * @param {Write} write
 * @param {string} each all of them, in words
 */
function owners(app, live, write, each) {
  const rest = live.filter((node) => !holds(app, write, node.name));
  const them = write.count > 1 ? "them" : "it";
  if (!rest.length) return `${each} have ${them}`;
  if (write.at !== null && app.now - write.at < MOMENT) return "on the way";
  // Of a node that was not asked since, nobody knows.
  const isKnown = rest.every((node) => app.views?.nodes.get(node.name)?.state === "answered");
  if (!isKnown) return `known of ${figure(live.length - rest.length)} of ${figure(live.length)}`;
  return rest.length === 1
    ? `${brief(rest[0].name, 14)} lacks ${them}`
    : `${figure(rest.length)} of ${figure(live.length)} lack ${them}`;
}

/**
 * What the middle says of the writes: of a single one who has it, and of many whether all nodes keep up.
 * @param {App} app
 * @param {Node[]} order
 */
export function middle(app, order) {
  const { state, now, views } = app;
  const pointed = state.circles.find((write) => write.id === memoOf(app).pointed);
  const write = pointed ?? state.circles[0];
  if (!write) return [];
  const live = order.filter((node) => node.state !== "unreachable");
  const isAnySuspected = live.some((node) => node.state === "suspected");
  const all = `${figure(live.length)}${live.length === order.length || isAnySuspected ? "" : " live"}`;
  const each = live.length === 2 ? all.replace("2", "both") : `all ${all}`;
  const writes = state.circles.filter((one) => one.at !== null && now - one.at < 1_000).reduce((sum, one) => sum + one.count, 0);
  if (!pointed && writes > 1) {
    const late = live.filter((node) => node.behind || node.isCatchingUp).length;
    return [count(writes, "write"), "in the last second", !views ? null : late ? `${late} of ${all} behind` : `${each} keep up`];
  }
  const many = write.count > 1 && write.writes.size > 1;
  const who = many
    ? `of ${count(write.writes.size, "node")}`
    : write.at === null
      ? `of ${brief(write.owner, 16)}`
      : `${brief(write.owner, 12)} ${write.isGone ? "deleted" : "wrote"} it`;
  return [
    write.count > 1 ? count(write.count, "write") : clip(write.key, 18),
    who,
    !views ? null : owners(app, live, write, each),
  ];
}

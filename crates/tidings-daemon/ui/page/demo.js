/** What only the page of `tidings demo` has: the story of the terminal, and buttons that do something to the cluster. */

import { h } from "./dom.js";
import { button, perform, trouble } from "./components.js";
import { count, list } from "./format.js";

/**
 * @typedef {import("./main.js").App} App
 * @typedef {{said: string, rounds: number, expected_rounds?: number}} Step
 *
 * @typedef Demo
 * @property {string} said what happens, in a sentence
 * @property {Step[]} steps how it went on
 * @property {boolean} over whether the story is over
 * @property {boolean} stays whether the cluster runs on after it
 * @property {number} interval_ms how long a round is
 * @property {string[]} killed
 * @property {string[]} paused
 * @property {string[]} slow
 * @property {string[]} cut the nodes on the other side
 * @property {number} loss the share of datagrams that is lost
 */

/** The cluster of a demo has this name. No other one is asked for its story. */
export const CLUSTER = "demo";

/**
 * Does something to the cluster.
 * @param {App} app
 * @param {{act: string, node?: string, share?: number}} act
 */
function act(app, act) {
  const memo = (app.memo.demo ??= {});
  return () =>
    perform(app, memo, async () => {
      app.demo = await app.change("POST", "v1/demo", JSON.stringify(act), { "content-type": "application/json" });
    });
}

/**
 * The story, as the terminal tells it.
 * @param {Demo} demo
 */
export function story({ said, steps }) {
  const told = steps.slice(-4);
  return [
    h("p", { key: "said", class: "story" }, h("strong", null, said)),
    told.length
      ? h(
          "ul",
          { key: "steps", class: "steps" },
          told.map((step, i) =>
            h(
              "li",
              { key: `${steps.length - told.length + i} ${step.said}` },
              step.said,
              h("span", { class: "soft" }, ` ${took(step)}`),
            ),
          ),
        )
      : null,
  ];
}

/** @param {Step} step */
function took({ rounds, expected_rounds: expected }) {
  return `after ${rounds.toFixed(1)}\u00a0rounds${expected === undefined ? "" : `, where theory says ${expected.toFixed(1)}`}`;
}

/** What is wrong on purpose, in sentences. @param {Demo} demo */
function wrong({ killed, paused, slow, cut, loss }) {
  const is = (/** @type {string[]} */ names, /** @type {string} */ what) =>
    names.length ? `${list(names)} ${names.length === 1 ? "is" : "are"} ${what}.` : "";
  return [
    is(killed, "killed"),
    is(paused, "paused"),
    is(slow, "slow"),
    cut.length ? `${count(cut.length, "node is", "nodes are")} cut off.` : "",
    loss ? `${Math.round(loss * 100)} % of datagrams are lost.` : "",
  ].filter(Boolean);
}

/**
 * The buttons at the foot of the nodes.
 * @param {App} app
 * @param {Demo} demo
 */
export function controls(app, demo) {
  if (!demo.over) {
    const then = demo.stays
      ? "After it, you can kill nodes, cut the network and more, here."
      : "Run tidings demo --stay to kill nodes and cut the network here after it.";
    return h("p", { key: "controls", class: "soft" }, `This is a demo, and tells its story. ${then}`);
  }
  const memo = (app.memo.demo ??= {});
  const off = { disabled: !app.link.isOpen || Boolean(memo.isBusy) };
  const also = wrong(demo);
  const one = (/** @type {string} */ text, /** @type {Parameters<typeof act>[1]} */ what) =>
    button(text, act(app, what), { ...off, isSmall: true });
  return h(
    "section",
    { key: "controls", "aria-label": "Controls of the demo" },
    h("h2", null, "A demo: try it out"),
    also.length ? h("p", { class: "soft" }, also.join(" ")) : null,
    h(
      "p",
      { class: "actions" },
      one("Kill a node", { act: "kill" }),
      demo.killed.length ? one(`Start ${demo.killed.length === 1 ? demo.killed[0] : "one again"}`, { act: "start" }) : null,
      demo.paused.length ? one("Resume", { act: "resume" }) : one("Pause", { act: "pause" }),
      demo.cut.length ? null : one("Cut in two", { act: "cut" }),
      one("Slow", { act: "slow" }),
      demo.loss ? null : one("Lose a quarter", { act: "lose", share: 0.25 }),
      one("Write a key", { act: "write" }),
      also.length ? button("Heal all", act(app, { act: "heal" }), { isMain: true, isSmall: true, ...off }) : null,
    ),
    trouble(memo.error),
  );
}

/**
 * The buttons for one node.
 * @param {App} app
 * @param {Demo} demo
 * @param {string} name
 */
export function controlsOf(app, demo, name) {
  if (!demo.over) return null;
  const memo = (app.memo.demo ??= {});
  const off = { disabled: !app.link.isOpen || Boolean(memo.isBusy) };
  const one = (/** @type {string} */ text, /** @type {string} */ what) => button(text, act(app, { act: what, node: name }), off);
  const own = demo.killed.includes(name)
    ? one("Start it again", "start")
    : demo.paused.includes(name)
      ? one("Resume", "resume")
      : [
          name === app.self
            ? null
            : [one("Kill it", "kill"), one("Pause", "pause"), demo.slow.includes(name) ? null : one("Slow", "slow")],
          one("Write a key", "write"),
        ];
  return h(
    "section",
    { key: "controls", "aria-label": "Controls of the demo" },
    h("p", { class: "actions" }, own),
    trouble(memo.error),
  );
}

/**
 * Renders the parts of the page that appear only under `tidings demo`: the narration that the demo also prints to the terminal,
 * and buttons that inject faults.
 */

import { button, renderError, runRequest } from "./components.js";
import { h } from "./dom.js";
import { formatList, pluralise } from "./format.js";

/** @import { App } from "./main.js" */

/**
 * @typedef {{said: string, rounds: number, expected_rounds?: number}} DemoStep
 *
 * @typedef DemoState The state of the demo, as `/v1/demo` returns it.
 * @property {string} said the current sentence of the narration
 * @property {DemoStep[]} steps the steps that followed that sentence
 * @property {boolean} over whether the narration has ended
 * @property {boolean} stays whether the cluster keeps running after the narration
 * @property {number} interval_ms the duration of a gossip round
 * @property {string[]} killed
 * @property {string[]} paused
 * @property {string[]} slow
 * @property {string[]} cut the nodes on the other side of the partition
 * @property {string[]} [failing] the nodes whose instance of the demo's service is failing
 * @property {number} loss the fraction of datagrams that is dropped
 */

/** `tidings demo` gives its cluster this name. The page polls `/v1/demo` only if the cluster has this name. */
export const DEMO_CLUSTER_NAME = "demo";

/**
 * Returns a click handler that sends an action, such as killing a node, to the demo.
 * @param {App} app
 * @param {{act: string, node?: string, share?: number}} action
 */
function actionHandler(app, action) {
  const uiState = (app.uiState.demo ??= {});
  return () =>
    runRequest(app, uiState, async () => {
      app.demo = await app.mutate("POST", "v1/demo", JSON.stringify(action), { "content-type": "application/json" });
    });
}

/**
 * Renders the same narration that the terminal shows.
 * @param {DemoState} demo
 */
export function renderNarration({ said: narration, steps }) {
  const recentSteps = steps.slice(-4);
  return [
    h("p", { key: "said", class: "story" }, h("strong", null, narration)),
    recentSteps.length
      ? h(
          "ul",
          { key: "steps", class: "steps" },
          recentSteps.map((step, i) =>
            h(
              "li",
              { key: `${steps.length - recentSteps.length + i} ${step.said}` },
              step.said,
              h("span", { class: "muted" }, ` ${formatRounds(step)}`),
            ),
          ),
        )
      : null,
  ];
}

/**
 * Formats how many gossip rounds a step of the demo took, and how many rounds were expected.
 * @param {DemoStep} step
 */
function formatRounds({ rounds, expected_rounds: expectedRounds }) {
  return `after ${rounds.toFixed(1)}\u00a0gossip rounds${expectedRounds === undefined ? "" : ` (theory predicts ${expectedRounds.toFixed(1)})`}`;
}

/**
 * Returns one sentence for each kind of fault that is currently injected.
 * @param {DemoState} demo
 */
function describeInjectedFaults({ killed, paused, slow, cut, loss, failing = [] }) {
  const describeNodes = (/** @type {string[]} */ names, /** @type {string} */ condition) =>
    names.length ? `${formatList(names)} ${names.length === 1 ? "is" : "are"} ${condition}.` : "";
  return [
    describeNodes(killed, "stopped"),
    describeNodes(paused, "paused"),
    describeNodes(slow, "slowed down"),
    failing.length ? `The demo's service is failing on ${formatList(failing)}.` : "",
    cut.length ? `${pluralise(cut.length, "node is", "nodes are")} cut off by a network partition.` : "",
    loss ? `${Math.round(loss * 100)}% of datagrams are being dropped.` : "",
  ].filter(Boolean);
}

/**
 * Renders the demo's buttons for the Nodes screen.
 * @param {App} app
 * @param {DemoState} demo
 */
export function renderDemoControls(app, demo) {
  if (!demo.over) {
    const hint = demo.stays
      ? "When it ends, buttons for injecting faults will appear here."
      : "To inject faults from this page afterwards, run tidings demo --stay.";
    return h("p", { key: "controls", class: "muted" }, `The demo's walkthrough is running. ${hint}`);
  }
  const uiState = (app.uiState.demo ??= {});
  const buttonOptions = { disabled: !app.connection.isOpen || Boolean(uiState.isBusy) };
  const faults = describeInjectedFaults(demo);
  const actionButton = (/** @type {string} */ text, /** @type {Parameters<typeof actionHandler>[1]} */ action) =>
    button(text, actionHandler(app, action), { ...buttonOptions, isSmall: true });
  return h(
    "section",
    { key: "controls", class: "demo-controls", "aria-label": "Demo controls" },
    h("h2", null, "Inject a fault"),
    faults.length ? h("p", { class: "muted" }, faults.join(" ")) : null,
    h(
      "p",
      { class: "actions" },
      actionButton("Kill a node", { act: "kill" }),
      demo.killed.length
        ? actionButton(`Restart ${demo.killed.length === 1 ? demo.killed[0] : "a node"}`, { act: "start" })
        : null,
      demo.paused.length ? actionButton("Resume a node", { act: "resume" }) : actionButton("Pause a node", { act: "pause" }),
      demo.cut.length ? null : actionButton("Split the network", { act: "cut" }),
      actionButton("Slow down a node", { act: "slow" }),
      actionButton("Fail an instance", { act: "fail" }),
      demo.loss ? null : actionButton("Drop 25% of datagrams", { act: "lose", share: 0.25 }),
      actionButton("Write a key", { act: "write" }),
      faults.length
        ? button("Undo all faults", actionHandler(app, { act: "heal" }), { isPrimary: true, isSmall: true, ...buttonOptions })
        : null,
    ),
    renderError(uiState.error),
  );
}

/**
 * Renders the demo's buttons for a single node.
 * @param {App} app
 * @param {DemoState} demo
 * @param {string} name
 */
export function renderNodeDemoControls(app, demo, name) {
  if (!demo.over) return null;
  const uiState = (app.uiState.demo ??= {});
  const buttonOptions = { disabled: !app.connection.isOpen || Boolean(uiState.isBusy) };
  const actionButton = (/** @type {string} */ text, /** @type {string} */ action) =>
    button(text, actionHandler(app, { act: action, node: name }), buttonOptions);
  const buttons = demo.killed.includes(name)
    ? actionButton("Restart this node", "start")
    : demo.paused.includes(name)
      ? actionButton("Resume this node", "resume")
      : [
          name === app.self
            ? null
            : [
                actionButton("Kill this node", "kill"),
                actionButton("Pause this node", "pause"),
                demo.slow.includes(name) ? null : actionButton("Slow down this node", "slow"),
              ],
          actionButton("Write a key", "write"),
        ];
  return h(
    "section",
    { key: "controls", "aria-label": "Demo controls" },
    h("p", { class: "actions" }, buttons),
    renderError(uiState.error),
  );
}

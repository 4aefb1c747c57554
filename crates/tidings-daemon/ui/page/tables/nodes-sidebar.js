/**
 * Renders the sidebar of the Nodes screen. It draws the nodes on a circle, with either the recent writes or the recent gossip
 * exchanges.
 */

import { renderClusterCircle } from "../circle.js";
import { h } from "../dom.js";
import { renderExchanges, renderRumorTargets } from "../exchanges.js";
import { shortName } from "../format.js";

/** @import { App } from "../main.js" */

/** The circle has at most this radius. */
const MAX_RADIUS_PX = 130;
/**
 * In a cluster with more nodes than this, the sidebar's drawing also shows the peers to which this node pushes a new write first.
 */
const LARGE_CLUSTER_NODES = 140;

/**
 * Returns the sidebar's UI state, creating it on first use.
 * @param {App} app
 * @returns {{showsExchanges: boolean | undefined, hoveredNode: string}}
 */
const uiStateFor = (app) => (app.uiState.sidebar ??= { showsExchanges: undefined, hoveredNode: "" });

/**
 * Returns whether the sidebar's drawing shows gossip exchanges rather than writes. Exchanges are the default only under `tidings
 * demo`.
 * @param {App} app
 */
const shouldShowGossipExchanges = (app) => uiStateFor(app).showsExchanges ?? Boolean(app.demo);

/**
 * Returns the mouse handlers of a node's table row. While the row is hovered, the sidebar shows only that node's gossip
 * exchanges.
 * @param {App} app
 * @param {string} name
 */
export function rowHoverHandlers(app, name) {
  const hoverSetter = (/** @type {string} */ hoveredNode) => () => {
    uiStateFor(app).hoveredNode = hoveredNode;
    app.redraw();
  };
  return shouldShowGossipExchanges(app) ? { onmouseenter: hoverSetter(name), onmouseleave: hoverSetter("") } : {};
}

/**
 * Returns the names of the API endpoints that the sidebar has to poll.
 * @param {App} app
 * @returns {string[]}
 */
export const sidebarFeeds = (app) => (shouldShowGossipExchanges(app) ? ["exchanges"] : []);

/**
 * Renders the sidebar.
 * @param {App} app
 * @param {string} label the accessible description of the circle
 */
export function renderSidebar(app, label) {
  if (app.state.snapshot.nodes.size < 2) return null;
  const isShowingExchanges = shouldShowGossipExchanges(app);
  const toggle = () => {
    uiStateFor(app).showsExchanges = !isShowingExchanges;
    app.redraw();
  };
  /** @type {(app: App, orderedNodes: {name: string}[], radius: number) => import("../dom.js").Content} */
  const renderInside = (app, orderedNodes, radius) => [
    orderedNodes.length > LARGE_CLUSTER_NODES ? renderRumorTargets(app, orderedNodes, app.self, radius) : null,
    renderExchanges(app, orderedNodes, radius, uiStateFor(app).hoveredNode),
  ];
  const legend = app.demo
    ? "Each line is a recent gossip exchange between two nodes."
    : `Each line is a gossip exchange of ${shortName(app.self)} in the last 30\u00a0s.`;
  return h(
    "aside",
    { "aria-label": "Circle" },
    renderClusterCircle(app, {
      radius: Math.min(MAX_RADIUS_PX, (app.width - 180) / 2),
      label,
      hasCaption: false,
      ...(isShowingExchanges ? { renderInside } : {}),
    }),
    h(
      "p",
      { class: "muted" },
      isShowingExchanges
        ? `${legend} A dashed line is an exchange that got no reply.${app.state.snapshot.nodes.size > LARGE_CLUSTER_NODES ? " Thick lines lead to the peers to which this agent pushes new writes first." : ""} `
        : "",
      h("button", { type: "button", class: "plain", onclick: toggle }, isShowingExchanges ? "Show writes" : "Show exchanges"),
    ),
  );
}

/**
 * Builds `ClusterKnowledge` values (everything that the page knows about a cluster), for unit tests of the texts derived from
 * them.
 */

import { applyEvents, createStore } from "../page/store.js";
import { parseViews } from "../page/views.js";

/** @import { Member } from "../page/endpoints.js" */

export const NOW = Date.parse("2026-01-01T00:01:00Z");

/**
 * Builds the `ClusterKnowledge` of a page that the first node in `nodeStates` serves. Nodes that are not live failed about twenty
 * seconds ago, one second apart.
 * @param {Record<string, string>} nodeStates `live`, `suspected`, `unreachable` or `departed`, by node name
 * @param {object} [options]
 * @param {import("../page/views.js").NodeView[]} [options.views] the nodes' answers; by default, all nodes agree
 * @param {Record<string, string>} [options.zones]
 * @param {string[]} [options.services] instances, written as in `pay b failing`
 * @param {object} [options.status]
 * @param {Record<string, Partial<Member>>} [options.members]
 */
export function buildKnowledge(nodeStates, { views, zones = {}, services = [], status = {}, members = {} } = {}) {
  const state = createStore();
  const buildEvent = (/** @type {object} */ fields, at = NOW - 60_000) => ({
    type: "",
    node: "a",
    generation: 1,
    at: new Date(at).toISOString(),
    ...fields,
  });
  const names = Object.keys(nodeStates);
  applyEvents(state, [
    ...names.map((node) => buildEvent({ type: "live", node })),
    buildEvent({ type: "set", key: "k", version: 5, value: "" }),
    buildEvent({ type: "synced", node: names[0] }),
  ]);
  for (const [i, node] of names.entries()) {
    if (!["unreachable", "departed"].includes(nodeStates[node])) continue;
    applyEvents(state, [buildEvent({ type: nodeStates[node], node }, NOW - 20_000 + i * 1_000)]);
  }
  const buildMember = (/** @type {string} */ name, /** @type {number} */ i) => ({
    name,
    address: `10.0.0.${i + 1}:8434`,
    answers: nodeStates[name] === "live",
    zone: zones[name] ?? null,
    ...members[name],
  });
  const nodeViews =
    views ??
    names
      .slice(1)
      .filter((name) => nodeStates[name] === "live")
      .map((name) => ({
        name,
        state: /** @type {const} */ ("answered"),
        behind: {},
        not_live: Object.fromEntries(
          names.filter((peer) => nodeStates[peer] === "unreachable").map((peer) => [peer, "unreachable"]),
        ),
      }));
  const instances = services.map((description) => {
    const [service, node, health = "passing", reason] = description.split(" ");
    return /** @type {any} */ ({
      service,
      node,
      id: "1",
      health,
      reason: nodeStates[node] === "departed" ? "its node has departed" : reason,
      live: health === "passing" && nodeStates[node] === "live",
      zone: zones[node] ?? null,
      checked: true,
      tags: {},
    });
  });
  return {
    state,
    self: names[0],
    now: NOW,
    roundIntervalMs: 1_000,
    evidence: new Map(),
    members: new Map(names.map((name, i) => [name, buildMember(name, i)])),
    status: { warnings: /** @type {string[]} */ ([]), ...status },
    confirmedWrites: new Map(),
    services: /** @type {import("../page/endpoints.js").Instance[]} */ (instances),
    views: parseViews({ at: new Date(NOW).toISOString(), nodes: nodeViews }),
  };
}

/**
 * Returns the plain text of virtual DOM content.
 * @param {import("../page/dom.js").Content} content
 * @returns {string}
 */
export function textContent(content) {
  if (Array.isArray(content)) return content.map(textContent).join("");
  if (content && typeof content === "object") return content.tag === "br" ? " " : textContent(content.children);
  return typeof content === "string" || typeof content === "number" ? String(content) : "";
}

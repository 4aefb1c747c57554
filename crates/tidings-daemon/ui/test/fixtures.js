/** What a page knows of a cluster, for tests of what it says. */

import { begin, take } from "../page/store.js";
import { read } from "../page/views.js";

export const NOW = Date.parse("2026-01-01T00:01:00Z");

/** @typedef {import("../page/endpoints.js").Member} Member */

/**
 * A cluster whose first node serves the page. What is not live came to that twenty seconds ago, each a second after the one before it.
 * @param {Record<string, string>} states `live`, `suspected`, `unreachable` or `departed`
 * @param {object} [more]
 * @param {import("../page/views.js").View[]} [more.views] what the nodes answered; without it, all agree
 * @param {Record<string, string>} [more.zones]
 * @param {string[]} [more.services] instances: `pay b failing`
 * @param {object} [more.status]
 * @param {Record<string, Partial<Member>>} [more.members]
 * @param {boolean} [more.isOlder] whether the nodes can't be asked
 */
export function known(states, { views, zones = {}, services = [], status = {}, members = {}, isOlder = false } = {}) {
  const state = begin();
  const event = (/** @type {object} */ fields, at = NOW - 60_000) => ({
    type: "",
    node: "a",
    generation: 1,
    at: new Date(at).toISOString(),
    ...fields,
  });
  const names = Object.keys(states);
  take(state, [
    ...names.map((node) => event({ type: "live", node })),
    event({ type: "set", key: "k", version: 5, value: "" }),
    event({ type: "synced", node: names[0] }),
  ]);
  names.forEach(
    (node, i) =>
      ["unreachable", "departed"].includes(states[node]) &&
      take(state, [event({ type: states[node], node }, NOW - 20_000 + i * 1_000)]),
  );
  const member = (/** @type {string} */ name, /** @type {number} */ i) => ({
    name,
    address: `10.0.0.${i + 1}:8434`,
    answers: states[name] === "live",
    zone: zones[name] ?? null,
    ...members[name],
  });
  const answers =
    views ??
    names
      .slice(1)
      .filter((name) => states[name] === "live")
      .map((name) => ({
        name,
        state: /** @type {const} */ ("answered"),
        behind: {},
        not_live: Object.fromEntries(names.filter((one) => states[one] === "unreachable").map((one) => [one, "unreachable"])),
      }));
  const instances = services.map((said) => {
    const [service, node, health = "passing", reason] = said.split(" ");
    return /** @type {any} */ ({
      service,
      node,
      id: "1",
      health,
      reason,
      live: health === "passing" && states[node] === "live",
      zone: zones[node] ?? null,
      checked: true,
      tags: {},
    });
  });
  return {
    state,
    self: names[0],
    now: NOW,
    interval: 1_000,
    evidence: new Map(),
    members: new Map(names.map((name, i) => [name, member(name, i)])),
    status: { warnings: /** @type {string[]} */ ([]), ...status },
    had: new Map(),
    services: /** @type {import("../page/endpoints.js").Instance[]} */ (instances),
    views: isOlder ? null : read({ at: new Date(NOW).toISOString(), nodes: answers }),
  };
}

/**
 * The text of what a page shows.
 * @param {import("../page/dom.js").Part} part
 * @returns {string}
 */
export function textOf(part) {
  if (Array.isArray(part)) return part.map(textOf).join("");
  if (part && typeof part === "object") return part.tag === "br" ? " " : textOf(part.parts);
  return typeof part === "string" || typeof part === "number" ? String(part) : "";
}

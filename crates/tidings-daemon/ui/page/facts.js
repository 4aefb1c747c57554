/** What the page knows, as the sentences about it need that. */

import { nodes, services } from "./cluster.js";
import { ago, brief, count, list } from "./format.js";

/**
 * @typedef Evidence What speaks against a node.
 * @property {number} phi
 * @property {number} threshold
 * @property {number} quiet_ms
 * @property {{name: string, failed: number}[]} accusers
 *
 * @typedef Known What the page knows.
 * @property {import("./store.js").State} state
 * @property {string} self
 * @property {number} now
 * @property {number} interval
 * @property {import("./views.js").Views | null | undefined} views
 * @property {Map<string, Evidence>} evidence
 * @property {Map<string, Partial<import("./endpoints.js").Member>>} members
 * @property {any} status
 * @property {import("./endpoints.js").Instance[] | null} services
 * @property {import("./endpoints.js").Instance[] | null} [checks] the instances of the service that fails, with their checks
 * @property {import("./endpoints.js").Timeline | null} [timeline]
 * @property {import("./connection.js").Link} [link]
 * @property {number} [ahead]
 * @property {() => void} [reconnect]
 *
 * @typedef Facts All that the findings are made of.
 * @property {Known} known
 * @property {import("./cluster.js").Node[]} all without those that left
 * @property {import("./cluster.js").Node[]} lost
 * @property {import("./cluster.js").Node[]} live
 * @property {import("./cluster.js").Service[]} services
 */

/** @param {Known} known @returns {Facts} */
export function factsOf(known) {
  const all = nodes(known).filter((node) => node.state !== "departed");
  const lost = all.filter((node) => node.state === "unreachable");
  return { known, all, lost, live: all.filter((node) => node.state !== "unreachable"), services: services(known.services ?? []) };
}

/**
 * What the other nodes are, as far as they were asked.
 * @param {Facts} facts
 * @returns {"agree" | "are live"}
 */
export function agreement({ known, live }) {
  const isAsked = (/** @type {string} */ name) => name === known.self || known.views?.nodes.get(name)?.state === "answered";
  return live.every((node) => !node.level && !node.isCatchingUp && isAsked(node.name)) ? "agree" : "are live";
}

/**
 * The last contact with a node, and the probes that failed since.
 * @param {Known} known
 * @param {string} name
 * @returns {string[]}
 */
export function probes({ evidence, members, now }, name) {
  const [told, contact] = [evidence.get(name), members.get(name)?.contactAt];
  const quiet = told?.quiet_ms ?? (contact === undefined ? undefined : now - contact);
  const failed = (told?.accusers ?? []).reduce((all, one) => all + one.failed, 0);
  const who = (told?.accusers ?? []).map((one) => brief(one.name));
  return [
    quiet === undefined ? "" : `Last contact ${ago(quiet)}.`,
    failed ? `Since then, ${count(failed, "probe")} by ${list(who)} failed.` : "",
  ].filter(Boolean);
}

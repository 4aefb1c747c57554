/** What speaks for and against a node: who sees it how, its last contact, the failed probes, and what failed with it. */

import { h } from "../dom.js";
import { toNode } from "../components.js";
import { brief, clock, count, figure, list, rough, span } from "../format.js";
import { WORDS, contact } from "./node-columns.js";

/**
 * @typedef {import("../main.js").App} App
 * @typedef {import("../dom.js").Part} Part
 * @typedef {import("../cluster.js").Node} Node
 * @typedef {import("../endpoints.js").Past} Past
 */

/** Nodes that failed within this time of each other may have the same cause, in milliseconds. */
const TOGETHER = 10_000;
/** How many nodes are named. */
const NAMED = 6;

/**
 * How many of the nodes that can say it see this one as this agent does.
 * @param {Pick<App, "views" | "self">} app
 * @param {Node} node
 * @param {Node[]} all
 */
export function agreement({ views, self }, node, all) {
  if (!views) return "";
  const seen = node.state === "suspected" ? "live" : node.state;
  const others = all.filter((one) => one.state === "live" && one.name !== node.name);
  const asked = others.filter((one) => one.name === self || views.nodes.get(one.name)?.state === "answered");
  const view = (/** @type {string} */ name) => (name === self ? seen : (views.nodes.get(name)?.not_live?.[node.name] ?? "live"));
  const differ = asked.filter((one) => view(one.name) !== seen);
  if (asked.length < 2) return "";
  // A view does not say whom its sender suspects, so it can neither confirm a suspicion nor show that the node is live.
  if (!differ.length && node.state === "suspected")
    return `None of the ${figure(asked.length)} nodes that answered has marked it unreachable yet.`;
  const kind = node.state === "live" ? "other" : "live";
  if (!differ.length)
    return asked.length === others.length
      ? `All ${figure(asked.length)} ${kind} nodes see it so.`
      : `All ${figure(asked.length)} nodes that answered see it so.`;
  const [state] = new Set(differ.map((one) => view(one.name)));
  const word =
    state === "live" && node.state === "unreachable"
      ? "live or suspected"
      : (WORDS[/** @type {keyof typeof WORDS} */ (state)] ?? state);
  return `${list(differ.map((one) => brief(one.name)))} ${differ.length === 1 ? "sees" : "see"} it as ${word}.`;
}

/**
 * Who has tried the node without an answer. That is told for a short time only, so it may come from its history.
 * @param {Pick<App, "evidence" | "samples" | "history">} app
 * @param {Node} node
 */
export function accusers({ evidence, samples, history }, { name, state }) {
  const now = evidence.get(name)?.accusers ?? [];
  if (now.length || state !== "unreachable") return now;
  const seen = samples.findLast((sample) => sample.evidence.accusers.length)?.evidence.accusers;
  return seen ?? history?.findLast((one) => one.state === "unreachable")?.accusers ?? [];
}

/**
 * Facts with their names.
 * @param {App} app
 * @param {Node} node
 * @param {Node[]} all
 * @returns {[string, Part][]}
 */
export function evidence(app, node, all) {
  const [ago, failed] = [contact(app, node), [...accusers(app, node)].sort((a, b) => b.failed - a.failed)];
  const member = app.members.get(node.name);
  const probes = failed.reduce((sum, one) => sum + one.failed, 0);
  const isLost = node.state === "unreachable";
  const last = ago === null ? "not known" : isLost ? `${clock(app.now - ago, app.now)}, ${span(ago)} ago` : `${rough(ago)} ago`;
  const behind = Object.entries(app.views?.nodes.get(node.name)?.behind ?? {}).sort((a, b) => b[1] - a[1]);
  /** @type {[string, Part][]} */
  const rows = [];
  if (node.name !== app.self && node.state !== "departed")
    rows.push(["Last contact", node.state === "live" ? `${last}. It answers.` : last]);
  if (probes)
    rows.push([
      "Failed probes",
      `${figure(probes)} since then: ${list(
        failed.map((one) => `${brief(one.name)} ${one.failed}`),
        NAMED,
      )}`,
    ]);
  else if (node.state === "live" && node.name !== app.self) rows.push(["Failed probes", "none"]);
  if (isLost) rows.push(...together(node, all));
  if (node.behind)
    rows.push([
      "Behind",
      `${count(node.behind, "write")}: ${list(
        behind.map(([owner, versions]) => `${brief(owner)} ${figure(versions)}`),
        NAMED,
      )}`,
    ]);
  if (brief(node.name) !== node.name) rows.push(["Whole name", node.name]);
  if (member)
    rows.push([
      "Address",
      [
        member.address,
        ...(member.release ? [`release ${member.release}`] : []),
        `started ${clock(member.generation, app.now)}`,
      ].join(", "),
    ]);
  return rows;
}

/**
 * What failed at about the same time.
 * @param {Node} node
 * @param {Node[]} all
 * @returns {[string, Part][]}
 */
function together(node, all) {
  const { since } = node;
  if (since === null) return [];
  const others = all.filter(
    (one) =>
      one.name !== node.name && one.state === "unreachable" && one.since !== null && Math.abs(one.since - since) <= TOGETHER,
  );
  if (!others.length) return [["Failed with it", "no other node"]];
  const far = Math.max(1_000, ...others.map((one) => Math.abs((one.since ?? since) - since)));
  const named = others
    .slice(0, NAMED)
    .flatMap(({ name }, i) => [
      i ? (i === others.length - 1 ? " and " : ", ") : "",
      h("a", { key: name, href: toNode(name) }, brief(name)),
    ]);
  const rest = others.length - NAMED;
  return [
    ["Failed with it", [named, rest > 0 ? ` and ${figure(rest)} more` : "", `, within ${span(Math.ceil(far / 1_000) * 1_000)}`]],
  ];
}

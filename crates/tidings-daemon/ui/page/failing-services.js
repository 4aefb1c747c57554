/** What is known of services that lack live instances. */

import { h } from "./dom.js";
import { agreement } from "./facts.js";
import { ago, brief, clock, count, figure, list, sentence, span } from "./format.js";

/**
 * @typedef {import("./facts.js").Facts} Facts
 * @typedef {import("./verdict.js").Finding} Finding
 * @typedef {import("./endpoints.js").Instance} Instance
 * @typedef {import("./dom.js").Part} Part
 */

/** How many instances are named. */
const NAMED = 4;

/** @param {string} name */
const open = (name) => ({ label: `Open ${name}`, to: `#/services/${encodeURIComponent(name)}` });

/** Instances that fail on nodes that are live. @param {Facts} facts */
function ill({ live, services }) {
  const names = new Set(live.map((node) => node.name));
  return services
    .filter((group) => group.level === "warn")
    .flatMap((group) => group.instances.filter((one) => one.health === "failing" && names.has(one.node)));
}

/** @param {Facts} facts @returns {Finding | null} */
export function withoutInstance(facts) {
  const gone = facts.services.filter((group) => group.level === "alarm");
  if (!gone.length) return null;
  const [first] = gone;
  const text =
    gone.length === 1 ? `${first.name} has no live instance.` : `${figure(gone.length)} services have no live instance.`;
  return {
    text,
    short: `${figure(gone.length)} without instance`,
    level: "alarm",
    say:
      gone.length === 1
        ? [where(facts, first)]
        : [
            `They are ${list(
              gone.map((one) => one.name),
              NAMED,
            )}.`,
          ],
    rows: gone.length === 1 ? reasons(first.instances) : [],
    actions: [gone.length === 1 ? open(first.name) : { label: "Show the services", to: "#/services" }],
  };
}

/**
 * Where the instances of a service are.
 * @param {Facts} facts
 * @param {import("./cluster.js").Service} service
 */
function where({ lost }, { name, instances }) {
  const zones = new Set(instances.map((one) => one.zone));
  const [zone] = zones;
  const number =
    instances.length === 1
      ? `The only instance of ${name} is`
      : `${instances.length === 2 ? "Both" : `All ${figure(instances.length)}`} instances of ${name} are`;
  if (instances.length > 1 && zones.size === 1 && zone) return `${number} in ${zone}.`;
  const isLost = instances.every((one) => lost.some((node) => node.name === one.node));
  return `${number} on ${list([...new Set(instances.map((one) => brief(one.node)))], NAMED)}${isLost ? ", unreachable" : ""}.`;
}

/** Why instances are not live. @param {Instance[]} instances @returns {[string, Part][]} */
function reasons(instances) {
  return instances
    .filter((one) => !one.live)
    .slice(0, NAMED)
    .map((one) => [brief(one.node), sentence(one.reason ?? one.health)]);
}

/** @param {Facts} facts @returns {Finding | null} */
export function failing(facts) {
  const some = ill(facts);
  if (!some.length) return null;
  const [first] = some;
  const names = [...new Set(some.map((one) => one.service))];
  if (some.length > 1) {
    const all = facts.services.find((group) => group.name === first.service)?.instances.length ?? 0;
    const text =
      names.length === 1
        ? `${figure(some.length)} of ${figure(all)} instances of ${first.service} are failing.`
        : `${figure(some.length)} instances are failing.`;
    const rows = some
      .slice(0, NAMED)
      .map(
        (one) =>
          /** @type {[string, Part]} */ ([`${one.service} on ${brief(one.node)}`, sentence(one.reason ?? "its check fails")]),
      );
    return {
      text,
      short: `${figure(some.length)} failing`,
      level: "warn",
      say: some.length > NAMED ? [`These are ${NAMED} of them.`] : [],
      rows,
      actions: [names.length === 1 ? open(names[0]) : { label: "Show the services", to: "#/services" }],
    };
  }
  const live = facts.services.find((group) => group.name === first.service)?.live ?? 0;
  const began = Date.parse(first.since ?? "") || null;
  return {
    text: `${first.service} on ${brief(first.node)} is failing.`,
    short: "1 failing",
    level: "warn",
    also: live === 1 ? "The other one serves." : `The other ${figure(live)} serve.`,
    say: [began ? `Since ${clock(began, facts.known.now)}.` : "", rest(facts)].filter(Boolean),
    rows: checkOf(facts, first),
    actions: [open(first.service)],
    began,
  };
}

/** How all else is. @param {Facts} facts */
function rest(facts) {
  const { live, lost, services } = facts;
  const others = services.flatMap((group) => group.instances).filter((one) => one.live).length;
  const isAnySuspected = live.some((node) => node.state === "suspected");
  return lost.length || isAnySuspected || live.length < 2
    ? ""
    : `All ${figure(live.length)} nodes ${agreement(facts)}, and ${count(others, "other instance is", "other instances are")} live.`;
}

/**
 * The check of an instance, and what it said.
 * @param {Facts} facts
 * @param {Instance} instance
 * @returns {[string, Part][]}
 */
function checkOf({ known }, instance) {
  const { service, node, id } = instance;
  const check = known.checks?.find((one) => one.service === service && one.node === node && one.id === id)?.check;
  const advice = /** @type {[string, Part]} */ ([
    "What to do",
    `Callers that ask Tidings avoid it already. See the log of ${service} on ${brief(node)}.`,
  ]);
  if (check?.state !== "answered" || check.output === undefined)
    return [["Its check says", sentence(instance.reason ?? "it fails")], advice];
  const [first, ...more] = check.output.split("\n").filter((line) => line.trim());
  const every = check.every_ms ? ` every ${span(check.every_ms)}` : "";
  const last = check.at ? `, ${ago(known.now - Date.parse(check.at))}` : "";
  return [
    ...(check.what ? [/** @type {[string, Part]} */ (["Its check", `${check.what}${every}`])] : []),
    [`Last result${last}`, [first, more.length ? [h("br", null), h("code", null, more.slice(0, 3).join("\n"))] : null]],
    advice,
  ];
}

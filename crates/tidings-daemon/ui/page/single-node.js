/** What is known of a node that knows no other one. */

import { h } from "./dom.js";
import { brief, clock, list, sentence, span } from "./format.js";

/**
 * @typedef {import("./facts.js").Facts} Facts
 * @typedef {import("./verdict.js").Finding} Finding
 * @typedef {import("./dom.js").Part} Part
 */

/** After so many attempts without an answer, a seed counts as silent. */
export const ATTEMPTS = 3;

/** @param {Facts} facts @returns {Finding | null} */
export function noSeed({ known, all }) {
  const seeds = /** @type {import("./endpoints.js").Seed[]} */ (known.status?.seeds ?? []);
  if (all.length > 1 || !seeds.length || seeds.some((seed) => seed.attempts < ATTEMPTS)) return null;
  const [{ address, source }] = seeds;
  const began = Date.parse(known.timeline?.began ?? known.members.get(known.self)?.since ?? "") || null;
  const since = began === null ? "" : ` since it started, ${span(known.now - began)} ago`;
  const command = `tidings doctor --seed ${quoted(address)}`;
  const [self, last] = [brief(known.self), seeds.find((seed) => seed.answered_at)];
  return {
    text: "No seed answers.",
    level: "alarm",
    also: `${self} is alone.`,
    say: [
      last
        ? `${last.address} last answered at ${clock(Date.parse(last.answered_at ?? ""), known.now)}. ${self} goes on trying.`
        : [
            "It has tried ",
            h(
              "strong",
              null,
              list(
                seeds.map((seed) => seed.address),
                4,
              ),
            ),
            `${since}, and goes on trying.`,
          ],
    ],
    rows: [
      [
        seeds.length === 1 ? "Is the address right?" : "Are they right?",
        source
          ? ["It comes from ", marked(source), "."]
          : ["This says where it comes from: ", h("code", null, "tidings config show")],
      ],
      [
        "Does an agent run there?",
        ["This looks at its port, cluster and encryption key:", h("br", null), h("code", null, command)],
      ],
      ...loopbackCause(seeds),
      [
        `Is ${self} the first node?`,
        [
          "Then restart it with its own address as the seed:",
          h("br", null),
          h("code", null, `--seed ${quoted(known.status?.gossip ?? "ADDRESS")}`),
        ],
      ],
    ],
    actions: [{ label: "Copy the doctor command", copy: command }],
    short: "alone",
  };
}

/** Whether an address with a port is a loopback address. @param {string} address */
const isLoopback = (address) => /^(127\.|\[::1\]|localhost:)/.test(address);

/** Quotes an IPv6 address, whose brackets a shell takes for a glob. @param {string} address */
const quoted = (address) => (address.startsWith("[") ? `'${address}'` : address);

/**
 * The most common reason why a running seed on another machine is silent. There is no row if all seeds are on this machine.
 * @param {(import("./endpoints.js").Seed & {found?: string[]})[]} seeds
 * @returns {[string, Part][]}
 */
function loopbackCause(seeds) {
  const remote = seeds.flatMap((seed) => seed.found ?? [seed.address]).filter((address) => !isLoopback(address));
  if (!remote.length) return [];
  const address = remote.length === 1 ? quoted(remote[0].replace(/:8434$/, "")) : "ITS_ADDRESS";
  return [
    [
      "Can other machines join it?",
      [
        "An agent started without a seed listens on loopback only. Restart it on its machine with:",
        h("br", null),
        h("code", null, `--listen ${address}`),
      ],
    ],
  ];
}

/**
 * Says that other machines cannot join, and which flag changes that. A user who chose loopback sees it only until a second node joins.
 * @param {{chosen: boolean, flags?: string, message: string} | undefined} loopback the field of the agent's status
 * @param {boolean} isAlone
 * @returns {Part}
 */
export function loopbackNotice(loopback, isAlone) {
  if (!loopback || (loopback.chosen && !isAlone)) return null;
  const { chosen, flags, message } = loopback;
  const [, cause = message, fix = ""] = /^(.*? cannot join): (.*)$/.exec(message) ?? [];
  const advice = sentence(fix);
  const parts = flags
    ? advice.split(flags).flatMap((text, i) => (i ? [h("code", { class: "flags" }, flags), text] : [text]))
    : [advice];
  return h("p", { key: "loopback" }, chosen ? sentence(cause) : h("strong", null, sentence(cause)), fix ? [" ", parts] : null);
}

/** What stands between backticks is a name in a file. @param {string} text */
const marked = (text) => text.split("`").map((part, i) => (i % 2 ? h("code", null, part) : part));

/** A single node without anything wrong. @param {Facts} facts @returns {Finding | null} */
export function alone({ known, all }) {
  if (all.length > 1) return null;
  const command = second(known);
  const where = isLoopback(known.status?.gossip ?? "") ? "on this machine" : "that knows this one";
  return {
    text: "One node, and no other yet.",
    level: "",
    say: [`Start a second one ${where}:`, ...(known.status?.notes ?? []).map(sentence)],
    note: h("pre", { tabindex: 0 }, command),
    actions: [{ label: "Copy the command", copy: command }],
  };
}

/** The command that starts a second node. @param {import("./facts.js").Known} known */
function second({ self, status }) {
  const seed = status?.gossip ?? "127.0.0.1:8434";
  const isHere = isLoopback(seed);
  const own = /^(.*?)(\d+)$/.exec(self);
  const name = own ? `${own[1]}${Number(own[2]) + 1}` : `${self}-2`;
  const command = [`tidings agent --name ${name}`, `--seed ${quoted(seed)}`];
  if (isHere) command.push("--listen 127.0.0.1:0", "--api 127.0.0.1:0");
  if (status?.cluster && status.cluster !== "tidings") command.push(`--cluster '${status.cluster.replaceAll("'", "'\\''")}'`);
  if (status?.encrypted) command.push("--key-file FILE");
  return command.join(" \\\n  ");
}

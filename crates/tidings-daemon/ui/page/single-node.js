/**
 * Produces the Overview's messages and advice for a node that knows no other node, for example because its seeds do not answer.
 */

import { h } from "./dom.js";
import { formatDuration, formatList, formatTime, quoteForShell, shortName, toSentence } from "./format.js";

/** @import { Content } from "./dom.js" */
/** @import { ClusterFacts } from "./facts.js" */
/** @import { Finding } from "./verdict.js" */

/** A seed is reported as not answering after this many unanswered attempts to contact it. */
export const SILENT_SEED_ATTEMPTS = 3;

/**
 * Returns an alarm if this node knows no other node and none of its seeds answers.
 * @param {ClusterFacts} facts
 * @returns {Finding | null}
 */
export function findSilentSeeds({ knowledge, presentNodes }) {
  const seeds = /** @type {import("./endpoints.js").Seed[]} */ (knowledge.status?.seeds ?? []);
  if (presentNodes.length > 1 || !seeds.length || seeds.some((seed) => seed.attempts < SILENT_SEED_ATTEMPTS)) return null;
  const [{ address, source }] = seeds;
  const startedAt = Date.parse(knowledge.timeline?.began ?? knowledge.members.get(knowledge.self)?.since ?? "") || null;
  const sinceStartText = startedAt === null ? "" : ` since it started ${formatDuration(knowledge.now - startedAt)} ago`;
  const command = `tidings doctor --seed ${quoteForShell(address)}`;
  const selfName = shortName(knowledge.self);
  const answeredSeed = seeds.find((seed) => seed.answered_at);
  return {
    text: "No seed is replying.",
    severity: "alarm",
    secondHeadline: `${selfName} has no peers.`,
    details: [
      answeredSeed
        ? `${answeredSeed.address} last replied at ${formatTime(Date.parse(answeredSeed.answered_at ?? ""), knowledge.now)}. ${selfName} keeps retrying.`
        : [
            `${selfName} has been trying to reach `,
            h(
              "strong",
              null,
              formatList(
                seeds.map((seed) => seed.address),
                4,
              ),
            ),
            `${sinceStartText}.`,
          ],
    ],
    adviceRows: [
      [
        seeds.length === 1 ? "Is the address correct?" : "Are the addresses correct?",
        source
          ? ["The seed setting comes from ", renderInlineCode(source), "."]
          : ["To see where the seeds are configured, run ", h("code", null, "tidings config show")],
      ],
      [
        "Is the seed running?",
        ["This command tests the seed's gossip port, cluster name and encryption key:", h("br", null), h("code", null, command)],
      ],
      ...loopbackAdvice(seeds),
      [
        `Is ${selfName} the first node?`,
        [
          "If so, restart this agent with its own address as the seed:",
          h("br", null),
          h("code", null, `--seed ${quoteForShell(knowledge.status?.gossip ?? "ADDRESS")}`),
        ],
      ],
    ],
    actions: [{ label: "Copy the doctor command", copyText: command }],
    tabTitle: "no peers",
  };
}

/**
 * Returns whether an address with a port is a loopback address.
 * @param {string} address
 */
const isLoopback = (address) => /^(127\.|\[::1\]|localhost:)/.test(address);

/**
 * Returns advice that a seed on another machine may be listening on loopback only, which is the most common reason why a running
 * seed does not answer. The result is empty if all seeds are on this machine.
 * @param {(import("./endpoints.js").Seed & {found?: string[]})[]} seeds
 * @returns {[string, Content][]}
 */
function loopbackAdvice(seeds) {
  const remoteAddresses = seeds.flatMap((seed) => seed.found ?? [seed.address]).filter((address) => !isLoopback(address));
  if (!remoteAddresses.length) return [];
  const address = remoteAddresses.length === 1 ? quoteForShell(remoteAddresses[0].replace(/:8434$/, "")) : "SEED_ADDRESS";
  return [
    [
      "Does the seed listen on the network?",
      [
        "An agent started without a seed listens on loopback only. If the seed's agent was started that way, restart it with:",
        h("br", null),
        h("code", null, `--listen ${address}`),
      ],
    ],
  ];
}

/**
 * Renders a notice that other machines cannot join because the agent listens on loopback only, with the command-line flags that
 * fix this. If the user chose loopback explicitly, the notice appears only until a second node joins.
 * @param {{chosen: boolean, flags?: string, message: string} | undefined} loopback the `loopback` field of the agent's status
 * @param {boolean} isAlone
 * @returns {Content}
 */
export function loopbackNotice(loopback, isAlone) {
  if (!loopback || (loopback.chosen && !isAlone)) return null;
  const { chosen: isChosenByUser, flags, message } = loopback;
  const [, cause = message, fix = ""] = /^(.*? cannot join): (.*)$/.exec(message) ?? [];
  const advice = toSentence(fix);
  const parts = flags
    ? advice.split(flags).flatMap((text, i) => (i ? [h("code", { class: "flags" }, flags), text] : [text]))
    : [advice];
  return h(
    "p",
    { key: "loopback" },
    isChosenByUser ? toSentence(cause) : h("strong", null, toSentence(cause)),
    fix ? [" ", parts] : null,
  );
}

/**
 * Renders `text` with the parts between backticks, such as the names of settings, formatted as code.
 * @param {string} text
 */
export const renderInlineCode = (text) => text.split("`").map((part, i) => (i % 2 ? h("code", null, part) : part));

/**
 * Describes a healthy single-node cluster, or returns `null` if there are more nodes.
 * @param {ClusterFacts} facts
 * @returns {Finding | null}
 */
export function describeSingleNode({ knowledge, presentNodes }) {
  if (presentNodes.length > 1) return null;
  const command = secondNodeCommand(knowledge);
  const locationHint = isLoopback(knowledge.status?.gossip ?? "") ? "on this machine" : "on another machine";
  return {
    text: "This cluster has only one node.",
    severity: "",
    details: [`To add a second node, run this command ${locationHint}:`, ...(knowledge.status?.notes ?? []).map(toSentence)],
    note: h("pre", { tabindex: 0 }, command),
    actions: [{ label: "Copy the command", copyText: command }],
  };
}

/**
 * Returns the shell command that starts a second node.
 * @param {import("./facts.js").ClusterKnowledge} knowledge
 */
function secondNodeCommand({ self, status }) {
  const seed = status?.gossip ?? "127.0.0.1:8434";
  const isSeedLocal = isLoopback(seed);
  const numberedName = /^(.*?)(\d+)$/.exec(self);
  const name = numberedName ? `${numberedName[1]}${Number(numberedName[2]) + 1}` : `${self}-2`;
  const command = [`tidings agent --name ${name}`, `--seed ${quoteForShell(seed)}`];
  if (isSeedLocal) command.push("--listen 127.0.0.1:0", "--api 127.0.0.1:0");
  if (status?.cluster && status.cluster !== "tidings") command.push(`--cluster ${quoteForShell(status.cluster)}`);
  if (status?.encrypted) command.push("--key-file FILE");
  return command.join(" \\\n  ");
}

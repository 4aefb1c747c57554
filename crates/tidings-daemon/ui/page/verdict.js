/**
 * Computes the verdict, which is the summary of the cluster's health on the Overview screen: a headline that names the worst
 * problem, followed by details. The verdict states only what the agent's observations prove.
 */

import { CATCH_UP_GRACE_MS } from "./cluster.js";
import { agreeOrLivePhrase, collectFacts, describeContactAndFailedProbes } from "./facts.js";
import { findFailingInstances, findServicesDown } from "./failing-services.js";
import { formatDuration, formatList, formatNumber, formatTime, pluralise, shortName, toSentence } from "./format.js";
import { describeRecovery } from "./recovery.js";
import { describeSingleNode, findSilentSeeds } from "./single-node.js";
import { findUnreachableNodes } from "./unreachable.js";

/** @import { Severity } from "./cluster.js" */
/** @import { Content } from "./dom.js" */
/** @import { ClusterFacts, ClusterKnowledge } from "./facts.js" */

/**
 * @typedef FindingAction A button that navigates, copies a text, or reconnects. No action changes the cluster.
 * @property {string} label
 * @property {string} [href]
 * @property {string} [copyText]
 * @property {() => void} [onClick]
 *
 * @typedef Finding One observation about the cluster, usually a problem.
 * @property {string} text a sentence that can be the headline
 * @property {string} [tabTitle] a short form of `text` for the browser tab
 * @property {boolean} [keepsSecondHeadline] whether `secondHeadline` takes precedence over a second alarm
 * @property {Severity} severity
 * @property {string} [secondHeadline] a sentence that may follow `text` in the headline
 * @property {Content[]} [details] sentences shown below the headline
 * @property {[string, Content][]} [adviceRows] possible causes, and what to do about each
 * @property {Content} [note]
 * @property {FindingAction[]} [actions]
 * @property {number | null} [problemSince]
 *
 * @typedef Verdict The Overview's summary of the cluster's health, which combines all detected problems.
 * @property {{text: string, severity: Severity}[]} headline
 * @property {Content[]} details
 * @property {[string, Content][]} adviceRows
 * @property {Content} note
 * @property {FindingAction[]} actions
 * @property {number | null} problemSince when the main problem began, if known
 * @property {string} tabTitle a short description of the problem for the browser tab; empty if there is none
 * @property {boolean} isHealthy
 */

/** The Overview shows at most this many buttons for suggested actions below its headline. */
const MAX_ACTIONS = 3;

/**
 * Collects all detected problems in order of importance, and combines them into the Overview's headline, details and advice.
 * @param {ClusterKnowledge} knowledge
 * @returns {Verdict}
 */
export function computeVerdict(knowledge) {
  const facts = collectFacts(knowledge);
  const findings = [
    findLostConnection,
    findSilentSeeds,
    findUnreachableNodes,
    findServicesDown,
    findFailingInstances,
    findSuspectedNodes,
    findUnansweredNodes,
    findLaggingNodes,
    findAgentWarnings,
  ].flatMap((findProblem) => findProblem(facts) ?? []);
  const [primary, ...otherFindings] = findings.length ? findings : [describeSingleNode(facts) ?? describeHealthyCluster(facts)];
  const secondAlarm = primary.keepsSecondHeadline
    ? undefined
    : otherFindings.find((finding) => finding.severity === "alarm" && primary.severity === "alarm");
  const headline = [{ text: primary.text, severity: primary.severity }];
  if (secondAlarm) headline.push({ text: secondAlarm.text, severity: secondAlarm.severity });
  else if (primary.secondHeadline) headline.push({ text: primary.secondHeadline, severity: "" });
  // While the page is disconnected, all other findings may be stale.
  const otherDetails =
    primary.tabTitle === "no answer"
      ? []
      : otherFindings.flatMap((finding) => (finding === secondAlarm ? (finding.details ?? []) : [finding.text]));
  return {
    headline,
    details: [...(primary.details ?? []), ...otherDetails],
    adviceRows: primary.adviceRows ?? [],
    note: primary.note ?? null,
    actions: [...(primary.actions ?? []), ...(secondAlarm?.actions ?? [])].slice(0, MAX_ACTIONS),
    problemSince: primary.problemSince ?? null,
    tabTitle: primary.tabTitle ?? (findings.length ? "warning" : ""),
    isHealthy: !findings.length,
  };
}

/**
 * Returns an alarm if the page has lost its connection to the agent.
 * @param {ClusterFacts} facts
 * @returns {Finding | null}
 */
function findLostConnection({ knowledge: { connection, self, now, clockOffset = 0, reconnect } }) {
  if (!connection || connection.isOpen || !connection.failedAttempts) return null;
  const retrySeconds = connection.retryAt === null ? 0 : Math.ceil((connection.retryAt + clockOffset - now) / 1000);
  const lastHeardAt = connection.lastHeardAt === null ? null : connection.lastHeardAt + clockOffset;
  return {
    text: `No answer from ${shortName(self) || "the agent"}.`,
    tabTitle: "no answer",
    severity: "alarm",
    keepsSecondHeadline: true,
    details: [
      lastHeardAt === null
        ? "This page can't reach its agent."
        : `What you see is from ${formatTime(lastHeardAt, now)}, ${formatDuration(now - lastHeardAt)} ago, and may have changed.`,
      retrySeconds > 0 ? `Trying again in ${retrySeconds} s.` : "Trying again.",
      "If the agent was stopped, start it again: the page goes on by itself.",
    ],
    actions: [{ label: "Try now", onClick: reconnect }],
  };
}

/**
 * Returns a warning if any node is suspected.
 * @param {ClusterFacts} facts
 * @returns {Finding | null}
 */
function findSuspectedNodes(facts) {
  const { knowledge, presentNodes } = facts;
  const suspectedNodes = presentNodes.filter((node) => node.state === "suspected");
  if (!suspectedNodes.length) return null;
  const names = suspectedNodes.map((node) => shortName(node.name));
  const [firstNode] = suspectedNodes;
  const otherCount = presentNodes.length - suspectedNodes.length;
  const text =
    suspectedNodes.length > 2
      ? `${formatNumber(suspectedNodes.length)} nodes are suspected.`
      : `${formatList(names)} ${suspectedNodes.length === 1 ? "is" : "are"} suspected.`;
  const areHalfOrMoreSuspected = suspectedNodes.length >= otherCount;
  return {
    text,
    tabTitle: `${formatNumber(suspectedNodes.length)} suspected`,
    severity: "warn",
    secondHeadline: otherCount > 1 ? `The other ${formatNumber(otherCount)} nodes are live.` : undefined,
    details:
      suspectedNodes.length === 1
        ? describeContactAndFailedProbes(knowledge, firstNode.name)
        : [
            `${formatList(names, 4)} did not answer.`,
            areHalfOrMoreSuspected ? "That is half of the nodes or more: perhaps it is this machine or its network." : "",
          ],
    actions: [
      {
        label: suspectedNodes.length === 1 ? `Open ${names[0]}` : "Show them",
        href: suspectedNodes.length === 1 ? `#/nodes/${encodeURIComponent(firstNode.name)}` : "#/nodes?state=suspected",
      },
    ],
    problemSince: Date.parse(knowledge.members.get(firstNode.name)?.suspected_since ?? "") || null,
  };
}

/**
 * Returns a warning about live nodes whose most recent replies to this node did not arrive. Returns `null` if the agent already
 * warns about nodes that do not answer.
 * @param {ClusterFacts} facts
 * @returns {Finding | null}
 */
function findUnansweredNodes(facts) {
  const {
    knowledge: { self, status },
    liveNodes,
  } = facts;
  const isLive = (/** @type {string} */ name) => liveNodes.some((node) => node.name === name && node.state === "live");
  const unansweredNodes = /** @type {{name: string, answers: number, since: string}[]} */ (status?.unanswered ?? []).filter(
    (node) => isLive(node.name),
  );
  if (!unansweredNodes.length || relevantWarnings(facts).some((text) => text.includes("not answer this node"))) return null;
  const [firstNode] = unansweredNodes;
  const names = unansweredNodes.map((node) => shortName(node.name));
  return {
    text:
      unansweredNodes.length === 1
        ? `${formatNumber(firstNode.answers)} answers in a row from ${names[0]} did not arrive.`
        : `The last answers of ${formatNumber(unansweredNodes.length)} nodes did not arrive.`,
    tabTitle: "answers missing",
    severity: "warn",
    secondHeadline: `Others reach ${unansweredNodes.length === 1 ? "it" : "them"}.`,
    adviceRows: [["If that lasts", `UDP between ${formatList(names)} and ${shortName(self)} does not get through.`]],
    problemSince: Date.parse(firstNode.since) || null,
  };
}

/**
 * Returns a warning if any node lacks writes that should have reached it.
 * @param {ClusterFacts} facts
 * @returns {Finding | null}
 */
function findLaggingNodes(facts) {
  const laggingNodes = facts.presentNodes.filter((node) => node.missingWrites).sort((a, b) => b.missingWrites - a.missingWrites);
  if (!laggingNodes.length) return null;
  const [firstNode] = laggingNodes;
  const lagByOwner = Object.entries(facts.knowledge.views?.nodes.get(firstNode.name)?.behind ?? {}).sort(([, a], [, b]) => b - a);
  const text =
    laggingNodes.length === 1
      ? `${shortName(firstNode.name)} is ${pluralise(firstNode.missingWrites, "write")} behind.`
      : `${formatNumber(laggingNodes.length)} nodes are behind.`;
  const [[worstOwner, worstCount] = ["", 0], ...otherOwners] = lagByOwner;
  const lagPhrases = [
    `${pluralise(worstCount, "write")} of ${shortName(worstOwner)}`,
    ...otherOwners.map(([owner, count]) => `${formatNumber(count)} of ${shortName(owner)}`),
  ];
  const lagText = `${laggingNodes.length === 1 ? "It" : shortName(firstNode.name)} lacks ${formatList(lagPhrases)}.`;
  return {
    text,
    tabTitle: `${formatNumber(laggingNodes.length)} behind`,
    severity: "warn",
    details: lagByOwner.length ? [lagText] : [],
    actions: [{ label: "Show who is behind", href: "#/lag" }],
  };
}

/**
 * Returns the agent's warnings, except those that are outdated or that describe a problem which the Overview already reports.
 * @param {ClusterFacts} facts
 * @returns {string[]}
 */
function relevantWarnings({ knowledge, presentNodes, liveNodes }) {
  // An agent contacts each node about once in as many rounds as there are nodes, so a warning about a node that has just come
  // back may predate its return.
  const recentReturnCutoff = knowledge.now - Math.max(CATCH_UP_GRACE_MS, 2 * liveNodes.length * knowledge.roundIntervalMs);
  const isOutdated = (/** @type {string} */ text) =>
    liveNodes.some((node) => text.startsWith(`${node.name} `) && (node.since ?? 0) > recentReturnCutoff);
  const isAnyNodeDown = presentNodes.some((node) => ["suspected", "unreachable"].includes(node.state));
  const isCoveredElsewhere = (/** @type {string} */ text) =>
    (isAnyNodeDown && / do(es)? not answer: check whether|^no other node answers/.test(text)) ||
    (presentNodes.length === 1 && knowledge.status?.seeds && text.startsWith("no seed has answered")) ||
    (knowledge.services ?? []).some(
      (instance) => instance.health === "failing" && text.startsWith(`${instance.service} ${instance.id} fails its check`),
    );
  return /** @type {string[]} */ (knowledge.status?.warnings ?? []).filter(
    (text) => !isOutdated(text) && !isCoveredElsewhere(text),
  );
}

/**
 * Converts each relevant warning from the agent into a problem for the Overview to show. The text after the warning's last colon
 * becomes the advice.
 * @param {ClusterFacts} facts
 * @returns {Finding[]}
 */
function findAgentWarnings(facts) {
  return relevantWarnings(facts).map((text) => {
    const [problem, fix] = text.split(/: (?=[^:]*$)/);
    // A node name at the start of the sentence must not be capitalised.
    const startsWithNodeName = facts.presentNodes.some((node) => problem.startsWith(`${node.name} `));
    return {
      text: startsWithNodeName ? `${problem}.` : toSentence(problem),
      severity: "warn",
      adviceRows: fix ? [["What to do", toSentence(fix)]] : [],
    };
  });
}

/**
 * Describes a cluster in which no problem was found.
 * @param {ClusterFacts} facts
 * @returns {Finding}
 */
function describeHealthyCluster(facts) {
  const { knowledge, liveNodes, services } = facts;
  const instances = services.flatMap((service) => service.instances);
  const inMaintenance = instances.filter((instance) => instance.health === "maintenance");
  const activeCount = instances.length - inMaintenance.length;
  const [singularVerb, pluralVerb] = instances.every((instance) => instance.checked)
    ? ["passes", "pass"]
    : ["is live", "are live"];
  const verb = activeCount === 1 ? singularVerb : pluralVerb;
  const formatAllOfCount = (/** @type {number} */ count, /** @type {string} */ noun) =>
    count === 1 ? `The only ${noun}` : count === 2 ? `Both ${noun}s` : `All ${formatNumber(count)} ${noun}s`;
  const subject = inMaintenance.length ? pluralise(activeCount, "instance") : formatAllOfCount(activeCount, "instance");
  const catchingUpNames = liveNodes.filter((node) => node.isCatchingUp).map((node) => shortName(node.name));
  const olderReleaseCount = liveNodes.filter((node) => knowledge.views?.nodes.get(node.name)?.state === "older").length;
  return {
    text: `${formatAllOfCount(liveNodes.length, "node")} ${liveNodes.length === 1 ? "is live" : agreeOrLivePhrase(facts)}.`,
    severity: "",
    secondHeadline: activeCount ? `${subject} ${verb}.` : undefined,
    details: [
      describeRecovery(knowledge),
      inMaintenance.length
        ? `In maintenance: ${formatList(inMaintenance.map((instance) => `${instance.service} on ${shortName(instance.node)}`))}.`
        : "",
      catchingUpNames.length ? `Catching up: ${formatList(catchingUpNames)}.` : "",
      olderReleaseCount
        ? `${pluralise(olderReleaseCount, "node runs", "nodes run")} a release that can't be asked what it has.`
        : "",
    ].filter(Boolean),
  };
}

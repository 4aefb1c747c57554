/**
 * Computes the verdict, which is the summary of the cluster's health on the Overview screen: a headline that names the worst
 * problem, followed by details. The verdict states only what the agent's observations prove.
 */

import { CATCH_UP_GRACE_MS, describeNodesInMaintenance, groupBy, isDraining } from "./cluster.js";
import { isDisconnected } from "./connection.js";
import { inSyncOrLivePhrase, collectFacts, describeContactAndFailedProbes } from "./facts.js";
import { findFailingInstances, findServicesDown } from "./failing-services.js";
import {
  formatDuration,
  formatInstance,
  formatList,
  formatNumber,
  formatTime,
  pluralise,
  shortName,
  toSentence,
} from "./format.js";
import { describeRecovery } from "./recovery.js";
import { describeSingleNode, findSilentSeeds, renderInlineCode } from "./single-node.js";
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
    knowledge.connection && isDisconnected(knowledge.connection)
      ? []
      : [
          ...otherFindings.flatMap((finding) => (finding === secondAlarm ? (finding.details ?? []) : [finding.text])),
          ...describeNodesInMaintenance(facts.presentNodes),
        ];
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
 * Reports that the page has lost its connection to the agent. That is an alarm only if the agent does not respond.
 * @param {ClusterFacts} facts
 * @returns {Finding | null}
 */
function findLostConnection({ knowledge: { connection, self, now, clockOffset = 0, reconnect, enterToken } }) {
  if (!connection || !isDisconnected(connection)) return null;
  const retrySeconds = connection.retryAt === null ? 0 : Math.ceil((connection.retryAt + clockOffset - now) / 1000);
  const lastHeardAt = connection.lastHeardAt === null ? null : connection.lastHeardAt + clockOffset;
  const agent = shortName(self) || "the agent";
  const age =
    lastHeardAt === null
      ? "This page has no data from the agent."
      : `This page was last updated at ${formatTime(lastHeardAt, now)}, ${formatDuration(now - lastHeardAt)} ago, and may be out of date.`;
  if (connection.needsToken)
    return {
      text: `This page needs an API token for ${agent}.`,
      tabTitle: "token needed",
      severity: "warn",
      details: [age],
      actions: [{ label: "Enter a token", onClick: enterToken }],
    };
  if (connection.isOpen)
    return {
      text: `${agent} has restarted, and has not found its cluster yet.`,
      tabTitle: "starting",
      severity: "warn",
      details: ["This page shows the cluster from before the restart, and may be out of date."],
      actions: [],
    };
  const retry = retrySeconds > 0 ? `Retrying in ${retrySeconds} s.` : "Retrying.";
  const actions = [{ label: "Retry now", onClick: reconnect }];
  if (connection.refusal) {
    const reason = [connection.refusal.message, connection.refusal.fix].filter(Boolean).map(toSentence).join(" ");
    return {
      text: `This page was refused by ${agent}.`,
      tabTitle: "refused",
      severity: "warn",
      details: [`${reason} ${age}`, retry],
      actions,
    };
  }
  return {
    text: `No response from ${agent}.`,
    tabTitle: "no response",
    severity: "alarm",
    keepsSecondHeadline: true,
    details: [age, retry, "If the agent has stopped, start it again. The page will reconnect automatically."],
    actions,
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
            `${formatList(names, 4)} stopped replying.`,
            areHalfOrMoreSuspected
              ? "Because at least half of the nodes are suspected, the fault may be in this agent's own machine or network."
              : "",
          ],
    actions: [
      {
        label: suspectedNodes.length === 1 ? `Open ${names[0]}` : "Show suspected nodes",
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
  if (!unansweredNodes.length || relevantWarnings(facts).some((text) => text.includes("not respond to this node"))) return null;
  const [firstNode] = unansweredNodes;
  const names = unansweredNodes.map((node) => shortName(node.name));
  return {
    text:
      unansweredNodes.length === 1
        ? `${formatNumber(firstNode.answers)} replies in a row from ${names[0]} did not arrive.`
        : `Recent replies from ${formatNumber(unansweredNodes.length)} nodes did not arrive.`,
    tabTitle: "replies missing",
    severity: "warn",
    secondHeadline: `Other nodes can reach ${unansweredNodes.length === 1 ? names[0] : "them"}.`,
    adviceRows: [["If this continues", `UDP traffic between ${formatList(names)} and ${shortName(self)} is blocked.`]],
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
    `${pluralise(worstCount, "write")} from ${shortName(worstOwner)}`,
    ...otherOwners.map(([owner, count]) => `${formatNumber(count)} from ${shortName(owner)}`),
  ];
  const lagText = `${shortName(firstNode.name)} has not yet received ${formatList(lagPhrases)}.`;
  return {
    text,
    tabTitle: `${formatNumber(laggingNodes.length)} behind`,
    severity: "warn",
    details: lagByOwner.length ? [lagText] : [],
    actions: [{ label: "Show replication lag", href: "#/lag" }],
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
    (isAnyNodeDown && / (is|are) not responding: check that|^no other node is responding/.test(text)) ||
    (presentNodes.length === 1 && knowledge.status?.seeds && text.startsWith("no seed has answered")) ||
    (knowledge.services ?? []).some(
      (instance) =>
        instance.health === "failing" &&
        text.startsWith(`service ${instance.serviceLabel ?? instance.service} (ID ${instance.id}) is failing`),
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
      adviceRows: fix ? [["What to do", renderInlineCode(toSentence(fix))]] : [],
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
    ? ["is passing", "are passing"]
    : ["is live", "are live"];
  const verb = activeCount === 1 ? singularVerb : pluralVerb;
  const formatAllOfCount = (/** @type {number} */ count, /** @type {string} */ noun) =>
    count === 1 ? `The only ${noun}` : count === 2 ? `Both ${noun}s` : `All ${formatNumber(count)} ${noun}s`;
  const subject = inMaintenance.length ? pluralise(activeCount, "instance") : formatAllOfCount(activeCount, "instance");
  const catchingUpNames = liveNodes.filter((node) => node.isCatchingUp).map((node) => shortName(node.name));
  return {
    text: `${formatAllOfCount(liveNodes.length, "node")} ${liveNodes.length === 1 ? "is live" : inSyncOrLivePhrase(facts)}.`,
    severity: "",
    secondHeadline: activeCount ? `${subject} ${verb}.` : undefined,
    details: [
      describeRecovery(knowledge),
      ...groupBy(inMaintenance, (instance) => (isDraining(instance) ? "Draining" : "In maintenance")).map(
        ([label, group]) => `${label}: ${formatList(group.map((instance) => formatInstance(instance.service, instance.node)))}.`,
      ),
      catchingUpNames.length ? `Still catching up on missed writes: ${formatList(catchingUpNames)}.` : "",
    ].filter(Boolean),
  };
}

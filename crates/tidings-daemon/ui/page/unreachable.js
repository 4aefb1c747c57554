/**
 * Produces the Overview's alarm about unreachable nodes. Unless the crash watch saw a process end, a crash, a power cut and a
 * network partition look the same from one agent, so the alarm explains how to tell them apart.
 */

import { compareByName, groupByZone } from "./cluster.js";
import { h } from "./dom.js";
import { inSyncOrLivePhrase, describeContactAndFailedProbes } from "./facts.js";
import { formatList, formatNumber, formatTime, pluralise, shortName } from "./format.js";
import { memberPageUrl } from "./routes.js";
import { SAME_EVENT_WINDOW_MS } from "./timeline.js";

/** @import { ClusterNode } from "./cluster.js" */
/** @import { Content } from "./dom.js" */
/** @import { ClusterFacts } from "./facts.js" */
/** @import { Finding } from "./verdict.js" */

/** The alarm about unreachable nodes names at most this many of them. */
const MAX_LISTED_NODES = 4;
/** The alarm about unreachable nodes links to the web pages of at most this many nodes. */
const MAX_PAGE_LINKS = 3;
/** This command shows whether the agent on a host is running. */
const STATUS_COMMAND = "systemctl status tidings";

/**
 * Returns an alarm if any node is unreachable.
 * @param {ClusterFacts} facts
 * @returns {Finding | null}
 */
export function findUnreachableNodes(facts) {
  const { knowledge, presentNodes, unreachableNodes, liveNodes } = facts;
  if (!unreachableNodes.length) return null;
  const zones = groupByZone(presentNodes);
  const unreachableZones = zones.filter(
    (zone) => zone.name && zone.nodes.length > 1 && zone.nodes.every((node) => node.state === "unreachable"),
  );
  const isZoneOutage = unreachableZones.length > 0 && zones.length > unreachableZones.length;
  // If at least half of the nodes are unreachable, this side may be the one that is cut off.
  const areHalfOrMoreUnreachable = unreachableNodes.length >= liveNodes.length;
  const [firstNode] = unreachableNodes;
  const groups = groupByFailureTime(unreachableNodes);
  let text = `${formatNumber(unreachableNodes.length)} of ${formatNumber(presentNodes.length)} nodes are unreachable.`;
  if (isZoneOutage) {
    const zoneNames = formatList(unreachableZones.map((zone) => zone.name));
    text = unreachableZones.length === 1 ? `All nodes in ${zoneNames} are unreachable.` : `Zones ${zoneNames} are unreachable.`;
  } else if (unreachableNodes.length === 1) {
    text = `${shortName(firstNode.name)} is unreachable.`;
  }
  const answeringCount = liveNodes.filter((node) => node.state === "live").length;
  const stillLiveSentence = `${formatNumber(answeringCount)} of ${pluralise(presentNodes.length, "node")} ${answeringCount === 1 ? "is" : "are"} still live.`;
  let othersText = "";
  if (answeringCount < liveNodes.length) othersText = stillLiveSentence;
  else if (liveNodes.length > 1) othersText = `The other ${formatNumber(liveNodes.length)} ${inSyncOrLivePhrase(facts)}.`;
  const secondHeadline =
    areHalfOrMoreUnreachable && presentNodes.length > 2 ? stillLiveSentence : unreachableNodes.length === 1 && othersText;
  const crashedNodes = findCrashedNodes(facts);
  const haveAllCrashed = crashedNodes.length === unreachableNodes.length;
  const otherCauseAdviceRows = areHalfOrMoreUnreachable ? partitionAdviceRows : failureCauseAdviceRows;
  const minorityHint =
    areHalfOrMoreUnreachable && !haveAllCrashed
      ? `Because ${unreachableNodes.length > liveNodes.length ? "most" : "half"} of the nodes are unreachable, this agent may be on the isolated side of a network partition.`
      : "";
  const zoneName = isZoneOutage && unreachableZones.length === 1 ? unreachableZones[0].name : "";
  return {
    text,
    tabTitle: `${formatNumber(unreachableNodes.length)} unreachable`,
    severity: "alarm",
    keepsSecondHeadline: areHalfOrMoreUnreachable,
    secondHeadline: secondHeadline || undefined,
    details: [
      describeFailureTimes(facts, groups, isZoneOutage),
      isZoneOutage
        ? describeFailuresInOtherZones(
            unreachableNodes,
            unreachableZones.flatMap((zone) => zone.nodes),
          )
        : describeWorstZone(unreachableNodes),
      unreachableNodes.length === 1 ? describeContactAndFailedProbes(knowledge, firstNode.name) : "",
      secondHeadline === othersText ? "" : othersText,
      minorityHint,
      describeServiceImpact(facts),
    ]
      .flat()
      .filter(Boolean),
    adviceRows: [
      ...stillSeenLiveAdviceRows(facts),
      ...crashAdviceRows(crashedNodes),
      ...(haveAllCrashed ? [] : otherCauseAdviceRows(facts, zoneName)),
    ],
    note:
      areHalfOrMoreUnreachable || zoneName || crashedNodes.length
        ? null
        : "This agent cannot tell these causes apart, because in each case the replies just stop.",
    actions: alarmActions(facts),
    problemSince: groups[0].from,
  };
}

/**
 * Returns the alarm's actions, which open the unreachable nodes and copy their addresses.
 * @param {ClusterFacts} facts
 */
function alarmActions({ knowledge, unreachableNodes }) {
  const [firstNode] = unreachableNodes;
  return [
    unreachableNodes.length === 1
      ? { label: `Open ${shortName(firstNode.name, 16)}`, href: `#/nodes/${encodeURIComponent(firstNode.name)}` }
      : { label: `Show the ${formatNumber(unreachableNodes.length)} nodes`, href: "#/nodes?state=unreachable" },
    {
      label: unreachableNodes.length === 1 ? "Copy address" : "Copy addresses",
      copyText: unreachableNodes.map((node) => knowledge.members.get(node.name)?.address ?? node.name).join("\n"),
    },
  ];
}

/**
 * Returns the unreachable nodes whose latest state change on the timeline is a verdict of the crash watch.
 * @param {ClusterFacts} facts
 */
function findCrashedNodes({ knowledge, unreachableNodes }) {
  const nodeChanges = (knowledge.timeline?.changes ?? []).filter((change) => change.state);
  const latestChangeByNode = new Map(nodeChanges.map((change) => [change.node, change]));
  return unreachableNodes.filter((node) => latestChangeByNode.get(node.name)?.crash);
}

/**
 * Returns an advice row about the nodes whose gossip port the crash watch found closed, if there are any.
 * @param {ClusterNode[]} crashedNodes
 * @returns {[string, Content][]}
 */
function crashAdviceRows(crashedNodes) {
  if (!crashedNodes.length) return [];
  const names = crashedNodes.map((node) => shortName(node.name));
  const conclusion = names.length === 1 ? "the process appears" : "the processes appear";
  const evidence = `${formatList(names, MAX_LISTED_NODES)} refused both UDP and TCP, so ${conclusion} to have ended.`;
  return [["Gossip port closed", [evidence, h("br", null), "On the host, run ", h("code", null, STATUS_COMMAND)]]];
}

/**
 * Groups nodes that became unreachable at about the same time, with the latest group first. Nodes whose failure time is unknown
 * form one group. That happens if they failed before the page was opened and the agent keeps no timestamps.
 * @param {ClusterNode[]} unreachableNodes
 */
function groupByFailureTime(unreachableNodes) {
  /** @type {{nodes: ClusterNode[], from: number | null, to: number | null}[]} */
  const groups = [];
  for (const node of [...unreachableNodes].sort((a, b) => (b.since ?? 0) - (a.since ?? 0))) {
    const lastGroup = groups[groups.length - 1];
    const failedAt = node.since;
    const belongsToLastGroup =
      lastGroup &&
      (lastGroup.from === failedAt ||
        (lastGroup.from !== null && failedAt !== null && lastGroup.from - failedAt < SAME_EVENT_WINDOW_MS));
    if (belongsToLastGroup) Object.assign(lastGroup, { from: failedAt, nodes: [...lastGroup.nodes, node] });
    else groups.push({ nodes: [node], from: failedAt, to: failedAt });
  }
  return groups;
}

/**
 * Returns sentences that say which nodes are unreachable and since when. They cover the two most recent groups of nodes that
 * failed together.
 * @param {ClusterFacts} facts
 * @param {ReturnType<typeof groupByFailureTime>} groups
 * @param {boolean} isZoneOutage
 * @returns {Content[]}
 */
function describeFailureTimes({ knowledge, presentNodes, unreachableNodes }, groups, isZoneOutage) {
  return groups.slice(0, 2).map(({ nodes, from, to }, i) => {
    const time = from === null ? "before this page was opened" : `at ${formatTime(from, knowledge.now)}`;
    if (unreachableNodes.length === 1) return `${shortName(nodes[0].name)} became unreachable ${time}.`;
    const spreadText =
      nodes.length > 1 && from !== null && to !== null
        ? `, within ${Math.max(1, Math.ceil((to - from) / 1000))} s of each other`
        : "";
    const names = nodes.sort(compareByName).map((node) => shortName(node.name));
    if (!isZoneOutage && names.length === unreachableNodes.length && names.length > MAX_LISTED_NODES)
      return `These nodes became unreachable ${time}${spreadText}.`;
    const subject =
      isZoneOutage || names.length > MAX_LISTED_NODES
        ? `${formatNumber(names.length)} of ${pluralise(presentNodes.length, "node")}`
        : h("strong", null, formatList(names, MAX_LISTED_NODES));
    const olderFailuresText = i === 1 && groups.length > 2 ? " Other nodes have been unreachable for longer." : "";
    return [subject, ` became unreachable ${time}${spreadText}.${olderFailuresText}`];
  });
}

/**
 * When whole zones are unreachable, returns a sentence that names the unreachable nodes in the other zones.
 * @param {ClusterNode[]} unreachableNodes
 * @param {ClusterNode[]} nodesInUnreachableZones
 */
function describeFailuresInOtherZones(unreachableNodes, nodesInUnreachableZones) {
  const otherNames = unreachableNodes
    .filter((node) => !nodesInUnreachableZones.includes(node))
    .map((node) => shortName(node.name));
  return otherNames.length
    ? `${formatList(otherNames, MAX_LISTED_NODES)} ${otherNames.length === 1 ? "is" : "are"} also unreachable.`
    : "";
}

/**
 * Returns a sentence that names the zone with the majority of the unreachable nodes, if there are too many nodes to list.
 * @param {ClusterNode[]} unreachableNodes
 */
function describeWorstZone(unreachableNodes) {
  const [worstZone] = groupByZone(unreachableNodes).sort((a, b) => b.nodes.length - a.nodes.length);
  return worstZone.name && unreachableNodes.length > MAX_LISTED_NODES && worstZone.nodes.length * 2 > unreachableNodes.length
    ? `${formatNumber(worstZone.nodes.length)} of the unreachable nodes are in ${worstZone.name}.`
    : "";
}

/**
 * Returns a reassuring sentence if services are affected but each still has a live instance.
 * @param {ClusterFacts} facts
 */
function describeServiceImpact({ unreachableNodes, services }) {
  const names = new Set(unreachableNodes.map((node) => node.name));
  const affectedServices = services.filter((service) => service.instances.some((instance) => names.has(instance.node)));
  return affectedServices.length && services.every((service) => service.liveCount)
    ? "Each service still has a live instance."
    : "";
}

/**
 * If exactly one node is unreachable, returns an advice row that names the peers that still see it as live. Such peers show that
 * the node's agent is still running.
 * @param {ClusterFacts} facts
 * @returns {[string, Content][]}
 */
function stillSeenLiveAdviceRows({ knowledge, unreachableNodes }) {
  if (unreachableNodes.length > 1) return [];
  const [{ name, since: failedAt }] = unreachableNodes;
  const viewsSeeingNodeLive = [...(knowledge.views?.nodes.values() ?? [])].filter(
    (view) => view.state === "answered" && !(name in (view.not_live ?? {})),
  );
  // The verdict takes a moment to reach all nodes.
  if (!viewsSeeingNodeLive.length || failedAt === null || knowledge.now - failedAt < 3 * SAME_EVENT_WINDOW_MS) return [];
  const names = viewsSeeingNodeLive.map((view) => shortName(view.name));
  return [
    [
      `Seen as live by ${formatList(names, 2)}`,
      `If this continues, ${shortName(name)} is running, but UDP traffic between ${shortName(name)} and ${shortName(knowledge.self)} is blocked.`,
    ],
  ];
}

/**
 * Returns "UDP port" followed by the gossip port, if all unreachable nodes use the same port.
 * @param {ClusterFacts} facts
 */
function gossipPortText({ knowledge, unreachableNodes }) {
  const ports = new Set(unreachableNodes.map((node) => knowledge.members.get(node.name)?.address?.split(":").pop()));
  return ports.size === 1 && !ports.has(undefined) ? `UDP port ${[...ports][0]}` : "UDP traffic";
}

/**
 * Returns rows that explain how to tell a stopped agent from a host or network failure.
 * @param {ClusterFacts} facts
 * @param {string} zoneName
 * @returns {[string, Content][]}
 */
function failureCauseAdviceRows(facts, zoneName) {
  const portText = gossipPortText(facts);
  const statusHint = [h("br", null), "On the host, run ", h("code", null, STATUS_COMMAND)];
  if (zoneName) {
    return [
      [`If hosts in ${zoneName} respond`, `their agents are not running, or ${portText} to the zone is blocked.`],
      ["If no host responds", "the zone or its network link is down. Check the power and the switches first."],
    ];
  }
  if (facts.unreachableNodes.length === 1) {
    return [
      ["If the host responds", [`the agent is not running, or ${portText} is blocked.`, statusHint]],
      ["If it does not respond", "the host is down or paused, or its network link is broken."],
    ];
  }
  return [
    ["If the hosts respond", [`the agents are not running, or ${portText} is blocked.`, statusHint]],
    ["If they do not respond", "the hosts or their network links are down. Check the power and the switches first."],
  ];
}

/**
 * Returns rows that explain how to find out which side of a partition is cut off.
 * @param {ClusterFacts} facts
 * @param {string} zoneName
 * @returns {[string, Content][]}
 */
function partitionAdviceRows({ knowledge, presentNodes, unreachableNodes, liveNodes }, zoneName) {
  const pageLinks = unreachableNodes.flatMap((node) => {
    const href = memberPageUrl(knowledge.members.get(node.name));
    return href ? [h("a", { href }, shortName(node.name))] : [];
  });
  const links = pageLinks.slice(0, MAX_PAGE_LINKS).flatMap((link, i) => (i ? [", ", link] : [link]));
  const reachableZones = groupByZone(presentNodes).filter(
    (zone) => zone.name && zone.nodes.every((node) => node.state !== "unreachable"),
  );
  const localSideName =
    zoneName && reachableZones.length === 1
      ? reachableZones[0].name
      : liveNodes.length === 1
        ? shortName(knowledge.self)
        : "this side";
  return [
    [
      "To find out",
      links.length
        ? ["open the page of an unreachable node: ", links]
        : ["log in to an unreachable node and run ", h("code", null, "tidings members")],
    ],
    [
      `If that node sees ${localSideName} as unreachable`,
      "the network is partitioned, or UDP is blocked. Do not remove any nodes: both sides keep accepting writes, and merge when the network recovers.",
    ],
    [
      "If no node responds",
      `${zoneName || (unreachableNodes.length === 1 ? "the host" : "the hosts")} may be down, or unreachable from your machine as well.`,
    ],
  ];
}

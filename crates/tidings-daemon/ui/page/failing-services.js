/** Produces the Overview's warnings and alarms about services whose instances are failing or not live. */

import { h } from "./dom.js";
import { inSyncOrLivePhrase } from "./facts.js";
import {
  formatAgo,
  formatDuration,
  formatInstance,
  formatList,
  formatNumber,
  formatTime,
  pluralise,
  quoteName,
  shortName,
  toSentence,
} from "./format.js";

/** @import { Content } from "./dom.js" */
/** @import { Instance } from "./endpoints.js" */
/** @import { ClusterFacts } from "./facts.js" */
/** @import { Finding } from "./verdict.js" */

/** A warning or an alarm about services names at most this many instances. */
const MAX_LISTED_INSTANCES = 4;

/**
 * Returns the definition of a button that opens a service's screen.
 * @param {string} name
 */
const openServiceAction = (name) => ({
  label: `Open service ${quoteName(name)}`,
  href: `#/services/${encodeURIComponent(name)}`,
});

/**
 * Returns the failing instances on live nodes, for services that still have a live instance.
 * @param {ClusterFacts} facts
 */
function failingInstancesOnLiveNodes({ liveNodes, services }) {
  const liveNames = new Set(liveNodes.map((node) => node.name));
  return services
    .filter((service) => service.severity === "warn")
    .flatMap((service) => service.instances.filter((instance) => instance.health === "failing" && liveNames.has(instance.node)));
}

/**
 * Returns an alarm if any service has no live instance.
 * @param {ClusterFacts} facts
 * @returns {Finding | null}
 */
export function findServicesDown(facts) {
  const downServices = facts.services.filter((service) => service.severity === "alarm");
  if (!downServices.length) return null;
  const [firstService] = downServices;
  const downNames = downServices.map((service) => quoteName(service.name));
  const text =
    downServices.length === 1
      ? `Service ${quoteName(firstService.name)} has no live instance.`
      : `${formatNumber(downServices.length)} services have no live instance.`;
  return {
    text,
    tabTitle: `${pluralise(downServices.length, "service")} down`,
    severity: "alarm",
    details:
      downServices.length === 1
        ? [describeLocation(facts, firstService)]
        : [`The affected services are ${formatList(downNames, MAX_LISTED_INSTANCES)}.`],
    adviceRows: downServices.length === 1 ? notLiveReasonRows(firstService.instances) : [],
    actions: [
      downServices.length === 1 ? openServiceAction(firstService.name) : { label: "Show the services", href: "#/services" },
    ],
  };
}

/**
 * Returns a sentence that says in which zone or on which nodes a service's instances run.
 * @param {ClusterFacts} facts
 * @param {import("./cluster.js").Service} service
 */
function describeLocation({ unreachableNodes }, { name, instances }) {
  if (!instances.length) return `Every node that ran ${quoteName(name)} has departed.`;
  const zones = new Set(instances.map((instance) => instance.zone));
  const [zone] = zones;
  const subject =
    instances.length === 1
      ? `The only instance of ${quoteName(name)} is`
      : `${instances.length === 2 ? "Both" : `All ${formatNumber(instances.length)}`} instances of ${quoteName(name)} are`;
  if (instances.length > 1 && zones.size === 1 && zone) return `${subject} in ${zone}.`;
  const areAllUnreachable = instances.every((instance) => unreachableNodes.some((node) => node.name === instance.node));
  return `${subject} on ${formatList([...new Set(instances.map((instance) => shortName(instance.node)))], MAX_LISTED_INSTANCES)}${areAllUnreachable ? ", which this agent cannot reach" : ""}.`;
}

/**
 * Returns one row for each instance that is not live, with the reason.
 * @param {Instance[]} instances
 * @returns {[string, Content][]}
 */
function notLiveReasonRows(instances) {
  return instances
    .filter((instance) => !instance.live)
    .slice(0, MAX_LISTED_INSTANCES)
    .map((instance) => [shortName(instance.node), toSentence(instance.reason ?? instance.health)]);
}

/**
 * Returns a warning if instances on live nodes are failing their checks.
 * @param {ClusterFacts} facts
 * @returns {Finding | null}
 */
export function findFailingInstances(facts) {
  const failingInstances = failingInstancesOnLiveNodes(facts);
  if (!failingInstances.length) return null;
  const [firstInstance] = failingInstances;
  const serviceNames = [...new Set(failingInstances.map((instance) => instance.service))];
  if (failingInstances.length > 1) {
    const instanceCount = facts.services.find((service) => service.name === firstInstance.service)?.instances.length ?? 0;
    const text =
      serviceNames.length === 1
        ? `${formatNumber(failingInstances.length)} of ${formatNumber(instanceCount)} instances of ${quoteName(firstInstance.service)} are failing.`
        : `${formatNumber(failingInstances.length)} instances are failing.`;
    const rows = failingInstances
      .slice(0, MAX_LISTED_INSTANCES)
      .map(
        (instance) =>
          /** @type {[string, Content]} */ ([
            formatInstance(instance.service, instance.node),
            toSentence(instance.reason ?? "its health check is failing"),
          ]),
      );
    return {
      text,
      tabTitle: `${formatNumber(failingInstances.length)} failing`,
      severity: "warn",
      details:
        failingInstances.length > MAX_LISTED_INSTANCES
          ? [`The first ${MAX_LISTED_INSTANCES} failing instances are listed below.`]
          : [],
      adviceRows: rows,
      actions: [
        serviceNames.length === 1 ? openServiceAction(serviceNames[0]) : { label: "Show the services", href: "#/services" },
      ],
    };
  }
  const liveCount = facts.services.find((service) => service.name === firstInstance.service)?.liveCount ?? 0;
  const failingSince = Date.parse(firstInstance.since ?? "") || null;
  return {
    text: `Service ${formatInstance(firstInstance.service, firstInstance.node)} is failing.`,
    tabTitle: "1 failing",
    severity: "warn",
    secondHeadline: `${pluralise(liveCount, "instance is", "instances are")} still live.`,
    details: [
      failingSince ? `The instance has been failing since ${formatTime(failingSince, facts.knowledge.now)}.` : "",
      describeRestOfCluster(facts),
    ].filter(Boolean),
    adviceRows: healthCheckAdviceRows(facts, firstInstance),
    actions: [openServiceAction(firstInstance.service)],
    problemSince: failingSince,
  };
}

/**
 * Returns a sentence saying that everything else is healthy, or an empty string if that cannot be claimed.
 * @param {ClusterFacts} facts
 */
function describeRestOfCluster(facts) {
  const { liveNodes, unreachableNodes, services } = facts;
  const liveInstanceCount = services.flatMap((service) => service.instances).filter((instance) => instance.live).length;
  const isAnySuspected = liveNodes.some((node) => node.state === "suspected");
  return unreachableNodes.length || isAnySuspected || liveNodes.length < 2
    ? ""
    : `All ${formatNumber(liveNodes.length)} nodes ${inSyncOrLivePhrase(facts)}, and ${pluralise(liveInstanceCount, "other instance is", "other instances are")} live.`;
}

/**
 * Returns the advice rows that show a failing instance's health check, the check's last output, and a suggested fix.
 * @param {ClusterFacts} facts
 * @param {Instance} instance
 * @returns {[string, Content][]}
 */
function healthCheckAdviceRows({ knowledge }, instance) {
  const { service, node, id } = instance;
  const check = knowledge.checks?.find(
    (instance) => instance.service === service && instance.node === node && instance.id === id,
  )?.check;
  const advice = /** @type {[string, Content]} */ ([
    "What to do",
    `Check the log of ${formatInstance(service, node)}. Lookups of live instances already skip the failing instance.`,
  ]);
  if (check?.state !== "answered" || check.output === undefined)
    return [["Reason", toSentence(instance.reason ?? "its health check is failing")], advice];
  const [firstLine, ...moreLines] = check.output.split("\n").filter((line) => line.trim());
  const intervalText = check.every_ms ? ` every ${formatDuration(check.every_ms)}` : "";
  const ageText = check.at ? `, ${formatAgo(knowledge.now - Date.parse(check.at))}` : "";
  return [
    ...(check.what ? [/** @type {[string, Content]} */ (["Health check", `${check.what}${intervalText}`])] : []),
    [
      `Last result${ageText}`,
      [firstLine, moreLines.length ? [h("br", null), h("code", null, moreLines.slice(0, 3).join("\n"))] : null],
    ],
    advice,
  ];
}

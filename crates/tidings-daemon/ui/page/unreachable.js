/** What is known of unreachable nodes. A crash, a power cut and a cut network look the same from one agent: it says how to tell them apart. */

import { pageOf } from "./routes.js";
import { byName, zones } from "./cluster.js";
import { h } from "./dom.js";
import { agreement, probes } from "./facts.js";
import { TOGETHER } from "./timeline.js";
import { brief, clock, count, figure, list } from "./format.js";

/**
 * @typedef {import("./facts.js").Facts} Facts
 * @typedef {import("./verdict.js").Finding} Finding
 * @typedef {import("./cluster.js").Node} Node
 * @typedef {import("./dom.js").Part} Part
 */

/** How many nodes are named, and how many links to their pages there are. */
const [NAMED, LINKS] = [4, 3];
/** The command that says how the agent of a host is. */
const COMMAND = "systemctl status tidings";

/** @param {Facts} facts @returns {Finding | null} */
export function unreachable(facts) {
  const { known, all, lost, live } = facts;
  if (!lost.length) return null;
  const parts = zones(all);
  const gone = parts.filter(
    (zone) => zone.name && zone.nodes.length > 1 && zone.nodes.every((node) => node.state === "unreachable"),
  );
  const isZone = gone.length > 0 && parts.length > gone.length;
  // With as many nodes there as here, nobody knows which side is cut off.
  const isMost = lost.length >= live.length;
  const [[first], groups] = [lost, together(lost)];
  const text = isZone
    ? `All of ${list(gone.map((zone) => zone.name))} ${gone.length === 1 ? "is" : "are"} unreachable.`
    : lost.length === 1
      ? `${brief(first.name)} is unreachable.`
      : `${figure(lost.length)} of ${figure(all.length)} nodes are unreachable.`;
  const answering = live.filter((node) => node.state === "live").length;
  const stillLive = `${figure(answering)} of ${count(all.length, "node")} ${answering === 1 ? "is" : "are"} still live.`;
  const rest =
    answering < live.length ? stillLive : live.length > 1 ? `The other ${figure(live.length)} ${agreement(facts)}.` : "";
  const also = isMost && all.length > 2 ? stillLive : lost.length === 1 && rest;
  const most = isMost
    ? `That is ${lost.length > live.length ? "more than half" : "half of the nodes"}: perhaps it is this side that is cut off.`
    : "";
  const zone = isZone && gone.length === 1 ? gone[0].name : "";
  return {
    text,
    short: `${figure(lost.length)} unreachable`,
    level: "alarm",
    isWhole: isMost,
    also: also || undefined,
    say: [
      since(facts, groups, isZone),
      isZone
        ? besides(
            lost,
            gone.flatMap((zone) => zone.nodes),
          )
        : mostly(lost),
      lost.length === 1 ? probes(known, first.name) : "",
      also === rest ? "" : rest,
      most,
      serving(facts),
    ]
      .flat()
      .filter(Boolean),
    rows: [...seenBy(facts), ...(isMost ? sides(facts, zone) : causes(facts, zone))],
    note: isMost || zone ? null : "From here, these look the same.",
    actions: [
      lost.length === 1
        ? { label: `Open ${brief(first.name, 16)}`, to: `#/nodes/${encodeURIComponent(first.name)}` }
        : { label: `Show the ${figure(lost.length)} nodes`, to: "#/nodes?state=unreachable" },
      {
        label: lost.length === 1 ? "Copy its address" : "Copy addresses",
        copy: lost.map((node) => known.members.get(node.name)?.address ?? node.name).join("\n"),
      },
    ],
    began: groups[0].from,
  };
}

/**
 * Nodes that became unreachable together, the latest first. Of an agent that keeps no times, those from before the page was opened have none.
 * @param {Node[]} lost
 */
function together(lost) {
  /** @type {{nodes: Node[], from: number | null, to: number | null}[]} */
  const groups = [];
  for (const node of [...lost].sort((a, b) => (b.since ?? 0) - (a.since ?? 0))) {
    const [last, at] = [groups[groups.length - 1], node.since];
    const isOne = last && (last.from === at || (last.from !== null && at !== null && last.from - at < TOGETHER));
    if (isOne) Object.assign(last, { from: at, nodes: [...last.nodes, node] });
    else groups.push({ nodes: [node], from: at, to: at });
  }
  return groups;
}

/**
 * Since when which nodes are unreachable.
 * @param {Facts} facts
 * @param {ReturnType<typeof together>} groups
 * @param {boolean} isZone
 * @returns {Part[]}
 */
function since({ known, all, lost }, groups, isZone) {
  return groups.slice(0, 2).map(({ nodes, from, to }, i) => {
    const time = from === null ? "before this page was opened" : clock(from, known.now);
    if (lost.length === 1) return `Since ${time}.`;
    const within =
      nodes.length > 1 && from !== null && to !== null
        ? `, within ${Math.max(1, Math.ceil((to - from) / 1000))} s of each other`
        : "";
    const names = nodes.sort(byName).map((node) => brief(node.name));
    if (!isZone && names.length === lost.length && names.length > NAMED) return `Since ${time}${within}.`;
    const who =
      isZone || names.length > NAMED
        ? `${figure(names.length)} of ${count(all.length, "node")}`
        : h("strong", null, list(names, NAMED));
    const more = i === 1 && groups.length > 2 ? " Others are unreachable for longer." : "";
    return [who, ` since ${time}${within}.${more}`];
  });
}

/** The lost nodes that are not in a lost zone. @param {Node[]} lost @param {Node[]} zoned */
function besides(lost, zoned) {
  const others = lost.filter((node) => !zoned.includes(node)).map((node) => brief(node.name));
  return others.length ? `${list(others, NAMED)} ${others.length === 1 ? "is" : "are"} unreachable, too.` : "";
}

/** The zone of most of many nodes. @param {Node[]} lost */
function mostly(lost) {
  const [most] = zones(lost).sort((a, b) => b.nodes.length - a.nodes.length);
  return most.name && lost.length > NAMED && most.nodes.length * 2 > lost.length
    ? `${figure(most.nodes.length)} of them are in ${most.name}.`
    : "";
}

/** Whether the services go on. @param {Facts} facts */
function serving({ lost, services }) {
  const names = new Set(lost.map((node) => node.name));
  const hit = services.filter((group) => group.instances.some((one) => names.has(one.node)));
  return hit.length && services.every((group) => group.live) ? "Each service still has a live instance." : "";
}

/**
 * Who still sees the node as live: then its agent runs.
 * @param {Facts} facts
 * @returns {[string, Part][]}
 */
function seenBy({ known, lost }) {
  if (lost.length > 1) return [];
  const [{ name, since: at }] = lost;
  const others = [...(known.views?.nodes.values() ?? [])].filter(
    (view) => view.state === "answered" && !(name in (view.not_live ?? {})),
  );
  // It takes a moment until all see it.
  if (!others.length || at === null || known.now - at < 3 * TOGETHER) return [];
  return [
    [
      `Live for ${list(
        others.map((view) => brief(view.name)),
        2,
      )}`,
      `If that lasts, ${brief(name)} runs, and UDP between it and ${brief(known.self)} does not get through.`,
    ],
  ];
}

/** The port of gossip, where all have the same. @param {Facts} facts */
function port({ known, lost }) {
  const ports = new Set(lost.map((node) => known.members.get(node.name)?.address?.split(":").pop()));
  return ports.size === 1 && !ports.has(undefined) ? `UDP ${[...ports][0]}` : "UDP";
}

/**
 * How to tell the causes apart.
 * @param {Facts} facts
 * @param {string} zone
 * @returns {[string, Part][]}
 */
function causes(facts, zone) {
  const udp = port(facts);
  const there = [h("br", null), "There: ", h("code", null, COMMAND)];
  if (zone) {
    return [
      [`If hosts of ${zone} answer`, `their agents don't run, or ${udp} to the zone is blocked.`],
      ["If none does", "the zone is down, or the network to it is: look at power and switches first."],
    ];
  }
  if (facts.lost.length === 1) {
    return [
      ["If its host answers", [`the agent does not run, or ${udp} is blocked.`, there]],
      ["If it does not", "the host is down or paused, or the network to it is cut."],
    ];
  }
  return [
    ["If their hosts answer", [`the agents don't run, or ${udp} is blocked.`, there]],
    ["If they do not", "the hosts are down, or the network to them is. Look at power and at the switch first."],
  ];
}

/**
 * How to find out which side is cut off.
 * @param {Facts} facts
 * @param {string} zone
 * @returns {[string, Part][]}
 */
function sides({ known, all, lost, live }, zone) {
  const pages = lost.flatMap((node) => {
    const href = pageOf(known.members.get(node.name));
    return href ? [h("a", { href }, brief(node.name))] : [];
  });
  const links = pages.slice(0, LINKS).flatMap((link, i) => (i ? [", ", link] : [link]));
  const here = zones(all).filter((one) => one.name && one.nodes.every((node) => node.state !== "unreachable"));
  const own = zone && here.length === 1 ? here[0].name : live.length === 1 ? brief(known.self) : "this side";
  return [
    [
      "To find out",
      links.length
        ? ["open the page of a node over there: ", links]
        : ["ask an agent over there: ", h("code", null, "tidings members")],
    ],
    [
      `If it shows ${own} as lost`,
      "the network between the two sides is cut, or UDP is blocked. Both take writes, and merge later. Remove no node.",
    ],
    ["If none answers", `${zone || (lost.length === 1 ? "the host" : "the hosts")} may be down, or cut off from you, too.`],
  ];
}

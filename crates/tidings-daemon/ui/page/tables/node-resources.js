/** What a node has: its services, with what is left of each elsewhere, and its keys. */

import { address } from "../routes.js";
import { services } from "../cluster.js";
import { h } from "../dom.js";
import { left, lives, look, writtenAt } from "../key-metadata.js";
import { plate, sign, toService } from "../components.js";
import { brief, clip, count, figure, span } from "../format.js";
import { byText } from "./columns.js";
import { HEALTH, healthOf } from "./service-columns.js";
import { isNarrow, table } from "./table.js";
import { timesOf, when } from "./timestamps.js";

/**
 * @typedef {import("../main.js").App} App
 * @typedef {import("../cluster.js").Node} Node
 */

/** How many keys and services are shown. */
const MOST = 8;

/** @param {string} title @param {boolean} [isNumber] */
const head = (title, isNumber) => h("th", { scope: "col", class: isNumber ? "number" : null }, title);

/**
 * @param {App} app
 * @param {Node} node
 */
export function servicesOf(app, node) {
  const own = (app.services ?? []).filter((one) => one.node === node.name);
  if (!own.length) return null;
  const all = new Map(services(app.services ?? []).map((service) => [service.name, service]));
  const states = new Map([[node.name, node.state]]);
  const [isLost, times] = [node.state !== "live", timesOf(app)];
  const lines = own.slice(0, MOST).map((one) => {
    const { state, word, level } = healthOf(one, states);
    const service = all.get(one.service);
    const before = one.health === "passing" && one.checked === false ? HEALTH.unchecked : HEALTH[one.health];
    const since = when(one.since, times);
    const elsewhere = service && plate(service.level, `${figure(service.live)} of ${figure(service.instances.length)} live`);
    const cells = [
      h("td", null, h("a", { class: "name", href: toService(one.service) }, one.service), ` :${one.port}`),
      h("td", null, sign(state), h("span", { class: level && !isLost ? "strong" : null }, word)),
      isNarrow(app) ? null : h("td", null, isLost ? before : since),
      h("td", null, elsewhere),
    ];
    return { key: `${one.service} ${one.id}`, cells: () => cells };
  });
  const heads = [
    head("Service"),
    head("Health"),
    ...(isNarrow(app) ? [] : [head(isLost ? "Before it failed" : "Since")]),
    head("All instances"),
  ];
  return [
    table(app, { id: "own-services", label: `Services of ${node.name}`, head: heads, lines }),
    own.length > MOST
      ? h(
          "p",
          { class: "soft" },
          h("a", { href: address("services", "", { find: node.name }) }, `All ${figure(own.length)} services`),
        )
      : null,
  ];
}

/**
 * @param {App} app
 * @param {Node} node
 */
export function keysOf(app, node) {
  const all = [...(app.state.scene.keys.get(node.name)?.values() ?? [])].sort((a, b) => byText(a.key, b.key));
  // The instances stand above.
  const own = all.filter(({ key }) => !key.startsWith("service/"));
  const shown = own.slice(0, MOST);
  const [whole, times] = [lives(app), timesOf(app)];
  look(app, shown);
  const forgotten = app.members.get(node.name)?.forgotten_in_ms;
  const lines = shown.map((entry) => ({
    key: entry.key,
    cells: () => [
      h(
        "td",
        null,
        h("a", { class: "name", href: address("keys", "", { find: `${node.name} ${entry.key}` }) }, clip(entry.key, 40)),
      ),
      h("td", null, entry.isBinary ? "bytes" : clip(entry.text, 40)),
      isNarrow(app) ? null : h("td", { class: "number" }, figure(entry.version)),
      h(
        "td",
        { class: "number" },
        [whole(entry) || entry.at ? when(writtenAt(entry, whole(entry)), times) : "", left(whole(entry), app.now)]
          .filter(Boolean)
          .join(", "),
      ),
    ],
  }));
  const heads = [head("Key"), head("Value"), ...(isNarrow(app) ? [] : [head("Version", true)]), head("Written", true)];
  return [
    shown.length ? table(app, { id: "own-keys", label: `Keys of ${node.name}`, head: heads, lines }) : null,
    own.length > MOST
      ? h("p", { class: "soft" }, h("a", { href: address("keys", "", { find: node.name }) }, `All ${count(own.length, "key")}`))
      : null,
    !all.length
      ? h("p", { class: "soft" }, `${brief(node.name)} has written no key.`)
      : forgotten === undefined
        ? null
        : h("p", { class: "soft" }, `The others keep its keys for ${span(forgotten)}, and then forget it.`),
  ];
}

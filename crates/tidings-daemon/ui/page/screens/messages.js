/** The messages of a topic: read them as they come, and publish. */

import { address } from "../routes.js";
import { h } from "../dom.js";
import { field, perform, title, toNode, trouble } from "../components.js";
import { byText } from "../tables/columns.js";
import { isNarrow, table } from "../tables/table.js";
import { end, follow } from "../topics.js";
import { ago, brief, clock, count, figure, list } from "../format.js";

/**
 * @typedef {import("../main.js").App} App
 * @typedef {import("../topics.js").Letter} Letter
 * @typedef {import("../endpoints.js").Topic} Topic
 */

export const needs = () => ["topics"];

/** Reads no topic while nobody looks. */
export const leave = end;

/** @param {App} app */
export function show(app) {
  const topic = app.route.name;
  const memo = (app.memo.messages ??= { topic, text: "", from: topic });
  if (memo.from !== topic) Object.assign(memo, { topic, from: topic });
  const { letters, error } = follow(app, topic);
  return [
    title([topic ? `Messages on ${topic}` : "Read a topic, or publish on it."]),
    topic ? null : h("p", null, "A message goes to all who subscribe to its topic, at any node."),
    forms(app, memo),
    trouble(memo.error ?? error),
    topic ? listed(app, letters) : null,
    inUse(app, topic),
  ];
}

/** The topics on which nodes have published, the last message first. @param {App} app @param {string} chosen */
function inUse(app, chosen) {
  const last = (/** @type {Topic} */ { publishers }) => publishers[0].at ?? "";
  const all = (app.topics ?? [])
    .filter((one) => one.topic !== chosen)
    .sort((a, b) => (last(a) < last(b) ? 1 : last(a) > last(b) ? -1 : byText(a.topic, b.topic)));
  if (!all.length) return app.topics && !chosen ? h("p", { class: "soft" }, "Nobody has published anything yet.") : null;
  const name = (/** @type {Topic} */ { topic }) => h("a", { class: "name", href: address("messages", topic) }, topic);
  const said = (/** @type {Topic} */ one) => (last(one) ? ago(app.now - Date.parse(last(one))) : "earlier");
  const kept = (/** @type {Topic} */ { publishers }) => figure(publishers.reduce((sum, one) => sum + one.kept, 0));
  const nodes = (/** @type {Topic} */ { publishers }) => list(publishers.map((one) => brief(one.node, 24)));
  const isSmall = isNarrow(app);
  const lines = all.map((one) => ({
    key: one.topic,
    cells: () =>
      isSmall
        ? [h("td", null, name(one), h("span", { class: "second" }, nodes(one))), h("td", null, said(one))]
        : [
            h("td", null, name(one)),
            h("td", null, said(one)),
            h("td", { class: "number" }, kept(one)),
            h("td", null, nodes(one)),
          ],
  }));
  const heads = (isSmall ? ["Topic", "Last message"] : ["Topic", "Last message", "Kept", "Published by"]).map((text) =>
    h("th", { key: text, scope: "col", class: text === "Kept" ? "number" : null }, text),
  );
  return [
    h("h2", null, chosen ? "Other topics" : "Topics in use"),
    table(app, { id: "topics", label: "Topics", head: heads, widths: isSmall ? [66, 34] : [34, 18, 8, 40], lines }),
  ];
}

/**
 * @param {App} app
 * @param {{topic: string, text: string, isBusy?: boolean, error?: unknown}} memo
 */
function forms(app, memo) {
  const keep = (/** @type {"topic" | "text"} */ name) => ({
    value: memo[name],
    oninput(/** @type {Event} */ event) {
      memo[name] = /** @type {HTMLInputElement} */ (event.target).value;
      app.redraw();
    },
  });
  const read = (/** @type {Event} */ event) => {
    event.preventDefault();
    location.hash = address("messages", memo.topic);
  };
  const publish = (/** @type {Event} */ event) => {
    event.preventDefault();
    const { text, topic } = memo;
    perform(app, memo, async () => {
      await app.change("POST", `v1/topics/${encodeURIComponent(topic)}`, text);
      memo.text = "";
    });
  };
  const off = !app.link.isOpen || !memo.topic;
  return h(
    "div",
    { class: "pair" },
    h(
      "form",
      { key: "read", class: "line", onsubmit: read },
      field("Topic", { ...keep("topic"), required: true }),
      h("button", { class: "main", disabled: off }, "Subscribe"),
    ),
    h(
      "form",
      { key: "publish", class: "line", onsubmit: publish },
      field("Message", keep("text")),
      h("button", { disabled: off || memo.isBusy }, "Publish"),
    ),
  );
}

/**
 * @param {App} app
 * @param {Letter[]} letters
 */
function listed(app, letters) {
  if (!letters.length) return h("p", { class: "soft" }, "None in the last minute. New ones appear here.");
  const isSmall = isNarrow(app);
  const time = (/** @type {Letter} */ { at }) => (at ? clock(Date.parse(at), app.now) : "");
  const from = (/** @type {Letter} */ { node }) => h("a", { href: toNode(node), title: node }, brief(node, 24));
  const lines = letters.map((letter) => ({
    key: letter.id,
    cells: () =>
      isSmall
        ? [h("td", null, letter.value, h("span", { class: "second" }, from(letter))), h("td", null, time(letter))]
        : [h("td", null, time(letter)), h("td", null, from(letter)), h("td", null, letter.value)],
  }));
  const heads = (isSmall ? ["Message", "Time"] : ["Time", "From", "Message"]).map((name) =>
    h("th", { key: name, scope: "col" }, name),
  );
  const nodes = list([...new Set(letters.map((letter) => brief(letter.node)))]);
  return [
    h("p", { class: "spoken", role: "status" }, `${count(letters.length, "message")} of ${nodes}`),
    table(app, { id: "letters", label: "Messages", head: heads, widths: isSmall ? [74, 26] : [12, 18, 70], lines }),
  ];
}

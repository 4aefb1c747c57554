/** Implements the Messages screen, which shows a topic's messages as they arrive and publishes new ones. */

import { labelledInput, nodeUrl, renderError, renderHeadline, runRequest } from "../components.js";
import { h } from "../dom.js";
import { formatAgo, formatList, formatNumber, formatTime, pluralise, quoteName, shortName } from "../format.js";
import { routeUrl } from "../routes.js";
import { compareNaturally } from "../tables/columns.js";
import { isNarrowScreen, renderTable } from "../tables/table.js";
import { followTopic, unsubscribe } from "../topics.js";

/** @import { Topic } from "../endpoints.js" */
/** @import { App } from "../main.js" */
/** @import { TopicMessage } from "../topics.js" */

export const requiredFeeds = () => ["topics"];

const CUT_OFF_CLAUSE = ", but this agent is cut off, so other nodes get the message only if it reconnects in time";

/** Stops reading the topic while the screen is not visible. */
export const onLeave = unsubscribe;

/**
 * Renders the Messages screen, and subscribes to the topic in the URL.
 * @param {App} app
 */
export function render(app) {
  const topic = app.route.name;
  const uiState = (app.uiState.messages ??= { topic, text: "", routeTopic: topic });
  if (uiState.routeTopic !== topic) Object.assign(uiState, { topic, routeTopic: topic });
  const { messages, error } = followTopic(app, topic);
  return [
    renderHeadline([topic ? `Messages on ${quoteName(topic)}` : "Subscribe or publish to a topic."]),
    topic ? null : h("p", null, "A message is delivered to every subscriber of its topic, on any node."),
    renderTopicForms(app, uiState),
    h(
      "p",
      { class: "muted publish-status", role: "status" },
      uiState.publishedOn === topic ? `Published on ${quoteName(topic)}${uiState.wasCutOff ? CUT_OFF_CLAUSE : ""}.` : "",
    ),
    renderError(uiState.error ?? error),
    topic ? renderMessageTable(app, messages) : null,
    renderTopicTable(app, topic),
  ];
}

/**
 * Renders the topics on which nodes have published, ordered by their latest message.
 * @param {App} app
 * @param {string} currentTopic
 */
function renderTopicTable(app, currentTopic) {
  const lastPublishedAt = (/** @type {Topic} */ { publishers }) => publishers[0].at ?? "";
  const topics = (app.topics ?? [])
    .filter((topic) => topic.topic !== currentTopic)
    .sort((a, b) =>
      lastPublishedAt(a) < lastPublishedAt(b)
        ? 1
        : lastPublishedAt(a) > lastPublishedAt(b)
          ? -1
          : compareNaturally(a.topic, b.topic),
    );
  if (!topics.length)
    return app.topics && !currentTopic ? h("p", { class: "muted" }, "No messages have been published yet.") : null;
  const topicLink = (/** @type {Topic} */ { topic }) => h("a", { class: "name", href: routeUrl("messages", topic) }, topic);
  const lastMessageAge = (/** @type {Topic} */ topic) =>
    lastPublishedAt(topic) ? formatAgo(app.now - Date.parse(lastPublishedAt(topic))) : "earlier";
  const retainedCount = (/** @type {Topic} */ { publishers }) =>
    formatNumber(publishers.reduce((sum, publisher) => sum + publisher.kept, 0));
  const publisherNames = (/** @type {Topic} */ { publishers }) =>
    formatList(publishers.map((publisher) => shortName(publisher.node, 24)));
  const isPhone = isNarrowScreen(app);
  const rows = topics.map((topic) => ({
    key: topic.topic,
    cells: () =>
      isPhone
        ? [
            h("td", null, topicLink(topic), h("span", { class: "secondary-line" }, publisherNames(topic))),
            h("td", null, lastMessageAge(topic)),
          ]
        : [
            h("td", null, topicLink(topic)),
            h("td", null, lastMessageAge(topic)),
            h("td", { class: "number" }, retainedCount(topic)),
            h("td", null, publisherNames(topic)),
          ],
  }));
  const headers = (isPhone ? ["Topic", "Last message"] : ["Topic", "Last message", "Retained", "Published by"]).map((text) =>
    h("th", { key: text, scope: "col", class: text === "Retained" ? "number" : null }, text),
  );
  return [
    h("h2", null, currentTopic ? "Other topics" : "Topics in use"),
    renderTable(app, { id: "topics", label: "Topics", headers, widths: isPhone ? [66, 34] : [34, 18, 10, 38], rows }),
  ];
}

/**
 * Renders the forms for subscribing to a topic and for publishing on it.
 * @param {App} app
 * @param {{topic: string, text: string, publishedOn?: string, wasCutOff?: boolean, isBusy?: boolean, error?: unknown}} uiState
 */
function renderTopicForms(app, uiState) {
  const bindInput = (/** @type {"topic" | "text"} */ name) => ({
    value: uiState[name],
    oninput(/** @type {Event} */ event) {
      uiState[name] = /** @type {HTMLInputElement} */ (event.target).value;
      uiState.publishedOn = undefined;
      app.redraw();
    },
  });
  // A topic that was opened by a link keeps any spaces around its name.
  const enteredTopic = () => (uiState.topic === app.route.name ? uiState.topic : uiState.topic.trim());
  const openTopic = () => {
    uiState.topic = enteredTopic();
    location.hash = routeUrl("messages", uiState.topic);
  };
  const onSubscribe = (/** @type {Event} */ event) => {
    event.preventDefault();
    openTopic();
  };
  const onPublish = (/** @type {Event} */ event) => {
    event.preventDefault();
    // The field is empty because its message has just been sent, not because the user wants an empty one.
    if (uiState.publishedOn && !uiState.text) return;
    runRequest(app, uiState, async () => {
      openTopic();
      const { text, topic } = uiState;
      const receipt = await app.mutate("POST", `v1/topics/${encodeURIComponent(topic)}`, text);
      uiState.wasCutOff = receipt.cut_off;
      uiState.publishedOn = topic;
      if (uiState.text === text) uiState.text = "";
    });
  };
  const isDisabled = !app.connection.isOpen || !enteredTopic();
  return h(
    "div",
    { class: "pair" },
    h(
      "form",
      { key: "read", class: "line", onsubmit: onSubscribe },
      labelledInput("Topic", { ...bindInput("topic"), required: true }),
      h("button", { class: "main", disabled: isDisabled }, "Subscribe"),
    ),
    h(
      "form",
      { key: "publish", class: "line", onsubmit: onPublish },
      labelledInput("Message", bindInput("text")),
      h("button", { disabled: isDisabled || uiState.isBusy }, uiState.isBusy ? "Publishing…" : "Publish"),
    ),
  );
}

/**
 * Renders the messages received on the topic, newest first.
 * @param {App} app
 * @param {TopicMessage[]} messages
 */
function renderMessageTable(app, messages) {
  if (!messages.length) return h("p", { class: "muted" }, "No messages in the last minute. New messages will appear here.");
  const isPhone = isNarrowScreen(app);
  const messageTime = (/** @type {TopicMessage} */ { at }) => (at ? formatTime(Date.parse(at), app.now) : "");
  const senderLink = (/** @type {TopicMessage} */ { node }) => h("a", { href: nodeUrl(node), title: node }, shortName(node, 24));
  const rows = messages.map((message) => ({
    key: message.id,
    cells: () =>
      isPhone
        ? [
            h("td", null, message.value, h("span", { class: "secondary-line" }, senderLink(message))),
            h("td", null, messageTime(message)),
          ]
        : [h("td", null, messageTime(message)), h("td", null, senderLink(message)), h("td", null, message.value)],
  }));
  const headers = (isPhone ? ["Message", "Time"] : ["Time", "From", "Message"]).map((name) =>
    h("th", { key: name, scope: "col" }, name),
  );
  const senderNames = formatList([...new Set(messages.map((message) => shortName(message.node)))]);
  return [
    h("p", { class: "sr-only", role: "status" }, `${pluralise(messages.length, "message")} from ${senderNames}`),
    renderTable(app, { id: "letters", label: "Messages", headers, widths: isPhone ? [74, 26] : [12, 18, 70], rows }),
  ];
}

/** Renders the Keys screen's section for shared keys, which belong to the cluster and which any node may write. */

import { button, labelledInput, nodeUrl, renderError, runRequest, statusIcon } from "./components.js";
import { renderDestructiveButton } from "./confirmation.js";
import { h } from "./dom.js";
import { formatList, formatNumber, pluralise, quoteName, shortName, toSentence, truncate } from "./format.js";
import { searchRows } from "./tables/columns.js";
import { sharedKeyColumns } from "./tables/key-columns.js";
import { isNarrowScreen, renderTable, sortAgainButton, sortRowsStably, sortableHeaders } from "./tables/table.js";

/** @import { SharedKey } from "./endpoints.js" */
/** @import { App } from "./main.js" */
/** @typedef {{key: string, value: string, flags?: number, isEdit?: boolean, isBusy?: boolean, error?: unknown}} Draft */

const TABLE_ID = "shared-keys";
const HEADING_ID = "shared-keys-heading";

/** @type {(app: App) => {expandedKey?: string, draft?: Draft, outcome?: {text: string, warning?: string}}} */
const sectionState = (app) => (app.uiState.sharedKeys ??= {});

/** @type {(app: App, changes: ReturnType<typeof sectionState>) => void} */
function updateSection(app, changes) {
  Object.assign(sectionState(app), changes);
  app.redraw();
}

/** Moves the keyboard focus to the section, and so scrolls it into view. */
export const focusSharedKeys = () => document.getElementById(HEADING_ID)?.focus();

const renderWarning = (/** @type {string} */ text) => h("p", null, statusIcon("warn"), " ", toSentence(text));
const nodeLink = (/** @type {string} */ name) => h("a", { href: nodeUrl(name), title: name }, shortName(name, 24));

/**
 * Renders the section, if the agent supports shared keys.
 * @param {App} app
 */
export function renderSharedKeys(app) {
  /** @type {{ready: boolean, writable: boolean, keepers: string[], waiting_for: string[]} | undefined} */
  const status = app.status?.shared;
  if (!status) return null;
  const { keys, warning, error } = app.shared;
  const { draft, outcome } = sectionState(app);
  const { find: query = "", "shared-sort": sort = "key" } = app.route.params;
  const columns = sharedKeyColumns(app.now);
  const matches = searchRows(keys ?? [], columns, query);
  const { rows, movedCount } = sortRowsStably(app, TABLE_ID, matches, columns, sort, (row) => row.key);
  const shownColumns = isNarrowScreen(app) ? columns.filter(({ id }) => id === "key" || id === "written") : columns;
  const isStale = Boolean(error) || !status.ready;
  // An empty list from before an error is no evidence that the cluster has no keys.
  const isKnown = keys && (keys.length > 0 || !isStale);
  const count = isKnown && `${query ? `${formatNumber(rows.length)} of ` : ""}${pluralise(keys.length, "shared key")}.`;
  const keepers = status.keepers.map((name, i) => [i ? ", " : "", nodeLink(name)]);
  const openForm = () => updateSection(app, { draft: { key: "", value: "" }, outcome: undefined });
  const writeButton = button("Write a shared key", openForm, { isSmall: true, disabled: Boolean(draft) });
  return h(
    "section",
    { key: "shared", class: "shared-keys", "aria-labelledby": HEADING_ID },
    h(
      "div",
      { class: "toolbar" },
      h("h2", { id: HEADING_ID, tabindex: -1 }, "Shared keys"),
      sortAgainButton(app, TABLE_ID, movedCount),
      status.writable && h("p", { key: "write", class: "grouping" }, writeButton),
    ),
    h("p", null, count || "The shared keys are not known yet.", keepers.length > 0 && [" Keepers: ", keepers, "."]),
    status.waiting_for.length > 0 && h("p", null, `The agent is waiting for ${formatList(status.waiting_for, 8)}.`),
    isKnown && isStale && renderWarning("This list may be stale, because it cannot be refreshed."),
    error ? renderError(error) : warning && renderWarning(warning),
    h("div", { key: "outcome", role: "status" }, outcome?.text, outcome?.warning && renderWarning(outcome.warning)),
    draft && renderForm(app, draft),
    rows.length > 0 &&
      renderTable(app, {
        id: TABLE_ID,
        label: "Shared keys",
        headers: sortableHeaders(app, shownColumns, sort, "key", "shared-sort"),
        widths: isNarrowScreen(app) ? [68, 32] : [30, 40, 17, 13],
        rows: rows.flatMap((row) => tableRows(app, row, columns)),
      }),
  );
}

/**
 * Returns a key's table row, followed by its detail row if the key is expanded.
 * @type {(app: App, row: SharedKey, columns: ReturnType<typeof sharedKeyColumns>) => import("./tables/table.js").TableRow[]}
 */
function tableRows(app, row, columns) {
  const isOpen = sectionState(app).expandedKey === row.key;
  const cells = () => {
    const [key, value, writer, written] = columns.map(({ text }) => text(row));
    const onclick = () => updateSection(app, { expandedKey: isOpen ? undefined : key });
    const toggle = h("button", { type: "button", class: "expand-toggle", "aria-expanded": String(isOpen), onclick }, key);
    const secondLine = (/** @type {string} */ text) => h("span", { class: "secondary-line" }, text);
    return isNarrowScreen(app)
      ? [h("td", null, toggle, secondLine(value)), h("td", null, written, secondLine(shortName(writer)))]
      : [h("td", null, toggle), h("td", null, value), h("td", null, nodeLink(writer)), h("td", { class: "number" }, written)];
  };
  const mainRow = { key: `key ${row.key}`, className: isOpen ? "open" : "", cells };
  const detailCell = () => h("td", { colspan: isNarrowScreen(app) ? 2 : columns.length }, renderDetails(app, row));
  return isOpen ? [mainRow, { key: `more ${row.key}`, className: "more", cells: detailCell }] : [mainRow];
}

/**
 * Returns why the form would corrupt a key, or `null` if the key is safe to edit.
 * @param {SharedKey} row
 */
function whyNotEditable({ value, flags = 0 }) {
  if (value === undefined) return "This value is not UTF-8 text, so it is shown in Base64 and cannot be edited here.";
  if (value.includes("\r")) return "This value cannot be edited here, because the browser would drop its carriage returns.";
  return Number.isSafeInteger(flags) ? null : "This key cannot be edited here, because the browser would round its flags.";
}

/**
 * Renders a key's full value, with buttons to edit or delete it if the agent accepts writes.
 * @param {App} app
 * @param {SharedKey} row
 */
function renderDetails(app, row) {
  const { key, value = row.value_base64 ?? "", flags } = row;
  const reason = whyNotEditable(row);
  const edit = async () =>
    updateSection(app, { draft: { key, value, flags, isEdit: true }, expandedKey: undefined, outcome: undefined });
  return h(
    "div",
    { class: "details" },
    h("div", null, reason && h("p", null, reason), h("pre", { tabindex: 0, role: "group", "aria-label": "Value" }, value)),
    app.status.shared.writable &&
      renderDestructiveButton(app, `delete-shared ${key}`, {
        openLabel: "Delete…",
        title: `Delete ${quoteName(truncate(key, 60))}?`,
        consequences: ["The shared key will be deleted on all nodes.", "This cannot be undone."],
        confirmLabel: "Delete",
        run: () => sendWrite(app, key),
        alternative: reason ? undefined : { label: "Edit", run: edit },
      }),
  );
}

/**
 * Writes `draft` to a key, or deletes the key if there is no draft, and shows the outcome.
 * @type {(app: App, key: string, draft?: Draft) => Promise<void>}
 */
async function sendWrite(app, key, draft) {
  const state = sectionState(app);
  state.outcome = undefined;
  const path = `v1/shared/${encodeURIComponent(key)}?wait=3s${draft?.flags ? `&flags=${draft.flags}` : ""}`;
  const { warning } = await app.mutate(draft ? "PUT" : "DELETE", path, draft?.value);
  state.outcome = { text: `${draft ? "Wrote" : "Deleted"} ${quoteName(key)}${warning ? " on this node" : ""}.`, warning };
  // The user may have begun to type elsewhere while the agent waited for confirmation.
  const isInSubmittedForm = state.draft === draft && document.activeElement?.closest(".shared-keys form");
  if (isInSubmittedForm || !document.activeElement?.matches(":read-write")) focusSharedKeys();
  if (state.draft === draft) state.draft = undefined;
  if (state.expandedKey === key) state.expandedKey = undefined;
  app.refreshFeed("shared");
}

/**
 * Renders the form that writes a shared key. It stays open if the agent stops accepting writes, so that the draft survives.
 * @param {App} app
 * @param {Draft} draft
 */
function renderForm(app, draft) {
  const { isEdit, isBusy } = draft;
  const bindInput = (/** @type {"key" | "value"} */ name) => ({
    value: draft[name],
    oninput: (/** @type {Event} */ event) => (draft[name] = /** @type {HTMLInputElement} */ (event.target).value),
  });
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    runRequest(app, draft, () => sendWrite(app, draft.key, draft));
  };
  const cancel = () => {
    updateSection(app, { draft: undefined });
    focusSharedKeys();
  };
  const valueInput = h("textarea", { ...bindInput("value"), rows: 3, spellcheck: "false", readonly: isBusy, focus: isEdit });
  const writeButton = h(
    "button",
    { class: "main", disabled: isBusy || !app.connection.isOpen || !app.status.shared.writable },
    "Write",
  );
  return h(
    "form",
    { key: draft, class: "fields", "aria-label": "Write a shared key", onsubmit },
    labelledInput("Key", { ...bindInput("key"), required: true, readonly: isEdit || isBusy, focus: !isEdit }),
    h("label", { class: "field" }, h("span", null, "Value"), valueInput),
    h("p", { class: "actions" }, writeButton, button("Cancel", cancel, { disabled: isBusy })),
    renderError(draft.error),
  );
}

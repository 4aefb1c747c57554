/** Implements the Keys screen, which searches the keys of all nodes and edits those of the agent's own node. */

import { keyPath } from "../api.js";
import { button, labelledInput, nodeUrl, renderError, renderHeadline, runRequest } from "../components.js";
import { renderDestructiveButton } from "../confirmation.js";
import { h } from "../dom.js";
import { formatBytes, formatNumber, pluralise, quoteName, shortName, truncate } from "../format.js";
import { entryId, formatExpiry, metadataLookup, refreshMetadata } from "../key-metadata.js";
import { routeUrl } from "../routes.js";
import { focusSharedKeys, renderSharedKeys } from "../shared-keys.js";
import { allEntries } from "../store.js";
import { columnWidths, compareNaturally, searchRows } from "../tables/columns.js";
import { keyColumns } from "../tables/key-columns.js";
import { isNarrowScreen, renderTable, sortAgainButton, sortRowsStably, sortableHeaders } from "../tables/table.js";
import { timeContext } from "../tables/timestamps.js";
import { searchField } from "../tables/toolbar.js";

/** @import { Content } from "../dom.js" */
/** @import { App } from "../main.js" */
/** @import { KeyRow } from "../tables/key-columns.js" */

/**
 * @typedef KeyFormState The contents and status of the form that writes a key.
 * @property {string} key
 * @property {string} value
 * @property {string} ttl
 * @property {boolean} isEphemeral
 * @property {boolean} isOpen
 * @property {string} [statusMessage]
 * @property {boolean} [isBusy]
 * @property {unknown} [error]
 */

/** The table shows at most this many keys. */
const MAX_ROWS = 1_000;
/** Metadata, such as the write time and the time to live, is fetched only for this many keys at the top of the table. */
const MAX_METADATA_ROWS = 60;

/** @param {App} app */
export const requiredFeeds = (app) => (app.status?.shared ? ["shared"] : []);

/**
 * Renders the Keys screen.
 * @param {App} app
 */
export function render(app) {
  const { name, params } = app.route;
  // Older links carry the search text in the path.
  if (name) location.replace(routeUrl("keys", "", { find: name }));
  const { find: query = "", sort = "-written" } = params;
  /** @type {{expandedId: string, form: KeyFormState}} */
  const uiState = (app.uiState.keys ??= {
    expandedId: "",
    form: { key: "", value: "", ttl: "", isEphemeral: false, isOpen: false },
  });
  const entries = allEntries(app.state.snapshot);
  const columns = keyColumns(timeContext(app));
  const lookUpMetadata = metadataLookup(app);
  const allRows = entries
    .map((entry) => ({ ...entry, metadata: lookUpMetadata(entry) }))
    .sort((a, b) => compareNaturally(a.key, b.key));
  const { rows, movedCount } = sortRowsStably(app, "keys", searchRows(allRows, columns, query), columns, sort, entryId);
  const shownRows = rows.slice(0, MAX_ROWS);
  refreshMetadata(app, shownRows.slice(0, MAX_METADATA_ROWS));
  const ownerCount = new Set(entries.map((entry) => entry.owner)).size;
  const toggleForm = () => {
    Object.assign(uiState.form, { isOpen: !uiState.form.isOpen, statusMessage: "" });
    app.redraw();
  };
  const writeButton = h(
    "button",
    { type: "button", class: "small", "aria-expanded": String(uiState.form.isOpen), onclick: toggleForm },
    "Write a key",
  );
  return [
    renderHeadline([
      query
        ? `${formatNumber(rows.length)} of ${pluralise(entries.length, "key")}`
        : `${pluralise(entries.length, "key")}${ownerCount ? ` on ${pluralise(ownerCount, "node")}` : ""}`,
    ]),
    h(
      "div",
      { class: "toolbar" },
      searchField(app, "Key, node, value"),
      app.status?.shared &&
        h("button", { key: "shared", type: "button", class: "small", onclick: focusSharedKeys }, "Go to shared keys"),
      sortAgainButton(app, "keys", movedCount),
      isNarrowScreen(app) ? null : h("p", { class: "grouping" }, writeButton),
    ),
    uiState.form.isOpen ? renderKeyForm(app, uiState.form) : null,
    uiState.form.statusMessage ? h("p", { role: "status" }, uiState.form.statusMessage) : null,
    shownRows.length
      ? renderKeyTable(app, shownRows, columns, sort, uiState)
      : h("p", { class: "muted" }, entries.length ? "No node's own keys match your search." : "No node has keys of its own yet."),
    rows.length > shownRows.length
      ? h(
          "p",
          { class: "muted" },
          `${pluralise(rows.length - shownRows.length, "more key is", "more keys are")} not shown. Use the search to narrow the list.`,
        )
      : null,
    isNarrowScreen(app) ? h("p", { class: "actions" }, writeButton) : null,
    renderSharedKeys(app),
  ];
}

/**
 * Renders the table of keys, with a detail row below the expanded key.
 * @param {App} app
 * @param {KeyRow[]} rows
 * @param {import("../tables/columns.js").Column<KeyRow>[]} columns
 * @param {string} sort
 * @param {{expandedId: string, form: KeyFormState}} uiState
 */
function renderKeyTable(app, rows, columns, sort, uiState) {
  const tableRows = rows.flatMap((row) => {
    const id = entryId(row);
    const isOpen = uiState.expandedId === id;
    const toggle = () => {
      uiState.expandedId = isOpen ? "" : id;
      app.redraw();
    };
    const toggleButton = () =>
      h(
        "button",
        { type: "button", class: "expand-toggle", "aria-expanded": String(isOpen), onclick: toggle },
        truncate(row.key, 60),
      );
    /** @type {Record<string, () => Content>} */
    const cellRenderers = {
      key: toggleButton,
      owner: () => h("a", { href: nodeUrl(row.owner), title: row.owner }, shortName(row.owner, 24)),
    };
    const renderCell = (/** @type {typeof columns[0]} */ { id, text, isNumber }) =>
      h("td", { key: id, class: isNumber ? "number" : null }, cellRenderers[id]?.() ?? text(row));
    const textByColumn = Object.fromEntries(columns.map((column) => [column.id, column.text(row)]));
    const phoneCells = () => [
      h(
        "td",
        null,
        toggleButton(),
        h("span", { class: "secondary-line" }, `${textByColumn.owner}: ${truncate(textByColumn.value, 34)}`),
      ),
      h(
        "td",
        null,
        `version ${textByColumn.version}`,
        h("span", { class: "secondary-line" }, formatExpiry(row.metadata, app.now) || textByColumn.written || "\u00a0"),
      ),
    ];
    const mainRow = {
      key: id,
      className: isOpen ? "open" : "",
      cells: () => (isNarrowScreen(app) ? phoneCells() : columns.map(renderCell)),
    };
    const detailRow = {
      key: `${id} more`,
      className: "more",
      cells: () => h("td", { colspan: columns.length }, renderKeyDetails(app, uiState.form, row)),
    };
    return isOpen ? [mainRow, detailRow] : [mainRow];
  });
  const headers = isNarrowScreen(app)
    ? sortableHeaders(
        app,
        columns.filter(({ id }) => id === "key" || id === "written"),
        sort,
        "-written",
      )
    : sortableHeaders(app, columns, sort, "-written");
  return renderTable(app, {
    id: "keys",
    label: "Keys",
    headers,
    widths: isNarrowScreen(app) ? [68, 32] : columnWidths(rows, columns),
    rows: tableRows,
  });
}

/**
 * Renders a key's full value, with buttons to edit or delete it if this agent owns it.
 * @param {App} app
 * @param {KeyFormState} form
 * @param {KeyRow} row
 */
function renderKeyDetails(app, form, { owner, key, text, isBinary, metadata, sizeBytes }) {
  const value = metadata?.value ?? text;
  const remainingTtl = metadata?.expiresAt ? `${Math.max(1, Math.round((metadata.expiresAt - app.now) / 1000))}s` : "";
  const startEditing = () => {
    Object.assign(form, {
      key,
      value,
      ttl: remainingTtl,
      isEphemeral: metadata?.isEphemeral ?? false,
      isOpen: true,
      statusMessage: "",
    });
    app.redraw();
    scrollTo(0, 0);
  };
  const valueView = h(
    "div",
    null,
    isBinary && h("p", null, "This value is not UTF-8 text, so it is shown in Base64."),
    h("pre", { tabindex: 0, role: "group", "aria-label": "Value" }, value),
  );
  if (owner !== app.self)
    return h(
      "div",
      { class: "details" },
      valueView,
      h(
        "p",
        null,
        "Only the node that wrote a key can change it. To change this key, run ",
        h("code", null, "tidings set"),
        " on ",
        h("a", { href: nodeUrl(owner) }, shortName(owner)),
        ".",
      ),
    );
  const deleteButton = renderDestructiveButton(app, `delete ${owner} ${key}`, {
    openLabel: "Delete…",
    title: `Delete ${quoteName(truncate(key, 60))}?`,
    consequences: [
      `The key and its value (${formatBytes(sizeBytes - key.length)}) will be deleted on all nodes.`,
      "This cannot be undone.",
      isBinary ? "" : "To change the value, use Edit.",
    ].filter(Boolean),
    confirmLabel: "Delete",
    run: () => app.mutate("DELETE", keyPath(owner, key)),
    ...(isBinary ? {} : { alternative: { label: "Edit", run: async () => startEditing() } }),
  });
  return h("div", { class: "details" }, valueView, deleteButton);
}

/**
 * Renders the form that writes a key of the agent's own node.
 * @param {App} app
 * @param {KeyFormState} form
 */
function renderKeyForm(app, form) {
  const bindInput = (/** @type {"key" | "value" | "ttl"} */ name) => ({
    value: form[name],
    oninput: (/** @type {Event} */ event) => {
      form[name] = /** @type {HTMLInputElement} */ (event.target).value;
    },
  });
  const onSubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    const { key, value, ttl, isEphemeral } = form;
    const lifetimeParams = new URLSearchParams({
      ...(ttl.trim() ? { ttl: ttl.trim() } : {}),
      ...(isEphemeral ? { ephemeral: "true" } : {}),
    });
    runRequest(app, form, async () => {
      const { version } = await app.mutate("PUT", `${keyPath(app.self, key)}?${lifetimeParams}`, value);
      Object.assign(form, {
        key: "",
        value: "",
        ttl: "",
        isEphemeral: false,
        isOpen: false,
        statusMessage: `Wrote ${quoteName(key)} as version ${version}.`,
      });
    });
  };
  const onEphemeralChange = (/** @type {Event} */ event) => {
    form.isEphemeral = /** @type {HTMLInputElement} */ (event.target).checked;
  };
  return h(
    "form",
    { class: "fields", "aria-label": `Write a key on ${shortName(app.self)}`, onsubmit: onSubmit },
    labelledInput("Key", { ...bindInput("key"), required: true, focus: true }),
    h(
      "label",
      { class: "field" },
      h("span", null, "Value"),
      h("textarea", { rows: 1, spellcheck: "false", ...bindInput("value") }),
    ),
    labelledInput("Time to live, such as 30s or 1h", { ...bindInput("ttl"), placeholder: "none" }),
    h(
      "label",
      { class: "check" },
      h("input", { type: "checkbox", checked: form.isEphemeral, onchange: onEphemeralChange }),
      `Delete the key when ${shortName(app.self, 24)} stops`,
    ),
    h(
      "p",
      { class: "actions" },
      h("button", { class: "main", disabled: !app.connection.isOpen || form.isBusy }, "Write"),
      button("Cancel", () => {
        Object.assign(form, { isOpen: false, error: null });
        app.redraw();
      }),
    ),
    renderError(form.error),
  );
}

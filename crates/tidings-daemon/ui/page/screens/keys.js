/** Implements the Keys screen, which searches the keys of all nodes and edits those of the agent's own node. */

import { button, nodeUrl, renderHeadline, renderValue } from "../components.js";
import { renderDestructiveButton } from "../confirmation.js";
import { h } from "../dom.js";
import { formatBytes, formatKey, formatNumber, pluralise, quoteName, shortName, truncate, truncateMiddle } from "../format.js";
import { deleteKey, openEditor, parseInstanceKey, renderEditor } from "../key-editor.js";
import { entryId, formatExpiry, metadataLookup, refreshMetadata } from "../key-metadata.js";
import { focusSharedKeys, renderSharedKeys } from "../shared-keys.js";
import { allEntries } from "../store.js";
import { columnWidths, compareNaturally, searchRows } from "../tables/columns.js";
import { keyColumns, sharedKeyColumns } from "../tables/key-columns.js";
import { isNarrowScreen, renderTable, sortAgainButton, sortRowsStably, sortableHeaders } from "../tables/table.js";
import { timeContext } from "../tables/timestamps.js";
import { searchField } from "../tables/toolbar.js";

/** @import { Content } from "../dom.js" */
/** @import { App } from "../main.js" */
/** @import { KeyRow } from "../tables/key-columns.js" */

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
  const { find: query = "", sort = "-written" } = app.route.params;
  /** @type {{expandedId: string}} */
  const uiState = (app.uiState.keys ??= { expandedId: "" });
  const entries = allEntries(app.state.snapshot);
  const columns = keyColumns(timeContext(app));
  const lookUpMetadata = metadataLookup(app);
  const allRows = entries
    .map((entry) => ({ ...entry, metadata: lookUpMetadata(entry) }))
    .sort((a, b) => compareNaturally(a.key, b.key));
  const { rows, movedCount } = sortRowsStably(app, "keys", searchRows(allRows, columns, query), columns, sort, entryId);
  const shownRows = rows.slice(0, MAX_ROWS);
  refreshMetadata(
    app,
    shownRows.filter((row, i) => i < MAX_METADATA_ROWS || entryId(row) === uiState.expandedId),
  );
  const ownerCount = new Set(entries.map((entry) => entry.owner)).size;
  const sharedKeys = (app.status?.shared && app.shared.keys) || [];
  const sharedMatches = searchRows(sharedKeys, sharedKeyColumns(app.now), query);
  const sharedTotal = app.status?.shared?.keys ?? 0;
  const sharedCount = sharedTotal ? `, ${pluralise(sharedTotal, "shared key")}` : "";
  const writeButton = button("Write a key", () => openEditor(app, "owned"), { isSmall: true });
  return [
    renderHeadline([
      query
        ? `${app.shared.next || app.shared.request?.start ? "At least " : ""}${formatNumber(rows.length + sharedMatches.length)} of ${pluralise(entries.length + sharedTotal, "key")}`
        : `${pluralise(entries.length, "key")}${ownerCount ? ` on ${pluralise(ownerCount, "node")}` : ""}${sharedCount}`,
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
    renderEditor(app, "owned"),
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
    renderSharedKeys(app, sharedMatches),
  ];
}

/**
 * Renders the table of keys, with a detail row below the expanded key.
 * @param {App} app
 * @param {KeyRow[]} rows
 * @param {import("../tables/columns.js").Column<KeyRow>[]} columns
 * @param {string} sort
 * @param {{expandedId: string}} uiState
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
        isOpen ? formatKey(row.key) : truncateMiddle(formatKey(row.key), 60),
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
      cells: () => h("td", { colspan: columns.length }, renderKeyDetails(app, row)),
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
 * @param {KeyRow} row
 */
function renderKeyDetails(app, { owner, key, text, isBinary, metadata, sizeBytes }) {
  const value = isBinary ? (metadata?.value ?? "") : text;
  const valueView = h(
    "div",
    null,
    isBinary && h("p", null, "This value is not UTF-8 text, so it is shown in Base64."),
    renderValue(value),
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
  const instance = parseInstanceKey(key);
  const deleteButton = renderDestructiveButton(app, `delete ${owner} ${key}`, {
    openLabel: "Delete…",
    title: `Delete ${quoteName(truncate(formatKey(key), 60))}?`,
    consequences: [
      `The key and its value (${formatBytes(sizeBytes - key.length)}) will be deleted on all nodes.`,
      instance ? `This deregisters an instance of ${quoteName(instance.service)}.` : "This cannot be undone.",
      isBinary || instance ? "" : "To change the value, use Edit.",
    ].filter(Boolean),
    confirmLabel: "Delete",
    run: () => deleteKey(app, "owned", key),
    ...(isBinary ? {} : { alternative: { label: "Edit", run: () => openEditor(app, "owned", key) } }),
  });
  return h("div", { class: "details" }, valueView, deleteButton);
}

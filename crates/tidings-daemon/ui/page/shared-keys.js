/** Renders the Keys screen's section for shared keys, which belong to the cluster and which any node may write. */

import { button, nodeUrl, renderError, renderValue, renderWarning } from "./components.js";
import { renderDestructiveButton } from "./confirmation.js";
import { h } from "./dom.js";
import { formatKey, formatList, formatNumber, pluralise, quoteName, shortName, truncate, truncateMiddle } from "./format.js";
import { deleteKey, openEditor, renderEditor } from "./key-editor.js";
import { routeUrl } from "./routes.js";
import { turnToPage } from "./shared-listing.js";
import { sharedKeyColumns } from "./tables/key-columns.js";
import { isNarrowScreen, renderTable, sortAgainButton, sortRowsStably, sortableHeaders } from "./tables/table.js";

/** @import { SharedKey } from "./endpoints.js" */
/** @import { App } from "./main.js" */

const TABLE_ID = "shared-keys";
const HEADING_ID = "shared-keys-heading";
const NEW_STORE_NOTE =
  "This agent has never seen a shared key, which is normal in a new cluster. If the cluster had shared keys, they may be lost.";
const LOST_STORE_WARNING =
  "The agent no longer has any record of these keys, so they may be lost. This page keeps them until you reload it or any shared key is written.";

/** @type {(app: App) => {expandedKey?: string}} */
const sectionState = (app) => (app.uiState.sharedKeys ??= {});

/** @type {(app: App, changes: ReturnType<typeof sectionState>) => void} */
function updateSection(app, changes) {
  Object.assign(sectionState(app), changes);
  app.redraw();
}

/** Moves the keyboard focus to the section, and so scrolls it into view. */
export const focusSharedKeys = () => document.getElementById(HEADING_ID)?.focus();

const nodeLink = (/** @type {string} */ name) => h("a", { href: nodeUrl(name), title: name }, shortName(name, 24));

/**
 * Renders the section, once the agent's status has arrived.
 * @param {App} app
 * @param {SharedKey[]} matches the keys that match the search
 */
export function renderSharedKeys(app, matches) {
  /** @type {{ready: boolean, writable: boolean, keys: number, waiting_for: string[]} | undefined} */
  const status = app.status?.shared;
  if (!status) return null;
  const { keys, folders = [], warning, error, never_written: isNeverWritten, unusable_map: unusableMap } = app.shared;
  const { find: query = "", "shared-sort": sort = "key" } = app.route.params;
  const folderRows = query ? [] : folders.map((folder) => folderRow(app, folder));
  const columns = sharedKeyColumns(app.now);
  const { rows, movedCount } = sortRowsStably(app, TABLE_ID, matches, columns, sort, (row) => row.key);
  const shownColumns = isNarrowScreen(app) ? columns.filter(({ id }) => id === "key" || id === "written") : columns;
  const isStale = Boolean(error) || !status.ready;
  // An empty list from before an error is no evidence that the cluster has no keys.
  const isKnown = keys && (keys.length + folders.length > 0 || !isStale);
  const isLost = isNeverWritten && Boolean(keys?.length || folders.length);
  const count = isKnown && describeCount(app, rows.length);
  const writeButton = button("Write a shared key", () => openEditor(app, "shared"), { isSmall: true });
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
    !query && renderBreadcrumbs(app),
    h("p", null, count || "The shared keys are not known yet."),
    status.waiting_for.length > 0 && h("p", null, `The agent is waiting for ${formatList(status.waiting_for, 8)}.`),
    isKnown && isNeverWritten && (isLost ? renderWarning(LOST_STORE_WARNING) : h("p", { class: "muted" }, NEW_STORE_NOTE)),
    unusableMap && renderWarning(unusableMap),
    isKnown && isStale && renderWarning("This list may be stale, because it cannot be refreshed."),
    error ? renderError(error) : warning && renderWarning(warning),
    renderEditor(app, "shared"),
    (app.shared.next || app.shared.request?.start) &&
      h(
        "p",
        { key: "paged", class: "muted" },
        "The pages follow the alphabet, so 10 comes before 9. Sorting applies to each page.",
      ),
    rows.length + folderRows.length > 0 &&
      renderTable(app, {
        id: TABLE_ID,
        label: "Shared keys",
        headers: sortableHeaders(app, shownColumns, sort, "key", "shared-sort"),
        widths: isNarrowScreen(app) ? [68, 32] : [30, 40, 17, 13],
        rows: [...folderRows, ...rows.flatMap((row) => tableRows(app, row, columns))],
      }),
    renderPageButtons(app),
  );
}

/**
 * Says how many keys the listing stands for.
 * @type {(app: App, matchCount: number) => string}
 */
function describeCount({ shared, status, route }, matchCount) {
  const { request, keys = [], folders = [], next, never_written: isNeverWritten } = shared;
  const listedCount = folders.reduce((sum, folder) => sum + folder.keys, keys.length);
  if (isNeverWritten && listedCount) return `${pluralise(listedCount, "last known shared key")}.`;
  const isPartial = Boolean(next || request?.start);
  const onThisPage = isPartial ? " on this page" : "";
  const total = pluralise(status.shared.keys, "shared key");
  if (route.params.find?.trim()) return request?.search ? `${formatNumber(matchCount)} of ${total}${onThisPage}.` : "Searching…";
  if (request?.folder)
    return `${pluralise(listedCount, "shared key")} under ${quoteName(formatKey(request.folder))}${onThisPage}.`;
  return `${isPartial || request?.search ? total : pluralise(listedCount, "shared key")}.`;
}

/** @type {(app: App, folder: string, text: string) => import("./dom.js").Content} */
const folderLink = (app, folder, text) =>
  h("a", { href: routeUrl("keys", "", { ...app.route.params, folder }), onclick: focusSharedKeys }, truncateMiddle(text, 60));

/** @param {App} app */
function renderBreadcrumbs(app) {
  const names = app.route.params.folder?.match(/[^/]*\//g);
  if (!names) return null;
  const links = names.map((name, i) => [" ", folderLink(app, names.slice(0, i + 1).join(""), formatKey(name))]);
  return h("nav", { key: "folders", "aria-label": "Folders" }, folderLink(app, "", "All keys"), links);
}

/** @type {(app: App, folder: {prefix: string, keys: number}) => import("./tables/table.js").TableRow} */
const folderRow = (app, { prefix, keys }) => ({
  key: `folder ${prefix}`,
  cells: () => [
    h("td", null, folderLink(app, prefix, formatKey(prefix))),
    h("td", { class: "muted", colspan: isNarrowScreen(app) ? 1 : 3 }, pluralise(keys, "key")),
  ],
});

/** @param {App} app */
function renderPageButtons(app) {
  const { request, next } = app.shared;
  const turnTo = (/** @type {string} */ start) => () => {
    turnToPage(app, start);
    focusSharedKeys();
  };
  const buttons = [request?.start && button("First page", turnTo("")), next && button("Next page", turnTo(next))].filter(Boolean);
  return buttons.length > 0 && h("p", { key: "pages", class: "actions" }, buttons);
}

/**
 * Returns a key's table row, followed by its detail row if the key is expanded.
 * @type {(app: App, row: SharedKey, columns: ReturnType<typeof sharedKeyColumns>) => import("./tables/table.js").TableRow[]}
 */
function tableRows(app, row, columns) {
  const isOpen = sectionState(app).expandedKey === row.key;
  const cells = () => {
    const [key, value, writer, written] = columns.map(({ text }) => text(row));
    const onclick = () => updateSection(app, { expandedKey: isOpen ? undefined : row.key });
    const toggle = h(
      "button",
      { type: "button", class: "expand-toggle", "aria-expanded": String(isOpen), onclick },
      isOpen ? key : truncateMiddle(key, 60),
    );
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
 * Renders a key's full value, with buttons to edit or delete it if the agent accepts writes.
 * @param {App} app
 * @param {SharedKey} row
 */
function renderDetails(app, row) {
  const { key, value = row.value_base64 ?? "" } = row;
  const reason = row.value === undefined && "This value is not UTF-8 text, so it is shown in Base64 and cannot be edited here.";
  const collapse = () => updateSection(app, { expandedKey: undefined });
  return h(
    "div",
    { class: "details" },
    h("div", null, reason && h("p", null, reason), renderValue(value)),
    app.status.shared.writable &&
      renderDestructiveButton(app, `delete-shared ${key}`, {
        openLabel: "Delete…",
        title: `Delete ${quoteName(truncate(formatKey(key), 60))}?`,
        consequences: ["The shared key will be deleted on all nodes.", "This cannot be undone."],
        confirmLabel: "Delete",
        run: () => deleteKey(app, "shared", key).then(collapse),
        alternative: reason ? undefined : { label: "Edit", run: () => openEditor(app, "shared", key).then(collapse) },
      }),
  );
}

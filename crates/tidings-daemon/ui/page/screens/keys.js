/** The keys of all nodes: search, and write those of the agent's own node. */

import { address } from "../routes.js";
import { pathOf } from "../api.js";
import { destroys } from "../confirmation.js";
import { h } from "../dom.js";
import { idOf, lives, look } from "../key-metadata.js";
import { button, field, perform, title, toNode, trouble } from "../components.js";
import { entries } from "../store.js";
import { columns } from "../tables/key-columns.js";
import { byText, found, widths } from "../tables/columns.js";
import { anew, heads, isNarrow, settled, table } from "../tables/table.js";
import { search } from "../tables/toolbar.js";
import { timesOf } from "../tables/timestamps.js";
import { brief, clip, count, figure, size } from "../format.js";

/**
 * @typedef {import("../main.js").App} App
 * @typedef {import("../dom.js").Part} Part
 * @typedef {import("../tables/key-columns.js").Row} Row
 * @typedef {{key: string, value: string, ttl: string, isEphemeral: boolean, isOpen: boolean, said?: string, isBusy?: boolean, error?: unknown}} Form
 */

/** How many keys are in the table, and of how many more is asked for than the events tell. */
const [MOST, LOOKED_UP] = [1_000, 60];

export const needs = () => [];

/** @param {App} app */
export function show(app) {
  const { name, params } = app.route;
  // What is searched for stood in the path once.
  if (name) location.replace(address("keys", "", { find: name }));
  const { find = "", sort = "-written" } = params;
  /** @type {{opened: string, form: Form}} */
  const memo = (app.memo.keys ??= { opened: "", form: { key: "", value: "", ttl: "", isEphemeral: false, isOpen: false } });
  const [all, own] = [entries(app.state.scene), columns(timesOf(app))];
  const whole = lives(app);
  const known = all.map((entry) => ({ ...entry, whole: whole(entry) })).sort((a, b) => byText(a.key, b.key));
  const { rows, moved } = settled(app, "keys", found(known, own, find), own, sort, idOf);
  const shown = rows.slice(0, MOST);
  look(app, shown.slice(0, LOOKED_UP));
  const owners = new Set(all.map((entry) => entry.owner)).size;
  const open = () => (Object.assign(memo.form, { isOpen: !memo.form.isOpen, said: "" }), app.redraw());
  const writes = h(
    "button",
    { type: "button", class: "small", "aria-expanded": String(memo.form.isOpen), onclick: open },
    "Write a key",
  );
  return [
    title([
      find
        ? `${figure(rows.length)} of ${count(all.length, "key")}`
        : `${count(all.length, "key")}${owners ? ` of ${count(owners, "node")}` : ""}`,
    ]),
    h(
      "div",
      { class: "tools" },
      search(app, "Key, owner, value"),
      anew(app, "keys", moved),
      isNarrow(app) ? null : h("p", { class: "by" }, writes),
    ),
    memo.form.isOpen ? form(app, memo.form) : null,
    memo.form.said ? h("p", { role: "status" }, memo.form.said) : null,
    shown.length
      ? listed(app, shown, own, sort, memo)
      : h("p", { class: "soft" }, all.length ? "No key has that." : "Nobody has written anything yet."),
    rows.length > shown.length
      ? h("p", { class: "soft" }, `and ${figure(rows.length - shown.length)} more: search for them`)
      : null,
    isNarrow(app) ? h("p", { class: "actions" }, writes) : null,
  ];
}

/**
 * @param {App} app
 * @param {Row[]} rows
 * @param {import("../tables/columns.js").Column<Row>[]} own
 * @param {string} sort
 * @param {{opened: string, form: Form}} memo
 */
function listed(app, rows, own, sort, memo) {
  const lines = rows.flatMap((row) => {
    const id = idOf(row);
    const isOpen = memo.opened === id;
    const toggle = () => (Object.assign(memo, { opened: isOpen ? "" : id }), app.redraw());
    const opens = () =>
      h("button", { type: "button", class: "opens", "aria-expanded": String(isOpen), onclick: toggle }, clip(row.key, 60));
    /** @type {Record<string, () => Part>} */
    const cells = { key: opens, owner: () => h("a", { href: toNode(row.owner), title: row.owner }, brief(row.owner, 24)) };
    const cell = (/** @type {typeof own[0]} */ { id, text, isNumber }) =>
      h("td", { key: id, class: isNumber ? "number" : null }, cells[id]?.() ?? text(row));
    const text = Object.fromEntries(own.map((column) => [column.id, column.text(row)]));
    const small = () => [
      h("td", null, opens(), h("span", { class: "second" }, `${text.owner}: ${clip(text.value, 34)}`)),
      h("td", null, `version ${text.version}`, h("span", { class: "second" }, text.left || text.written || "\u00a0")),
    ];
    const line = { key: id, kind: isOpen ? "open" : "", cells: () => (isNarrow(app) ? small() : own.map(cell)) };
    const more = { key: `${id} more`, kind: "more", cells: () => h("td", { colspan: own.length }, details(app, memo.form, row)) };
    return isOpen ? [line, more] : [line];
  });
  const head = isNarrow(app)
    ? heads(
        app,
        own.filter(({ id }) => id === "key" || id === "written"),
        sort,
        "-written",
      )
    : heads(app, own, sort, "-written");
  return table(app, { id: "keys", label: "Keys", head, widths: isNarrow(app) ? [68, 32] : widths(rows, own), lines });
}

/**
 * @param {App} app
 * @param {Form} form
 * @param {Row} row
 */
function details(app, form, { owner, key, text, isBinary, whole, size: bytes }) {
  const value = whole?.value ?? text;
  const left = whole?.until ? `${Math.max(1, Math.round((whole.until - app.now) / 1000))}s` : "";
  const edit = () => (
    Object.assign(form, { key, value, ttl: left, isEphemeral: whole?.isEphemeral ?? false, isOpen: true, said: "" }),
    app.redraw(),
    scrollTo(0, 0)
  );
  const said = h("div", null, h("pre", { tabindex: 0, role: "group", "aria-label": "Value" }, value));
  if (owner !== app.self)
    return h(
      "div",
      { class: "details" },
      said,
      h("p", null, "It can be changed at its own node, ", h("a", { href: toNode(owner) }, brief(owner)), "."),
    );
  const remove = destroys(app, `delete ${owner} ${key}`, {
    opens: "Delete…",
    title: `Delete ${clip(key, 60)}?`,
    goes: [
      `All nodes delete this key, and its value of ${size(bytes - key.length)}.`,
      "It does not come back.",
      isBinary ? "" : "To change it, edit it.",
    ].filter(Boolean),
    does: "Delete",
    act: () => app.change("DELETE", pathOf(owner, key)),
    ...(isBinary ? {} : { mild: { label: "Edit", act: async () => edit() } }),
  });
  return h("div", { class: "details" }, said, remove);
}

/**
 * @param {App} app
 * @param {Form} memo
 */
function form(app, memo) {
  const text = (/** @type {"key" | "value" | "ttl"} */ name) => ({
    value: memo[name],
    oninput: (/** @type {Event} */ event) => void (memo[name] = /** @type {HTMLInputElement} */ (event.target).value),
  });
  const write = (/** @type {Event} */ event) => {
    event.preventDefault();
    const { key, value, ttl, isEphemeral } = memo;
    const life = new URLSearchParams({
      ...(ttl.trim() ? { ttl: ttl.trim() } : {}),
      ...(isEphemeral ? { ephemeral: "true" } : {}),
    });
    perform(app, memo, async () => {
      const { version } = await app.change("PUT", `${pathOf(app.self, key)}?${life}`, value);
      Object.assign(memo, {
        key: "",
        value: "",
        ttl: "",
        isEphemeral: false,
        isOpen: false,
        said: `${key} is written, version ${version}.`,
      });
    });
  };
  const mark = (/** @type {Event} */ event) => void (memo.isEphemeral = /** @type {HTMLInputElement} */ (event.target).checked);
  return h(
    "form",
    { class: "fields", "aria-label": `Write a key of ${brief(app.self)}`, onsubmit: write },
    field("Key", { ...text("key"), required: true, focus: true }),
    h("label", { class: "field" }, h("span", null, "Value"), h("textarea", { rows: 1, spellcheck: "false", ...text("value") })),
    field("Time to live, as 30s or 1h", { ...text("ttl"), placeholder: "none" }),
    h(
      "label",
      { class: "check" },
      h("input", { type: "checkbox", checked: memo.isEphemeral, onchange: mark }),
      `Delete it when ${brief(app.self, 24)} stops`,
    ),
    h(
      "p",
      { class: "actions" },
      h("button", { class: "main", disabled: !app.link.isOpen || memo.isBusy }, "Write"),
      button("Cancel", () => (Object.assign(memo, { isOpen: false, error: null }), app.redraw())),
    ),
    trouble(memo.error),
  );
}

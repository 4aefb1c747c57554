/**
 * Writes and deletes owned and shared keys. The tables' values may be truncated or stale, so the form reads its key from the
 * agent when it opens, and again before it writes.
 */

import { ApiError, apiFetch, keyPath } from "./api.js";
import { withToken } from "./auth.js";
import { button, labelledInput, renderError, renderValue, renderWarning, runRequest } from "./components.js";
import { h } from "./dom.js";
import { formatKey, quoteName, shortName, toSentence } from "./format.js";
import { editLines, joinLines, splitLines } from "./line-endings.js";

/** @import { Content } from "./dom.js" */
/** @import { App } from "./main.js" */

/**
 * @typedef {"owned" | "shared"} KeyKind
 *
 * @typedef StoredKey A key as the agent has it.
 * @property {string} [value]
 * @property {string} [value_base64]
 * @property {number} [ttl_ms] the remaining time to live
 * @property {boolean} [ephemeral]
 * @property {string} flags in decimal, because a number cannot hold 64 bits
 * @property {string} etag
 *
 * @typedef Draft The contents and status of a form.
 * @property {KeyKind} kind
 * @property {string} key
 * @property {StoredKey | null} original the key when the form opened; `null` for a new key
 * @property {StoredKey | null} [conflict] what the last attempt to write found instead of `original`; `null` if it was deleted
 * @property {import("./line-endings.js").Line[]} lines
 * @property {string} [ttl] set only once the user changes it
 * @property {boolean} [isEphemeral] set only once the user changes it
 * @property {boolean} [isDirty]
 * @property {boolean} [isBusy]
 * @property {AbortController} [abortController] stops waiting for the write in flight
 * @property {unknown} [error]
 *
 * @typedef {{version?: number, stamp?: number | null, warning?: string, hint?: string}} WriteReply
 */

/** The value field grows with its text up to this many rows. */
const MAX_VALUE_ROWS = 24;

/** @type {(app: App, kind: KeyKind) => {draft?: Draft, outcome?: {text?: string, warning?: string, hint?: string}}} */
const editorState = (app, kind) => (app.uiState[`${kind} editor`] ??= {});

/** @type {(kind: KeyKind) => HTMLElement | null} */
const editorElement = (kind) => document.getElementById(`${kind}-editor`);

/** @type {(app: App, kind: KeyKind, key: string) => string} */
const apiPath = (app, kind, key) => (kind === "owned" ? keyPath(app.self, key) : `v1/shared/${encodeURIComponent(key)}`);

/** @type {(app: App) => boolean} */
export const hasUnsavedDraft = (app) =>
  Boolean(editorState(app, "owned").draft?.isDirty || editorState(app, "shared").draft?.isDirty);

/** @type {(path: string, signal?: AbortSignal) => Promise<StoredKey | null>} */
export async function readKey(path, signal) {
  try {
    const response = await apiFetch(path, { signal });
    const json = await response.text();
    // The pattern cannot match inside a JSON string, where quotes are escaped.
    return { ...JSON.parse(json), flags: /"flags":\s*(\d+)/.exec(json)?.[1] ?? "0", etag: response.headers.get("etag") ?? "" };
  } catch (error) {
    if (error instanceof ApiError && error.status === 404) return null;
    throw error;
  }
}

/**
 * Opens the form for `key`, or for a new key. A form that the user has typed in is never replaced.
 * @type {(app: App, kind: KeyKind, key?: string) => Promise<void>}
 */
export async function openEditor(app, kind, key = "") {
  const original = key ? await readKey(apiPath(app, kind, key)) : null;
  const state = editorState(app, kind);
  let warning;
  if (state.draft?.isDirty || state.draft?.isBusy) warning = "Write or cancel the open form first.";
  else if (key && original?.value === undefined)
    warning = `${quoteName(formatKey(key))} cannot be edited, because ${original ? "its value is now binary" : "the agent no longer has it"}.`;
  else state.draft = { kind, key, original, lines: splitLines(original?.value ?? "") };
  state.outcome = { warning };
  editorElement(kind)?.focus();
  app.redraw();
}

/**
 * Returns the service and the ID of the instance that a node's key of this name registers, or `null` for any other name.
 * @param {string} key
 */
export function parseInstanceKey(key) {
  const [, service, id] = /^service\/([a-z0-9-]{1,63})\/([a-z0-9-]{1,63})$/.exec(key) ?? [];
  return service ? { service, id } : null;
}

/** @type {(app: App, kind: KeyKind, key: string) => Promise<void>} */
export async function deleteKey(app, kind, key) {
  editorState(app, kind).outcome = undefined;
  const name = quoteName(formatKey(key));
  /** @type {WriteReply} */
  const reply = await app.mutate("DELETE", `${apiPath(app, kind, key)}${kind === "shared" ? "?wait=3s" : ""}`);
  if (kind === "owned" && parseInstanceKey(key)) app.refreshFeed("services");
  showOutcome(
    app,
    kind,
    reply.stamp === null ? `Nothing was deleted, because the agent has never seen ${name}` : `Deleted ${name}`,
    reply,
  );
}

/** @type {(app: App, kind: KeyKind, text: string, reply: WriteReply) => void} */
function showOutcome(app, kind, text, { warning, hint }) {
  editorState(app, kind).outcome = { text: `${text}${kind === "shared" && warning ? " on this node" : ""}.`, warning, hint };
  // The user may have begun to type elsewhere while the agent waited for confirmation.
  if (!document.activeElement?.matches(":read-write")) editorElement(kind)?.focus();
  if (kind === "shared") app.refreshFeed("shared");
}

/**
 * Returns the query of a write. Whatever the user has not changed comes from `stored`.
 * @type {(draft: Pick<Draft, "kind" | "ttl" | "isEphemeral">, stored: StoredKey | null) => URLSearchParams}
 */
export function writeParams(draft, stored) {
  if (draft.kind === "shared") return new URLSearchParams({ wait: "3s", flags: stored?.flags ?? "0" });
  const ttl = draft.ttl?.trim() ?? (stored?.ttl_ms === undefined ? "" : `${Math.max(1, stored.ttl_ms)}ms`);
  return new URLSearchParams({ ...(ttl && { ttl }), ephemeral: String(draft.isEphemeral ?? stored?.ephemeral ?? false) });
}

/** @type {(a: StoredKey | null, b: StoredKey | null) => boolean} */
export const hasSameContent = (a, b) => a?.value === b?.value && a?.value_base64 === b?.value_base64 && a?.flags === b?.flags;

/**
 * Returns the headers that make a write fail if the key is no longer `current`.
 * @type {(current: StoredKey | null) => Record<string, string>}
 */
export const preconditionFor = (current) =>
  current ? { "If-Match": current.etag } : /** @type {Record<string, string>} */ ({ "If-None-Match": "*" });

/**
 * Writes the draft if the key still has the content of `expected`, and otherwise records the conflict. Comparing content
 * instead of versions lets the user edit a key whose TTL a program keeps renewing.
 * @type {(app: App, draft: Draft, expected: StoredKey | null) => Promise<void>}
 */
async function writeDraft(app, draft, expected) {
  const { kind, original } = draft;
  const key = original ? draft.key : draft.key.trim();
  const path = apiPath(app, kind, key);
  const { signal } = (draft.abortController = new AbortController());
  const current = await readKey(path, signal);
  if (!hasSameContent(current, expected)) {
    draft.conflict = current;
    return;
  }
  try {
    const response = await apiFetch(`${path}?${writeParams(draft, current ?? original)}`, {
      method: "PUT",
      body: joinLines(draft.lines, original?.value ?? ""),
      // Shared keys have no conditional writes.
      headers: kind === "owned" ? preconditionFor(current) : {},
      signal,
    });
    /** @type {WriteReply} */
    const reply = await response.json();
    editorState(app, kind).draft = undefined;
    if (editorElement(kind)?.matches(":focus-within")) editorElement(kind)?.focus();
    showOutcome(app, kind, `Wrote ${quoteName(formatKey(key))}${reply.version ? ` as version ${reply.version}` : ""}`, reply);
  } catch (error) {
    if (!(error instanceof ApiError) || error.status !== 412) throw error;
    draft.conflict = await readKey(path);
  }
}

/**
 * Renders the outcome of the last write, and the form if it is open.
 * @type {(app: App, kind: KeyKind) => Content}
 */
export function renderEditor(app, kind) {
  const { draft, outcome: { text, warning, hint } = {} } = editorState(app, kind);
  return h(
    "div",
    { key: "editor", id: `${kind}-editor`, class: "key-editor", tabindex: -1 },
    h(
      "div",
      { role: "status" },
      text && h("p", null, text),
      warning && renderWarning(warning),
      hint && h("p", null, toSentence(hint)),
    ),
    draft && renderForm(app, draft),
  );
}

/**
 * Renders the form. It stays open if the agent stops accepting writes, so that the draft survives.
 * @type {(app: App, draft: Draft) => Content}
 */
function renderForm(app, draft) {
  const { kind, original, conflict, isBusy } = draft;
  const state = editorState(app, kind);
  const disabled = isBusy || !app.connection.isOpen || (kind === "shared" && !app.status.shared.writable);
  const write = (/** @type {StoredKey | null} */ expected) => {
    state.outcome = undefined;
    // The read is repeated after a token prompt, during which the key may change and its TTL runs on.
    runRequest(app, draft, () => withToken(app, () => writeDraft(app, draft, expected)));
  };
  const onsubmit = (/** @type {Event} */ event) => {
    event.preventDefault();
    write(original);
  };
  const cancel = () => {
    if (draft.isBusy) return draft.abortController?.abort();
    Object.assign(state, { draft: undefined, outcome: undefined });
    editorElement(kind)?.focus();
    app.redraw();
  };
  const label = kind === "owned" ? `Write a key on ${shortName(app.self)}` : "Write a shared key";
  let reason = original ? "This key has changed since you opened it" : "This key already exists";
  if (!conflict) reason = `This key has been deleted${kind === "owned" ? " or has expired" : ""}`;
  return h(
    "form",
    { key: draft, class: "fields", "aria-label": label, onsubmit },
    renderFields(app, draft),
    h(
      "p",
      { class: "actions" },
      h("button", { class: "main", disabled }, isBusy ? "Writing…" : "Write"),
      button(isBusy ? "Stop waiting" : "Cancel", cancel, { disabled: isBusy && Boolean(app.tokenPrompt) }),
    ),
    conflict !== undefined && renderConflict(reason, conflict, () => write(conflict), disabled),
    renderError(draft.error),
  );
}

/**
 * Renders what a write found instead of what it expected, and a button that writes anyway.
 * @type {(reason: string, conflict: StoredKey | null, overwrite: () => void, disabled?: boolean) => Content}
 */
export function renderConflict(reason, conflict, overwrite, disabled) {
  return h(
    "div",
    // A further change creates a new element, which takes the focus from the button and is announced again.
    { key: conflict ?? "deleted", role: "alert", tabindex: -1, focus: true },
    renderWarning(`${reason}, so nothing was written.${conflict ? " Its current value is below." : ""}`),
    conflict && renderValue(conflict.value ?? "(binary)", "Current value"),
    button(conflict ? "Overwrite" : "Create again", overwrite, { disabled }),
  );
}

/** @type {(app: App, draft: Draft) => Content} */
function renderFields(app, draft) {
  const { original, lines, isBusy } = draft;
  const stored = draft.conflict ?? original;
  /** @type {(toChanges: (field: HTMLInputElement) => Partial<Draft>) => (event: Event) => void} */
  const update = (toChanges) => (event) => {
    Object.assign(draft, toChanges(/** @type {HTMLInputElement} */ (event.target)), { isDirty: true });
    app.redraw();
  };
  const charsPerRow = app.width / 11;
  const rowCount = lines.reduce((sum, { text }) => sum + 1 + Math.floor(text.length / charsPerRow), 1);
  return [
    labelledInput("Key", {
      value: original ? formatKey(draft.key) : draft.key,
      oninput: update(({ value }) => ({ key: value, conflict: undefined })),
      required: true,
      pattern: ".*\\S.*",
      readonly: Boolean(original) || isBusy,
      focus: !original,
    }),
    h(
      "label",
      { class: "field value" },
      h("span", null, "Value"),
      h("textarea", {
        value: lines.map(({ text }) => text).join("\n"),
        oninput: update(({ value }) => ({ lines: editLines(draft.lines, value, original?.value ?? "") })),
        rows: Math.min(rowCount, MAX_VALUE_ROWS),
        spellcheck: "false",
        readonly: isBusy,
        focus: Boolean(original),
      }),
    ),
    draft.kind === "owned" && [
      labelledInput("Time to live, such as 30s or 1h", {
        value: draft.ttl ?? (stored?.ttl_ms === undefined ? "" : `${Math.ceil(stored.ttl_ms / 1000)}s`),
        oninput: update(({ value }) => ({ ttl: value })),
        placeholder: "none",
        readonly: isBusy,
      }),
      h(
        "label",
        { class: "check" },
        h("input", {
          type: "checkbox",
          checked: draft.isEphemeral ?? stored?.ephemeral ?? false,
          onchange: update(({ checked }) => ({ isEphemeral: checked })),
          disabled: isBusy,
        }),
        `Delete the key when ${shortName(app.self, 24)} stops`,
      ),
    ],
  ];
}

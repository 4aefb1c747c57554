/** Implements the mock agent's routes for shared keys. */

import { text } from "node:stream/consumers";

/** @import { SharedKey } from "../page/endpoints.js" */
/** @typedef {Record<string, Partial<SharedKey>>} MockSharedKeys */

/**
 * Creates a map of shared keys. A test may change its `status` and `behaviour` at any time.
 * @param {MockSharedKeys} initialKeys
 * @param {string[]} nodeNames
 */
export function createMockSharedKeys(initialKeys, nodeNames) {
  /** @type {Map<string, SharedKey>} */
  const keys = new Map();
  const status = {
    ready: true,
    index: 1,
    waiting_for: /** @type {string[]} */ ([]),
    keepers: nodeNames.slice(0, 3),
    writable: true,
    get keys() {
      return keys.size;
    },
  };
  const behaviour = { confirms: true, token: "", hint: "", unusableMap: "" };
  /** @type {Set<string>} */
  const seenNames = new Set();
  const set = (/** @type {string} */ key, /** @type {Partial<SharedKey>} */ fields) => {
    const old = keys.get(key);
    if (!old || old.value !== fields.value || old.value_base64 !== fields.value_base64 || old.flags !== fields.flags)
      status.index++;
    seenNames.add(key);
    keys.set(key, { key, writer: nodeNames[0], written_at: new Date().toISOString(), ...fields });
  };
  /** Forgets everything, like an agent that has restarted without its disk. */
  const lose = () => {
    keys.clear();
    seenNames.clear();
    status.index = 1;
  };
  for (const [key, fields] of Object.entries(initialKeys)) set(key, fields);

  /** @type {import("./serve.js").RequestHandler} */
  async function handleRequest(request, response) {
    const reply = (/** @type {number} */ code, /** @type {object} */ body) =>
      void response.writeHead(code, { "content-type": "application/json" }).end(JSON.stringify(body));
    if (!status.ready) return reply(503, { detail: "no holder has sent its copy", fix: "start a holder" });
    const url = new URL(request.url ?? "/", "http://localhost");
    const key = decodeURIComponent(url.pathname.slice("/v1/shared/".length));
    if (!key)
      return reply(200, {
        index: status.index,
        ...list([...keys.values()], url.searchParams),
        never_written: !seenNames.size || undefined,
        unusable_map: behaviour.unusableMap || undefined,
      });
    if (request.method === "GET") return reply(keys.has(key) ? 200 : 404, keys.get(key) ?? { detail: "there is no such key" });
    if (behaviour.token && request.headers.authorization !== `Bearer ${behaviour.token}`)
      return reply(401, { detail: "a token is required" });
    if (request.method === "PUT")
      set(key, { value: await text(request), flags: Number(url.searchParams.get("flags")) || undefined });
    else if (keys.delete(key)) status.index++;
    const hint = behaviour.hint || undefined;
    if (!seenNames.has(key)) return reply(200, { key, stamp: null, confirmed: false, hint });
    const warning = behaviour.confirms ? undefined : "no other node has confirmed the write";
    return reply(warning ? 202 : 200, { key, stamp: Date.now(), confirmed: behaviour.confirms, warning, hint });
  }
  return { keys, status, behaviour, set, lose, handleRequest };
}

/**
 * Lists a folder, or the results of a search, on one page.
 * @type {(keys: SharedKey[], params: URLSearchParams) => object}
 */
function list(keys, params) {
  const { prefix = "", search } = Object.fromEntries(params);
  if (search) return { keys: keys.filter(({ key, value }) => `${key} ${value}`.includes(search)) };
  const within = keys.filter(({ key }) => key.startsWith(prefix));
  const folderOf = (/** @type {SharedKey} */ { key }) => key.slice(0, key.indexOf("/", prefix.length) + 1);
  const folders = [...new Set(within.map(folderOf))].filter(Boolean);
  return {
    keys: within.filter((key) => !folderOf(key)),
    folders: folders.map((folder) => ({ prefix: folder, keys: within.filter((key) => folderOf(key) === folder).length })),
  };
}

/** Addresses within the page: `#/nodes/api-1`, `#/nodes?state=unreachable&by=zone`. */

/** @typedef {{screen: string, name: string, params: Record<string, string>}} Route */

/** @param {string} text */
function decode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    // It is taken as it is.
    return text;
  }
}

/**
 * What an address says. Which screens there are, others know.
 * @param {string} hash
 * @returns {Route}
 */
export function parse(hash) {
  const [path, ...search] = hash.replace(/^#\/?/, "").split("?");
  const [screen = "", ...rest] = path.split("/");
  return { screen, name: decode(rest.join("/")), params: Object.fromEntries(new URLSearchParams(search.join("?"))) };
}

/**
 * The address of a screen. Parameters that are empty are left out.
 * @param {string} screen
 * @param {string} [name]
 * @param {Record<string, string>} [params]
 */
export function address(screen, name = "", params = {}) {
  const search = new URLSearchParams(Object.entries(params).filter(([, value]) => value)).toString();
  return `#/${screen}${name && `/${encodeURIComponent(name)}`}${search && `?${search}`}`;
}

/**
 * The address of a node's page, if a browser that has opened this one may reach it.
 * @param {Partial<import("./endpoints.js").Member> | undefined} member
 */
export function pageOf(member) {
  const isHere = (/** @type {string} */ address) => /^(127\.|\[::1\]|localhost)/.test(address);
  if (!member?.api || (isHere(member.api) && !isHere(member.address ?? ""))) return null;
  return `//${member.api}/`;
}

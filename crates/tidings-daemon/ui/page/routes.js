/** Parses and builds the page's routes, which live in the URL fragment: `#/nodes/api-1`, `#/nodes?state=unreachable&by=zone`. */

/** @typedef {{screen: string, name: string, params: Record<string, string>}} Route */

/**
 * Decodes percent-encoded text.
 * @param {string} text
 */
function decodeOrKeep(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    // Malformed percent-encoding is kept as it is.
    return text;
  }
}

/**
 * Parses a URL fragment into a route. The caller checks whether the screen exists.
 * @param {string} hash
 * @returns {Route}
 */
export function parseRoute(hash) {
  const [path, ...query] = hash.replace(/^#\/?/, "").split("?");
  const [screen = "", ...nameSegments] = path.split("/");
  return { screen, name: decodeOrKeep(nameSegments.join("/")), params: Object.fromEntries(new URLSearchParams(query.join("?"))) };
}

/**
 * Builds the URL fragment of a screen, omitting empty parameters.
 * @param {string} screen
 * @param {string} [name]
 * @param {Record<string, string>} [params]
 */
export function routeUrl(screen, name = "", params = {}) {
  const query = new URLSearchParams(Object.entries(params).filter(([, value]) => value)).toString();
  return `#/${screen}${name && `/${encodeURIComponent(name)}`}${query && `?${query}`}`;
}

/**
 * Returns the URL of a member's own web page, or `null` if it has none or serves it only on the loopback of another machine.
 * @param {Partial<import("./endpoints.js").Member> | undefined} member
 */
export function memberPageUrl(member) {
  const isLoopback = (/** @type {string} */ hostAndPort) => /^(127\.|\[::1\]|localhost)/.test(hostAndPort);
  if (!member?.api || (isLoopback(member.api) && !isLoopback(member.address ?? ""))) return null;
  return `//${member.api}/`;
}

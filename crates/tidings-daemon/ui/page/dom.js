/**
 * Makes elements, and keeps them as a screen describes them. No other module touches the document's elements.
 *
 * A screen says with `h` what there should be, each time anew. `draw` compares that with what there is, and changes only
 * what differs. So fields keep their text and focus. Text is only ever put in as text, never as markup.
 */

/** @typedef {Record<string, unknown>} Props */
/** @typedef {{tag: string, props: Props, parts: Part[]}} Piece */
/** @typedef {Piece | string | number | boolean | null | undefined | any[]} Part */

const SVG = "http://www.w3.org/2000/svg";

/** What is set as a property of the element, since its attribute only says how it began. */
const LIVE = new Set(["value", "checked"]);

/**
 * What each element was last told to be.
 * @type {WeakMap<Node, Piece>}
 */
const told = new WeakMap();

/**
 * Describes an element.
 *
 * `key` in the properties names it among its siblings, so that it stays the same element when others come and go. A
 * property with a function listens to an event, `style` is an object, and `focus` puts the focus there at first.
 * @param {string} tag
 * @param {Props | null} [props]
 * @param {...Part} parts what is in it; `null`, `undefined` and booleans are left out
 * @returns {Piece}
 */
export function h(tag, props, ...parts) {
  return { tag, props: props ?? {}, parts };
}

/**
 * Has `parent` contain exactly `parts`.
 * @param {Element} parent
 * @param {Part} parts
 */
export function draw(parent, parts) {
  const wanted = flat(parts, []);
  const keyed = keep(parent, wanted);
  let next = parent.firstChild;
  for (const part of wanted) {
    const node = typeof part === "string" ? text(next, part) : element(parent, next, part, keyed);
    if (node !== next && node.parentNode === parent) next = skip(next, node);
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
    if (typeof part !== "string") update(/** @type {Element} */ (node), part);
  }
  while (next) {
    const gone = next;
    next = next.nextSibling;
    gone.remove();
  }
}

/**
 * Removes what has no key and stands before `wanted`: an element that is moved loses the focus, and with it what is being typed.
 * @param {ChildNode | null} next
 * @param {ChildNode} wanted
 */
function skip(next, wanted) {
  while (next && next !== wanted && told.get(next)?.props.key === undefined) {
    const gone = next;
    next = next.nextSibling;
    gone.remove();
  }
  return next;
}

/**
 * Removes the elements of `parent` whose key is no longer wanted. Returns those that stay, by their keys.
 * @param {Element} parent
 * @param {(Piece | string)[]} wanted
 */
function keep(parent, wanted) {
  const keys = new Set(wanted.map((part) => (typeof part === "string" ? undefined : part.props.key)));
  /** @type {Map<unknown, Node>} */
  const keyed = new Map();
  for (const node of [...parent.childNodes]) {
    const key = told.get(node)?.props.key;
    if (key === undefined) continue;
    if (keys.has(key)) keyed.set(key, node);
    else /** @type {Element} */ (node).remove();
  }
  return keyed;
}

/**
 * @param {Part} part
 * @param {(Piece | string)[]} into
 * @returns {(Piece | string)[]}
 */
function flat(part, into) {
  if (Array.isArray(part)) for (const one of part) flat(one, into);
  else if (typeof part === "string" || typeof part === "number") into.push(String(part));
  else if (part && typeof part === "object") into.push(part);
  return into;
}

/**
 * @param {ChildNode | null} there
 * @param {string} wanted
 * @returns {ChildNode}
 */
function text(there, wanted) {
  if (!(there instanceof Text)) return document.createTextNode(wanted);
  if (there.data !== wanted) there.data = wanted;
  return there;
}

/**
 * The element for `piece`: the one that there is, or a new one.
 * @param {Element} parent
 * @param {ChildNode | null} there
 * @param {Piece} piece
 * @param {Map<unknown, Node>} keyed
 * @returns {ChildNode}
 */
function element(parent, there, piece, keyed) {
  const { key } = piece.props;
  const known = key === undefined ? there : keyed.get(key);
  const before = known && told.get(known);
  if (before && before.tag === piece.tag && before.props.key === key) return /** @type {ChildNode} */ (known);
  const isSvg = piece.tag === "svg" || (parent.namespaceURI === SVG && parent.tagName !== "foreignObject");
  return isSvg ? document.createElementNS(SVG, piece.tag) : document.createElement(piece.tag);
}

/**
 * @param {Element} node
 * @param {Piece} piece
 */
function update(node, piece) {
  const before = told.get(node);
  told.set(node, piece);
  // What is in a list of choices has to be there before one of them can be chosen.
  draw(node, piece.parts);
  const old = before?.props ?? {};
  for (const name of Object.keys(old)) if (!(name in piece.props)) set(node, name, undefined, old[name]);
  for (const [name, value] of Object.entries(piece.props)) set(node, name, value, old[name]);
  if (!before && piece.props.focus) /** @type {HTMLElement} */ (node).focus();
}

/**
 * @param {Element} node
 * @param {string} name
 * @param {unknown} value
 * @param {unknown} old
 */
function set(node, name, value, old) {
  if (name === "key" || name === "focus") return;
  if (LIVE.has(name)) {
    const live = /** @type {Record<string, unknown>} */ (/** @type {unknown} */ (node));
    if (value !== undefined && live[name] !== value) live[name] = value;
  } else if (name === "style") {
    style(/** @type {HTMLElement} */ (node), value, old);
  } else if (value === old) {
    return;
  } else if (name.startsWith("on")) {
    if (old) node.removeEventListener(name.slice(2), /** @type {EventListener} */ (old));
    if (typeof value === "function") node.addEventListener(name.slice(2), /** @type {EventListener} */ (value));
  } else if (value === undefined || value === null || value === false) {
    node.removeAttribute(name);
  } else {
    node.setAttribute(name, value === true ? "" : String(value));
  }
}

/**
 * @param {HTMLElement} node
 * @param {unknown} value
 * @param {unknown} old
 */
function style(node, value, old) {
  const [wanted, former] = [value ?? {}, old ?? {}].map((all) => /** @type {Record<string, string>} */ (all));
  for (const name of Object.keys(former)) if (!(name in wanted)) node.style.removeProperty(name);
  for (const [name, one] of Object.entries(wanted)) if (former[name] !== one) node.style.setProperty(name, one);
}

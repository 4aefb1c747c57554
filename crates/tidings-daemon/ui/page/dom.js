/**
 * Implements a minimal virtual DOM. No other module creates or changes elements.
 *
 * On every frame, a screen describes its elements with `h`. `patchChildren` compares that description with the document and
 * changes only what differs, so input fields keep their text and focus. Text is always inserted as text, never as markup.
 */

/** @typedef {Record<string, unknown>} Props */
/** @typedef {{tag: string, props: Props, children: Content[]}} VirtualElement */
/** @typedef {VirtualElement | string | number | boolean | null | undefined | any[]} Content */

const SVG_NAMESPACE = "http://www.w3.org/2000/svg";

/** These props are set as DOM properties, because their attributes only give the initial value. */
const DOM_PROPERTIES = new Set(["value", "checked"]);

/** Matches control characters other than tabs and line breaks, and the characters that change the direction of text. */
const UNPRINTABLE = /(?![\t\n]|\r\n)[\p{Cc}\u200e\u200f\u2028-\u202e\u2066-\u2069]/gu;

/**
 * Maps each DOM element to the virtual element that it was last updated to match.
 * @type {WeakMap<Node, VirtualElement>}
 */
const lastRendered = new WeakMap();

/**
 * Creates a virtual element.
 *
 * The `key` prop identifies the element among its siblings, so that it is reused when siblings are added or removed. Function
 * props are event listeners, `style` is an object, and `focus` focuses the element when it is created.
 * @param {string} tag
 * @param {Props | null} [props]
 * @param {...Content} children `null`, `undefined` and booleans are skipped
 * @returns {VirtualElement}
 */
export function h(tag, props, ...children) {
  return { tag, props: props ?? {}, children };
}

/**
 * Updates the children of `parent` to match `children`.
 * @param {Element} parent
 * @param {Content} children
 */
export function patchChildren(parent, children) {
  const desiredChildren = flattenContent(children, []);
  const keyedNodes = pruneKeyedChildren(parent, desiredChildren);
  let nextNode = parent.firstChild;
  for (const child of desiredChildren) {
    const node =
      typeof child === "string" ? reuseOrCreateText(nextNode, child) : reuseOrCreateElement(parent, nextNode, child, keyedNodes);
    if (node !== nextNode && node.parentNode === parent) nextNode = removeUnkeyedBefore(nextNode, node);
    if (node === nextNode) nextNode = node.nextSibling;
    else parent.insertBefore(node, nextNode);
    if (typeof child !== "string") patchElement(/** @type {Element} */ (node), child);
  }
  while (nextNode) {
    const staleNode = nextNode;
    nextNode = nextNode.nextSibling;
    staleNode.remove();
  }
}

/**
 * Removes the DOM nodes without a `key` prop that come before `target`, so that `target` need not be moved. Moving an element
 * would take away its focus and interrupt typing.
 * @param {ChildNode | null} nextNode
 * @param {ChildNode} target
 */
function removeUnkeyedBefore(nextNode, target) {
  while (nextNode && nextNode !== target && lastRendered.get(nextNode)?.props.key === undefined) {
    const staleNode = nextNode;
    nextNode = nextNode.nextSibling;
    staleNode.remove();
  }
  return nextNode;
}

/**
 * Removes each child of `parent` whose `key` prop is not among the new children. Returns the remaining children that have a
 * `key`, indexed by it. Siblings with the same `key`, such as two instances on one node, each keep their own element.
 * @param {Element} parent
 * @param {(VirtualElement | string)[]} desiredChildren
 */
function pruneKeyedChildren(parent, desiredChildren) {
  const keys = new Set(desiredChildren.map((child) => (typeof child === "string" ? undefined : child.props.key)));
  /** @type {Map<unknown, Node[]>} */
  const keyedNodes = new Map();
  for (const node of [...parent.childNodes]) {
    const key = lastRendered.get(node)?.props.key;
    if (key === undefined) continue;
    if (keys.has(key)) keyedNodes.set(key, [...(keyedNodes.get(key) ?? []), node]);
    else /** @type {Element} */ (node).remove();
  }
  return keyedNodes;
}

/**
 * Appends the elements and texts of nested content to `output`, and returns `output`.
 * @param {Content} child
 * @param {(VirtualElement | string)[]} output
 * @returns {(VirtualElement | string)[]}
 */
function flattenContent(child, output) {
  if (Array.isArray(child)) for (const item of child) flattenContent(item, output);
  else if (typeof child === "string" || typeof child === "number") output.push(escapeUnprintable(String(child)));
  else if (child && typeof child === "object") output.push(child);
  return output;
}

/**
 * Replaces unprintable characters with escapes such as `\u{1b}`, so that a value cannot hide or reorder text.
 * @param {string} text
 */
function escapeUnprintable(text) {
  return text.replace(UNPRINTABLE, (character) => `\\u{${character.charCodeAt(0).toString(16)}}`);
}

/**
 * Returns a text node with `text`, reusing `existing` if that is a text node.
 * @param {ChildNode | null} existing
 * @param {string} text
 * @returns {ChildNode}
 */
function reuseOrCreateText(existing, text) {
  if (!(existing instanceof Text)) return document.createTextNode(text);
  if (existing.data !== text) existing.data = text;
  return existing;
}

/**
 * Returns the existing element that matches `virtualElement`, or creates a new one.
 * @param {Element} parent
 * @param {ChildNode | null} existing
 * @param {VirtualElement} virtualElement
 * @param {Map<unknown, Node[]>} keyedNodes
 * @returns {ChildNode}
 */
function reuseOrCreateElement(parent, existing, virtualElement, keyedNodes) {
  const { key } = virtualElement.props;
  const candidate = key === undefined ? existing : keyedNodes.get(key)?.shift();
  const previous = candidate && lastRendered.get(candidate);
  if (previous && previous.tag === virtualElement.tag && previous.props.key === key) return /** @type {ChildNode} */ (candidate);
  const isSvg = virtualElement.tag === "svg" || (parent.namespaceURI === SVG_NAMESPACE && parent.tagName !== "foreignObject");
  return isSvg ? document.createElementNS(SVG_NAMESPACE, virtualElement.tag) : document.createElement(virtualElement.tag);
}

/**
 * Updates an element's children and props to match `virtualElement`.
 * @param {Element} node
 * @param {VirtualElement} virtualElement
 */
function patchElement(node, virtualElement) {
  const previous = lastRendered.get(node);
  lastRendered.set(node, virtualElement);
  // Children come first, because a `select` needs its options before its value can be set.
  patchChildren(node, virtualElement.children);
  const oldProps = previous?.props ?? {};
  for (const name of Object.keys(oldProps)) if (!(name in virtualElement.props)) patchProp(node, name, undefined, oldProps[name]);
  for (const [name, value] of Object.entries(virtualElement.props)) patchProp(node, name, value, oldProps[name]);
  if (!previous && virtualElement.props.focus) /** @type {HTMLElement} */ (node).focus();
}

/**
 * Applies one prop to an element, as a DOM property, a style, an event listener or an attribute.
 * @param {Element} node
 * @param {string} name
 * @param {unknown} value
 * @param {unknown} oldValue
 */
function patchProp(node, name, value, oldValue) {
  if (name === "key" || name === "focus") return;
  if (DOM_PROPERTIES.has(name)) {
    const properties = /** @type {Record<string, unknown>} */ (/** @type {unknown} */ (node));
    if (value !== undefined && properties[name] !== value) properties[name] = value;
  } else if (name === "style") {
    patchStyle(/** @type {HTMLElement} */ (node), value, oldValue);
  } else if (value === oldValue) {
    return;
  } else if (name.startsWith("on")) {
    if (oldValue) node.removeEventListener(name.slice(2), /** @type {EventListener} */ (oldValue));
    if (typeof value === "function") node.addEventListener(name.slice(2), /** @type {EventListener} */ (value));
  } else if (value === undefined || value === null || value === false) {
    node.removeAttribute(name);
  } else if (name === "title") {
    node.setAttribute(name, escapeUnprintable(String(value)));
  } else {
    node.setAttribute(name, value === true ? "" : String(value));
  }
}

/**
 * Updates an element's inline style from the old style object to the new one.
 * @param {HTMLElement} node
 * @param {unknown} value
 * @param {unknown} oldValue
 */
function patchStyle(node, value, oldValue) {
  const [newStyle, oldStyle] = [value ?? {}, oldValue ?? {}].map((style) => /** @type {Record<string, string>} */ (style));
  for (const name of Object.keys(oldStyle)) if (!(name in newStyle)) node.style.removeProperty(name);
  for (const [name, styleValue] of Object.entries(newStyle))
    if (oldStyle[name] !== styleValue) node.style.setProperty(name, styleValue);
}

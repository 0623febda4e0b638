// Views describe the page as trees, and `patch` makes the document match. A string always becomes
// a text node, so no text of a user can become markup.

/**
 * An element's attributes, and its handlers such as `onclick`. An element with a `key` keeps its
 * DOM node, and thus its focus, as long as its parent has a child with that key.
 * @typedef {Record<string, string | number | boolean | undefined | Handler>} Props
 */
/** @typedef {(event: any) => unknown} Handler */
/** @typedef {{tag: string, props: Props, children: (Tree | string)[]}} Tree */
/** @typedef {Tree | string | false | null | undefined} Child */

const SVG = "http://www.w3.org/2000/svg";

/** @type {WeakMap<Node, Tree>} */
const drawn = new WeakMap();

/**
 * @param {string} selector a tag with its classes: `p.faint.small`
 * @param {Props} props
 * @param {(Child | Child[])[]} children
 * @returns {Tree}
 */
export function h(selector, props = {}, ...children) {
  const [tag, ...classes] = selector.split(".");
  return {
    tag,
    props: { ...props, class: [...classes, props.class || ""].join(" ").trim() || undefined },
    // Replace an absent child with empty text, so that its siblings keep their positions and nodes.
    children: children.flat().map((child) => child || ""),
  };
}

/**
 * @param {Element} parent
 * @param {(Tree | string)[]} children
 */
export function patch(parent, children) {
  const nodes = [...parent.childNodes];
  const keyOf = (/** @type {Node} */ node) => drawn.get(node)?.props.key;
  const keyed = new Map(nodes.map((node) => [keyOf(node), node]));
  const unkeyed = nodes.filter((node) => keyOf(node) === undefined).values();
  const wanted = children.map((child) => {
    const key = typeof child === "string" ? undefined : child.props.key;
    return update(key === undefined ? unkeyed.next().value : keyed.get(key), child, parent);
  });
  const kept = new Set(wanted);
  for (const node of nodes) if (!kept.has(node)) node.remove();
  let next = parent.firstChild;
  for (const node of wanted) {
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/**
 * @param {ChildNode | undefined} node
 * @param {Tree | string} tree
 * @param {Element} parent
 * @returns {ChildNode} `node` if it could be kept
 */
function update(node, tree, parent) {
  if (typeof tree === "string") {
    if (!(node instanceof Text)) return new Text(tree);
    if (node.data !== tree) node.data = tree;
    return node;
  }
  const namespace = tree.tag === "svg" ? SVG : parent.namespaceURI;
  const element = node instanceof Element && node.localName === tree.tag
    ? node : document.createElementNS(namespace, tree.tag);
  const old = drawn.get(element);
  if (old === tree) return element;
  drawn.set(element, tree);
  patch(element, tree.children);
  for (const name of Object.keys({ ...old?.props, ...tree.props })) {
    const value = tree.props[name];
    if (name !== "key" && value !== old?.props[name]) set(element, name, value);
  }
  return element;
}

/**
 * @param {Element} element
 * @param {string} name
 * @param {Props[string]} value
 */
function set(element, name, value) {
  if (name.startsWith("on") || name === "checked") Reflect.set(element, name, value ?? null);
  else if (name === "value") {
    // Set `value` only if it differs, because setting it moves the caret.
    if (Reflect.get(element, name) !== value) Reflect.set(element, name, value ?? "");
  } else if (value === false || value === undefined) element.removeAttribute(name);
  else element.setAttribute(name, value === true ? "" : String(value));
}

let draw = () => {};
let isDue = false;

/** @param {() => void} drawPage */
export function mount(drawPage) {
  draw = drawPage;
  redraw();
}

/** Schedules a redraw as a microtask. Several calls cause only one redraw. */
export function redraw() {
  if (isDue) return;
  isDue = true;
  queueMicrotask(() => {
    isDue = false;
    draw();
  });
}

/**
 * Wraps an event handler, so that the page is redrawn when the handler starts and when it ends.
 * @template {Event} E
 * @param {(event: E) => unknown} change
 * @returns {(event: E) => Promise<void>}
 */
export const act = (change) => async (event) => {
  if (event.type === "submit") event.preventDefault();
  redraw();
  await change(event);
  redraw();
};

/**
 * A handler for what the user types or selects.
 * @param {(value: string) => unknown} change
 */
export const typed = (change) =>
  act((event) => change(/** @type {HTMLInputElement} */ (event.target).value));

/**
 * Moves the focus once the page is drawn.
 * @param {string} id
 */
export function focus(id) {
  setTimeout(() => document.getElementById(id)?.focus());
}

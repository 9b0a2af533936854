// Describes elements as plain objects, and changes only what differs in the document, so that focus, selection and
// typed text survive an update. A string always becomes a text node, never markup.

/**
 * @typedef {Record<string, string | number | boolean | undefined | ((event: Event) => void)>} Attributes
 * @typedef {{tag: string, attributes: Attributes, children: (View | string)[]}} View
 * @typedef {View | string | false | null | undefined} Child
 */

const SVG_TAGS = new Set(['svg', 'path', 'polyline', 'polygon', 'rect']);

/** @type {WeakMap<Node, View>} */
const shown = new WeakMap();

/**
 * Describes an element. The attribute `key` identifies it among its siblings, and a function is an event handler.
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {(Child | Child[])[]} children
 * @returns {View}
 */
export function h(tag, attributes = {}, ...children) {
  // An absent child keeps its place, so that the later ones keep their elements.
  return { tag, attributes, children: children.flat().map(child => child || '') };
}

/**
 * Makes the children of an element match their descriptions.
 * @param {Element} parent
 * @param {(View | string)[]} views
 */
export function render(parent, views) {
  const nodes = [...parent.childNodes];
  // Siblings can have the same key, and then keep their order.
  /** @type {Map<string, ChildNode[]>} */
  const reusable = new Map();
  nodes.forEach((node, place) => {
    const key = identity(shown.get(node) ?? '', place);
    reusable.set(key, [...reusable.get(key) ?? [], node]);
  });
  const wanted = views.map((view, place) => {
    const node = reusable.get(identity(view, place))?.shift() ?? create(view);
    update(node, view);
    return node;
  });
  const kept = new Set(wanted);
  nodes.filter(node => !kept.has(node)).forEach(node => node.remove());
  let next = parent.firstChild;
  for (const node of wanted) {
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/** @type {(view: View | string, place: number) => string} */
const identity = (view, place) => typeof view === 'string' ? `${place}` : `${view.tag} ${view.attributes.key ?? place}`;

/** @param {View | string} view */
function create(view) {
  if (typeof view === 'string') return document.createTextNode(view);
  return SVG_TAGS.has(view.tag) ? document.createElementNS('http://www.w3.org/2000/svg', view.tag) : document.createElement(view.tag);
}

/**
 * Comparing descriptions costs much less than reading the document, and most rows of a table do not change.
 * @type {(one: View | string | undefined, other: View | string) => boolean}
 */
function isSame(one, other) {
  if (typeof one !== 'object' || typeof other !== 'object') return one === other;
  for (const name in one.attributes) if (one.attributes[name] !== other.attributes[name]) return false;
  for (const name in other.attributes) if (!(name in one.attributes)) return false;
  return one.tag === other.tag && one.children.length === other.children.length
    && one.children.every((child, place) => isSame(child, other.children[place]));
}

/** @type {(node: Node, view: View | string) => void} */
function update(node, view) {
  if (typeof view === 'string') {
    if (node.nodeValue !== view) node.nodeValue = view;
    return;
  }
  if (isSame(shown.get(node), view)) return;
  const element = /** @type {Element} */ (node);
  const before = shown.get(element)?.attributes ?? {};
  for (const name of Object.keys({ ...before, ...view.attributes })) {
    const value = view.attributes[name];
    if (name === 'key' || value === before[name]) continue;
    if (name.startsWith('on')) Reflect.set(element, name, value);
    else if (value === false || value === undefined) element.removeAttribute(name);
    else element.setAttribute(name, value === true ? '' : String(value));
  }
  shown.set(element, view);
  render(element, view.children);
}

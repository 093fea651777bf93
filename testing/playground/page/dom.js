// Creates and updates the elements of the page.
//
// An update keeps the elements that have not changed, so that the focus survives a frame.

export const $ = (id) => document.getElementById(id);

export const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

/** The number of colours that `style.css` has for terms. */
const TERM_COLOURS = 5;

/** Returns the class with the colour of a term. Term 0 and the client's messages have none. */
export function termClass(term) {
  return term ? `term${term % TERM_COLOURS}` : "";
}

/** Creates an HTML element. */
export function element(tag, properties, ...children) {
  const node = Object.assign(document.createElement(tag), properties);
  node.append(...children);
  return node;
}

export function button(text, onclick, properties) {
  return element("button", { type: "button", onclick, ...properties }, text);
}

/** Creates an SVG element. Most of its properties are read-only, so this sets attributes. */
export function shape(tag, attributes = {}, ...children) {
  const node = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) {
    node.setAttribute(name, value);
  }
  node.append(...children);
  return node;
}

/** Creates a description list from pairs of a name and a value. */
export function fieldList(pairs) {
  const item = ([name, value]) =>
    element("div", {}, element("dt", {}, name), element("dd", {}, value));
  return element("dl", { className: "fields" }, ...pairs.map(item));
}

export function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

/**
 * Replaces the children of a node by `make()`, unless they were made from equal data.
 * Returns whether it has replaced them.
 */
export function refill(node, data, make) {
  const key = JSON.stringify(data);
  if (node.madeFrom === key) return false;

  node.madeFrom = key;
  node.replaceChildren(...make());
  return true;
}

/**
 * Gives a node one child for each key, and returns the children in the order of the keys.
 * `make(position)` creates the child for a new key.
 */
export function childrenFor(node, keys, make) {
  for (const child of [...node.children]) {
    if (!keys.includes(child.key)) child.remove();
  }

  return keys.map((key, position) => {
    const existing = [...node.children].find((child) => child.key === key);
    const child = existing ?? Object.assign(make(position), { key });

    // An element that is inserted again loses the focus, so only a misplaced one moves.
    const occupant = node.children[position] ?? null;
    if (occupant !== child) node.insertBefore(child, occupant);
    return child;
  });
}

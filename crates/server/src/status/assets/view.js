// The parts of a page. Data becomes text nodes only, so a key or a value can never run as script.

import { PAGE, bytesOf, page, printable } from "./api.js";

export const $ = (id) => document.getElementById(id);

const nodesOf = (children) => children.flat(Infinity).filter(Boolean);

/** Creates an element. `tag` may end with a class, as in `p.hint`. Empty children are omitted. */
export function element(tag, properties, ...children) {
  const [name, className] = tag.split(".");
  const made = Object.assign(document.createElement(name), className && { className }, properties);
  made.append(...nodesOf(children));
  return made;
}

/**
 * Changes the children of `parent` to equal `children`. It reuses nodes by their `key` or position,
 * which preserves the focus, the selection and any typed text.
 */
export function patch(parent, ...children) {
  const old = new Map([...parent.childNodes].map((node, index) => [node.key ?? index, node]));
  const nodes = nodesOf(children).map((child, index) => {
    const node = old.get(child.key ?? index);
    old.delete(child.key ?? index);
    if (node?.nodeName !== child.nodeName) return child;
    if (node instanceof Text) return node.data === child.data ? node : child;
    for (const { name } of [...node.attributes]) {
      if (!child.hasAttribute(name)) node.removeAttribute(name);
    }
    for (const { name, value } of child.attributes) {
      if (node.getAttribute(name) === value) continue;
      node.setAttribute(name, value);
      if (name === "value") node.value = value;
    }
    for (const name of ["onclick", "onsubmit", "onkeydown"]) node[name] = child[name];
    patch(node, [...child.childNodes]);
    return node;
  });
  const kept = new Set(nodes);
  for (const node of [...parent.childNodes]) if (!kept.has(node)) node.remove();
  nodes.forEach((node, index) => {
    if (parent.childNodes[index] !== node) parent.insertBefore(node, parent.childNodes[index]);
  });
}

// Addresses, such as `#keys?key=app/colour`

/** Returns the current view's name, and functions that return its parameters as bytes. */
export function route() {
  const [, view, query] = location.hash.match(/^#?([^?]*)(.*)$/);
  const parameters = new URLSearchParams(query);
  const all = (name) => parameters.getAll(name).map(bytesOf);
  return { view, parameters, all, one: (name) => all(name)[0] ?? "" };
}

/** Returns the address of a view. A change is a parameter's value, or a list of its values. */
export function address(view, changes, parameters = new URLSearchParams()) {
  for (const [name, values] of Object.entries(changes)) {
    parameters.delete(name);
    for (const value of [values || []].flat()) parameters.append(name, printable(String(value)));
  }
  return `#${view}?${parameters}`.replaceAll("%2F", "/").replace(/\?$/, "");
}

/** Returns the current address with some changes. */
export const here = (changes) => address(route().view, changes, route().parameters);

// Numbers

export const number = (value) => value?.toLocaleString("en") ?? "–";
export const count = (value) => number(Number(value ?? 0));
export const plural = (value, noun) => `${count(value)} ${noun}${Number(value) === 1 ? "" : "s"}`;

export function size(bytes = 0) {
  const power = Math.min(3, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${(bytes / 1024 ** power).toFixed(power && 1)} ${["B", "KiB", "MiB", "GiB"][power]}`;
}

// Parts

export const clip = (text, length) => (length < text.length ? `${text.slice(0, length)}…` : text);
export const code = (bytes) => element("code", {}, clip(printable(bytes), 500));
export const hint = (...text) => element("p.hint", {}, text);
export const link = (href, ...text) => element("a", { href }, text);
export const button = (text, onclick) => element("button", { type: "button", onclick }, text);
export const keyLink = (key) => link(address("keys", { key }), code(key));
export const meter = (value, max) => element("progress", { max, value, ariaHidden: "true" });

export function leaseLink(id) {
  const lease = BigInt.asUintN(64, BigInt(id)).toString(16);
  return link(address("leases", { lease }), code(lease));
}

/** Returns a section with the result of `load`, or with its error. */
export async function card(id, title, load) {
  const content = await load().catch(({ message, cause }) => [
    element("p.error", { role: "alert" }, message),
    cause === "user name is empty" && button("Log in", () => page.login.require()),
  ]);
  return element("section", { id, key: id }, element("h2", {}, title), content);
}

/** Returns a table, or a hint if it has no rows. A heading that begins with `#` has numbers. */
export function table(headings, rows, empty) {
  if (!rows.length) return hint(empty);
  const cell = (tag, index, content) => {
    const made = element(headings[index].startsWith("#") ? `${tag}.number` : tag, {}, content);
    made.dataset.label = headings[index].replace("#", "");
    return made;
  };
  const line = (row) => element("tr", { key: row[0].textContent ?? row[0] },
    row.map((content, index) => cell("td", index, element("div", {}, content))));
  const head = headings.map((heading, index) => cell("th", index, heading.replace("#", "")));
  return element("table.stacked", {},
    element("thead", {}, element("tr", {}, head)), element("tbody", {}, rows.map(line)));
}

/** Returns the links to the first page and to the page that the value `next` selects. */
export function pager(name, next, text, words = "Next page") {
  const first = route().one(name) && link(here({ [name]: "" }), "First page");
  const last = next && Object.assign(link(here({ [name]: next }), words), { key: "next" });
  return (first || last) && element("p.bar", { key: name }, text, first, last);
}

/** Returns the current page of a list, and the links to other pages. */
export function paged(items, name = "skip") {
  const wanted = Number(route().one(name));
  const from = 0 < wanted && wanted < items.length ? wanted : 0;
  const to = Math.min(from + PAGE, items.length);
  const text = `${count(from + 1)} to ${count(to)} of ${count(items.length)}`;
  return [items.slice(from, to), pager(name, to < items.length && to, text)];
}

/** Returns a form whose fields set parameters of the address. `labels` has their names. */
export function filter(labels) {
  const onsubmit = (event) => {
    event.preventDefault();
    const fields = [...new FormData(event.target)].map(([name, text]) => [name, bytesOf(text)]);
    location.hash = address(route().view, Object.fromEntries(fields));
  };
  const fields = Object.entries(labels).map(([name, label]) => element("label", {}, label,
    element("input", {
      name, defaultValue: printable(route().one(name)), autocapitalize: "none", spellcheck: false,
    })));
  return element("form.bar", { role: "search", onsubmit }, fields, element("button", {}, "Search"));
}

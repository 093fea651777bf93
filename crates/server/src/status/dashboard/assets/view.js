// The parts of a page. Data becomes text nodes only, so a key or a value can never run as script.

import { bytesOf, encode, printable } from "./bytes.js";

/** The number of rows on a page. */
export const PAGE = 50;

/** The event handlers that `patch` copies. They are properties, and have no attributes. */
const HANDLERS = ["onclick", "onsubmit", "onkeydown"];

const SIZE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

/** The number of characters of a name that `code` shows. */
const CODE_CHARACTERS_MAX = 500;

export const $ = (id) => document.getElementById(id);

/** Sets the text only if it differs, which preserves the user's selection. */
export function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

/** Flattens nested lists, and omits empty values, so that a child can be `condition && node`. */
function nodesOf(children) {
  return children.flat(Infinity).filter(Boolean);
}

/** Creates an element. `tag` may end with a class, as in `p.hint`. Empty children are omitted. */
export function element(tag, properties, ...children) {
  const [name, className] = tag.split(".");
  const node = document.createElement(name);
  if (className) node.className = className;

  Object.assign(node, properties);

  // A whole difference can have more lines than a call can have arguments.
  for (const child of nodesOf(children)) node.append(child);
  return node;
}

/**
 * Changes the children of `parent` to equal `children`. It reuses nodes by their `key` or position,
 * which preserves the focus, the selection and any typed text.
 */
export function patch(parent, ...children) {
  const reusable = new Map();
  for (const [position, node] of [...parent.childNodes].entries()) {
    reusable.set(node.key ?? position, node);
  }

  const nodes = nodesOf(children).map((wanted, position) => {
    // Two children may have the same key, but only one of them can reuse its node.
    const key = wanted.key ?? position;
    const existing = reusable.get(key);
    reusable.delete(key);
    return reuse(existing, wanted);
  });

  arrange(parent, nodes);
}

/** Returns `existing` after changing it to equal `wanted`, or `wanted` if that is impossible. */
function reuse(existing, wanted) {
  if (existing?.nodeName !== wanted.nodeName) return wanted;
  if (existing instanceof Text) return existing.data === wanted.data ? existing : wanted;

  copyAttributes(existing, wanted);
  for (const handler of HANDLERS) existing[handler] = wanted[handler];
  patch(existing, [...wanted.childNodes]);
  return existing;
}

/** Gives `existing` exactly the attributes of `wanted`. */
function copyAttributes(existing, wanted) {
  for (const { name } of [...existing.attributes]) {
    if (!wanted.hasAttribute(name)) existing.removeAttribute(name);
  }

  for (const { name, value } of wanted.attributes) {
    if (existing.getAttribute(name) === value) continue;
    existing.setAttribute(name, value);

    // A field ignores this attribute once the visitor has typed in it.
    if (name === "value") existing.value = value;
  }
}

/** Makes `nodes` the children of `parent`. */
function arrange(parent, nodes) {
  // A node that moves loses the focus. Removing the others first lets most nodes stay.
  const kept = new Set(nodes);
  for (const node of [...parent.childNodes]) {
    if (!kept.has(node)) node.remove();
  }

  for (const [position, node] of nodes.entries()) {
    const occupant = parent.childNodes[position];
    if (occupant !== node) parent.insertBefore(node, occupant);
  }
}

// Addresses, such as `#keys?key=app/colour`

/**
 * Returns the name of the current `view`, and its `parameters`. The functions `all` and `one`
 * return the values of a parameter as bytes.
 */
export function route() {
  const [, view, query] = location.hash.match(/^#?([^?]*)(.*)$/);
  const parameters = new URLSearchParams(query);

  const all = (name) => parameters.getAll(name).map(bytesOf);
  const one = (name) => all(name)[0] ?? "";
  return { view, parameters, all, one };
}

/**
 * Returns the address of a view. A change is a parameter's value, or a list of its values. An empty
 * value removes the parameter.
 */
export function address(view, changes, parameters = new URLSearchParams()) {
  for (const [name, change] of Object.entries(changes)) {
    parameters.delete(name);

    const values = change ? [change].flat() : [];
    for (const value of values) parameters.append(name, printable(String(value)));
  }

  // Slashes need no escape here, and keys are easier to read without one.
  return `#${view}?${parameters}`.replaceAll("%2F", "/").replace(/\?$/, "");
}

/** Returns the current address with some changes. */
export function here(changes) {
  const { view, parameters } = route();
  return address(view, changes, parameters);
}

// Numbers

/** Formats a number, or returns a dash if it is unknown. */
export function number(value) {
  return value?.toLocaleString("en") ?? "–";
}

/** Formats a number with two or three significant digits, or else without decimals. */
export function short(value) {
  if (value === 0 || value >= 10) return number(Math.round(value));
  return value.toFixed(value < 1 ? 2 : 1);
}

/** Formats an integer from the gateway, which sends it as a string and omits a zero. */
export function count(value) {
  return number(Number(value ?? 0));
}

/** Formats an integer from the gateway with its noun, as in `2 keys`. */
export function plural(value, noun) {
  const ending = Number(value) === 1 ? "" : "s";
  return `${count(value)} ${noun}${ending}`;
}

/** Formats a number of bytes in the largest unit that fits. */
export function size(bytes = 0) {
  // Each unit is 1,024 times the previous one, as in the commands.
  const bits = Math.log2(Math.max(1, bytes));
  const power = Math.min(SIZE_UNITS.length - 1, Math.floor(bits / 10));

  const decimals = power === 0 ? 0 : 1;
  return `${(bytes / 1024 ** power).toFixed(decimals)} ${SIZE_UNITS[power]}`;
}

/** Formats a time in the browser's time zone. `timeStyle` is `short` or `medium`. */
export function clock(at, timeStyle) {
  return new Date(at).toLocaleTimeString([], { timeStyle, hourCycle: "h23" });
}

// Parts

/** Shortens a text to `length` characters and an ellipsis, if it is longer. */
export function clip(text, length) {
  return text.length > length ? `${text.slice(0, length)}…` : text;
}

export const code = (bytes) => element("code", {}, clip(printable(bytes), CODE_CHARACTERS_MAX));
export const hint = (...text) => element("p.hint", {}, text);
export const link = (href, ...text) => element("a", { href }, text);
export const button = (text, onclick) => element("button", { type: "button", onclick }, text);
export const keyLink = (key) => link(address("keys", { key }), code(key));
export const meter = (value, max) => element("progress", { max, value, ariaHidden: "true" });

/** Formats the id of a lease. The gateway's is signed, but users see unsigned hexadecimal. */
export function leaseName(id) {
  return BigInt.asUintN(64, BigInt(id)).toString(16).padStart(16, "0");
}

export function leaseLink(id) {
  const lease = leaseName(id);
  return link(address("leases", { lease }), code(lease));
}

/** Returns a link to a topic. Unlike a key, its name is a text. */
export function topicLink(name) {
  const topic = encode(name);
  return link(address("topics", { topic }), code(topic));
}

/** Returns a section with the result of `load`, or with its error. */
export async function card(id, title, load) {
  const content = await load().catch(failureNotice);
  return element("section", { id, key: id }, element("h2", {}, title), content);
}

function failureNotice({ message }) {
  return element("p.error", { role: "alert" }, message);
}

/**
 * Returns a table, or the hint `emptyText` if it has no rows. A heading that begins with `#` marks
 * a column of numbers.
 */
export function table(headings, rows, emptyText) {
  if (rows.length === 0) return hint(emptyText);

  const columns = headings.map((heading) => ({
    label: heading.replace("#", ""),
    isNumeric: heading.startsWith("#"),
  }));

  const headCells = columns.map((column) => tableCell("th", column, column.label));
  const head = element("thead", {}, element("tr", {}, headCells));
  const body = element("tbody", {}, rows.map((row) => tableRow(columns, row)));
  return element("table.stacked", {}, head, body);
}

function tableRow(columns, row) {
  // The first cell identifies the row for `patch`. It is a node or a text.
  const key = row[0].textContent ?? row[0];
  const cells = row.map((content, position) =>
    tableCell("td", columns[position], element("div", {}, content)));
  return element("tr", { key }, cells);
}

function tableCell(tag, column, content) {
  const cell = element(column.isNumeric ? `${tag}.number` : tag, {}, content);

  // A narrow screen shows the label in each cell, instead of the headings.
  cell.dataset.label = column.label;
  return cell;
}

/**
 * Returns a bar with `text`, a link to the first page, and a link that sets `parameter` to `next`.
 * Returns nothing if there is no other page.
 */
export function pager(parameter, next, text, nextLabel = "Next page") {
  const links = [];
  if (route().one(parameter)) {
    const href = here({ [parameter]: "" });
    links.push(element("a", { href, onclick: revealListStart }, "First page"));
  }

  if (next) {
    // The key preserves the focus when the other link appears before this one.
    const href = here({ [parameter]: next });
    links.push(element("a", { href, key: "next", onclick: revealListStart }, nextLabel));
  }

  if (links.length === 0) return null;
  return element("p.bar", { key: parameter }, text, links);
}

/** Scrolls up to the start of the list that a link turns, because the link is at its end. */
export function revealListStart({ target }) {
  // A list of keys also scrolls within its section.
  const list = target.closest("ul, section");
  list.querySelector("li")?.scrollIntoView({ block: "nearest" });
  if (list.getBoundingClientRect().top < 0) list.scrollIntoView();
}

/** Returns the items of the current page as `shown`, and the `links` to other pages. */
export function paged(items, parameter = "skip") {
  // The list may have shrunk since the address was made.
  const skipped = Number(route().one(parameter));
  const from = skipped > 0 && skipped < items.length ? skipped : 0;
  const to = Math.min(from + PAGE, items.length);

  const next = to < items.length ? to : null;
  const text = `${count(from + 1)} to ${count(to)} of ${count(items.length)}`;
  return { shown: items.slice(from, to), links: pager(parameter, next, text) };
}

/**
 * Returns a form whose fields set parameters of the address. `labels` is indexed by parameter.
 * The search also sets the parameters in `fixed`.
 */
export function filter(labels, fixed = {}) {
  const fields = Object.entries(labels).map(([name, label]) => {
    const input = element("input", {
      name,
      defaultValue: printable(route().one(name)),
      autocapitalize: "none",
      spellcheck: false,
    });
    return element("label", {}, label, input);
  });

  const submit = element("button", {}, "Search");
  const onsubmit = (event) => onFilterSubmit(event, fixed);
  return element("form.bar", { role: "search", onsubmit }, fields, submit);
}

/** Replaces all parameters of the address by the form's fields, which also resets the paging. */
function onFilterSubmit(event, fixed) {
  event.preventDefault();

  const parameters = { ...fixed };
  for (const [name, text] of new FormData(event.target)) parameters[name] = bytesOf(text);
  location.hash = address(route().view, parameters);
}

// The view of the keys: their tree, the search, and one key with its history.

import {
  PAGE, SCAN_MAX, call, decode, live, liveCall, read, replay, scan, visitor,
} from "./api.js";
import { compare, difference, openDialog, present } from "./editor.js";
import {
  button, card, clip, code, count, element, filter, here, hint, leaseLink, link, pager, plural,
  route, size,
} from "./view.js";

const VERSIONS_PER_PAGE = 10;
/** The number of characters of a value that are shown outside the editor. */
const VALUE_CHARACTERS_MAX = 20_000;
/** The number of folders that a link to a key opens. */
const DEPTH_MAX = 16;

const TIME_FORMAT = { dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" };

const folderOf = (name) => name.slice(0, name.lastIndexOf("/") + 1);

export async function keys() {
  const key = route().one("key");
  const [list, details] = await Promise.all([card("keys", "Keys", browser), key && cardsOf(key)]);
  const empty = element("section.placeholder", {}, hint("Select a key to see its value."));
  return element("div.panes", {}, list, element("div", {}, details || empty));
}

async function browser() {
  const { one } = route();
  const [{ writable }, content] = await Promise.all([visitor(), one("find") ? matches() : tree()]);
  const key = folderOf(one("key")) || one("prefix") || writable[0]?.from.replace(/^\0$/, "");
  return [
    0 < writable.length && button("New key", () => openDialog("New key", { key, isNew: true })),
    filter({ prefix: "Prefix", find: "Name contains" }),
    content,
  ];
}

// The tree

/** Returns the open folders. By default, they lead to the selected key. */
function openFolders() {
  const { all, one } = route();
  if (all("open").length) return all("open").filter(Boolean);
  const ends = [...one("key").matchAll(/\//g)].slice(0, DEPTH_MAX);
  return ends.map(({ index }) => one("key").slice(0, index + 1));
}

/** An empty parameter closes all folders, whereas a missing one selects the default. */
const orNone = (folders) => (folders.length ? folders : [""]);

/** Returns a list that takes one stop of the Tab key. */
const outline = (items) => element("ul.tree", {
  tabIndex: 0, ariaLabel: "Keys; the arrow keys move, open and close", onkeydown: move,
}, items);

function item(key, properties, label, note, children) {
  const row = element("a", { tabIndex: -1, ...properties }, label, element("small", {}, note));
  return element("li", { key }, row, children && element("ul", {}, children));
}

function keyItem(key, label, note) {
  const href = here({ key, before: "", open: orNone(openFolders()) });
  return item(`key ${key}`, { href, ariaCurrent: key === route().one("key") }, code(label), note);
}

async function tree() {
  const prefix = route().one("prefix");
  const items = await level(prefix);
  return [
    items.length ? outline(items) : hint("There is no key here that you may read."),
    prefix && hint(link(here({ key: prefix, before: "" }), "History of the key ", code(prefix))),
  ];
}

/** Returns one page of the children of a prefix, with the children of its open folders. */
async function level(prefix) {
  const [open, pages] = [openFolders(), route().all("after")];
  // Each folder has its own page. The address has the folder's depth and the name before the page.
  const mark = `${prefix.split("/").length}:`;
  const isOwn = (name) => name.startsWith(mark + prefix);
  const after = pages.find(isOwn)?.slice(mark.length) ?? "";
  const request = { prefix: btoa(prefix), after: btoa(after), limit: PAGE };
  const { children = [], more } = await liveCall("inspect/list", request);
  const items = await Promise.all(children.map(async (child) => {
    const name = atob(child.name);
    const label = name.slice(folderOf(prefix).length) || name;
    const facts = [child.lease && "lease · ", size(child.value_bytes)];
    if (!child.keys) return keyItem(name, label, facts);
    const isOpen = open.includes(name);
    const others = open.filter((other) => !other.startsWith(name));
    const href = here({ open: isOpen ? orNone(others) : [...open, name] });
    const note = plural(child.keys, "key");
    const inner = isOpen && await level(name);
    return item(name, { href, ariaExpanded: isOpen }, code(label), note, inner);
  }));
  const turn = (words, name) => {
    const own = name ? [mark + name] : [];
    const href = here({ after: [...pages.filter((other) => !isOwn(other)), ...own] });
    return item(words, { href, className: "turn" }, words);
  };
  if (more) items.push(turn("Next page", atob(children.at(-1).name)));
  if (after) items.push(turn("First page"));
  return items;
}

function move(event) {
  const { currentTarget: list, target, key } = event;
  const rows = [...list.querySelectorAll("a")];
  const index = rows.indexOf(target);
  const isToggled = target.ariaExpanded === { ArrowLeft: "true", ArrowRight: "false" }[key];
  const next = {
    ArrowDown: (index < 0 && list.querySelector("[aria-current=true]")) || rows[index + 1],
    ArrowUp: rows[index - 1],
    ArrowLeft: target.closest("ul").closest("li")?.firstChild,
    Home: rows[0],
    End: rows.at(-1),
  }[key];
  if (event.altKey || !(isToggled || next)) return;
  event.preventDefault();
  if (isToggled) target.click();
  else next.focus();
}

async function matches() {
  const [prefix, find, from] = ["prefix", "find", "from"].map(route().one);
  const fold = (bytes) => (decode(bytes) ?? bytes).toLowerCase();
  const wanted = fold(find);
  const test = (name) => name.includes(find) || fold(name).includes(wanted);
  const { found, last } = await live([prefix, find, from], () => scan(prefix, from, test));
  const isCut = last && found.length < PAGE;
  return [
    found.length ? outline(found.map(({ name }) => keyItem(name, name))) : hint("No key matches."),
    isCut && hint(`The search stopped after ${count(SCAN_MAX)} keys, at `, code(last), "."),
    pager("from", last, "", isCut ? "Search further" : "Next page"),
  ];
}

// One key

async function cardsOf(key) {
  let state = null;
  const value = await card("key", code(key), async () => {
    const { readable, writable } = await visitor();
    const has = ({ from, to }) => from <= key && key < to;
    if (!readable.some(has)) return hint("Your roles do not allow you to read this key.");
    state = { base: await live(["key", key], () => read(key)), canWrite: writable.some(has) };
    return detail(key, state);
  });
  const href = here({ key: "", before: "", open: openFolders() });
  value.append(element("a.corner", { key: "close", href }, "Close"));
  return [value, state && await card("history", "History", () => history(key, state))];
}

function detail(key, { base, canWrite }) {
  if (!base) return hint("This key does not exist now.");
  const { format, text } = base.presented ??= present(base.value);
  const facts = [
    `Revision ${base.revision} · ${size(base.value.length)}`,
    { crlf: " · CRLF line ends", escaped: " · binary, shown with \\x escapes" }[format],
    base.lease && [" · lease ", leaseLink(base.lease)],
  ];
  return [
    hint(facts),
    text ? element("pre", {}, clip(text, VALUE_CHARACTERS_MAX)) : hint("The value is empty."),
    VALUE_CHARACTERS_MAX < text.length && hint("This is only the start of the value."),
    !canWrite ? hint("You may read this key, but not change it.") : element("p.bar", { key: "bar" },
      button("Edit", () => openDialog("Edit the key", { key, base })),
      button("Delete", () => openDialog("Delete the key", { key, base, value: null }))),
  ];
}

/** Returns the revisions that deleted a key. The watch omits puts, so it transfers no values. */
async function deletions(key, start) {
  const revisions = [];
  const watcher = { key: btoa(key), start_revision: start, filters: ["NOPUT"] };
  for await (const { events = [] } of replay(watcher)) {
    for (const { kv } of events) revisions.push(Number(kv.mod_revision));
  }
  return revisions;
}

/** Returns a page of the versions before a revision, newest first. A deletion has no value. */
async function versions(key, before) {
  const oldest = Math.max(1, (await call("inspect/times")).compact_revision ?? 0);
  const found = [];
  let deleted = null;
  // One more version is read, because each is compared with its predecessor.
  for (let at = before - 1; oldest <= at && found.length <= VERSIONS_PER_PAGE;) {
    let version = await read(key, at === Infinity ? 0 : at);
    if (!version) deleted ??= await deletions(key, oldest);
    version ??= { revision: deleted.findLast((revision) => revision <= at) };
    if (!version.revision) break;
    found.push(version);
    at = version.revision - 1;
  }
  const list = found.slice(0, VERSIONS_PER_PAGE).map((version, index) =>
    ({ ...version, rows: compare(found[index + 1]?.value, version.value) }));
  return { list, oldest, next: VERSIONS_PER_PAGE < found.length && list.at(-1).revision };
}

async function history(key, { base, canWrite }) {
  const before = Number(route().one("before")) || Infinity;
  const { list, oldest, next } =
    await live(["history", key, before], () => versions(key, before), base?.revision);
  const revisions = list.map(({ revision }) => revision);
  // A revert does not need the times, so their failure must not hide the versions.
  const { unix_ms: times = [] } = await liveCall("inspect/times", { revisions }).catch(() => ({}));
  const entries = list.map(({ revision, value, lease, rows }, index) => {
    const time = Number(times[index] ?? 0) && new Date(Number(times[index]));
    const isCurrent = revision === base?.revision;
    const revert = () => openDialog(`Revert to revision ${revision}`, { key, base, value, lease });
    return element("li", { key: `revision ${revision}` },
      element("p.bar", {},
        element("strong", {}, `Revision ${revision}`),
        element("span", {}, value === undefined ? "deleted" : isCurrent && "current"),
        time && element("time", {}, time.toLocaleString([], TIME_FORMAT)),
        canWrite && value !== undefined && !isCurrent && button("Revert to this", revert)),
      value !== undefined && difference(rows));
  });
  return [
    list.length ? element("ol.versions", {}, entries) : hint("This key has no retained version."),
    pager("before", next, "", "Older versions"),
    !next && 1 < oldest && hint(`The history before revision ${oldest} is compacted.`),
  ];
}

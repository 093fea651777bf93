// The view of the keys: their tree, the search, and one key with its history.

import { call, live, liveCall, read, replay } from "./api.js";
import { containing, printable } from "./bytes.js";
import { showWhole } from "./dialogs.js";
import { briefDifference, compare } from "./difference.js";
import { openDialog } from "./editor.js";
import { expiryChange } from "./expiry.js";
import { present } from "./formats.js";
import { highlight, indent, jsonError } from "./json.js";
import { SCAN_MAX, endOf, scan, visitor } from "./permissions.js";
import { page } from "./session.js";
import {
  PAGE, button, card, clip, code, count, element, filter, here, hint, leaseLink, link, pager,
  plural, revealListStart, route, size,
} from "./view.js";

/** The prefix of the keys whose permissions apply to topics and other parts of quorate. */
const RESERVED_PREFIX = "/quorate/";

const VERSIONS_PER_PAGE = 10;

/** The number of characters of a value that are shown outside the editor. */
const VALUE_CHARACTERS_MAX = 20_000;

/** The number of folders that a link to a key opens. */
const DEPTH_MAX = 16;

const TIME_FORMAT = { dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" };

/** The notes on the formats in which a value looks different from its bytes. */
const FORMAT_NOTES = { crlf: " · CRLF line ends", escaped: " · binary, shown with \\x escapes" };

/** Returns the view: the list of keys, and beside it the selected key. */
export async function keys() {
  const key = route().one("key");
  const [list, details] = await Promise.all([
    card("keys", "Keys", keyBrowser),
    key ? keyCards(key) : placeholder(),
  ]);

  return element("div.panes", {}, list, element("div", {}, details));
}

function placeholder() {
  return element("section.placeholder", {}, hint("Select a key to see its value."));
}

/** Returns the controls of the list, and below them the tree or the results of a search. */
async function keyBrowser() {
  const { one } = route();
  const [{ writable }, list] = await Promise.all([
    visitor(),
    one("find") ? searchResults() : tree(),
  ]);

  const create = () => openDialog("New key", { key: suggestName(writable), isNew: true });

  return [
    writable.length > 0 && button("New key", create),
    filter({ prefix: "Prefix", find: "Name contains" }),
    list,
  ];
}

/** Returns the start of a new key's name: the current folder, or else one that may be written. */
function suggestName(writable) {
  // A range that begins at a zero byte starts with the first key, which suggests no name.
  const ranges = writable.map(({ from, to }) => ({ from: from.replace(/^\0$/, ""), to }));
  const starts = ranges.map(({ from }) => from).filter((from) => !from.startsWith(RESERVED_PREFIX));

  const { one } = route();
  const current = [folderOf(one("key")), one("prefix")].filter(Boolean);
  const isWritable = (prefix) =>
    ranges.some(({ from, to }) => from <= prefix && endOf(prefix) <= to);
  return [...current, ...starts].find(isWritable) ?? starts[0] ?? "";
}

// The tree

/** Returns a name up to and including its last slash. */
function folderOf(name) {
  return name.slice(0, name.lastIndexOf("/") + 1);
}

/** Returns the open folders. By default, they lead to the selected key. */
function openFolders() {
  const { all, one } = route();
  const listed = all("open");
  if (listed.length > 0) return listed.filter(Boolean);

  const key = one("key");
  const slashes = [...key.matchAll(/\//g)].slice(0, DEPTH_MAX);
  return slashes.map((slash) => key.slice(0, slash.index + 1));
}

/** Returns the values of the parameter `open` that open exactly these folders. */
function openParameter(folders) {
  // An empty parameter closes all folders, whereas a missing one selects the default.
  return folders.length > 0 ? folders : [""];
}

/** Returns a list that is a single stop for the Tab key. */
function outline(items) {
  const properties = {
    tabIndex: 0,
    ariaLabel: "Keys; the arrow keys move, open and close",
    onkeydown: onOutlineKeyDown,
  };
  return element("ul.tree", properties, items);
}

/** Returns an item of an outline. `id` identifies it for `patch`; `properties` are its link's. */
function outlineItem({ id, properties, label, note, children }) {
  const row = element("a", { tabIndex: -1, ...properties }, label, element("small", {}, note));
  return element("li", { key: id }, row, children && element("ul", {}, children));
}

/** Returns an item that selects a key. */
function keyItem(key, label, note) {
  // The address lists the open folders, because the default ones would change with the key.
  const href = here({ key, before: "", open: openParameter(openFolders()) });
  const properties = { href, ariaCurrent: key === route().one("key") };
  return outlineItem({ id: `key ${key}`, properties, label: code(label), note });
}

async function tree() {
  const prefix = route().one("prefix");
  const items = await folderItems(prefix);
  const list = items.length > 0 ? outline(items) : hint("There is no key here that you may read.");
  if (!prefix) return list;

  // The tree omits deleted keys, so this link is the way to their history.
  const historyLink = link(here({ key: prefix, before: "" }), "History of the key ", code(prefix));
  return [list, hint(historyLink)];
}

/**
 * The page of one folder. For each folder past its first page, the address has a parameter `after`
 * of the form `DEPTH:NAME`. It has the folder's depth, and the name that precedes the page.
 */
class FolderPage {
  #depthMark;
  #otherPages;

  constructor(prefix) {
    this.#depthMark = `${prefix.split("/").length}:`;

    const pages = route().all("after");
    const isOwn = (mark) => mark.startsWith(this.#depthMark + prefix);
    this.#otherPages = pages.filter((mark) => !isOwn(mark));

    /** The name that precedes this page. It is empty on the first page. */
    this.after = pages.find(isOwn)?.slice(this.#depthMark.length) ?? "";
  }

  /** Returns an item that turns to the page after a name, or to the first page without a name. */
  turnItem(label, after) {
    const ownPage = after ? [this.#depthMark + after] : [];
    const href = here({ after: [...this.#otherPages, ...ownPage] });
    const properties = { href, className: "turn", onclick: revealListStart };
    return outlineItem({ id: label, properties, label });
  }
}

/** Returns one page of the children of a prefix, with the children of its open folders. */
async function folderItems(prefix) {
  const open = openFolders();
  const folder = new FolderPage(prefix);

  const request = { prefix: btoa(prefix), after: btoa(folder.after), limit: PAGE };
  const { children = [], more } = await liveCall("inspect/list", request);
  const items = await Promise.all(children.map((child) => childItem(child, prefix, open)));

  if (more) items.push(folder.turnItem("Next page", atob(children.at(-1).name)));
  if (folder.after) items.push(folder.turnItem("First page"));
  return items;
}

/** Returns the item of a key or a folder below `prefix`. `open` lists all open folders. */
async function childItem(child, prefix, open) {
  // A key with the same name as its folder would have an empty label.
  const name = atob(child.name);
  const label = name.slice(folderOf(prefix).length) || name;

  const isFolder = Boolean(child.keys);
  if (!isFolder) return keyItem(name, label, [child.lease && "lease · ", size(child.value_bytes)]);

  // The link toggles the folder. Closing it also closes the folders within it.
  const isOpen = open.includes(name);
  const toggled = isOpen ? open.filter((folder) => !folder.startsWith(name)) : [...open, name];
  const href = here({ open: openParameter(toggled) });

  return outlineItem({
    id: name,
    properties: { href, ariaExpanded: isOpen },
    label: code(label),
    note: plural(child.keys, "key"),
    children: isOpen ? await folderItems(name) : null,
  });
}

/** Opens or closes the focused folder, or moves the focus. */
function onOutlineKeyDown(event) {
  // With Alt, the arrow keys move through the browser's history.
  if (event.altKey) return;

  const { currentTarget: list, target: focused, key } = event;
  const closesFolder = key === "ArrowLeft" && focused.ariaExpanded === "true";
  const opensFolder = key === "ArrowRight" && focused.ariaExpanded === "false";
  if (closesFolder || opensFolder) {
    event.preventDefault();
    focused.click();
    return;
  }

  const destination = destinationOf(key, list, focused);
  if (destination) {
    event.preventDefault();
    destination.focus();
  }
}

/** Returns the row to which a pressed key moves the focus, if any. */
function destinationOf(key, list, focused) {
  const rows = [...list.querySelectorAll("a")];
  const position = rows.indexOf(focused);

  switch (key) {
    case "ArrowDown":
      // After Tab, the list itself has the focus, which then enters at the selected key.
      if (position === -1) return list.querySelector("[aria-current=true]") ?? rows[0];
      return rows[position + 1];
    case "ArrowUp":
      return rows[position - 1];
    case "ArrowLeft": {
      const parentItem = focused.closest("ul").closest("li");
      return parentItem?.firstChild;
    }
    case "Home":
      return rows[0];
    case "End":
      return rows.at(-1);
    default:
      return null;
  }
}

// The search

/** Returns a page of the keys whose names contain the parameter `find`, regardless of case. */
async function searchResults() {
  const { one } = route();
  const prefix = one("prefix");
  const find = one("find");
  const from = one("from");

  const isMatch = containing(find);
  const { found, last } = await live([prefix, find, from], () => scan(prefix, from, isMatch));

  const items = found.map(({ name }) => keyItem(name, name));
  const isAtScanMax = last && found.length < PAGE;
  return [
    items.length > 0 ? outline(items) : hint("No key matches."),
    isAtScanMax && hint(`The search stopped after ${count(SCAN_MAX)} keys, at `, code(last), "."),
    pager("from", last, "", isAtScanMax ? "Search further" : "Next page"),
    hint("Deleted keys are omitted. For the history of one, enter only its name as the prefix."),
  ];
}

// One key

/** Returns the card with a key's value. If the key could be read, that of its history follows. */
async function keyCards(key) {
  // The state is loaded within the card, so that the card shows a failure.
  let state = null;
  const valueCard = await card("key", element("code", {}, printable(key)), async () => {
    state = await loadKeyState(key);
    return state ? keyDetails(state) : hint("Your roles do not allow you to read this key.");
  });

  const href = here({ key: "", before: "", open: openFolders() });
  valueCard.append(element("a.corner", { key: "close", href }, "Close"));
  if (!state) return [valueCard];

  const historyCard = await card("history", "History", () => history(state));
  return [valueCard, historyCard];
}

/**
 * Returns `{ key, base, canWrite }`, where `base` is the key's current version, if it exists.
 * Returns `null` if the visitor may not read the key.
 */
async function loadKeyState(key) {
  const { readable, writable } = await visitor();
  const containsKey = ({ from, to }) => from <= key && key < to;
  if (!readable.some(containsKey)) return null;

  const base = await live(["key", key], () => read(key));
  return { key, base, canWrite: writable.some(containsKey) };
}

/** Returns a key's current value, the facts about it, and the buttons that change it. */
function keyDetails({ key, base, canWrite }) {
  if (!base) return hint("This key does not exist now.");

  // Each poll draws the page, but a large value should be converted only once.
  base.presented ??= presentWithIndentation(base.value);
  const { format, text: stored, indented } = base.presented;

  const isIndented = indented && !route().one("stored");
  const text = isIndented ? indented : stored;
  const shown = clip(text, VALUE_CHARACTERS_MAX);

  const toggle = isIndented
    ? [" · JSON, indented · ", link(here({ stored: 1 }), "Show as stored")]
    : [" · JSON · ", link(here({ stored: "" }), "Show indented")];

  const facts = hint(
    `Revision ${base.revision} · ${size(base.value.length)}`,
    FORMAT_NOTES[format],
    base.lease && [" · lease ", leaseLink(base.lease)],
    indented && indented !== stored && toggle,
  );

  const showAll = () => showWhole("The whole value", element("pre", { tabIndex: 0 }, text));
  const rest = hint("This is only the start of the value. ", button("Show all of it", showAll));

  return [
    facts,
    text ? element("pre", {}, isIndented ? highlight(shown) : shown) : hint("The value is empty."),
    text.length > VALUE_CHARACTERS_MAX && rest,
    canWrite ? changeButtons(key, base) : hint("You may read this key, but not change it."),
  ];
}

/** Returns the result of `present`. For JSON, it also has the text `indented`. */
function presentWithIndentation(value) {
  const { format, text } = present(value);
  const isJson = format !== "escaped" && !jsonError(text);
  return { format, text, indented: isJson && indent(text) };
}

/** Opens a dialog for a key. The `shown` version may precede the visitor's own last write. */
function beginChange(title, key, shown, wanted) {
  const { written } = page.session;
  const base = written.has(key) ? written.get(key) : shown;
  openDialog(title, { key, base, lease: base?.lease, ...wanted });
}

function changeButtons(key, base) {
  const remove = () => beginChange("Delete the key", key, base, { value: null, lease: undefined });

  return element("p.bar", { key: "bar" },
    button("Edit", () => beginChange("Edit the key", key, base)),
    element("button.danger", { type: "button", onclick: remove }, "Delete"),
  );
}

// The history

/** Returns the page of a key's history that ends before the revision in the parameter `before`. */
async function history(state) {
  const { key, base } = state;
  const before = Number(route().one("before")) || Infinity;
  const load = () => loadHistoryPage(key, before);
  const { versions, oldest, next } = await live(["history", key, before], load, base?.revision);

  // A revert does not need the times, so their failure must not hide the versions.
  const revisions = versions.map((version) => version.revision);
  const { unix_ms: times = [] } = await liveCall("inspect/times", { revisions }).catch(() => ({}));

  const items = versions.map((version, position) => versionItem(version, times[position], state));
  const list = items.length > 0
    ? element("ol.versions", {}, items)
    : hint("This key has no retained version.");

  const endsAtCompaction = !next && oldest > 1;
  return [
    list,
    pager("before", next, "", "Older versions"),
    endsAtCompaction && hint(`The history before revision ${oldest} is compacted.`),
  ];
}

/** Returns one version in the history. Its time `unixMillis` is zero or missing if unknown. */
function versionItem(version, unixMillis, { key, base, canWrite }) {
  const { revision, value, lease, rows, predecessor } = version;
  const isDeletion = value === undefined;
  const isCurrent = revision === base?.revision;
  const canRevert = canWrite && !isDeletion && !isCurrent;
  const revert = () => beginChange(`Revert to revision ${revision}`, key, base, { value, lease });

  let note = "";
  if (isDeletion) {
    note = "deleted";
  } else if (isCurrent) {
    note = "current";
  }

  const heading = element("p.bar", {},
    element("strong", {}, `Revision ${revision}`),
    element("span", {}, note),
    timeElement(Number(unixMillis)),
    canRevert && button("Revert to this", revert),
  );
  const changes = !isDeletion && briefDifference(rows, `The changes of revision ${revision}`);
  const expiry = expiryChange(predecessor, version);
  return element("li", { key: `revision ${revision}` }, heading, changes, expiry);
}

function timeElement(unixMillis) {
  if (!unixMillis) return null;
  return element("time", {}, new Date(unixMillis).toLocaleString([], TIME_FORMAT));
}

/**
 * Returns a page of the `versions` before a revision, each with its `predecessor` and the `rows`
 * of their difference. `oldest` is the first revision that is not compacted. `next` selects the
 * next page, if any.
 */
async function loadHistoryPage(key, before) {
  const { compact_revision: compactRevision } = await call("inspect/times");
  const oldest = Math.max(1, compactRevision ?? 0);

  // One more version is read, because each is compared with its predecessor.
  const found = await readVersions(key, oldest, before, VERSIONS_PER_PAGE + 1);
  const versions = found.slice(0, VERSIONS_PER_PAGE).map((version, position) => {
    const predecessor = found[position + 1];
    return { ...version, predecessor, rows: compare(predecessor?.value, version.value) };
  });

  const next = found.length > VERSIONS_PER_PAGE ? versions.at(-1).revision : null;
  return { versions, oldest, next };
}

/**
 * Returns at most `limit` versions that a key had from the revision `oldest` until before `before`,
 * newest first. A deletion is a version without a value.
 */
async function readVersions(key, oldest, before, limit) {
  const versions = [];
  let deletions = null;
  let revision = before - 1;

  while (revision >= oldest && versions.length < limit) {
    // The revision 0 selects the current version.
    let version = await read(key, revision === Infinity ? 0 : revision);

    // A read does not reveal when a missing key was deleted. Only a watch does.
    if (!version) {
      deletions ??= await readDeletions(key, oldest);
      const deletedAt = deletions.findLast((deletion) => deletion <= revision);
      if (!deletedAt) break;
      version = { revision: deletedAt };
    }

    versions.push(version);
    revision = version.revision - 1;
  }

  return versions;
}

/** Returns the revisions that deleted a key. The watch omits puts, so it transfers no values. */
async function readDeletions(key, startRevision) {
  const watcher = { key: btoa(key), start_revision: startRevision, filters: ["NOPUT"] };

  const revisions = [];
  for await (const { events = [] } of replay(watcher)) {
    for (const { kv } of events) revisions.push(Number(kv.mod_revision));
  }

  return revisions;
}

// Values as text, their differences, and the dialog that changes a key.

import { bytesOf, decode, encode, escapeBytes, escapeText, page, printable, write } from "./api.js";
import { $, clip, element, here, hint } from "./view.js";

/** The limits of a comparison: the pairs of lines compared, the lines shown, and their length. */
const PAIRS_MAX = 1_000_000;
const LINES_MAX = 200;
const LINE_CHARACTERS_MAX = 1_000;
/** The numbers of unchanged lines and characters that are shown around a change. */
const CONTEXT_LINES = 2;
const CONTEXT_CHARACTERS = 60;

// Formats

/** A text area changes carriage returns and hides other control characters. */
const plain = (text) => (text === null || /[^\P{Cc}\n\t]/u.test(text) ? null : text);
const keepLayout = (text) => text.replaceAll("\\x0a", "\n").replaceAll("\\x09", "\t");

/** The conversions between bytes and text. `show` returns `null` if it would lose bytes. */
const FORMATS = {
  text: { show: (bytes) => plain(decode(bytes)), parse: encode },
  crlf: {
    show: (bytes) => (/(?<!\r)\n/.test(bytes) ? null : plain(decode(bytes.replace(/\r\n/g, "\n")))),
    parse: (text) => encode(text).replaceAll("\n", "\r\n"),
  },
  escaped: { show: (bytes) => keepLayout(printable(bytes)), parse: bytesOf },
  base64: { show: (bytes) => btoa(bytes), parse: (text) => atob(text) },
};

/** Returns the first format that preserves a value, and the value in that format. */
export function present(bytes) {
  const format = ["text", "crlf"].find((name) => FORMATS[name].show(bytes) !== null) ?? "escaped";
  return { format, text: FORMATS[format].show(bytes) };
}

// Differences

/** Returns the common start of two lists, the differing part of each, and their common end. */
function split(a, b) {
  const length = Math.min(a.length, b.length);
  let [start, end] = [0, 0];
  while (start < length && a[start] === b[start]) start++;
  while (start + end < length && a.at(-1 - end) === b.at(-1 - end)) end++;
  const middle = (list) => list.slice(start, list.length - end);
  return [a.slice(0, start), middle(a), middle(b), a.slice(a.length - end)];
}

const tagged = (tag, lines) => lines.map((line) => [tag, line]);

/** Returns `[tag, line]` for each line, based on the longest common subsequence. */
function align(a, b) {
  if (PAIRS_MAX < (a.length + 1) * (b.length + 1)) return tagged("del", a).concat(tagged("ins", b));
  const common = Array.from({ length: a.length + 1 }, () => new Uint16Array(b.length + 1));
  for (let i = a.length - 1; 0 <= i; i--) {
    for (let j = b.length - 1; 0 <= j; j--) {
      const skipped = Math.max(common[i + 1][j], common[i][j + 1]);
      common[i][j] = a[i] === b[j] ? common[i + 1][j + 1] + 1 : skipped;
    }
  }
  const rows = [];
  let [i, j] = [0, 0];
  while (i < a.length && j < b.length) {
    const tag = a[i] === b[j] ? "span" : common[i + 1][j] < common[i][j + 1] ? "ins" : "del";
    rows.push([tag, tag === "ins" ? b[j] : a[i]]);
    if (tag !== "ins") i++;
    if (tag !== "del") j++;
  }
  return rows.concat(tagged("del", a.slice(i)), tagged("ins", b.slice(j)));
}

/** Returns two rows that mark the change within one line, which may be very long. */
function markChange(before, after) {
  const [start, a, b, end] = split([...before], [...after]);
  const head = start.slice(-CONTEXT_CHARACTERS).join("");
  const left = CONTEXT_CHARACTERS < start.length ? `…${head}` : head;
  const right = clip(end.join(""), CONTEXT_CHARACTERS);
  return [["del", left, a.join(""), right], ["ins", left, b.join(""), right]];
}

/** Compares two values, which may be absent. Returns rows of `[tag, text, marked text, text]`. */
export function compare(before, after) {
  const isText = [before, after].every((bytes) => decode(bytes ?? "") !== null);
  const linesOf = (bytes) => (bytes ? (isText ? decode(bytes) : bytes).split("\n") : []);
  const [start, a, b, end] = split(linesOf(before), linesOf(after));
  if (!a.length && !b.length) return [];
  const all = tagged("span", start).concat(
    a.length === 1 && b.length === 1 ? markChange(a[0], b[0]) : align(a, b), tagged("span", end));
  const isNear = (index) => all.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1)
    .some(([tag]) => tag !== "span");
  const show = (text) =>
    keepLayout((isText ? escapeText : escapeBytes)(text.slice(0, LINE_CHARACTERS_MAX)))
    + (LINE_CHARACTERS_MAX < text.length ? "…" : "");
  const rows = [];
  for (const [index, [tag, ...texts]] of all.entries()) {
    if (LINES_MAX <= rows.length) return [...rows, ["i", "Further lines are not shown."]];
    if (isNear(index)) rows.push([tag, ...texts.map(show)]);
    else if (rows.at(-1)?.[0] !== "i") rows.push(["i", "…"]);
  }
  return rows;
}

export function difference(rows) {
  if (!rows.length) return hint("No line differs.");
  return element("pre.difference", {}, rows.map(([tag, left, marked, right]) =>
    element(tag, {}, left, marked && element("mark", {}, marked), right)));
}

// The dialog

/** The open change: `{ key, base, value, lease, format }`. The editor supplies a missing value. */
let change = null;

/** Opens the dialog for a change. `base` is the version that the visitor has seen, if any. */
export function openDialog(action, wanted) {
  const { key, base, value, isNew } = wanted;
  const { format, text } = present(value === undefined ? base?.value ?? "" : "");
  change = { ...wanted, format };
  $("change-title").textContent = action;
  $("change-submit").textContent = value === undefined ? "Save" : action.split(" ")[0];
  Object.assign($("change-key"), { value: printable(key), readOnly: !isNew });
  $("change-editor").hidden = value !== undefined;
  $("change-format").value = format;
  $("change-value").value = $("change-value").defaultValue = text;
  report("", value !== undefined && difference(compare(base?.value, value)));
  $("change").showModal();
  $("change-value").setSelectionRange(0, 0);
  $(isNew ? "change-key" : value === undefined ? "change-value" : "change-cancel").focus();
}

function report(error, ...details) {
  $("change-error").textContent = error;
  $("change-details").replaceChildren(...details.filter(Boolean));
  $("change-overwrite").hidden = true;
  if (error) $("change-error").scrollIntoView({ block: "center" });
}

/** Returns the bytes in the editor. */
function edited() {
  try {
    return FORMATS[change.format].parse($("change-value").value);
  } catch {
    throw new Error("The value is not valid in this format. Correct it first.");
  }
}

async function submit(base) {
  const sent = change;
  const key = sent.isNew ? bytesOf($("change-key").value) : sent.key;
  const value = sent.value === undefined ? edited() : sent.value;
  const { succeeded, current } = await write(key, base, value, sent.lease);
  $("console").ariaBusy = "true";
  page.draw();
  if (sent !== change) return;
  if (succeeded) {
    closeDialog();
    $("news").textContent = `${value === null ? "Deleted" : "Saved"} ${printable(key)}.`;
    if (sent.isNew) location.hash = here({ key, open: "", before: "", prefix: "", find: "" });
    return;
  }
  const cause = !current ? "Someone else has deleted this key"
    : base ? `Someone else has changed this key at revision ${current.revision}`
      : "This key already exists";
  report(`${cause}, so nothing was written. Cancel, or overwrite the other change.`,
    hint("The other change:"), difference(compare(sent.base?.value, current?.value)));
  Object.assign(change, { current, lease: sent.lease ?? base?.lease });
  $("change-overwrite").hidden = false;
}

/** Runs one action of the dialog at a time, and shows its error. */
async function attempt(action) {
  if ($("change").ariaBusy) return;
  $("change").ariaBusy = "true";
  try {
    await action();
  } catch (error) {
    if (change) report(error.message);
  }
  $("change").ariaBusy = null;
}

export function closeDialog() {
  change = null;
  $("change").close();
  $("change-key").value = $("change-value").value = $("change-value").defaultValue = "";
  report("");
}

const isEdited = () => $("change-value").value !== $("change-value").defaultValue;

$("change").addEventListener("submit", (event) => {
  event.preventDefault();
  attempt(() => submit(change.base));
});
$("change-overwrite").addEventListener("click", () => attempt(() => submit(change.current)));
$("change-key").addEventListener("input", () => report(""));
$("change-cancel").addEventListener("click", closeDialog);
$("change").addEventListener("cancel", (event) => isEdited() && event.preventDefault());
$("change").addEventListener("close", () => $("change").open || closeDialog());
addEventListener("beforeunload", (event) => isEdited() && event.preventDefault());
$("change-format").addEventListener("change", ({ target }) => {
  const format = target.value;
  attempt(() => {
    const text = FORMATS[format].show(edited());
    // A choice between the two plain formats converts the line ends.
    const isPlain = [format, change.format].every((name) => ["text", "crlf"].includes(name));
    if (text === null && !isPlain) throw new Error("This format would lose bytes. Use another.");
    if (!isPlain) $("change-value").value = text;
    change.format = format;
  });
  target.value = change.format;
});

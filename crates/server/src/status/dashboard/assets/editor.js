// Values as text, their differences, and the dialog that changes a key.

import { bytesOf, decode, encode, escapeBytes, escapeText, page, printable, write } from "./api.js";
import { indent, jsonError } from "./json.js";
import { $, clip, element, here, hint } from "./view.js";

/** The number of pairs of lines that a comparison may examine. */
const PAIRS_MAX = 1_000_000;

/** The number of lines that a comparison shows, and the length of each. */
const LINES_MAX = 200;
const LINE_CHARACTERS_MAX = 1_000;

/** The numbers of unchanged lines and characters that are shown around a change. */
const CONTEXT_LINES = 2;
const CONTEXT_CHARACTERS = 60;

// Formats

/** A control character other than a line feed or a tab. */
const CONTROL_CHARACTER = /[^\P{Cc}\n\t]/u;

/** A line feed that does not follow a carriage return. */
const BARE_LINE_FEED = /(?<!\r)\n/;

/** The conversions between bytes and text. `show` returns `null` if it would lose bytes. */
const FORMATS = {
  text: {
    show: plainText,
    parse: encode,
  },
  crlf: {
    show: crlfText,
    parse: (text) => encode(text).replaceAll("\n", "\r\n"),
  },
  escaped: {
    show: (bytes) => restoreLayout(printable(bytes)),
    parse: bytesOf,
  },
  base64: {
    show: (bytes) => btoa(bytes),
    parse: (text) => atob(text),
  },
};

/** The formats without escapes. They differ only in the line ends that they write. */
const PLAIN_FORMATS = ["text", "crlf"];

/** Returns the text of a value, or `null` if a text area cannot preserve it. */
function plainText(bytes) {
  // A text area changes carriage returns and hides other control characters.
  const text = decode(bytes);
  return text === null || CONTROL_CHARACTER.test(text) ? null : text;
}

/** Returns the text of a value whose lines all end with CRLF, or `null` for other values. */
function crlfText(bytes) {
  if (BARE_LINE_FEED.test(bytes)) return null;
  return plainText(bytes.replaceAll("\r\n", "\n"));
}

/** Reverses the escapes of line feeds and tabs. */
function restoreLayout(text) {
  return text.replaceAll("\\x0a", "\n").replaceAll("\\x09", "\t");
}

/** Returns the first `format` that preserves a value, and the value's `text` in that format. */
export function present(bytes) {
  for (const format of PLAIN_FORMATS) {
    const text = FORMATS[format].show(bytes);
    if (text !== null) return { format, text };
  }

  return { format: "escaped", text: FORMATS.escaped.show(bytes) };
}

// Differences

/** The kinds of rows in a comparison. Each is the tag of the element that shows such a row. */
const UNCHANGED = "span";
const DELETED = "del";
const INSERTED = "ins";
const OMITTED = "i";

/**
 * Compares two values, which may be absent. Returns rows of `{ kind, text, marked, rest }`. If only
 * one line differs, `marked` is its changed part, which lies between `text` and `rest`.
 */
export function compare(before, after) {
  // If either value is binary, both are compared as bytes.
  const beforeText = decode(before ?? "");
  const afterText = decode(after ?? "");
  const isText = beforeText !== null && afterText !== null;
  const oldLines = linesOf(isText ? beforeText : before);
  const newLines = linesOf(isText ? afterText : after);

  const { start, deleted, inserted, end } = isolateChange(oldLines, newLines);
  if (deleted.length === 0 && inserted.length === 0) return [];

  const isOneLine = deleted.length === 1 && inserted.length === 1;
  const changed = isOneLine ? markChange(deleted[0], inserted[0]) : align(deleted, inserted);
  const rows = [...rowsOf(UNCHANGED, start), ...changed, ...rowsOf(UNCHANGED, end)];

  const escape = isText ? escapeText : escapeBytes;
  return abridge(rows).map((row) => printableRow(row, escape));
}

function linesOf(value) {
  return value ? value.split("\n") : [];
}

function rowsOf(kind, lines) {
  return lines.map((text) => ({ kind, text }));
}

/** Returns the common `start` and `end` of two lists, and the part of each that lies between. */
function isolateChange(before, after) {
  const commonMax = Math.min(before.length, after.length);

  let startLength = 0;
  while (startLength < commonMax && before[startLength] === after[startLength]) startLength++;

  // The end must not overlap the start, as it would for `aa` and `aaa`.
  const endMax = commonMax - startLength;
  let endLength = 0;
  while (endLength < endMax && before.at(-1 - endLength) === after.at(-1 - endLength)) endLength++;

  return {
    start: before.slice(0, startLength),
    deleted: before.slice(startLength, before.length - endLength),
    inserted: after.slice(startLength, after.length - endLength),
    end: before.slice(before.length - endLength),
  };
}

/** Returns a row for each line. The lines of the longest common subsequence are unchanged. */
function align(oldLines, newLines) {
  // A larger table would block the page, so all lines count as replaced.
  const pairs = (oldLines.length + 1) * (newLines.length + 1);
  if (pairs > PAIRS_MAX) return [...rowsOf(DELETED, oldLines), ...rowsOf(INSERTED, newLines)];

  const common = commonLengths(oldLines, newLines);
  const rows = [];
  let oldIndex = 0;
  let newIndex = 0;

  // If two lines differ, skip the one whose loss leaves the longer common subsequence.
  while (oldIndex < oldLines.length && newIndex < newLines.length) {
    if (oldLines[oldIndex] === newLines[newIndex]) {
      rows.push({ kind: UNCHANGED, text: oldLines[oldIndex] });
      oldIndex++;
      newIndex++;
    } else if (common[oldIndex][newIndex + 1] > common[oldIndex + 1][newIndex]) {
      rows.push({ kind: INSERTED, text: newLines[newIndex] });
      newIndex++;
    } else {
      rows.push({ kind: DELETED, text: oldLines[oldIndex] });
      oldIndex++;
    }
  }

  const deleted = rowsOf(DELETED, oldLines.slice(oldIndex));
  const inserted = rowsOf(INSERTED, newLines.slice(newIndex));
  return [...rows, ...deleted, ...inserted];
}

/**
 * Returns a table of the lengths of longest common subsequences. The cell `[oldIndex][newIndex]`
 * covers the lines from those indexes on. An extra row and column of zeros stand for no lines.
 */
function commonLengths(oldLines, newLines) {
  const newRow = () => new Uint16Array(newLines.length + 1);
  const lengths = Array.from({ length: oldLines.length + 1 }, newRow);

  for (let oldIndex = oldLines.length - 1; oldIndex >= 0; oldIndex--) {
    const row = lengths[oldIndex];
    const nextRow = lengths[oldIndex + 1];

    for (let newIndex = newLines.length - 1; newIndex >= 0; newIndex--) {
      if (oldLines[oldIndex] === newLines[newIndex]) {
        row[newIndex] = nextRow[newIndex + 1] + 1;
      } else {
        row[newIndex] = Math.max(nextRow[newIndex], row[newIndex + 1]);
      }
    }
  }

  return lengths;
}

/** Returns two rows that mark the change within one line, which may be very long. */
function markChange(oldLine, newLine) {
  // Lists of code points keep the halves of a surrogate pair together.
  const { start, deleted, inserted, end } = isolateChange([...oldLine], [...newLine]);

  const context = start.slice(-CONTEXT_CHARACTERS).join("");
  const text = start.length > CONTEXT_CHARACTERS ? `…${context}` : context;
  const rest = clip(end.join(""), CONTEXT_CHARACTERS);

  return [
    { kind: DELETED, text, marked: deleted.join(""), rest },
    { kind: INSERTED, text, marked: inserted.join(""), rest },
  ];
}

/** Replaces each run of rows that are far from a change by an ellipsis, and limits the rest. */
function abridge(rows) {
  const kept = [];

  for (const [index, row] of rows.entries()) {
    if (kept.length >= LINES_MAX) {
      kept.push({ kind: OMITTED, text: "Further lines are not shown." });
      break;
    }

    const nearby = rows.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1);
    if (nearby.some(({ kind }) => kind !== UNCHANGED)) {
      kept.push(row);
    } else if (kept.at(-1)?.kind !== OMITTED) {
      kept.push({ kind: OMITTED, text: "…" });
    }
  }

  return kept;
}

/** Clips each part of a row, and makes it printable with the function `escape`. */
function printableRow(row, escape) {
  if (row.kind === OMITTED) return row;

  const show = (part = "") => {
    const shown = restoreLayout(escape(part.slice(0, LINE_CHARACTERS_MAX)));
    return part.length > LINE_CHARACTERS_MAX ? `${shown}…` : shown;
  };
  return { kind: row.kind, text: show(row.text), marked: show(row.marked), rest: show(row.rest) };
}

/** Returns an element that shows the rows from `compare`. */
export function difference(rows) {
  if (rows.length === 0) return hint("No line differs.");

  const lines = rows.map(({ kind, text, marked, rest }) =>
    element(kind, {}, text, marked && element("mark", {}, marked), rest));
  return element("pre.difference", {}, lines);
}

// The dialog

/**
 * The change in the open dialog, or `null`. It has the fields that `openDialog` received, and the
 * editor's `format`. After a warning or a conflict, `force` performs the write regardless.
 */
let change = null;

/**
 * Opens the dialog for a change.
 *
 * @param {string} title The title. Without the editor, its first word labels the button.
 * @param {object} wanted The change.
 * @param {string} wanted.key The key, or a suggestion for it if `isNew` is true.
 * @param {boolean} [wanted.isNew] True if the visitor enters the key.
 * @param {object} [wanted.base] The version that the visitor has seen, if any.
 * @param {?string} [wanted.value] The value; `null` deletes. The editor supplies a missing one.
 * @param {string} [wanted.lease] The lease that the key gets if it does not exist.
 */
export function openDialog(title, wanted) {
  const { key, isNew, base, value } = wanted;
  const hasEditor = value === undefined;
  const { format, text } = present(hasEditor ? base?.value ?? "" : "");
  change = { ...wanted, format };

  $("change-title").textContent = title;
  $("change-submit").textContent = hasEditor ? "Save" : title.split(" ")[0];
  $("change-submit").className = value === null ? "danger" : "";
  $("change-key").value = printable(key);
  $("change-key").readOnly = !isNew;

  $("change-editor").hidden = !hasEditor;
  $("change-format").value = format;
  resetEditor(text);

  const preview = hasEditor ? [] : [difference(compare(base?.value, value))];
  report("", ...preview);

  $("change").showModal();
  $("change-value").setSelectionRange(0, 0);
  initialFocus(isNew, hasEditor).focus();
}

/** Returns the control that has the focus in a new dialog. */
function initialFocus(isNew, hasEditor) {
  if (isNew) return $("change-key");
  if (hasEditor) return $("change-value");

  // A stray Enter must not delete or revert the key.
  return $("change-cancel");
}

/** Closes the dialog, and removes its key and value from the page. */
export function closeDialog() {
  change = null;
  $("change").close();

  $("change-key").value = "";
  resetEditor("");
  report("");
}

/** Sets the editor's text. It also becomes the default, with which `isEdited` compares. */
function resetEditor(text) {
  $("change-value").defaultValue = text;
  $("change-value").value = text;
}

function isEdited() {
  return $("change-value").value !== $("change-value").defaultValue;
}

/** Returns the bytes in the editor. Throws an error if its text does not match its format. */
function editedBytes() {
  try {
    return FORMATS[change.format].parse($("change-value").value);
  } catch {
    throw new Error("The value is not valid in this format. Correct it first.");
  }
}

/** Replaces the dialog's error, which may be empty, and the elements below it. */
function report(error, ...details) {
  $("change-error").textContent = error;
  $("change-details").replaceChildren(...details);
  $("change-force").hidden = true;

  if (error) $("change-error").scrollIntoView({ block: "center" });
}

/** Shows a button that calls `force`, until the next report. */
function offer(label, force) {
  change.force = force;
  $("change-force").textContent = label;
  $("change-force").hidden = false;
}

/** Submits the change, unless the editor would replace valid JSON with invalid JSON. */
async function checkAndSubmit(expected) {
  const isJsonEdit = change.value === undefined && expected && !jsonError(decode(expected.value));
  const error = isJsonEdit && jsonError(decode(editedBytes()));
  if (!error) {
    await submit(expected);
    return;
  }

  report("The stored value is valid JSON, but yours is not, so nothing was written.", hint(error));
  offer("Save invalid JSON", () => submit(expected));
}

/** Indents the JSON in the editor. */
function indentEditor() {
  const { value: text } = $("change-value");
  const isPlain = PLAIN_FORMATS.includes(change.format);
  const error = isPlain ? jsonError(text) : "Select the format Text first.";
  if (error) throw new Error(`The value cannot be indented as JSON. ${error}`);

  $("change-value").value = indent(text);
  report("");
}

/** Writes the change if the key still has the version `expected`, and shows the outcome. */
async function submit(expected) {
  const sent = change;
  const key = sent.isNew ? bytesOf($("change-key").value) : sent.key;
  const value = sent.value === undefined ? editedBytes() : sent.value;
  const { succeeded, current } = await write(key, expected, value, sent.lease);

  $("console").ariaBusy = "true";
  page.draw();

  // The visitor may have closed the dialog, or opened another one, during the request.
  if (sent !== change) return;

  if (!succeeded) {
    showConflict(expected, current);
    return;
  }

  closeDialog();
  $("news").textContent = `${value === null ? "Deleted" : "Saved"} ${printable(key)}.`;

  // Select a new key, and reset the parameters that could hide it.
  if (sent.isNew) location.hash = here({ key, open: "", before: "", prefix: "", find: "" });
}

/** Shows the change that has prevented a write, and offers to overwrite it. */
function showConflict(expected, current) {
  const cause = describeConflict(expected, current);
  report(
    `${cause}, so nothing was written. Cancel, or overwrite the other change.`,
    hint("The other change:"),
    difference(compare(change.base?.value, current?.value)),
  );

  // If the other change has deleted the key, overwriting it must restore the lease too.
  change.lease ??= expected?.lease;
  offer("Overwrite the other change", () => checkAndSubmit(current));
}

function describeConflict(expected, current) {
  if (!current) return "Someone else has deleted this key";
  if (!expected) return "This key already exists";
  return `Someone else has changed this key at revision ${current.revision}`;
}

/** Converts the editor's text to another format. Throws an error if that would lose bytes. */
function convertTo(format) {
  const text = FORMATS[format].show(editedBytes());

  // A choice between the two plain formats keeps the text, and thereby converts the line ends.
  const keepsText = PLAIN_FORMATS.includes(format) && PLAIN_FORMATS.includes(change.format);
  if (!keepsText) {
    if (text === null) throw new Error("This format would lose bytes. Use another.");
    $("change-value").value = text;
  }

  change.format = format;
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

/** Prevents an event that would discard the visitor's edits. */
function protectEdits(event) {
  if (isEdited()) event.preventDefault();
}

$("change").addEventListener("submit", (event) => {
  event.preventDefault();
  attempt(() => checkAndSubmit(change.base));
});
$("change-force").addEventListener("click", () => attempt(change.force));
$("change-indent").addEventListener("click", () => attempt(indentEditor));

// A conflict concerns the previous name, so the offer to overwrite it must end.
$("change-key").addEventListener("input", () => report(""));

$("change-format").addEventListener("change", ({ target }) => {
  // The conversion is synchronous. If it fails, the selection returns to the previous format.
  attempt(() => convertTo(target.value));
  target.value = change.format;
});

$("change").addEventListener("cancel", protectEdits);
addEventListener("beforeunload", protectEdits);

$("change-cancel").addEventListener("click", closeDialog);
$("change").addEventListener("close", () => {
  // This event is delayed, so the dialog may already be open for another change.
  if (!$("change").open) closeDialog();
});

// The difference between two values.

import { decode, escapeBytes, escapeText } from "./bytes.js";
import { showWhole } from "./dialogs.js";
import { restoreLayout } from "./formats.js";
import { button, clip, element, hint } from "./view.js";

/** The number of pairs of lines that a comparison may examine. */
const PAIRS_MAX = 1_000_000;

/** The number of lines in a brief difference, and the length of each part of a line. */
const LINES_MAX = 200;
const LINE_CHARACTERS_MAX = 1_000;

/** The numbers of unchanged lines and characters that are shown around a change. */
const CONTEXT_LINES = 2;
const CONTEXT_CHARACTERS = 60;

/** The position after a comma or a space. It separates the words of a line. */
const WORD_END = /(?<=[, ])/;

/** The kinds of rows in a comparison. Each is the tag of the element that shows such a row. */
const UNCHANGED = "span";
const DELETED = "del";
const INSERTED = "ins";
const OMITTED = "i";

/**
 * Compares two values, which may be absent. Returns all changes as rows of `{ kind, parts }`.
 * A part is `{ text, isMarked }`. If only one line differs, its changed parts are marked.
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
  const changed = isOneLine ? markChanges(deleted[0], inserted[0]) : align(deleted, inserted);
  const rows = [...rowsOf(UNCHANGED, start), ...changed, ...rowsOf(UNCHANGED, end)];

  const escapeLine = isText ? escapeText : escapeBytes;
  return abridge(rows).map((row) => printableRow(row, escapeLine));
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

/** Returns two rows that mark each change within one line, which may be very long. */
function markChanges(oldLine, newLine) {
  // Lists of code points keep the halves of a surrogate pair together.
  const { start, deleted, inserted, end } = isolateChange([...oldLine], [...newLine]);
  const wordsOf = (characters) => characters.join("").split(WORD_END);

  const words = [
    { kind: UNCHANGED, text: start.join("") },
    ...align(wordsOf(deleted), wordsOf(inserted)),
    { kind: UNCHANGED, text: end.join("") },
  ];
  return [DELETED, INSERTED].map((kind) => ({ kind, parts: partsOf(words, kind) }));
}

/** Returns the parts of the line on one side of a change, which is `DELETED` or `INSERTED`. */
function partsOf(words, side) {
  const parts = [];
  for (const { kind, text } of words) {
    if (kind !== side && kind !== UNCHANGED) continue;

    const isMarked = kind === side;
    if (parts.at(-1)?.isMarked !== isMarked) parts.push({ text: "", isMarked });
    parts.at(-1).text += text;
  }

  return parts.map((part) => (part.isMarked ? part : { text: omitMiddle(part.text) }));
}

/** Keeps only those characters of an unchanged text that may be near a change. */
function omitMiddle(text) {
  if (text.length <= 3 * CONTEXT_CHARACTERS) return text;
  return `${text.slice(0, CONTEXT_CHARACTERS)} … ${text.slice(-CONTEXT_CHARACTERS)}`;
}

/** Replaces each run of rows that are far from a change by an ellipsis. */
function abridge(rows) {
  const kept = [];

  for (const [index, row] of rows.entries()) {
    const nearby = rows.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1);
    if (nearby.some(({ kind }) => kind !== UNCHANGED)) {
      kept.push(row);
    } else if (kept.at(-1)?.kind !== OMITTED) {
      kept.push({ kind: OMITTED, text: "…" });
    }
  }

  return kept;
}

/** Divides a row into parts, and makes them printable with the function `escapeLine`. */
function printableRow({ kind, text, parts = [{ text }] }, escapeLine) {
  if (kind === OMITTED) return { kind, parts };

  const show = (part) => ({ ...part, text: restoreLayout(escapeLine(part.text)) });
  return { kind, parts: parts.map(show) };
}

/** Returns an element that shows all rows from `compare`. */
export function difference(rows) {
  if (rows.length === 0) return hint("The value is the same.");

  const nodeOf = ({ text, isMarked }) => (isMarked && text ? element("mark", {}, text) : text);
  const lines = rows.map(({ kind, parts }) => element(kind, {}, parts.map(nodeOf)));
  return element("pre.difference", {}, lines);
}

/** Returns the start of a difference. If there is more, a button shows it under `title`. */
export function briefDifference(rows, title) {
  const firstRows = rows.slice(0, LINES_MAX);
  const isLong = ({ text }) => text.length > LINE_CHARACTERS_MAX;
  const isCut = rows.length > LINES_MAX || firstRows.some(({ parts }) => parts.some(isLong));
  if (!isCut) return difference(rows);

  const clipPart = (part) => ({ ...part, text: clip(part.text, LINE_CHARACTERS_MAX) });
  const clipped = firstRows.map(({ kind, parts }) => ({ kind, parts: parts.map(clipPart) }));
  const showAll = button("Show the whole difference", () => showWhole(title, difference(rows)));
  return [difference(clipped), hint("This is only a part of the difference. ", showAll)];
}

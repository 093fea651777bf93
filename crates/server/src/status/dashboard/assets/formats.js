// The formats in which a value appears as text.

import { bytesOf, decode, encode, printable } from "./bytes.js";

/** A control character other than a line feed or a tab. */
const CONTROL_CHARACTER = /[^\P{Cc}\n\t]/u;

/** A line feed that does not follow a carriage return. */
const BARE_LINE_FEED = /(?<!\r)\n/;

/** The conversions between bytes and text. `show` returns `null` if it would lose bytes. */
export const FORMATS = {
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
export const PLAIN_FORMATS = ["text", "crlf"];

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
export function restoreLayout(text) {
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

// Conversions between texts and byte strings, which have one character for each byte.

/** A byte other than printable ASCII, or a backslash that would look like an escape. */
const UNPRINTABLE_BYTE = /[^ -~]|\\(?=x[\da-fA-F]{2})/g;

/** An invisible character, or a backslash that would look like an escape. */
const UNPRINTABLE_CHARACTER = /[\p{C}\p{Zl}\p{Zp}]|\\(?=x[\da-fA-F]{2})/gu;

/** An escape such as `\xff`. The group has its digits. */
const ESCAPE = /\\x([\da-fA-F]{2})/g;

/** Returns the UTF-8 bytes of a text. */
export function encode(text) {
  return unescape(encodeURIComponent(text));
}

/** Returns the text of UTF-8 bytes, or `null` for other bytes. */
export function decode(bytes) {
  // Unlike `TextDecoder`, this conversion works on strings, and keeps a byte order mark.
  try {
    return decodeURIComponent(escape(bytes));
  } catch {
    return null;
  }
}

function escapeByte(byte) {
  const digits = byte.charCodeAt(0).toString(16).padStart(2, "0");
  return `\\x${digits}`;
}

/** Replaces all bytes other than printable ASCII by the form `\xff`. */
export function escapeBytes(bytes) {
  return bytes.replace(UNPRINTABLE_BYTE, escapeByte);
}

/** Replaces each invisible character by its bytes, in the form `\xff`. */
export function escapeText(text) {
  return text.replace(UNPRINTABLE_CHARACTER, (character) => {
    // A clipped text can end in half of a surrogate pair, which `encode` rejects.
    const bytes = encode(character.toWellFormed());
    return bytes.replace(/./gs, escapeByte);
  });
}

/** Returns a text in which invisible characters and invalid bytes have the form `\xff`. */
export function printable(bytes) {
  const text = decode(bytes);
  return text === null ? escapeBytes(bytes) : escapeText(text);
}

/** Reverses `printable`. */
export function bytesOf(text) {
  return encode(text).replace(ESCAPE, (_, digits) => String.fromCharCode(parseInt(digits, 16)));
}

/** Returns a test for the names that contain `find`, regardless of case. */
export function containing(find) {
  // The exact test finds bytes that are only a part of a character.
  const lowerFind = lowerCase(find);
  return (name) => name.includes(find) || lowerCase(name).includes(lowerFind);
}

function lowerCase(bytes) {
  return (decode(bytes) ?? bytes).toLowerCase();
}

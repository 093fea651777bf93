// JSON as text. A conversion to objects would round large numbers and drop duplicate names.

import { element } from "./view.js";

/** A string, an empty list or object, a punctuation mark, or any other value. */
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\[\s*]|{\s*}|[[\]{},:]|[^\s[\]{},:"]+/g;

/** The name at the start of a line of indented JSON. */
const NAME = /^( *"[^"\\\n]*(?:\\.[^"\\\n]*)*")(?=:)/m;

/** The deepest indentation. Without a limit, the text could grow with the square of its length. */
const DEPTH_MAX = 32;

/** Returns the reason why a text is not JSON, or an empty text. `null` stands for binary data. */
export function jsonError(text) {
  if (text === null) return "The value is not UTF-8.";

  try {
    JSON.parse(text);
    return "";
  } catch (error) {
    return error.message;
  }
}

/** Indents valid JSON. It changes only the white space between tokens. */
export function indent(text) {
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(depth, DEPTH_MAX))}`;

  const parts = text.match(TOKEN).map((token) => {
    switch (token) {
      case "{":
      case "[":
        depth += 1;
        return token + newLine();
      case "}":
      case "]":
        depth -= 1;
        return newLine() + token;
      case ",":
        return token + newLine();
      case ":":
        return ": ";
      default:
        return token;
    }
  });
  return parts.join("");
}

/** Returns the parts of indented JSON, with an element for each name. */
export function highlight(text) {
  // The split alternates between the other text and a name.
  return text.split(NAME).map((part, position) => (position % 2 ? element("b", {}, part) : part));
}

// Lists the messages in flight with their fields, which `src/view/message.rs` names.

import { $, childrenFor, element, fieldList } from "./dom.js";

/** The number by which a view names the client. */
export const CLIENT = 0;

/** The number of listed messages. */
const MESSAGES_MAX = 30;

/** The mark of a message or a field that the paper does not have. */
const EXTENSION_MARK = "†";

export function drawMessageList(view) {
  const shown = listed(view.messages.filter(isBetweenMembers));
  childrenFor($("flights"), shown.map(messageKey), (position) => messageItem(shown[position]));
}

/** Returns the messages that a list shows. The routine ones come last, so they hide no others. */
export function listed(messages) {
  const rank = (message) => Number(message.kind === "routine");
  return messages.toSorted((one, other) => rank(one) - rank(other)).slice(0, MESSAGES_MAX);
}

export function isBetweenMembers({ from, to }) {
  return from !== CLIENT && to !== CLIENT;
}

/** Returns a key for the elements of a message. Another run reuses the ids, so it has more. */
export function messageKey(message) {
  return `${message.id} ${message.sent} ${message.from} ${message.to} ${messageText(message)}`;
}

/** Returns a message in one line. */
export function messageText(message) {
  const fields = message.fields.map((field) => `${markedName(field)} ${field.value}`);
  return `${markedName(message)}: ${fields.join(", ")}`;
}

export function messageItem(message) {
  const { from, to, kind, fields } = message;
  return element(
    "li",
    { className: kind },
    element("b", {}, `n${from} → n${to} ${markedName(message)}`),
    fieldList(fields.map((field) => [markedName(field), field.value])),
  );
}

function markedName({ name, is_extension: isExtension }) {
  return isExtension ? name + EXTENSION_MARK : name;
}

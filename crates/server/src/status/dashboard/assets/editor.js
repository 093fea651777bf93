// The dialog that changes a key.
//
// The session's `change` describes the open dialog. It has the fields that `openDialog` received,
// and these:
//
// - `title`, and the name of the `owner`.
// - `format`, the format of the editor.
// - `chosenLease`, the lease that the next write gives the key, if any.
// - `expected`, the version that the last write has expected.
// - `force`, which continues regardless after a warning or a conflict.
// - `beforePaste`, the `text` and the `format` before a paste that has changed the format.
// - `unconfirmed`, which has the `value` of an earlier write whose outcome is unknown.

import { UnknownOutcome, write } from "./api.js";
import { bytesOf, decode, encode, printable } from "./bytes.js";
import { avoidLastPress, notify } from "./dialogs.js";
import { compare, difference } from "./difference.js";
import { chooseLease, expiryChange } from "./expiry.js";
import { FORMATS, PLAIN_FORMATS, present } from "./formats.js";
import { indent, jsonError } from "./json.js";
import { page } from "./session.js";
import { $, code, here, hint } from "./view.js";

const LEASE_DENIED = "You may not write all keys of this lease, so nothing was written.";

// Opening and closing

/**
 * Opens the dialog for a change.
 *
 * @param {string} title The title. Without the editor, its first word labels the button.
 * @param {object} wanted The change.
 * @param {string} wanted.key The key, or a suggestion for it if `isNew` is true.
 * @param {boolean} [wanted.isNew] True if the visitor enters the key.
 * @param {object} [wanted.base] The version that the visitor has seen, if any.
 * @param {?string} [wanted.value] The value; `null` deletes. The editor supplies a missing one.
 * @param {string} [wanted.lease] The lease of the version that is edited or restored, if any.
 */
export function openDialog(title, wanted) {
  const { key, isNew, base, value, lease } = wanted;
  const hasEditor = value === undefined;
  const { format, text } = present(hasEditor ? base?.value ?? "" : "");
  const { user: owner } = page.session.caller;
  page.session.change = { owner, chosenLease: lease, ...wanted, title, format };

  notify("");
  $("change-submit").parentElement.classList.remove("mirrored");
  $("change-title").textContent = title;
  $("change-submit").textContent = hasEditor ? "Save" : title.split(" ")[0];
  $("change-submit").className = value === null ? "danger" : "";
  $("change-key").value = printable(key);
  $("change-key").readOnly = !isNew;

  $("change-editor").hidden = !hasEditor;
  $("change-format").value = format;
  $("change-value").value = text;
  previewName();

  const preview = hasEditor ? [] : [difference(compare(base?.value, value))];
  report("", ...preview);

  $("change").showModal();
  $("change-value").setSelectionRange(0, 0);
  initialFocus(isNew, hasEditor).focus();
  if (!hasEditor) avoidLastPress($("change-submit"));

  // Only a revert brings a value, and with it perhaps another expiry.
  if (typeof value === "string") attempt(previewRevert);
}

async function previewRevert() {
  await settleExpiry(page.session.change.base);
  avoidLastPress($("change-submit"));
}

/** Chooses the lease of a write over the version `current`, and says if the key will expire. */
async function settleExpiry(current) {
  const { change } = page.session;
  if (change.value === null) return;

  // This text stays if the lease cannot be read.
  if (change.lease) $("change-expiry").textContent = "After your write, the key may expire.";

  const { lease, text } = await chooseLease(change.lease, current);
  if (change !== page.session.change) return;

  change.chosenLease = lease;
  $("change-expiry").textContent = text;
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
  page.session.change = null;
  $("change").close();
  $("change").ariaBusy = null;

  $("change-title").textContent = "";
  $("change-expiry").textContent = "";
  $("change-key").value = "";
  $("change-value").value = "";
  previewName();
  report("");
}

/** Closes the dialog, but asks first if that would discard what the visitor has typed. */
function closeOrAsk() {
  if (!isEdited()) {
    closeDialog();
    return;
  }

  const isUnsure = page.session.change.unconfirmed;
  const state = isUnsure ? "Your change may or may not be saved." : "Your change is not saved.";
  report(`${state} Do you want to discard it?`, hint("To keep it, continue to type, or save it."));
  offer("Discard my change", closeDialog);
}

/** Returns the unsaved change in the dialog, with the texts of its fields, or `null`. */
export function currentDraft() {
  // A deletion or a revert has no text, but its unknown outcome must not vanish either.
  const { change } = page.session;
  if (!isEdited() && !change?.unconfirmed) return null;

  const field = document.activeElement === $("change-key") ? $("change-key") : $("change-value");
  const caret = { id: field.id, position: field.selectionEnd };
  return { change, name: $("change-key").value, text: $("change-value").value, caret };
}

/** Opens the dialog with a result of `currentDraft`, unless that belongs to another user. */
export function resumeDraft({ change, name, text, caret }) {
  // While users are disabled, nobody has a name, and everybody may read everything.
  const { user } = page.session.caller;
  if (change.owner && user && change.owner !== user) return;

  openDialog(change.title, change);
  setFormat(change.format);
  $("change-key").value = name;
  $("change-value").value = text;
  previewName();

  // The visitor may still be typing, and must not continue in another field.
  if (change.value === undefined) {
    $(caret.id).focus();
    $(caret.id).setSelectionRange(caret.position, caret.position);
  }

  const warning = change.unconfirmed ? "The outcome of your last attempt to save is unknown." : "";
  report(warning, hint("This is the change that you had not saved yet."));
}

// The fields

function setFormat(format) {
  page.session.change.format = format;
  $("change-format").value = format;
}

/** Returns true if the fields differ from the key and the value with which the dialog began. */
function isEdited() {
  const { change } = page.session;
  if (!change || change.value !== undefined) return false;
  if (change.isNew && $("change-key").value !== printable(change.key)) return true;

  return $("change-value").value !== FORMATS[change.format].show(change.base?.value ?? "");
}

/** Returns the bytes in the editor. Throws an error if its text does not match its format. */
function editedBytes() {
  try {
    return FORMATS[page.session.change.format].parse($("change-value").value);
  } catch {
    throw new Error("The value is not valid in this format. Correct it first.");
  }
}

/** Shows the name of a new key, if escapes make it differ from the typed text. */
function previewName() {
  const typed = $("change-key").value.toWellFormed();
  const name = bytesOf(typed);
  const literalName = encode(typed);
  if (!page.session.change?.isNew || name === literalName) {
    $("change-name").replaceChildren();
    return;
  }

  $("change-name").replaceChildren(
    "The name will be ", code(name), ", because \\x with two digits stands for one byte. ",
    "To keep the backslashes, enter ", code(literalName), ".",
  );
}

/** Keeps the carriage returns of a pasted text, which a text area removes, or reports the loss. */
function onPaste(event) {
  const pasted = event.clipboardData.getData("text/plain");
  const { format } = page.session.change;
  const mayChange = pasted.includes("\r") || (format === "crlf" && pasted.includes("\n"));
  if (!mayChange || format === "base64") return;

  const { value, selectionStart: start, selectionEnd: end } = event.target;
  if (format === "escaped") {
    event.preventDefault();
    event.target.setRangeText(pasted.replaceAll("\r", "\\x0d"), start, end, "end");
    return;
  }

  // The format applies to all lines, so it must not change those that were there before.
  const hasOtherLines = (value.slice(0, start) + value.slice(end)).includes("\n");
  const isCrlf = !/\r(?!\n)|(?<!\r)\n/.test(pasted);
  if (isCrlf && (format === "crlf" || !hasOtherLines)) {
    page.session.change.beforePaste = { text: value, format };
    setFormat("crlf");
    report("", hint("The pasted text has CRLF line ends, which this format keeps."));
    return;
  }

  const lineEnd = format === "crlf" ? "CRLF" : "LF";
  report(`All line ends of the pasted text became ${lineEnd}. To keep them as they were, ` +
    "select the format with \\x escapes, and paste again.");
}

/** Undoes the format of a paste together with its text, and withdraws the offer to discard. */
function onInput({ inputType, target }) {
  const { change } = page.session;
  if (inputType === "historyUndo" && target.value === change.beforePaste?.text) {
    setFormat(change.beforePaste.format);
    report("");
  }

  if (change.force === closeDialog && !$("change-force").hidden) report("");
}

/** Indents the JSON in the editor. */
function indentEditor() {
  const { value: text } = $("change-value");
  const shownFormat = page.session.change.format;
  const isPlain = PLAIN_FORMATS.includes(shownFormat);
  const error = isPlain ? jsonError(text) : "Select the format Text first.";
  if (error) throw new Error(`The value cannot be indented as JSON. ${error}`);

  $("change-value").value = indent(text);
  report("");
}

/** Converts the editor's text to another format. Throws an error if that would lose bytes. */
function convertTo(format) {
  const shownFormat = page.session.change.format;
  const text = FORMATS[format].show(editedBytes());

  // A choice between the two plain formats keeps the text, and thereby converts the line ends.
  const keepsText = PLAIN_FORMATS.includes(format) && PLAIN_FORMATS.includes(shownFormat);
  if (!keepsText) {
    if (text === null) throw new Error("This format would lose bytes. Use another.");
    $("change-value").value = text;
  }

  setFormat(format);
}

// Saving

/** Replaces the dialog's error, which may be empty, and the elements below it. */
function report(error, ...details) {
  $("change-error").textContent = error;
  $("change-details").replaceChildren(...details);
  $("change-force").hidden = true;

  // The details below the error need the rest of a small screen.
  if (error) $("change-error").scrollIntoView({ block: "start" });
}

/** Shows a button that calls `force`, until the next report. */
function offer(label, force) {
  page.session.change.force = force;
  $("change-force").textContent = label;
  $("change-force").hidden = false;
  $("change-error").scrollIntoView({ block: "start" });

  // Neither a second tap nor a second Enter may accept the offer.
  avoidLastPress($("change-force"));
  if (document.activeElement === $("change-force")) $("change-error").focus();
}

/** Submits the change, unless the editor would replace valid JSON with invalid JSON. */
async function checkAndSubmit(expected) {
  const { change } = page.session;
  const isJsonEdit = change.value === undefined && expected && !jsonError(decode(expected.value));
  const error = isJsonEdit && jsonError(decode(editedBytes()));
  if (!error) {
    await submit(expected);
    return;
  }

  report("The stored value is valid JSON, but yours is not, so nothing was written.", hint(error));
  offer("Save invalid JSON", () => submit(expected));
}

/** Writes the change if the key still has the version `expected`, and shows the outcome. */
async function submit(expected) {
  const { session } = page;
  const { change } = session;
  const text = $("change-value").value;
  const key = change.isNew ? bytesOf($("change-key").value) : change.key;
  const value = change.value === undefined ? editedBytes() : change.value;

  change.expected = expected;
  const { succeeded, current } = await writeAndTrack(change, { key, expected, value });
  $("console").ariaBusy = "true";
  page.drawConsole();

  // A conflict with the same value and lease is no conflict. It is what a repeated write finds.
  const isSame = (current?.value ?? null) === value && current?.lease === change.chosenLease;
  const isDone = succeeded || isSame;
  const result = isDone && describeResult(change, { key, value, succeeded });

  if (change !== session.change) {
    // The visitor has closed the dialog, or opened another one, during the request.
    notify(result || `Nothing was written, because ${printable(key)} had changed.`);
  } else if (!isDone) {
    await showConflict(expected, current);
  } else if (text !== $("change-value").value) {
    const { lease } = current;
    Object.assign(change, { key, base: current, lease, isNew: false, unconfirmed: null });
    $("change-expiry").textContent = "";
    report(`${result} What you have typed since then is not saved yet.`);
  } else {
    closeDialog();
    notify(result);

    // Select a new key, and reset the parameters that could hide it.
    if (change.isNew) location.hash = here({ key, open: "", before: "", prefix: "", find: "" });
  }
}

/** Writes a key. If the outcome stays unknown, it notes the write in `change`, and says so. */
async function writeAndTrack(change, { key, expected, value }) {
  // The note precedes the request, because the login may end before the response arrives.
  const earlier = change.unconfirmed;
  change.unconfirmed = { value };

  try {
    const outcome = await write(key, expected, value, change.chosenLease);
    change.unconfirmed = earlier;
    return outcome;
  } catch (error) {
    if (!(error instanceof UnknownOutcome)) {
      change.unconfirmed = earlier;
      throw error;
    }

    const doubt = `The outcome is unknown: ${printable(key)} may have changed.`;
    throw new Error(`${doubt} ${error.message} It is safe to try again.`, { cause: error });
  }
}

function describeResult({ unconfirmed }, { key, value, succeeded }) {
  const name = printable(key);
  if (succeeded) return `${value === null ? "Deleted" : "Saved"} ${name}.`;

  const state = value === null ? "is already deleted" : "already has this value";
  const cause = unconfirmed ? ", probably from your earlier attempt" : "";
  return `${name} ${state}${cause}, so nothing was written now.`;
}

/** Shows the change that has prevented a write, and offers to overwrite it. */
async function showConflict(expected, current) {
  const { change } = page.session;
  const cause = describeConflict(expected, current);
  report(
    `${cause}, so nothing was written. Cancel, or overwrite the other change.`,
    hint("The other change:"),
    difference(compare(change.base?.value, current?.value)),
    expiryChange(change.base, current),
  );

  await settleExpiry(current);
  if (change !== page.session.change) return;
  offer("Overwrite the other change", () => checkAndSubmit(current));
}

function describeConflict(expected, current) {
  const { unconfirmed } = page.session.change;
  const isOwn = unconfirmed && unconfirmed.value === current?.value;

  if (isOwn) return "The key has the value of your earlier attempt";
  if (!current && expected?.lease) return "This key has expired, or was deleted";
  if (!current) return "Someone else has deleted this key";
  if (!expected) return "This key already exists";
  return `Someone else has changed this key at revision ${current.revision}`;
}

/** Shows why a write has failed. If its lease may be the cause, offers a write without that. */
function showFailure({ message, cause }) {
  const { change } = page.session;

  // A key can only join a lease if the visitor may write all keys of that lease.
  const joinsLease = change.chosenLease && change.chosenLease !== change.expected?.lease;
  const isLeaseDenied = cause === "PermissionDenied" && joinsLease;
  if (cause !== "LeaseNotFound" && !isLeaseDenied) {
    report(message);
    return;
  }

  const value = change.value ?? editedBytes();
  const reason = isLeaseDenied ? LEASE_DENIED : message;
  report(`${reason} Without a lease, the key never expires.`, difference(compare("", value)));
  $("change-expiry").textContent = "";

  offer("Write without a lease", () => {
    change.lease = undefined;
    change.chosenLease = undefined;
    return submit(change.expected);
  });
}

/** Runs one action of the dialog at a time, and shows its error. */
async function attempt(action) {
  if ($("change").ariaBusy) return;

  // The outcome concerns the name that was sent, so that must not change.
  const { session } = page;
  const { change } = session;
  $("change").ariaBusy = "true";
  $("change-key").readOnly = true;

  try {
    await action();
  } catch (error) {
    if (change === page.session.change) {
      showFailure(error);
    } else if (session === page.session) {
      notify(error.message);
    }
  }

  if (change !== page.session.change) return;
  $("change").ariaBusy = null;
  $("change-key").readOnly = !change.isNew;
}

// Input

$("change").addEventListener("submit", (event) => {
  event.preventDefault();
  attempt(() => checkAndSubmit(page.session.change.base));
});
$("change-force").addEventListener("click", () => {
  // A request that hangs must not keep the visitor in the dialog.
  const { force } = page.session.change;
  if (force === closeDialog) {
    closeDialog();
  } else {
    attempt(force);
  }
});
$("change-indent").addEventListener("click", () => attempt(indentEditor));
$("change-value").addEventListener("paste", onPaste);
$("change-value").addEventListener("input", onInput);

$("change-key").addEventListener("input", () => {
  // A conflict concerns the previous name, so the offer to overwrite it must end.
  report("");
  $("change-expiry").textContent = "";
  previewName();
});

$("change-format").addEventListener("change", ({ target }) => {
  // The conversion is synchronous. If it fails, the selection returns to the previous format.
  attempt(() => convertTo(target.value));
  target.value = page.session.change.format;
});

$("change-cancel").addEventListener("click", closeOrAsk);
$("change").addEventListener("cancel", (event) => {
  event.preventDefault();
  closeOrAsk();
});
$("change").addEventListener("close", () => {
  // This event is delayed, so the dialog may already be open for another change.
  if ($("change").open || !page.session.change) return;

  // A browser closes a dialog at the second Esc, even if the page objects.
  $("change").showModal();
  closeOrAsk();
});

addEventListener("beforeunload", (event) => {
  if (isEdited() || page.session.draft) event.preventDefault();
});

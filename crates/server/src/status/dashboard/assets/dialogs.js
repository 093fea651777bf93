// The page's messages to its user: the result of an action, a question, and a long text in full.

import { page } from "./session.js";
import { $, button, element } from "./view.js";

/** The distance in pixels by which a second tap may miss the place of the first. */
const TAP_TOLERANCE = 12;

/** The place of the last click or tap, or `null` if the keyboard has pressed a button since. */
let lastPress = null;

/** Shows the result of an action, until the user dismisses it or begins something else. */
export function notify(text) {
  $("notice-text").textContent = text;
  $("notice").toggleAttribute("data-shown", Boolean(text));
}

/** Moves a dialog's destructive button away if a second tap would hit it. */
export function avoidLastPress(control) {
  if (!lastPress) return;

  const { left, right, top, bottom } = control.getBoundingClientRect();
  const isWithin = (at, from, to) => from - TAP_TOLERANCE <= at && at <= to + TAP_TOLERANCE;
  const isHit = isWithin(lastPress.x, left, right) && isWithin(lastPress.y, top, bottom);

  // Such a button is at one end of its bar, so the mirror image has it at the other end.
  if (isHit) control.parentElement.classList.toggle("mirrored");
}

/** Shows content that is too long for its place in the page. */
export function showWhole(title, content) {
  $("viewer").replaceChildren(
    element("h2", { id: "viewer-title" }, title),
    content,
    element("p.bar", {}, button("Close", () => close($("viewer")))),
  );
  $("viewer").showModal();
}

/**
 * Opens a dialog whose button has this `tag` and `verb`, and calls `prepare`. That returns the
 * `question`, and the action `run` if there is one, which in turn returns a text.
 * `prepare` receives a function that tells whether the dialog is still open.
 */
export async function askFirst(tag, verb, prepare) {
  const text = element("p", { role: "status", ariaBusy: "true" }, "Loading…");
  const error = element("p.error", { role: "alert" });
  const cancel = button("Cancel", () => close($("confirm")));
  const submit = element(tag, { disabled: true }, verb);

  notify("");
  $("confirm").replaceChildren(
    element("h2", { id: "confirm-title" }, verb),
    text,
    error,
    element("p.bar", {}, cancel, submit),
  );
  $("confirm").showModal();

  // Neither a stray Enter nor a double click may confirm.
  cancel.focus();

  try {
    const { question, run } = await prepare(() => submit.checkVisibility());
    text.replaceChildren(...question);
    submit.onclick = () => runConfirmed(run, submit, error);
    submit.disabled = !run;
  } catch (failure) {
    text.replaceChildren();
    error.textContent = failure.message;
  }

  text.ariaBusy = null;
  avoidLastPress(submit);
}

async function runConfirmed(run, submit, error) {
  const { session } = page;
  submit.disabled = true;

  const [outcome] = await Promise.allSettled([run()]);
  if (session !== page.session) return;

  // The visitor may have closed the dialog, or opened another one, during the request.
  const isOpen = submit.checkVisibility();
  if (outcome.reason && isOpen) {
    error.textContent = outcome.reason.message;
    submit.disabled = false;
  } else {
    if (isOpen) close($("confirm"));
    notify(outcome.value ?? outcome.reason.message);
  }

  $("console").ariaBusy = "true";
  page.drawConsole();
}

function close(dialog) {
  dialog.close();
  dialog.replaceChildren();
}

/** Removes all messages, which the next user must not see. */
export function clearDialogs() {
  close($("confirm"));
  close($("viewer"));
  notify("");
}

$("notice-close").addEventListener("click", () => notify(""));

// The capture precedes the handler of the button, which may open a dialog.
addEventListener("click", ({ detail: clicks, clientX: x, clientY: y }) => {
  lastPress = clicks > 0 ? { x, y } : null;
}, { capture: true });

// The dialogs. They share one element, and report the visitor's choice to the handlers in `on`.

import { $, button, element, setText } from "./dom.js";

const CLUSTER_SIZES = [1, 2, 3, 4, 5, 6, 7];

const LESSONS_TEXT = "Each lesson takes about two minutes. "
  + "You can leave it at any step, and continue on your own.";

const BROKEN_RULES_TEXT = "Each run removes one rule from the real code, and ends when a safety "
  + "property fails. You can then see the same run with the rule.";

function openDialog(title, ...children) {
  setText($("dialog-title"), title);
  $("dialog-body").replaceChildren(...children);
  if (!$("dialog").open) $("dialog").showModal();
}

/** Creates a button that closes the dialog, and then calls `choose`. */
function choice(text, choose, properties) {
  const onclick = () => {
    $("dialog").close();
    choose();
  };
  return button(text, onclick, properties);
}

/** Creates a block of code. `classOf` returns the class of a line. */
function code(text, classOf) {
  const span = (line) => element("span", { className: classOf(line) }, `${line}\n`);
  return element("pre", { tabIndex: 0 }, ...text.split("\n").map(span));
}

/** Lists either the runs that break a rule, or the other lessons. */
export function showLessons(contents, isBroken, on) {
  const headings = contents.filter(({ violates }) => Boolean(violates) === isBroken);
  const items = headings.map(({ name, title, violates }) => {
    const start = choice(title, () => on.open(`lesson=${name}`), { id: `lesson-${name}` });
    return element("li", {}, start, violates ? ` violates ${violates}` : "");
  });

  openDialog(
    isBroken ? "Break a rule" : "Lessons",
    element("p", {}, isBroken ? BROKEN_RULES_TEXT : LESSONS_TEXT),
    element("ol", { className: "choices" }, ...items),
  );
}

export function showNewCluster(on) {
  const size = (count) => choice(String(count), () => on.newCluster(count), { id: `new-${count}` });
  const bar = element("p", { className: "bar" }, "Members:", ...CLUSTER_SIZES.map(size));
  openDialog("New cluster", bar);
}

export function showRule(rule) {
  const classOf = (line) => (line.trim().startsWith("//") ? "comment" : "");
  openDialog(
    `The rule (${rule.source})`,
    element("p", {}, rule.text),
    element("p", {}, element("small", {}, `In quorate: ${rule.file}, line ${rule.line}`)),
    code(rule.code, classOf),
  );
}

export function showPatch(patch) {
  // The file begins with a header for `cargo xtask mutants`.
  const diff = patch.slice(patch.indexOf("--- "));
  const classes = { "+": "added", "-": "removed" };

  openDialog(
    "The bug",
    element("p", {}, "This change breaks the rule. A - marks a removed line, and a + a new one."),
    code(diff, (line) => classes[line[0]] ?? ""),
  );
}

export function showWords() {
  openDialog("Symbols and words", $("words").content.cloneNode(true));
}

/** Shows the address of a link, and copies it if the browser permits that. */
export function showAddress(link) {
  const value = `${location.origin}${location.pathname}#${link}`;
  const field = element("input", { id: "link", readOnly: true, value, ariaLabel: "The link" });
  const text = "This link reproduces this moment, with the same actions and the same timeouts.";
  const status = element("p", { role: "status" }, text);

  openDialog("Link", status, field);
  field.select();

  // A failure needs no message, because the visitor can copy the selected text.
  navigator.clipboard?.writeText(value).then(() => status.append(" It is copied."), () => {});
}

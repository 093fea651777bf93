// The dialogs. They share one element, and report the visitor's choice to the handlers in `on`.

import { CLIENT, isCut } from "./cluster.js";
import { $, button, element, setText } from "./dom.js";

/** The number of listed messages. */
const MESSAGES_MAX = 60;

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

export function showLinks(view, selected, on) {
  const numbers = view.members.map((member) => member.number);
  openDialog(
    "Links",
    partitionBar(numbers, selected, on),
    element("p", {}, "Or clear a box to cut one direction of a link."),
    linkMatrix(view, numbers, on),
  );
}

function partitionBar(numbers, selected, on) {
  const boxes = numbers.map((number) => element("input", {
    type: "checkbox",
    value: number,
    id: `side-${number}`,
    checked: number === selected,
  }));
  const labels = boxes.map((box) => element("label", {}, box, `n${box.value}`));

  const split = () => {
    const side = boxes.filter((box) => box.checked).map((box) => box.value);
    on.act(["partition", ...side].join("."));
  };
  const confirm = choice("from the others", split, { id: "split" });
  return element("p", { className: "bar" }, "Separate", ...labels, confirm);
}

function linkMatrix(view, numbers, on) {
  const receivers = numbers.map((to) => element("th", { scope: "col" }, `to n${to}`));
  const rows = [element("tr", {}, element("td", {}), ...receivers)];

  for (const from of numbers) {
    const cell = (to) => element("td", {}, from === to ? "" : linkBox(view, from, to, on));
    const sender = element("th", { scope: "row" }, `from n${from}`);
    rows.push(element("tr", {}, sender, ...numbers.map(cell)));
  }
  return element("table", { className: "matrix" }, ...rows);
}

function linkBox(view, from, to, on) {
  return element("input", {
    type: "checkbox",
    id: `link-${from}-${to}`,
    ariaLabel: `from n${from} to n${to}`,
    checked: !isCut(view, from, to),
    onchange: ({ target }) => on.act(`${target.checked ? "restore" : "cut"}.${from}.${to}`),
  });
}

export function showMessages(view, on) {
  const messages = view.messages.filter(({ from, to }) => from !== CLIENT && to !== CLIENT);

  const items = messages.slice(0, MESSAGES_MAX).map(({ from, to, text }, position) => {
    const description = element("span", {}, `n${from} → n${to}: ${text}`);
    const buttons = view.is_interactive ? messageButtons(messages, position, on) : [];
    return element("li", { className: "bar" }, description, ...buttons);
  });

  openDialog(
    "Messages between members",
    element("ul", { className: "choices" }, ...items),
    messages.length ? "" : "No message is in flight. Press Step until one is.",
  );
}

/** Creates the buttons that drop or delay the message at a position. */
function messageButtons(messages, position, on) {
  // An action names a message by the number of those before it on its link.
  const { from, to } = messages[position];
  const isOnLink = (message) => message.from === from && message.to === to;
  const ahead = messages.slice(0, position).filter(isOnLink).length;

  const offer = (text, verb) =>
    choice(text, () => on.act(`${verb}.${from}.${to}.${ahead}`), { className: verb });
  return [offer("Drop", "drop"), offer("Delay", "delay")];
}

export function showRule(rule) {
  const classOf = (line) => (line.trim().startsWith("//") ? "comment" : "");
  openDialog(
    `The rule (${rule.source})`,
    element("p", {}, rule.text),
    element("p", {}, element("small", {}, `${rule.file}, line ${rule.line}`)),
    code(rule.code, classOf),
  );
}

export function showPatch(patch) {
  // The file begins with a header for `cargo xtask mutants`.
  const diff = patch.slice(patch.indexOf("--- "));
  const classes = { "+": "added", "-": "removed" };

  openDialog(
    "The planted bug",
    element("p", {}, "This change breaks the rule. The simulator's tests must detect it."),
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
  const text = "This link has the seed and all actions, so it reproduces this moment.";
  const status = element("p", { role: "status" }, text);

  openDialog("Link", status, field);
  field.select();

  // A failure needs no message, because the visitor can copy the selected text.
  navigator.clipboard?.writeText(value).then(() => status.append(" It is copied."), () => {});
}

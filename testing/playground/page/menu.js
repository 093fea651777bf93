// The menu with the actions on a member, a link or the whole network. It opens beside its subject.
//
// The run stands still while the menu is open, so its content needs no update.

import { isCut } from "./cluster.js";
import { $, button, element, setText } from "./dom.js";
import { listed, messageItem } from "./messages.js";

/** The distance of the menu from its subject and from the window's edges, in pixels. */
const GAP = 6;

export const RUN_IS_OVER = "This run is over. To act, go back on the timeline.";

const PARTITION_TEXT = "A partition needs two sides. Tick some members, but not all.";

export function isMenuOpen() {
  return $("menu").matches(":popover-open");
}

export function closeMenu() {
  if (isMenuOpen()) $("menu").hidePopover();
}

// Members

/** Opens the actions on a member. `anchor` is the element beside which they appear. */
export function showMemberMenu(view, number, anchor, on) {
  const member = view.members.find((candidate) => candidate.number === number);
  if (!member) return;

  const offer = ([verb, text]) => action(text, [`${verb}.${number}`], on);
  const retry = ({ operation, text }) =>
    action(`Retry “${text}”`, [`retry.${number}.${operation}`], on);
  const retries = view.requests.filter((request) => request.can_retry).map(retry);

  openMenu(view, `n${number}`, anchor, [
    bar(processVerbs(member).map(offer)),
    bar(clusterVerbs(view, member).map(offer)),
    requestForm(number, on),
    bar(retries),
  ]);
}

/** Returns the verbs that a member's state permits, with their labels. */
function processVerbs({ role, timer, is_paused: isFrozen }) {
  const wipe = ["wipe", "Destroy disk"];
  if (role === "down") return [["start", "Start"], wipe];

  const faults = [["stop", "Stop"], ["power", "Cut power"], wipe];
  if (isFrozen) return [["resume", "Resume"], ...faults];

  const timeout = timer ? [["timeout", "Time out"]] : [];
  return [...faults, ["pause", "Freeze"], ...timeout, ["snapshot", "Snapshot"]];
}

/** Returns the verbs for a member's links and its membership, with their labels. */
function clusterVerbs(view, { number, role }) {
  const cutCount = view.cuts.filter((ends) => ends.includes(number)).length;
  const linkCount = 2 * (view.members.length - 1);

  const verbs = [];
  if (cutCount < linkCount) verbs.push(["isolate", "Isolate"]);
  if (0 < cutCount) verbs.push(["reconnect", "Reconnect"]);
  if (role === "learner") verbs.push(["promote", "Promote"]);
  verbs.push(["remove", "Remove"]);
  return verbs;
}

/** The text of the last request, which the next menu offers again. */
let lastRequest = "put x 1";

function requestForm(number, on) {
  const form = $("request-form").content.firstElementChild.cloneNode(true);
  const field = form.querySelector("input");
  field.value = lastRequest;

  form.onsubmit = (event) => {
    event.preventDefault();
    lastRequest = field.value;
    closeMenu();
    on.ask(number, field.value);
  };
  return form;
}

// Links

/** Opens the actions on the link between two members, and on its messages. */
export function showLinkMenu(view, [one, other], anchor, on) {
  const directions = [[one, other], [other, one]];
  const verbFor = ([from, to]) => (isCut(view, from, to) ? "restore" : "cut");
  const textFor = (ends) => [verbFor(ends), ...ends].join(".");
  const labels = { cut: "Cut", restore: "Restore" };

  const buttons = directions.map((ends) =>
    action(`${labels[verbFor(ends)]} n${ends[0]} → n${ends[1]}`, [textFor(ends)], on));

  const [forth, back] = directions.map(verbFor);
  if (forth === back) {
    buttons.unshift(action(`${labels[forth]} both ways`, directions.map(textFor), on));
  }

  const onLink = directions.flatMap(([from, to]) => messagesFromTo(view, from, to));
  const items = listed(onLink).map((message) => messageChoice(view, message, on));
  const messages = items.length
    ? element("ul", { className: "messages" }, ...items)
    : element("small", {}, "No message is on this link.");
  openMenu(view, `Link between n${one} and n${other}`, anchor, [bar(buttons), messages]);
}

/** Describes a message, with the buttons that drop or delay it. */
function messageChoice(view, message, on) {
  // An action names a message by the number of those before it on its link.
  const { from, to } = message;
  const position = messagesFromTo(view, from, to).indexOf(message);
  const offer = (text, verb) => action(text, [`${verb}.${from}.${to}.${position}`], on);

  const item = messageItem(message);
  item.append(bar([offer("Drop", "drop"), offer("Delay", "delay")]));
  return item;
}

function messagesFromTo(view, from, to) {
  return view.messages.filter((message) => message.from === from && message.to === to);
}

/** Opens the choice of the members on one side of a partition. */
export function showPartitionMenu(view, anchor, on) {
  const box = ({ number }) =>
    element("input", { type: "checkbox", value: number, id: `side-${number}` });
  const boxes = view.members.map(box);
  const labels = boxes.map((node) => element("label", {}, node, `n${node.value}`));

  const problem = element("small", { id: "split-problem", role: "alert" });
  const split = () => {
    const side = boxes.filter((node) => node.checked).map((node) => node.value);
    if (side.length === 0 || side.length === boxes.length) {
      setText(problem, PARTITION_TEXT);
      return;
    }

    closeMenu();
    on.act(["partition", ...side].join("."));
  };
  const confirm = button("Separate them from the others", split, { id: "split" });
  openMenu(view, "Partition", anchor, [bar(labels), bar([confirm]), problem]);
}

// The menu itself

/** Creates a button that closes the menu, so that it hides no effect, and performs actions. */
function action(label, texts, on) {
  const node = button(label, () => {
    closeMenu();
    on.act(...texts);
  });
  node.dataset.action = texts.join(" ");
  return node;
}

function bar(children) {
  return element("p", { className: "bar", hidden: !children.length }, ...children);
}

function openMenu(view, title, anchor, children) {
  const canAct = view.is_interactive && !view.is_over;
  const obstacle = view.is_interactive
    ? RUN_IS_OVER
    : "The simulator chooses the faults of this run.";

  closeMenu();
  setText($("menu-title"), title);
  $("menu-body").replaceChildren(...(canAct ? children : [obstacle]));

  // The browser returns the focus to this element once the menu closes.
  anchor.focus({ preventScroll: true });
  $("menu").removeAttribute("style");
  $("menu").showPopover();

  moveBeside($("menu"), subjectOf(anchor));
  const first = $("menu-body").querySelector("button, input") ?? $("menu-close");
  first.focus({ preventScroll: true });
}

/** Returns the area that the menu must not cover. Of a link, that is only its middle. */
function subjectOf(anchor) {
  return (anchor.querySelector(".middle") ?? anchor).getBoundingClientRect();
}

/** Moves the menu to the right of an area. If the window is too narrow, it goes below or above. */
function moveBeside(menu, area) {
  const leftMax = document.documentElement.clientWidth - menu.offsetWidth - GAP;
  const fitsRight = area.right + GAP <= leftMax;
  const centred = (area.left + area.right - menu.offsetWidth) / 2;

  const left = fitsRight ? area.right + GAP : clamp(centred, leftMax);
  const top = fitsRight ? fitAlongside(menu, area) : fitBelowOrAbove(menu, area);
  menu.style.left = `${left + scrollX}px`;
  menu.style.top = `${top + scrollY}px`;
}

/** Limits the menu's height to the window, and returns its top edge. */
function fitAlongside(menu, area) {
  menu.style.maxHeight = `${innerHeight - 2 * GAP}px`;
  return clamp(area.top, innerHeight - menu.offsetHeight - GAP);
}

/** Limits the menu's height to the space below or above an area, and returns its top edge. */
function fitBelowOrAbove(menu, area) {
  const spaceBelow = innerHeight - area.bottom - 2 * GAP;
  const spaceAbove = area.top - 2 * GAP;
  const isBelow = menu.scrollHeight < spaceBelow || spaceAbove < spaceBelow;

  menu.style.maxHeight = `${isBelow ? spaceBelow : spaceAbove}px`;
  return isBelow ? area.bottom + GAP : area.top - GAP - menu.offsetHeight;
}

function clamp(position, max) {
  return Math.max(GAP, Math.min(position, max));
}

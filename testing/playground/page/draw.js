// Draws a view of the simulator. `src/view.rs` describes its fields. Times are in microseconds.

import { drawCluster } from "./cluster.js";
import { $, button, childrenFor, element, refill, setText } from "./dom.js";

/** The bounds of the number of entries that a log shows. */
const COLUMNS_MIN = 4;
const COLUMNS_MAX = 24;

/** The number of colours that `style.css` has for terms. */
const TERM_COLOURS = 6;

/** The distance in pixels within which the logs count as scrolled to their end. */
const SCROLL_TOLERANCE = 8;

/** The number of elections that the timeline marks. */
const ELECTIONS_MAX = 100;

/** Draws a view. `on` has the handlers for the elements. */
export function draw(view, { selected, rules, on }) {
  drawCluster(view, selected, on);
  drawLogs(view);
  drawVoters(view);
  drawSteps(view, rules, on);
  drawProperties(view, on);
  drawRequests(view, selected, on);
  drawElections(view);
  drawChooser(view, selected, on);

  setText($("clock"), seconds(view.now));
  setText($("hash"), view.hash);
}

function seconds(micros) {
  return `${(micros / 1e6).toFixed(3)} s`;
}

// Logs

function drawLogs({ members }) {
  const frame = $("logs-frame");
  const wasAtEnd = frame.scrollWidth - frame.scrollLeft - frame.clientWidth < SCROLL_TOLERANCE;

  // The timers change in each frame, but the table does not show them.
  const data = members.map((member) => ({ ...member, timer: null }));
  const hasChanged = refill($("logs"), data, () => logRows(members));

  // The table follows new entries, unless the visitor has scrolled back.
  if (hasChanged && wasAtEnd) frame.scrollLeft = frame.scrollWidth;
}

function logRows(members) {
  const last = Math.max(COLUMNS_MIN, ...members.map((member) => member.last));
  const first = Math.max(1, last - COLUMNS_MAX + 1);
  const indexes = Array.from({ length: last - first + 1 }, (_, position) => first + position);

  // A deposed leader may still believe that it leads, so the highest term decides.
  const leaders = members.filter((member) => member.role === "leader");
  const [leader] = leaders.sort((one, other) => other.term - one.term);

  return [headingRow(indexes), ...members.map((member) => logRow(member, indexes, leader))];
}

function headingRow(indexes) {
  const heading = (text, className = "") => element("th", { scope: "col", className }, text);
  const numbers = indexes.map((index) => heading(String(index)));
  return element("tr", {}, heading("entry"), ...numbers, heading("data", "data"));
}

function logRow(member, indexes, leader) {
  const cells = [element("th", { scope: "row" }, `n${member.number}`)];

  const replaced = indexes.filter((index) => index <= member.base).length;
  if (0 < replaced) {
    const snapshot = element("span", { className: "entry snapshot" }, "snapshot");
    cells.push(element("td", { colSpan: replaced }, snapshot));
  }

  for (const index of indexes.slice(replaced)) {
    const entry = member.entries.find((candidate) => candidate.index === index);
    if (entry) {
      cells.push(element("td", {}, entryBox(member, entry, leader)));
    } else {
      // A log that ends before the first column would otherwise look empty.
      const endsEarlier = index === indexes[0] && 0 < member.last;
      cells.push(element("td", {}, endsEarlier ? `ends at ${member.last}` : ""));
    }
  }

  const data = member.role === "down" ? element("small", {}, "down") : member.data.join(" ");
  cells.push(element("td", { className: "data" }, data));
  return element("tr", { className: member.role }, ...cells);
}

function entryBox(member, entry, leader) {
  const state = stateOf(member, entry.index) + (differs(entry, leader) ? " differs" : "");
  const className = `entry ${state} term${entry.term % TERM_COLOURS}`;

  return element(
    "span",
    { className, title: state },
    element("small", {}, `t${entry.term}`),
    element("span", { className: "value" }, entry.text),
    // The eye gets the state from the style, but a screen reader needs it as text.
    element("span", { className: "unseen" }, `, ${state}`),
  );
}

function stateOf({ applied, commit, durable }, index) {
  if (index <= applied) return "applied";
  if (index <= commit) return "committed";
  if (index <= durable) return "durable";
  return "unsynced";
}

/** Returns whether an entry is from an earlier term than the leader's, and the leader lacks it. */
function differs({ index, term }, leader) {
  if (!leader || leader.term <= term) return false;
  if (leader.last < index) return true;
  return leader.entries.some((entry) => entry.index === index && entry.term !== term);
}

function drawVoters({ voters }) {
  const [incoming, outgoing] = voters.map((names) => names.join(", "));

  let text = "";
  if (outgoing) {
    text = `joint consensus: a majority of ${outgoing}; and a majority of ${incoming}`;
  } else if (incoming) {
    text = `voters: ${incoming}`;
  }
  setText($("voters"), text);
}

// Steps

function drawSteps({ steps }, rules, on) {
  // One instant can have the same text twice, so a key includes the position within the instant.
  const keys = steps.map((step, position) => {
    const simultaneous = steps.slice(0, position).filter((earlier) => earlier.at === step.at);
    return `${step.at} ${step.text} ${simultaneous.length}`;
  });

  const newestFirst = steps.toReversed();
  const make = (position) => stepItem(newestFirst[position], rules, on);
  childrenFor($("steps"), keys.toReversed(), make).forEach((node, position) => {
    node.classList.toggle("newest", newestFirst[position].at === newestFirst[0].at);
  });
}

function stepItem({ at, level, text, rule }, rules, on) {
  const source = button(rules[rule].source, () => on.rule(rule), { className: "link" });
  return element(
    "li",
    { className: level },
    element("time", {}, seconds(at)),
    element("span", {}, `${text} `, source),
  );
}

// Lists

function drawProperties({ properties }, on) {
  const item = ({ name, rule, holds }) => {
    const text = holds ? `✓ ${name}` : `✗ ${name} is violated`;
    const className = holds ? "holds" : "violated";
    return element("li", { className }, button(text, () => on.rule(rule)));
  };
  refill($("properties"), properties, () => properties.map(item));
}

function drawRequests({ requests }, selected, on) {
  const make = () => requests.map((request) => requestItem(request, selected, on));
  refill($("requests"), [requests, selected], make);
}

function requestItem({ operation, text, answer, can_retry: canRetry }, selected, on) {
  const item = element(
    "li",
    { className: answer === null ? "open" : "" },
    "Client: ",
    element("code", {}, text),
    " → ",
    element("b", {}, answer ?? "no answer"),
    " ",
  );

  if (canRetry) {
    const retry = () => on.act(`retry.${selected}.${operation}`);
    item.append(button(`retry at n${selected}`, retry, { className: "link" }));
  }
  return item;
}

/** Marks the times of the elections on the timeline. */
function drawElections({ elections }) {
  const mark = (value) => element("option", { value });
  refill($("elections"), elections, () => elections.slice(-ELECTIONS_MAX).map(mark));
}

/** Draws the buttons that select a member. */
function drawChooser({ members }, selected, on) {
  const numbers = members.map((member) => member.number);
  const make = (position) => button(`n${numbers[position]}`, () => on.select(numbers[position]));

  for (const node of childrenFor($("chooser"), numbers, make)) {
    node.ariaPressed = String(node.key === selected);
  }
}

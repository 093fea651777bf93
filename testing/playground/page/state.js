// Draws the state of Figure 2: the variables, the logs, the data and the tallies of votes.

import { $, element, fieldList, refill, termClass } from "./dom.js";

/** The bounds of the number of entries that a log shows. */
const COLUMNS_MIN = 4;
const COLUMNS_MAX = 24;

/** The distance in pixels within which the logs count as scrolled to their end. */
const SCROLL_TOLERANCE = 8;

/** The variables of each member, and those that a leader has for each other member. */
const OWN_VARIABLES = ["currentTerm", "votedFor", "commitIndex", "lastApplied"];
const PEER_VARIABLES = ["nextIndex", "matchIndex"];

/** The text for a variable without a value. */
const ABSENT = "–";

export function drawState(view) {
  // A seed of the simulator has too much data to show.
  $("data").hidden = !view.is_interactive;

  // The timers change in each frame, but the tables do not show them.
  const members = view.members.map((member) => ({ ...member, timer: null }));

  // A deposed leader may still believe that it leads. The one with the highest term comes first.
  const leaders = members.filter((member) => member.role === "leader");
  leaders.sort((one, other) => other.term - one.term);

  refill($("variables"), members, () => variableRows(members, leaders));
  drawLogs(members, leaders[0]);
  drawData(members);
  drawTallies(members);
}

/** Returns the variables that a leader has for a member, if any. */
function progressOf(leader, member) {
  return leader?.peers.find((peer) => peer.number === member.number);
}

function rowHeading({ number }) {
  return element("th", { scope: "row" }, `n${number}`);
}

function columnHeading(...children) {
  return element("th", { scope: "col" }, ...children);
}

// Variables

function variableRows(members, leaders) {
  // Without a leader, its columns stay, so that the logs do not move.
  const owners = leaders.length ? leaders : [undefined];

  const headings = [
    columnHeading(element("span", { className: "unseen" }, "member")),
    ...OWN_VARIABLES.map(ownHeading),
    ...owners.flatMap(peerHeadings),
  ];
  const row = (member) => element(
    "tr",
    { className: member.role },
    rowHeading(member),
    ...ownCells(member),
    ...owners.flatMap((leader) => peerCells(progressOf(leader, member))),
  );
  return [element("tr", {}, ...headings), ...members.map(row)];
}

/** Creates a heading that can break before its second word, so that the column is narrow. */
function ownHeading(name) {
  const [first, second] = name.split(/(?=[A-Z])/);
  return columnHeading(first, element("wbr"), second);
}

function peerHeadings(leader) {
  const owner = leader ? ` at n${leader.number}` : " no leader";
  return PEER_VARIABLES.map((name) => columnHeading(name, element("small", {}, owner)));
}

function ownCells({ role, term, vote, commit, applied }) {
  // A stop loses the volatile state.
  const volatile = role === "down" ? [ABSENT, ABSENT] : [commit, applied];
  const values = [
    element("span", { className: `term ${termClass(term)}` }, term),
    vote ? `n${vote}` : "null",
    ...volatile,
  ];
  return values.map((value) => element("td", {}, value));
}

function peerCells(peer) {
  if (!peer) return PEER_VARIABLES.map(() => element("td", {}, ABSENT));

  return [
    element("td", {}, element("b", {}, peer.next_index), element("small", {}, ` ${peer.mode}†`)),
    element("td", {}, element("b", {}, peer.match_index)),
  ];
}

// Logs

function drawLogs(members, leader) {
  const frame = $("logs-frame");
  const wasAtEnd = frame.scrollWidth - frame.scrollLeft - frame.clientWidth < SCROLL_TOLERANCE;
  const hasChanged = refill($("logs"), members, () => logRows(members, leader));

  // The table follows new entries, unless the visitor has scrolled back.
  if (hasChanged && wasAtEnd) frame.scrollLeft = frame.scrollWidth;
}

function logRows(members, leader) {
  // The last column is empty, because nextIndex can be past the end of all logs.
  const last = Math.max(COLUMNS_MIN, ...members.map((member) => member.last + 1));
  const first = Math.max(1, last - COLUMNS_MAX + 1);
  const indexes = Array.from({ length: last - first + 1 }, (_, position) => first + position);

  const headings = ["log", ...indexes].map((text) => columnHeading(text));
  const rows = members.map((member) => logRow(member, indexes, leader));
  return [element("tr", {}, ...headings), ...rows];
}

function logRow(member, indexes, leader) {
  const peer = progressOf(leader, member);
  const cell = (index) =>
    element("td", {}, slotBox(member, index, indexes, leader), markers(peer, index));

  return element("tr", { className: member.role }, rowHeading(member), ...indexes.map(cell));
}

/** Returns the content of a log at an index. `indexes` are those of all columns. */
function slotBox(member, index, indexes, leader) {
  if (index <= member.base) {
    return element("span", { className: "entry snapshot", title: "in the snapshot" }, "snap");
  }

  const entry = member.entries.find((candidate) => candidate.index === index);
  if (entry) return entryBox(member, entry, leader);

  // A short log would look empty if its entries precede the columns, or are scrolled out of view.
  const isFarBehind = index === indexes.at(-1) && member.last + COLUMNS_MIN < index;
  const isEndHidden = 0 < member.last && (index === indexes[0] || isFarBehind);
  return element("span", { className: "gap" }, isEndHidden ? `ends at ${member.last}` : "");
}

/** Returns the line below an entry, which shows whether the leader's variables point at it. */
function markers(peer, index) {
  let text = "";
  if (peer?.match_index === index) text = "●match";
  if (peer?.next_index === index) text = "▲next";
  return element("span", { className: "marker" }, text);
}

function entryBox(member, entry, leader) {
  const state = stateOf(member, entry.index) + (differs(entry, leader) ? " differs" : "");

  return element(
    "span",
    { className: `entry ${state} ${termClass(entry.term)}`, title: state },
    element("b", {}, `t${entry.term}`),
    element("span", {}, entry.text),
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

// Data

/** Lists the state machines. Members with equal data share an item, so a difference stands out. */
function drawData(members) {
  const running = members.filter((member) => member.role !== "down");
  const groups = [...Map.groupBy(running, (member) => member.data.join(" "))];
  const pairs = groups.map(([data, group]) => {
    const names = group.map((member) => `n${member.number}`);
    return [`Data of ${names.join(" ")}:`, data || "none"];
  });
  refill($("data"), pairs, () => [fieldList(pairs)]);
}

// Tallies

function drawTallies(members) {
  const candidates = members.filter((member) => member.tally);
  refill($("tallies"), candidates, () => candidates.map(tallyItem));
}

function tallyItem({ number, role, term, tally }) {
  const subject = role === "candidate"
    ? `Votes for n${number} in term ${term}`
    : `Pre-votes† for n${number}`;
  const names = (numbers) => numbers.map((voter) => `n${voter}`).join(" ") || ABSENT;

  const fields = fieldList([
    ["granted", names(tally.granted)],
    ["refused", names(tally.refused)],
    ["outstanding", names(tally.outstanding)],
    ["needed", neededText(tally.needed)],
  ]);
  return element("li", {}, element("b", {}, subject), fields);
}

function neededText([ofNew, ofOld]) {
  return ofOld ? `${ofNew} of the new voters, and ${ofOld} of the old` : ofNew;
}

// The members' part in Raft: their table, their roles over time, their logs and their watchers.

import { drawLanes } from "./charts.js";
import { faultButtons, isStopped, roleName } from "./controls.js";
import { roleOf, seconds } from "./model.js";
import { page } from "./session.js";
import { $, element, number, patch, setText } from "./view.js";

/** The power of ten at which the gauge of a member's lag is full: 100,000 entries. */
const LAG_EXPONENT_MAX = 5;

/** The fields of a member's status that are the columns of the table of watchers. */
const WATCHER_FIELDS = ["watchers", "slow_watchers", "watch_revisions_behind", "leases"];

/** The number of rows that each arrow key moves in the table of members. */
const ROW_STEPS = { ArrowUp: -1, ArrowDown: 1 };

/** The rows of the table of members, by id. They are reused, which preserves the focus. */
const memberRows = new Map();

/** The id of the member whose log is shown; null selects the polled member. */
let selectedId = null;

/** Draws all of these parts from the last response, which must exist. */
export function drawRaft() {
  showMembers();
  showLeaderLeases();
  showWatchers();
  showLog();
  drawTimeline();
}

/** Empties these parts, which the next user must not see. */
export function clearRaft() {
  memberRows.clear();
  for (const id of ["member-table", "log-table", "watcher-table"]) patch($(id).tBodies[0]);
  for (const id of ["timeline", "log-hint", "leader-leases"]) patch($(id));
}

/** Returns a member of the last response, or nothing if it lacks that id. */
function memberOf(id) {
  return page.session.model.view.members.find((member) => member.id === id);
}

function nameOf(id) {
  return memberOf(id)?.name ?? id;
}

/** Returns the id of the member whose log is shown. The selected one may have been removed. */
function shownId() {
  return memberOf(selectedId) ? selectedId : page.session.model.view.asked;
}

/** Copies the headings to the cells of a row, which show them on a narrow screen. */
function labelCells(table, line) {
  const headings = table.tHead.rows[0].cells;
  for (const cell of line.cells) cell.dataset.label = headings[cell.cellIndex].textContent;
}

/** A bar with a text beside it. */
class Gauge {
  #bar = element("b", {});
  #text = element("span", {});

  constructor(kind) {
    const track = element("i", { ariaHidden: "true" }, this.#bar);
    this.node = element("div", { className: `gauge ${kind}` }, track, this.#text);
  }

  /** Fills a share of the bar. A share of 1 or more fills all of it. */
  set(share, text) {
    this.#bar.style.width = `${Math.min(100, Math.round(share * 100))}%`;
    setText(this.#text, text);
  }
}

/** A row in the table of members. */
class MemberRow {
  #button = element("button", { type: "button" });
  #lag = new Gauge("lag");
  #timer = new Gauge("timer");
  #faults = element("td.faults", {});

  /** The cells that have only text, in the order of their columns. */
  #cells = {
    role: element("td", { className: "role" }),
    term: element("td", { className: "number" }),
    vote: element("td", { className: "" }),
    commit: element("td", { className: "number" }),
    applied: element("td", { className: "number" }),
  };

  constructor(id) {
    this.#button.addEventListener("click", () => selectMember(id));

    this.line = element("tr", {},
      element("th", { scope: "row" }, this.#button),
      Object.values(this.#cells),
      element("td", {}, this.#lag.node),
      element("td", {}, this.#timer.node),
      this.#faults,
    );
    labelCells($("member-table"), this.line);
  }

  show(member) {
    const { model } = page.session;
    const isSelected = shownId() === member.id;
    this.line.dataset.role = roleOf(member);
    this.line.toggleAttribute("data-stopped", isStopped(member));
    this.line.toggleAttribute("data-selected", isSelected);
    this.#button.ariaPressed = String(isSelected);
    setText(this.#button, member.name);

    this.#showRole(member);
    this.#showLag(model.lag(member));
    this.#showTimer(member.status?.election_timer);
    patch(this.#faults, faultButtons(member.name));

    // A member that is down keeps its last known values.
    this.#showStatus(member.status ?? model.last.get(member.id)?.status);
  }

  #showRole(member) {
    const role = roleName(member);
    setText(this.#cells.role, member.is_learner ? `${role} (learner)` : role);
    this.#cells.role.title = member.error ?? "";
  }

  #showStatus(status) {
    const { term, vote, commit, applied } = this.#cells;
    setText(term, number(status?.term));
    setText(vote, status?.voted_for ? nameOf(status.voted_for) : "–");
    setText(commit, number(status?.commit_index));
    setText(applied, number(status?.applied_index));
  }

  #showLag(entries) {
    if (entries === null) {
      this.#lag.set(0, "–");
    } else {
      // The scale is logarithmic, so a lag of one entry is visible.
      this.#lag.set(Math.log10(1 + entries) / LAG_EXPONENT_MAX, number(entries));
    }
  }

  #showTimer(timer) {
    if (timer) {
      const { elapsed_ms: elapsed, limit_ms: limit } = timer;
      this.#timer.set(elapsed / limit, `${elapsed} / ${limit} ms`);
    } else {
      this.#timer.set(0, "–");
    }
  }
}

function showMembers() {
  const { model } = page.session;
  for (const [id, row] of memberRows) {
    if (memberOf(id)) continue;
    row.line.remove();
    memberRows.delete(id);
  }

  const body = $("member-table").tBodies[0];
  for (const [position, member] of model.view.members.entries()) {
    const row = memberRows.get(member.id) ?? new MemberRow(member.id);
    memberRows.set(member.id, row);

    // A row that moves loses the focus, so only one in the wrong position is inserted.
    const occupant = body.rows[position] ?? null;
    if (occupant !== row.line) body.insertBefore(row.line, occupant);

    // Without an answer, the statuses in the last response are out of date.
    row.show(model.answered ? member : { ...member, status: null });
  }
}

/** Shows the leader's setting, or that of the polled member during an election. */
function showLeaderLeases() {
  const { model } = page.session;
  const member = model.leader() ?? memberOf(model.view.asked);
  const millis = member?.status?.leader_lease_ms ?? null;

  const state = millis ? `on (${millis} ms)` : "off";
  setText($("leader-leases"), millis === null ? "" : `Leader leases are ${state}`);
}

function showWatchers() {
  const { model } = page.session;
  const table = $("watcher-table");

  const lines = model.view.members.map((member) => {
    const status = model.answered ? member.status : null;
    const cells = WATCHER_FIELDS.map((field) => element("td.number", {}, number(status?.[field])));
    const line = element("tr", {}, element("th", { scope: "row" }, member.name), cells);
    labelCells(table, line);
    return line;
  });

  table.tBodies[0].replaceChildren(...lines);
}

/** Shows the last known log entries of the selected member. */
function showLog() {
  const { model } = page.session;
  const id = shownId();
  const member = memberOf(id);
  const lastKnown = member && model.last.get(id);
  setText($("log-title"), `Latest log entries on ${nameOf(id)}`);

  const isForbidden = page.session.caller?.is_admin === false;
  const entries = isForbidden ? [] : lastKnown?.status.log ?? [];
  $("log-table").tBodies[0].replaceChildren(...entries.toReversed().map(logLine));
  $("log-table").hidden = isForbidden;

  const isAnswering = model.answered && member?.status;
  if (isForbidden) {
    setText($("log-hint"), "Only users with the role root can see log entries.");
  } else if (lastKnown && !isAnswering) {
    const age = seconds(performance.now() - lastKnown.at);
    setText($("log-hint"), `${member.name} does not respond: last updated ${age} ago.`);
  } else {
    setText($("log-hint"), "Newest first; a star marks committed entries. Select a member above.");
  }
}

function logLine({ committed, index, term, entry }) {
  const line = element("tr", {},
    element("td", { className: "" }, committed && "*"),
    element("td.number", {}, number(index)),
    element("td.number", {}, number(term)),
    element("td.mono", {}, entry),
  );

  line.toggleAttribute("data-committed", committed);
  return line;
}

export function drawTimeline() {
  // The roles of a paused page must not move out of the chart.
  const { model, pausedAt } = page.session;
  const now = performance.now() - (pausedAt === null ? 0 : Date.now() - pausedAt);
  const span = model.span(now);
  const lanes = [...model.lanes.values()];
  lanes.sort((one, other) => (one.name < other.name ? -1 : 1));

  const words = `The members' roles over the last ${span / 1000} seconds.`;
  drawLanes($("timeline"), { lanes, now, span, words });
}

// Input

function selectMember(id) {
  selectedId = id;
  drawRaft();
}

/** Selects the member above or below the focused one, and wraps around at the ends. */
function onMemberKeyDown(event) {
  const step = ROW_STEPS[event.key];
  const lines = [...$("member-table").tBodies[0].rows];
  const position = lines.findIndex((line) => line.contains(document.activeElement));
  if (!step || position === -1) return;
  event.preventDefault();

  const nextLine = lines[(position + step + lines.length) % lines.length];
  const button = nextLine.querySelector("button");
  button.focus();
  button.click();
}

$("member-table").addEventListener("keydown", onMemberKeyDown);

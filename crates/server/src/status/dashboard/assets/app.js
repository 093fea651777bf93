// Polls the address that served the page for the cluster status, and renders it.

import { page } from "./api.js";
import { drawLanes } from "./charts.js";
import { clearConsole, drawConsole } from "./console.js";
import { Login } from "./login.js";
import { Model, roleOf, seconds } from "./model.js";
import { drawBanner, drawOverview } from "./overview.js";
import { clearPast, drawPast, loadPast } from "./past.js";
import { $, element, number, patch } from "./view.js";

/** The polling intervals in milliseconds, with and without a leader. */
const POLL_INTERVAL = 500;
const POLL_INTERVAL_FAST = 150;

/** The timeout for a status request, in milliseconds. */
const POLL_TIMEOUT = 3_000;

/** The interval between two loads of the events and the figures, in milliseconds. */
const PAST_INTERVAL = 3_000;

/** The power of ten at which the gauge of a member's lag is full: 100,000 entries. */
const LAG_EXPONENT_MAX = 5;

/** The states that a member of `quorate dev` can have, with the labels of their buttons. */
const MEMBER_STATES = { running: "Run", isolated: "Isolate", stopped: "Stop" };

/** The fields of a member's status that are the columns of the table of watchers. */
const WATCHER_FIELDS = ["watchers", "slow_watchers", "watch_revisions_behind", "leases"];

/** The number of rows that each arrow key moves in the table of members. */
const ROW_STEPS = { ArrowUp: -1, ArrowDown: 1 };

const model = new Model();
const login = new Login(refresh, clearPrivateData);

/** The rows of the table of members, by id. They are reused, which preserves the focus. */
const memberRows = new Map();

/** The id of the member whose log is shown; null selects the polled member. */
let selectedId = null;

/** The URL that changes the members of `quorate dev`. It outlives them. */
let controlsUrl = null;

page.login = login;
page.model = model;
page.draw = drawConsole;

// Polling

function sleep(millis) {
  return new Promise((wake) => setTimeout(wake, millis));
}

function canPoll() {
  return !page.isPaused && !login.isRequired;
}

/** Polls once, and renders the result. */
async function refresh() {
  const previousCaller = login.caller;
  await poll();
  show();

  // A new visitor should not wait for the next interval.
  if (login.caller !== previousCaller) refreshPast();
}

/** Loads the events and the figures, if they are visible. */
async function refreshPast() {
  if (login.caller && !$("overview").hidden) await loadPast();
}

/** Fetches the cluster status. */
async function poll() {
  try {
    const response = await login.send("cluster", POLL_TIMEOUT);

    if (response.status === 401 || response.status === 403) {
      login.require();
      return;
    }
    if (!response.ok) throw new Error(`HTTP status ${response.status}`);

    const view = await response.json();
    completeNames(view.members);
    model.record(view, performance.now());

    await login.accept(POLL_TIMEOUT);
  } catch {
    model.recordFailure();
  }
}

/** Adds the names that a member lacks until it has applied its log. The last resort is the id. */
function completeNames(members) {
  for (const member of members) {
    const lastName = model.last.get(member.id)?.status.name;
    member.name ||= member.status?.name || lastName || member.id;
  }
}

async function keepPolling() {
  for (;;) {
    if (canPoll()) await refresh();

    // Without a leader, faster polls show the election.
    await sleep(model.leader() || page.isPaused ? POLL_INTERVAL : POLL_INTERVAL_FAST);
  }
}

async function keepLoadingPast() {
  for (;;) {
    await sleep(PAST_INTERVAL);
    if (canPoll() && !document.hidden) await refreshPast();
  }
}

// Rendering

/** Sets the text only if it differs, which preserves the user's selection. */
function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

/** Empties the parts that show keys and topics, which the next user must not see. */
function clearPrivateData() {
  model.last.clear();
  $("log-table").tBodies[0].replaceChildren();

  // The next user's page is drawn from this response, until another one arrives.
  for (const { status } of model.view?.members ?? []) delete status?.topic_warnings;
  delete model.view?.verdict;
  patch($("findings"));
  patch($("health-cause"));

  clearPast();
  clearConsole();
}

/** Returns a member of the last response, or nothing if it lacks that id. */
function memberOf(id) {
  return model.view.members.find((member) => member.id === id);
}

function nameOf(id) {
  return memberOf(id)?.name ?? id;
}

/** Returns the id of the member whose log is shown. The selected one may have been removed. */
function shownId() {
  return memberOf(selectedId) ? selectedId : model.view.asked;
}

/** Renders all visible parts of the page from the model. */
function show() {
  if (login.isRequired) return;
  drawConsole();
  drawBanner();

  if (!model.view) return;
  showFacts();

  if ($("overview").hidden) return;
  drawOverview();
  showMembers();
  showLeaderLeases();
  showFaults();
  showWatchers();
  showLog();
  showTimeline();
}

/** Shows the cluster's id and version, and the member that reported them. */
function showFacts() {
  const { cluster, asked: polledId } = model.view;

  const status = memberOf(polledId)?.status;
  const version = status ? `, version ${status.cluster_version}` : "";
  setText($("cluster"), `cluster ${cluster}${version}`);
  setText($("seen-from"), `seen by ${nameOf(polledId)}`);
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
    const isSelected = shownId() === member.id;
    this.line.dataset.role = roleOf(member);
    this.line.toggleAttribute("data-selected", isSelected);
    this.#button.ariaPressed = String(isSelected);
    setText(this.#button, member.name);

    this.#showRole(member);
    this.#showLag(model.lag(member));
    this.#showTimer(member.status?.election_timer);

    // A member that is down keeps its last known values.
    this.#showStatus(member.status ?? model.last.get(member.id)?.status);
  }

  /** Shows the buttons, if `states` has the member's name. One that joined `dev` later has none. */
  showFaults(states) {
    const name = this.#button.textContent;
    patch(this.#faults, states.has(name) && faultButtons(name, states.get(name)));
  }

  #showRole(member) {
    const role = model.roleName(member);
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
  const member = model.leader() ?? memberOf(model.view.asked);
  const millis = member?.status?.leader_lease_ms ?? null;

  const state = millis ? `on (${millis} ms)` : "off";
  setText($("leader-leases"), millis === null ? "" : `Leader leases are ${state}`);
}

/** Moves Raft to the top of the page, because users of `quorate dev` come to watch it. */
function putRaftFirst() {
  if ($("overview").hasAttribute("data-dev")) return;
  $("overview").toggleAttribute("data-dev");

  const sections = [$("raft"), $("role-history"), $("log")];
  for (const section of sections) section.classList.remove("minor");
  $("overview").prepend(...sections);
}

/** Shows the controls of `quorate dev`, after an optional `change` of the form `/NAME/STATE`. */
async function showFaults(change = "") {
  const reportedUrls = model.view.members.map((member) => member.status?.controls_url);
  controlsUrl = reportedUrls.find(Boolean) ?? controlsUrl;
  if (!controlsUrl) return;
  putRaftFirst();

  // Each poll also calls this function, and must not replace the outcome of the last change.
  try {
    const response = await fetch(controlsUrl + change, { method: change ? "POST" : "GET" });
    if (!response.ok) throw new Error(await response.text());

    const states = new Map(await response.json());
    for (const row of memberRows.values()) row.showFaults(states);

    if (change) setText($("fault-error"), "");
  } catch (error) {
    if (change) setText($("fault-error"), `The member did not change: ${error.message}`);
  }
}

/** Returns a button for each state of a member. */
function faultButtons(name, currentState) {
  return Object.entries(MEMBER_STATES).map(([state, label]) => {
    const properties = {
      type: "button",
      id: `${name}-${state}`,
      ariaLabel: `${label} ${name}`,
      ariaPressed: String(state === currentState),
      onclick: () => showFaults(`/${name}/${state}`),
    };
    return element("button", properties, label);
  });
}

function showWatchers() {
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
  const id = shownId();
  const member = memberOf(id);
  const lastKnown = member && model.last.get(id);
  setText($("log-title"), `Latest log entries on ${nameOf(id)}`);

  const entries = lastKnown?.status.log ?? [];
  const isForbidden = login.caller?.is_admin === false;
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

function showTimeline() {
  const now = performance.now();
  const span = model.span(now);
  const lanes = [...model.lanes.values()];
  lanes.sort((one, other) => (one.name < other.name ? -1 : 1));

  const words = `The members' roles over the last ${span / 1000} seconds.`;
  drawLanes($("timeline"), { lanes, now, span, words });
}

// Input

function selectMember(id) {
  selectedId = id;
  show();
}

function togglePause() {
  page.isPaused = !page.isPaused;
  $("pause").ariaPressed = String(page.isPaused);
  setText($("pause"), page.isPaused ? "Resume" : "Pause");
}

/** Handles the shortcut `p`, unless the user is typing. */
function onPageKeyDown(event) {
  if (login.isRequired || event.target.closest("input, dialog")) return;

  const hasModifier = event.ctrlKey || event.metaKey || event.altKey;
  if (event.key === "p" && !hasModifier) togglePause();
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

function skipToContent(event) {
  // The address names the view, so it must not change.
  event.preventDefault();

  const content = $("overview").hidden ? $("console") : $("overview");
  content.focus();
}

$("pause").addEventListener("click", togglePause);
$("member-table").addEventListener("keydown", onMemberKeyDown);
document.addEventListener("keydown", onPageKeyDown);
document.querySelector(".skip").addEventListener("click", skipToContent);

addEventListener("hashchange", () => {
  $("console").ariaBusy = "true";
  show();
  refreshPast();
});
addEventListener("resize", () => {
  drawPast();
  if (model.view) showTimeline();
});

// The view that the address names appears at once, because the first poll can take long.
drawConsole();
await refresh();

keepPolling();
keepLoadingPast();

// Polls one member for the cluster status and renders it. Switches members if that one fails.

import { page } from "./api.js";
import { LineChart, drawLanes, short } from "./charts.js";
import { clearConsole, drawConsole } from "./console.js";
import { Login } from "./login.js";
import { Model, roleOf, seconds } from "./model.js";
import { $, element, number, patch } from "./view.js";

/** The polling intervals in milliseconds, with and without a leader. */
const POLL_INTERVAL = 500;
const POLL_INTERVAL_FAST = 150;
/** The timeout for a status request. */
const POLL_TIMEOUT = 3_000;
/** The timeout for a latency probe. */
const READ_TIMEOUT = 15_000;

const model = new Model();
const charts = {
  throughput: new LineChart($("throughput"), "/s"),
  latency: new LineChart($("latency"), " ms"),
};
const rows = new Map();
/** The member whose log is shown; null selects the polled member. */
let selected = null;
/** The URL of the polled member; empty for the member that served the page. */
let base = "";
/** The start time of the active latency probe. */
let readBegan = null;
/** The URL that changes the members of `quorate dev`. It outlives them. */
let controlsUrl = null;
/** The last known client URLs of each member, by id. */
let clientUrls = new Map();

const sleep = (millis) => new Promise((wake) => setTimeout(wake, millis));
const path = (name) => (base ? `${base}/${name}` : name);
const login = new Login(path, () => poll().then(show), () => {
  // The log and the console show keys and topics, which the next user must not see.
  model.last.clear();
  $("log-table").tBodies[0].replaceChildren();
  clearConsole();
});
Object.assign(page, { login, model, draw: drawConsole });

// Polling

/** Adds the names that a member lacks until it has applied its log. The last resort is the id. */
function named(view) {
  for (const member of view.members) {
    member.name ||= member.status?.name || model.last.get(member.id)?.status.name || member.id;
  }
  clientUrls = new Map(view.members.map(({ id, client_urls: urls }) =>
    [id, urls.length ? urls : clientUrls.get(id) ?? []]));
  return view;
}

/** Fetches the cluster status. On failure, selects the next member for the following poll. */
async function poll() {
  try {
    const response = await login.send("cluster", POLL_TIMEOUT);
    if (response.status === 401 || response.status === 403) return login.require();
    if (!response.ok) throw new Error(`HTTP status ${response.status}`);
    announce(model.record(named(await response.json()), performance.now()));
    await login.accept(POLL_TIMEOUT);
  } catch {
    // A page that was loaded with TLS never sends its token in clear text.
    const all = ["", ...[...clientUrls.values()].flat().filter((url) => url.startsWith(location.protocol))];
    const tried = all.indexOf(base) + 1;
    base = all[tried % all.length].replace(/\/$/, "");
    if (all.length <= tried) announce(model.recordFailure(performance.now()));
  }
}

async function watch() {
  for (;;) {
    if (!page.isPaused && !login.isRequired) {
      await poll();
      show();
    }
    const hasLeader = model.answered && model.view && Model.leaderOf(model.view);
    await sleep(hasLeader || page.isPaused ? POLL_INTERVAL : POLL_INTERVAL_FAST);
  }
}

/** Repeatedly measures the latency of a linearizable read. */
async function measure() {
  for (;;) {
    if (!page.isPaused && !login.isRequired) {
      const begun = performance.now();
      readBegan = begun;
      let isAnswered = false;
      try {
        const response = await login.send("health", READ_TIMEOUT, { headers: {} });
        await response.arrayBuffer();
        isAnswered = response.ok;
      } catch {
        // The chart shows a gap. The polling loop reports the unreachable member.
      }
      readBegan = null;
      const now = performance.now();
      model.measured(isAnswered ? now - begun : null, now);
    }
    await sleep(POLL_INTERVAL);
  }
}

// Rendering

function announce(news) {
  if (news.length) $("news").textContent = news.join(" ");
}

/** Sets the text only if it differs, which preserves the user's selection. */
function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

const clockOf = (time) => time.toLocaleTimeString([], { hourCycle: "h23" });
const nameOf = (id) => model.view.members.find((member) => member.id === id)?.name ?? id;

function show() {
  if (login.isRequired) return;
  drawConsole();
  const { health, word, why } = model.health();
  $("health").dataset.health = health;
  setText($("health-word"), word);
  setText($("health-why"), why);
  setText($("problems"), model.problems().join("\n"));
  setText($("backup"), model.backup()?.words ?? "");
  setText($("upgrade"), model.upgrade());
  document.title = `${word} · quorate`;
  if (!model.view) return;
  showFacts();
  if ($("overview").hidden) return;
  showMembers();
  showFaults();
  showWatchers();
  showLog();
  showEvents();
  showCharts();
}

function showFacts() {
  const polled = model.view.members.find((member) => member.id === model.view.asked);
  const version = polled?.status ? `, version ${polled.status.cluster_version}` : "";
  setText($("cluster"), `cluster ${model.view.cluster}${version}`);
  const elsewhere = base ? ", since the member that this page came from does not answer" : "";
  setText($("seen-from"), `seen by ${polled?.name ?? model.view.asked}${elsewhere}`);
}

function showMembers() {
  const body = $("member-table").tBodies[0];
  const { members } = model.view;
  for (const [id, row] of rows) {
    if (members.some((member) => member.id === id)) continue;
    row.line.remove();
    rows.delete(id);
  }
  members.forEach((member, index) => {
    const row = rows.get(member.id) ?? makeRow(member);
    if (body.rows[index] !== row.line) body.insertBefore(row.line, body.rows[index] ?? null);
    fillRow(row, model.answered ? member : { ...member, status: null });
  });
}

/** Shows the controls of `quorate dev`, after an optional change of a member's state. */
async function showFaults(change = "") {
  const reported = model.view.members.map((member) => member.status?.controls_url).find(Boolean);
  controlsUrl = reported ?? controlsUrl;
  if (!controlsUrl) return;
  try {
    const response = await fetch(controlsUrl + change, { method: change ? "POST" : "GET" });
    if (!response.ok) throw new Error(await response.text());
    const choice = (name, current, state) => element("button", {
      type: "button", id: `${name}-${state}`, ariaPressed: String(state === current),
      onclick: () => showFaults(`/${name}/${state}`),
    }, state);
    patch($("fault-controls"), (await response.json()).map(([name, current]) =>
      element("p.bar", { role: "group", ariaLabel: name }, element("strong", {}, name),
        ["running", "isolated", "stopped"].map((state) => choice(name, current, state)))));
    $("faults").hidden = false;
    if (change) setText($("fault-error"), "");
  } catch (error) {
    if (change) setText($("fault-error"), `The member did not change: ${error.message}`);
  }
}

function makeRow(member) {
  const gauge = (kind) => {
    const bar = element("b", {});
    const text = element("span", {});
    const whole = element("div", { className: `gauge ${kind}` }, element("i", {}, bar), text);
    whole.firstChild.ariaHidden = "true";
    return { whole, bar, text };
  };
  const [lag, timer] = [gauge("lag"), gauge("timer")];
  const button = element("button", { type: "button" });
  button.addEventListener("click", () => choose(member.id));
  const cell = (className) => element("td", { className });
  const cells = {
    role: cell("role"), term: cell("number"), vote: cell(""),
    commit: cell("number"), applied: cell("number"), version: cell(""),
  };
  const id = element("span", { className: "id", textContent: member.id });
  const line = element("tr", {},
    element("th", { scope: "row" }, button, id),
    ...Object.values(cells), element("td", {}, lag.whole), element("td", {}, timer.whole));
  labelCells($("member-table"), line);
  const row = { line, button, cells, lag, timer };
  rows.set(member.id, row);
  return row;
}

/** Copies the headings to the cells of a row, which show them on a narrow screen. */
function labelCells(table, line) {
  const headings = table.tHead.rows[0].cells;
  for (const cell of line.cells) cell.dataset.label = headings[cell.cellIndex].textContent;
}

function fillRow({ line, button, cells, lag, timer }, member) {
  const role = roleOf(member);
  const status = member.status ?? model.last.get(member.id)?.status;
  line.dataset.role = role;
  line.toggleAttribute("data-selected", shownId() === member.id);
  button.ariaPressed = String(shownId() === member.id);
  setText(button, member.name);
  const learner = member.is_learner ? " (learner)" : "";
  setText(cells.role, (member.status ? member.status.role : "Down") + learner);
  cells.role.title = member.error ?? "";
  setText(cells.term, number(status?.term));
  setText(cells.vote, status?.voted_for ? nameOf(status.voted_for) : "–");
  setText(cells.commit, number(status?.commit_index));
  setText(cells.applied, number(status?.applied_index));
  setText(cells.version, status?.version ?? "–");
  const behind = model.lag(member);
  // A full bar is 100,000 entries. The scale is logarithmic, so a lag of one entry is visible.
  fill(lag, Math.log10(1 + (behind ?? 0)) / 5, behind === null ? "–" : number(behind));
  const election = member.status?.election_timer;
  fill(timer, election ? election.elapsed_ms / election.limit_ms : 0,
    election ? `${election.elapsed_ms} / ${election.limit_ms} ms` : "–");
}

function fill({ bar, text }, share, words) {
  bar.style.width = `${Math.min(100, Math.round(share * 100))}%`;
  setText(text, words);
}

function showWatchers() {
  const fields = ["watchers", "slow_watchers", "watch_revisions_behind", "leases"];
  const lines = model.view.members.map((member) => {
    const status = model.answered ? member.status : null;
    const cell = (field) => element("td", { className: "number" }, number(status?.[field]));
    return element("tr", {}, element("th", { scope: "row" }, member.name), ...fields.map(cell));
  });
  for (const line of lines) labelCells($("watcher-table"), line);
  $("watcher-table").tBodies[0].replaceChildren(...lines);
}

const shownId = () => {
  const isThere = model.view.members.some((member) => member.id === selected);
  return isThere ? selected : model.view.asked;
};

function showLog() {
  const member = model.view.members.find((other) => other.id === shownId());
  const known = member && model.last.get(member.id);
  setText($("log-title"), `Latest log entries on ${member?.name ?? shownId()}`);
  const entries = (known?.status.log ?? []).toReversed();
  const text = (className, textContent) => element("td", { className, textContent });
  const lines = entries.map((entry) => {
    const line = element("tr", {}, text("", entry.committed ? "*" : ""),
      text("number", number(entry.index)), text("number", number(entry.term)), text("mono", entry.entry));
    line.toggleAttribute("data-committed", entry.committed);
    return line;
  });
  $("log-table").tBodies[0].replaceChildren(...lines);
  $("log-table").hidden = login.caller?.is_admin === false;
  if ($("log-table").hidden) return setText($("log-hint"), "Only users with the role root can see log entries.");
  const isOld = !model.answered || !member?.status;
  const age = known ? seconds(performance.now() - known.at) : "";
  setText($("log-hint"), isOld && known
    ? `${member.name} does not answer: last updated ${age} ago.`
    : "Newest first; a star marks committed entries.");
}

function showEvents() {
  const list = $("elections");
  const newest = model.events[0];
  const shown = `${model.events.length} ${newest?.at}`;
  if (list.dataset.shown === shown) return;
  list.dataset.shown = shown;
  const items = model.events.map(({ at, text }) => {
    const time = new Date(performance.timeOrigin + at);
    const clock = element("time", { dateTime: time.toISOString(), textContent: clockOf(time) });
    return element("li", {}, clock, text);
  });
  list.replaceChildren(...(items.length ? items : [element("li", { textContent: "None yet." })]));
}

function showCharts() {
  const now = performance.now();
  const span = model.span(now);
  const { leaderless } = model;
  const latency = [...model.latency];
  // Show a slow read while it is still in progress.
  if (readBegan !== null && POLL_INTERVAL < now - readBegan) latency.push({ at: now, value: now - readBegan });
  const throughput = model.throughput.at(-1)?.value ?? null;
  const read = latency.at(-1)?.value ?? null;
  setText($("throughput-now"), throughput === null ? "–" : `${short(throughput)}/s`);
  setText($("latency-now"), read === null ? "–" : `${short(read)} ms`);
  charts.throughput.draw({ points: model.throughput, leaderless, now, span, name: "Throughput" });
  charts.latency.draw({ points: latency, leaderless, now, span, name: "Latency" });
  const lanes = [...model.lanes.values()].sort((a, b) => (a.name < b.name ? -1 : 1));
  const { word, why } = model.health();
  const words = `The members' roles over the last ${span / 1000} seconds. ${word}: ${why}`;
  drawLanes($("timeline"), { lanes, now, span, words });
}

// Input

function choose(id) {
  selected = id;
  show();
}

function pause() {
  page.isPaused = !page.isPaused;
  $("pause").ariaPressed = String(page.isPaused);
  setText($("pause"), page.isPaused ? "Resume" : "Pause");
}

$("pause").addEventListener("click", pause);
document.addEventListener("keydown", (event) => {
  if (login.isRequired || event.target.closest("input, dialog")) return;
  if (event.key === "p" && !event.ctrlKey && !event.metaKey && !event.altKey) pause();
});
$("member-table").addEventListener("keydown", (event) => {
  const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
  const lines = [...$("member-table").tBodies[0].rows];
  const index = lines.findIndex((line) => line.contains(document.activeElement));
  if (!step || index === -1) return;
  event.preventDefault();
  const next = lines[(index + step + lines.length) % lines.length];
  next.querySelector("button").focus();
  next.querySelector("button").click();
});
document.querySelector(".skip").addEventListener("click", (event) => {
  // The address names the view, so it must not change.
  event.preventDefault();
  $($("overview").hidden ? "console" : "members").focus();
});
addEventListener("hashchange", () => {
  $("console").ariaBusy = "true";
  show();
});
addEventListener("resize", () => model.view && showCharts());

drawConsole();
await poll();
show();
watch();
measure();

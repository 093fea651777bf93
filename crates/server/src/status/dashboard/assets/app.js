// Polls the address that served the page for the cluster status, and renders it.

import { problemOf } from "./api.js";
import { clearConsole, drawConsole } from "./console.js";
import { drawControls, loadControls } from "./controls.js";
import { clearDialogs } from "./dialogs.js";
import { closeDialog, currentDraft, resumeDraft } from "./editor.js";
import { Login } from "./login.js";
import { drawBanner, drawOverview } from "./overview.js";
import { drawPast, loadPast } from "./past.js";
import { clearRaft, drawRaft, drawTimeline } from "./raft.js";
import { Session, page } from "./session.js";
import { $, patch, setText } from "./view.js";

/** The polling intervals in milliseconds, with and without a leader. */
const POLL_INTERVAL = 500;
const POLL_INTERVAL_FAST = 150;

/** The timeout for a status request, in milliseconds. */
const POLL_TIMEOUT = 3_000;

/** The interval between two loads of the events and the figures, in milliseconds. */
const PAST_INTERVAL = 3_000;

/** The ids of the elements that each have one text about the session. */
const SESSION_TEXTS = ["user", "news", "fault-error", "health-why", "health-cause"];

const login = new Login(refresh, beginSession);

page.login = login;
page.draw = show;
page.drawConsole = drawConsole;

// Sessions

/**
 * Discards all that the page knows and shows, and begins the session of `caller`, which may be
 * `null`. Only an unsaved change survives, until the next caller is known.
 */
function beginSession(caller) {
  const draft = currentDraft() ?? page.session.draft;
  page.session = new Session(caller, caller ? null : draft);

  closeDialog();
  clearDialogs();
  clearConsole();
  clearRaft();
  drawControls();
  drawOverview();
  drawPast();
  for (const id of SESSION_TEXTS) patch($(id));

  if (caller && draft) resumeDraft(draft);
}

// Polling

function sleep(millis) {
  return new Promise((wake) => setTimeout(wake, millis));
}

function canPoll() {
  return page.session.pausedAt === null && !login.isRequired;
}

/** Polls once, and renders the result. */
async function refresh() {
  const previous = page.session;
  await poll();
  show();
  loadControls();

  // A new visitor should not wait for the next interval.
  if (page.session !== previous) refreshPast();
}

/** Loads the events and the figures, if they are visible. A paused page keeps those that it has. */
async function refreshPast() {
  if (!page.session.caller || $("overview").hidden) return;
  await (canPoll() ? loadPast() : drawPast());
}

/** Fetches the cluster status. If the session ends meanwhile, the response is discarded. */
async function poll() {
  const { session } = page;
  const { status, view, refusal } = await requestCluster();
  if (session !== page.session) return;

  if (status === 401 || status === 403) {
    login.require();
    return;
  }
  if (!view) {
    session.model.recordFailure(refusal);
    return;
  }

  const polled = view.members.find((member) => member.id === view.asked);
  const owner = await login.confirmCaller(polled?.status?.auth_revision, POLL_TIMEOUT);
  completeNames(view.members);
  owner.model.record(view, performance.now());
}

/** Returns the `view`, or else any HTTP `status`, and the `refusal` if that has a reason. */
async function requestCluster() {
  try {
    const response = await login.send("cluster", POLL_TIMEOUT);
    if (response.ok) return { view: await response.json() };

    const kind = response.headers.get("quorate-error-kind");
    const refusal = kind && { kind, problem: await problemOf(response) };
    return { status: response.status, refusal };
  } catch {
    return {};
  }
}

/** Adds the names that a member lacks until it has applied its log. The last resort is the id. */
function completeNames(members) {
  for (const member of members) {
    const lastName = page.session.model.last.get(member.id)?.status.name;
    member.name ||= member.status?.name || lastName || member.id;
  }
}

async function keepPolling() {
  for (;;) {
    if (canPoll()) await refresh();

    // Without a leader, faster polls show the election.
    await sleep(page.session.model.leader() || !canPoll() ? POLL_INTERVAL : POLL_INTERVAL_FAST);
  }
}

async function keepLoadingPast() {
  for (;;) {
    await sleep(PAST_INTERVAL);
    if (canPoll() && !document.hidden) await refreshPast();
  }
}

// Rendering

/** Renders all visible parts of the page from the model. */
function show() {
  if (login.isRequired) return;
  drawConsole();
  drawBanner();
  showPause();

  const { view } = page.session.model;
  if (!view) return;
  showFacts(view);

  if ($("overview").hidden) return;
  drawOverview();
  drawControls();
  drawRaft();
}

function showPause() {
  const isPaused = page.session.pausedAt !== null;
  $("pause").ariaPressed = String(isPaused);
  setText($("pause"), isPaused ? "Resume" : "Pause");
  document.body.toggleAttribute("data-paused", isPaused);
}

/** Shows the cluster's id and version, and the member that reported them. */
function showFacts({ cluster, members, asked: polledId }) {
  const polled = members.find((member) => member.id === polledId);
  const version = polled?.status ? `, version ${polled.status.cluster_version}` : "";

  setText($("cluster"), `cluster ${cluster}${version}`);
  setText($("seen-from"), `seen by ${polled?.name ?? polledId}`);
}

// Input

async function togglePause() {
  const { session } = page;
  session.pausedAt = session.pausedAt === null ? Date.now() : null;
  showPause();
  refreshPast();

  // A hidden overview has an older past than the banner will say.
  if (session.caller && $("overview").hidden) loadPast();

  // The old verdict must not appear as the present one.
  if (session.pausedAt === null) await poll();
  show();
}

/** Handles the shortcut `p`, unless the user is typing. */
function onPageKeyDown(event) {
  if (login.isRequired || event.target.closest("input, dialog")) return;

  const hasModifier = event.ctrlKey || event.metaKey || event.altKey;
  if (event.key === "p" && !hasModifier) togglePause();
}

function skipToContent(event) {
  // The address names the view, so it must not change.
  event.preventDefault();

  const content = $("overview").hidden ? $("console") : $("overview");
  content.focus();
}

$("pause").addEventListener("click", togglePause);
document.addEventListener("keydown", onPageKeyDown);
document.querySelector(".skip").addEventListener("click", skipToContent);

addEventListener("hashchange", () => {
  $("console").ariaBusy = "true";
  show();
  refreshPast();
});
addEventListener("resize", () => {
  drawPast();
  if (page.session.model.view) drawTimeline();
});

// The browser may keep this page for its Back button, and the user may log out in another one.
addEventListener("pagehide", () => beginSession(null));

// The view that the address names appears at once, because the first poll can take long.
drawConsole();
await refresh();

keepPolling();
keepLoadingPast();

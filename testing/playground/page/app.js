// The state of the page, and the effects of the visitor's input.
//
// The page keeps only a link (`src/link.rs`); the simulator derives everything else from it.
// Simulated times are in microseconds.

import { drawControls, isAtLastStage, scriptName } from "./controls.js";
import * as dialogs from "./dialogs.js";
import { $, reducedMotion, setText } from "./dom.js";
import { draw, headline } from "./draw.js";
import { call } from "./engine.js";
import * as menu from "./menu.js";

/** The longest time for one stage of a lesson, in seconds of the visitor. */
const STAGE_SECONDS = 7;

/** The longest time that one frame covers, in milliseconds. A hidden tab gets no frames. */
const FRAME_MILLIS_MAX = 200;

/** The first cluster that a visitor sees. Like each new one, it opens after its busy founding. */
const DEFAULT_LINK = "seed=1&members=5&do=21000.timeout.1&at=500000";
const FOUNDED_AT = 3_000_000;

/** The lesson that refers to the rules for nextIndex, and therefore opens them. */
const REPAIR_LESSON = "repair";

/** The buttons that the keys press. */
const SHORTCUTS = { p: "play", s: "step", n: "skip" };

const page = {
  /** The fields of the link, without `do` and `at`. */
  fields: new URLSearchParams(),
  /** The actions, each with its time `at` and its `text`. */
  actions: [],
  view: null,
  /** The end of the timeline. */
  horizon: 0,
  /** The failed assertion that ends this run, if any. */
  panic: null,
  /** The lesson in progress, with the `position` and the `end` of its current stage. */
  lesson: null,
  isPlaying: false,
  /** True while the simulator searches for the seed of a lesson. */
  isPreparing: false,
  /** The rules and the planted bugs, by their names. */
  rules: null,
  patches: null,
  /** The headings of the lessons. */
  contents: [],
};

// Links

function linkAt(at) {
  const fields = [...page.fields].map(([name, value]) => `${name}=${value}`);
  if (page.actions.length) {
    const actions = page.actions.map((action) => `${action.at}.${action.text}`);
    fields.push(`do=${actions.join("~")}`);
  }

  fields.push(`at=${at}`);
  return fields.join("&");
}

/** Replaces the run by that of a valid link. */
function adopt(link) {
  page.fields = new URLSearchParams(link);
  const actions = page.fields.get("do") ?? "";
  page.actions = actions.split("~").filter(Boolean).map(parseAction);
  page.fields.delete("do");
  page.fields.delete("at");

  page.horizon = page.actions.at(-1)?.at ?? 0;
  page.panic = null;
  page.lesson = null;
  page.isPlaying = false;
}

function parseAction(text) {
  const [time, ...words] = text.split(".");
  return { at: Number(time), text: words.join(".") };
}

/** Puts the link into the address bar, so that a reload shows the same run. */
function saveLink() {
  if (!page.view) return;

  const link = page.lesson ? `lesson=${page.lesson.name}` : linkAt(page.view.now);
  history.replaceState(null, "", `#${link}`);
}

// Tasks

/** The end of the last task, and the number of unfinished tasks. */
let pending = Promise.resolve();
let pendingCount = 0;

/** Runs a task after all earlier ones, so that each sees their results. */
function enqueue(task) {
  pendingCount += 1;
  $("main").ariaBusy = "true";
  pending = pending.then(task).catch((error) => fail(error.message)).then(onTaskEnded);
}

function onTaskEnded() {
  pendingCount -= 1;
  drawControls(page);

  const isIdle = pendingCount === 0 && !page.isPlaying;
  if (isIdle) {
    saveLink();
    $("main").ariaBusy = "false";
  }
}

function fail(message) {
  page.isPlaying = false;
  setText($("error"), message);
  $("error").hidden = false;
}

// Views

/** Returns the simulator's response, or throws its error. */
async function request(text) {
  const response = await call(text);
  if (response.error) throw new Error(response.error);
  return response;
}

/** Shows the view for a time. With the verb `step` or `skip`, shows the step after that time. */
async function show(at, verb = "view") {
  const view = await requestView(at, verb);

  // A planted bug can already cause a warning while the cluster is founded.
  const start = page.lesson?.start ?? 0;
  view.steps = view.steps.filter((step) => step.level !== "warning" || start <= step.at);

  // A screen reader announces the news, and could not keep up with a playing run.
  if (!page.isPlaying && view.steps.length) setText($("news"), headline(view));

  page.view = view;
  page.horizon = Math.max(page.horizon, view.violated_at ?? view.now);
  if (view.is_over) page.isPlaying = false;

  // An open menu describes the previous view.
  menu.closeMenu();
  draw(view, page.rules, on);
}

/** Returns a view. A panic leaves no state to show, so the run then ends just before it. */
async function requestView(at, verb) {
  const end = page.panic ? lastTimeBefore(page.panic) : Infinity;
  let view = await request(at < end ? `${verb} ${linkAt(at)}` : `view ${linkAt(end)}`);

  if (view.panic) {
    page.panic = view.panic;
    view = await request(`view ${linkAt(lastTimeBefore(page.panic))}`);
    if (view.panic) throw new Error(`The simulator fails at its start: ${view.panic.message}`);
  }

  if (page.panic && lastTimeBefore(page.panic) <= view.now) {
    const { message } = page.panic;
    const text = `The run ends, because an assertion fails in the next step: ${message}.`;
    view.steps.push({ at: view.now, level: "violation", text, rule: "Checkers" });
    view.is_over = true;
  }
  return view;
}

function lastTimeBefore(panic) {
  return Math.max(0, panic.at - 1);
}

// Runs

/** Opens a link. If it is damaged, shows the reason and a new cluster. */
async function open(link) {
  $("error").hidden = true;

  try {
    if (link.startsWith("lesson=")) {
      await begin(link.slice("lesson=".length));
    } else if (link) {
      await openRun(link);
    } else {
      await openRun(DEFAULT_LINK);
      page.isPlaying = !reducedMotion.matches;
    }
  } catch (error) {
    fail(`${error.message} Below is a new cluster instead.`);
    adopt(DEFAULT_LINK);
    await show(FOUNDED_AT);
  }
}

async function openRun(link) {
  // The simulator checks the link first, because the page would repair some damage.
  const checked = await request(`view ${link}`);

  adopt(link);
  page.horizon = Math.max(page.horizon, checked.violated_at ?? 0);
  await show(checked.panic ? checked.panic.at : checked.now);
}

async function openNewCluster(members) {
  const seed = Math.floor(Math.random() * 1e6);
  await open(`seed=${seed}&members=${members}&at=${FOUNDED_AT}`);
  page.isPlaying = !reducedMotion.matches;
}

/** Adds actions now, which discards the future. A lesson ends, but its cluster stays. */
async function act(...texts) {
  const { now } = page.view;
  const before = page.actions;
  const past = before.filter((action) => action.at <= now);
  page.actions = [...past, ...texts.map((text) => ({ at: now, text }))];
  $("error").hidden = true;

  // Only the simulator parses actions. It rejects the whole link if one is malformed.
  try {
    await request(`view ${linkAt(now)}`);
  } catch (error) {
    page.actions = before;
    throw new Error(error.message.replace("This link is damaged:", "That is not possible:"));
  }

  page.horizon = now;
  page.panic = null;
  page.lesson = null;
  await show(now);
}

// Lessons

/** Begins a lesson. If it has a planted bug, `isBroken` activates that bug. */
async function begin(name, isBroken = true) {
  page.isPreparing = true;
  setText($("lesson-text"), "Preparing the run…");
  const lesson = await request(`lesson ${name}`).finally(() => {
    page.isPreparing = false;
  });

  adopt(lesson.violates && isBroken ? `break=${name}&${lesson.link}` : lesson.link);
  page.lesson = { ...lesson, isBroken };
  page.horizon = lesson.stages.at(-1).end;
  $("next-rules").open = name === REPAIR_LESSON;
  await playStage(0);
}

function selectStage(lesson, position) {
  lesson.position = position;
  lesson.end = lesson.stages[position].end;
}

/** Returns the time at which the current stage begins. */
function stageStart({ stages, position, start }) {
  return position === 0 ? start : stages[position - 1].end;
}

/** Plays a stage from its start. With reduced motion, shows its end at once. */
async function playStage(position) {
  const { lesson } = page;
  selectStage(lesson, position);

  page.isPlaying = !reducedMotion.matches;
  await show(page.isPlaying ? stageStart(lesson) : lesson.end);
}

async function playPreviousStage() {
  const { position } = page.lesson;
  if (0 < position) await playStage(position - 1);
}

/** Continues with the first lesson, the next stage, or the choice of another lesson. */
async function playNext() {
  const { lesson, contents } = page;
  if (!lesson) {
    await open(`lesson=${contents[0].name}`);
  } else if (isAtLastStage(lesson)) {
    dialogs.showLessons(contents, Boolean(lesson.violates), on);
  } else {
    await playStage(lesson.position + 1);
  }
}

/** Repeats a lesson with or without its bug. Outside of a lesson, it only removes the bug. */
async function toggleRule() {
  const { lesson } = page;
  if (lesson) {
    await begin(lesson.name, !lesson.isBroken);
    return;
  }

  page.fields.delete("break");
  page.panic = null;
  await show(page.view.now);
}

// Time

/** The visitor's time up to which the run has played, in milliseconds. */
let lastFrame = 0;

function onFrame(time) {
  requestAnimationFrame(onFrame);
  if (!page.isPlaying || menu.isMenuOpen()) {
    lastFrame = time;
    return;
  }

  // If the simulator is still busy, a later frame also covers the time of this one.
  if (pendingCount) return;

  const elapsedMicros = Math.min(time - lastFrame, FRAME_MILLIS_MAX) * 1000;
  lastFrame = time;
  enqueue(() => playFor(elapsedMicros));
}

/** Advances by an interval of the visitor's time. A lesson pauses at the end of its stage. */
async function playFor(micros) {
  if (!page.isPlaying || menu.isMenuOpen()) return;

  const end = page.lesson?.end ?? Infinity;
  const at = Math.min(page.view.now + Math.ceil(micros * speed()), end);
  if (at === end) page.isPlaying = false;
  await show(at);
}

/** Returns the ratio of simulated time to the visitor's. A long stage plays faster than chosen. */
function speed() {
  const { lesson } = page;
  const chosen = Number($("speed").value);
  if (!lesson) return chosen;

  const stageMicros = lesson.end - stageStart(lesson);
  return Math.max(chosen, stageMicros / STAGE_SECONDS / 1e6);
}

/** Moves in time by the visitor's choice. A lesson follows to the stage of that time. */
async function move(at, verb) {
  page.isPlaying = false;
  await show(at, verb);

  const { lesson, view } = page;
  if (!lesson) return;

  const position = lesson.stages.findIndex((stage) => view.now <= stage.end);
  if (position === -1) {
    page.lesson = null;
  } else {
    selectStage(lesson, position);
  }
}

async function togglePlay() {
  const { lesson, view } = page;
  if (page.isPlaying) {
    page.isPlaying = false;
    return;
  }

  // At the end of a stage, the next one plays. After the last, the run continues without a lesson.
  if (lesson && lesson.end <= view.now) {
    if (!isAtLastStage(lesson)) {
      await playStage(lesson.position + 1);
      return;
    }
    page.lesson = null;
  }
  page.isPlaying = !view.is_over;
}

/** The last position of the timeline, while the move to it waits. */
let wanted = null;

function onTimelineInput({ target }) {
  // A replay can be slower than the pointer, so only the last position matters.
  if (wanted === null) enqueue(moveToWanted);
  wanted = Math.round(target.value);
}

function moveToWanted() {
  const at = wanted;
  wanted = null;
  return move(at);
}

// Input

/** Sends a request of the client to a member, and plays its course. */
async function ask(number, text) {
  // Other characters could change the structure of the link. The simulator rejects the underscore.
  const sanitize = (word) => (/^\w+$/.test(word) ? word : "_");
  const words = text.trim().split(/\s+/).map(sanitize);

  await act(["ask", number, ...words].join("."));
  if (!reducedMotion.matches && !page.view.is_over) page.isPlaying = true;
}

function onKeyDown({ key, target, ctrlKey, metaKey, altKey }) {
  const id = SHORTCUTS[key];
  if (!id || ctrlKey || metaKey || altKey) return;

  const hasOwnKeys = target.closest("#menu, select, dialog");
  if (!hasOwnKeys) $(id).click();
}

function onHashChange() {
  // An earlier task may save another link, so the address must be read now.
  const link = location.hash.slice(1);
  enqueue(() => open(link));
}

/** The handlers for the elements that the other modules create. */
const on = {
  act: (...texts) => enqueue(() => act(...texts)),
  ask: (number, text) => enqueue(() => ask(number, text)),
  open: (link) => enqueue(() => open(link)),
  newCluster: (members) => enqueue(() => openNewCluster(members)),
  member: (number, anchor) => enqueue(() => menu.showMemberMenu(page.view, number, anchor, on)),
  link: (ends, anchor) => enqueue(() => menu.showLinkMenu(page.view, ends, anchor, on)),
  rule: (name) => dialogs.showRule(page.rules[name]),
};

/** The tasks of the buttons, by their ids. */
const clicks = {
  play: togglePlay,
  step: () => move(page.view.now, "step"),
  skip: () => move(page.view.now, "skip"),

  add: () => act("add"),
  partition: () => menu.showPartitionMenu(page.view, $("partition"), on),
  heal: () => act("heal"),
  random: () => act(`random.${page.view.has_random_faults ? "off" : "on"}`),

  back: playPreviousStage,
  again: () => playStage(page.lesson.position),
  next: playNext,
  leave: () => act(),
  "toggle-rule": toggleRule,

  "show-patch": () => dialogs.showPatch(page.patches[scriptName(page)]),
  "open-lessons": () => dialogs.showLessons(page.contents, false, on),
  "open-rules": () => dialogs.showLessons(page.contents, true, on),
  "open-words": dialogs.showWords,
  "open-new": () => dialogs.showNewCluster(on),
  share: () => dialogs.showAddress(linkAt(page.view.now)),
};

function addListeners() {
  for (const [id, task] of Object.entries(clicks)) {
    $(id).addEventListener("click", () => {
      // A click during the preparation was meant for the previous run.
      if (!page.isPreparing) enqueue(task);
    });
  }

  $("timeline").addEventListener("input", onTimelineInput);
  document.addEventListener("keydown", onKeyDown);
  addEventListener("hashchange", onHashChange);
}

/** Points the links to the documentation site, if this page is a part of it. */
async function linkToSite() {
  for (const link of document.querySelectorAll("[data-site]")) {
    const response = await fetch(link.dataset.site, { method: "HEAD" }).catch(() => null);
    if (!response?.ok) return;
    link.href = link.dataset.site;
  }
}

async function load() {
  const response = await fetch("rules.json");
  const { rules, patches } = await response.json();
  page.rules = rules;
  page.patches = patches;

  page.contents = await request("contents");
  await open(location.hash.slice(1));
}

addListeners();
linkToSite();
enqueue(load);
requestAnimationFrame(onFrame);

// The state of the page, and the effects of the visitor's input.
//
// The page keeps only a link (`src/link.rs`); the simulator derives everything else from it.
// Simulated times are in microseconds.

import * as address from "./address.js";
import {
  brokenRule, drawControls, isAnswerPending, isAtLastStage, scriptName,
} from "./controls.js";
import * as dialogs from "./dialogs.js";
import { $, reducedMotion, setText } from "./dom.js";
import { draw, headline } from "./draw.js";
import { NoResponse, call } from "./engine.js";
import { parseLesson, parseRun, runLink, screenLink } from "./link.js";
import * as menu from "./menu.js";

/** The longest time for one stage of a lesson, in seconds of the visitor. */
const STAGE_SECONDS = 7;

/** The longest time that one frame covers, in milliseconds. A hidden tab gets no frames. */
const FRAME_MILLIS_MAX = 200;

/** The first cluster that a visitor sees. Like each new one, it opens after its busy founding. */
const DEFAULT_LINK = "seed=1&members=5&do=21000.timeout.1&at=500000";
const FOUNDED_AT = 3_000_000;

/** The length of the longest run (`src/lib.rs`). */
const TIME_MAX = 3_600_000_000;

/** The lesson that refers to the rules for nextIndex, and therefore opens them. */
const REPAIR_LESSON = "repair";

/** The buttons that the keys press. */
const SHORTCUTS = { p: "play", s: "step", n: "skip" };

/** The state. A task replaces these values and never modifies one, so that it can be undone. */
const page = {
  /** The fields of the link, without `do`, `end` and `at`. */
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
  /** The rules and the planted bugs, by their names. */
  rules: null,
  patches: null,
  /** The headings of the lessons. */
  contents: [],
};

// Tasks

/** The end of the last task, and the number of unfinished tasks. */
let pending = Promise.resolve();
let pendingCount = 0;

/** Runs a task after all earlier ones, so that each sees their results. */
function enqueue(task) {
  pendingCount += 1;
  $("main").ariaBusy = "true";
  pending = pending.then(() => attempt(task)).then(onTaskEnded);
}

/** Runs a task. If it is refused or fails, the run stays as it was, and a banner has the reason. */
async function attempt(task) {
  const before = { ...page };
  try {
    await task();
  } catch (error) {
    Object.assign(page, before);
    fail(error.message);
    if (page.view) draw(page, on);
  }
}

function onTaskEnded() {
  pendingCount -= 1;

  // A button such as Leave hides itself, and the keyboard needs a place from which to continue.
  const focused = document.activeElement;
  drawControls(page);
  if (!focused.checkVisibility()) $("play").focus({ preventScroll: true });

  const isClockMoving = page.isPlaying || $("timeline").matches(":active");
  if (page.view) address.save(screenLink(page), isClockMoving);

  const isIdle = pendingCount === 0 && !page.isPlaying;
  if (isIdle) $("main").ariaBusy = "false";
}

/** Shows a message until the next view. The run pauses, so that the visitor can read it. */
function fail(message) {
  page.isPlaying = false;
  $("banner").hidden = false;
  setText($("error"), message);
}

function clearError() {
  $("banner").hidden = true;
  setText($("error"), "");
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

  // An open menu and an error describe the previous view.
  clearError();
  menu.closeMenu();
  draw(page, on);
}

/** Returns a view. A panic leaves no state to show, so the run then ends just before it. */
async function requestView(at, verb) {
  const end = page.panic ? lastTimeBefore(page.panic) : Infinity;
  const link = runLink(page, Math.min(at, end));
  let view = await request(`${at < end ? verb : "view"} ${link}`);

  if (view.panic) {
    page.panic = view.panic;
    view = await request(`view ${runLink(page, lastTimeBefore(page.panic))}`);
    if (view.panic) throw new Error(`The simulator fails at its start: ${view.panic.message}`);
  }

  if (page.panic && lastTimeBefore(page.panic) <= view.now) {
    view.steps.push(panicStep(view.now));
    view.is_over = true;
  }
  return view;
}

/** Explains a panic. Its message is for developers, and a broken rule is reason enough. */
function panicStep(at) {
  const rule = brokenRule(page);
  const reason = rule ? "The broken rule has led there." : `It reports: ${page.panic.message}.`;
  const text = "The run ends here, because the next step reaches a state that correct Raft never "
    + `has, and quorate stops. ${reason}`;
  return { at, level: "violation", text, rule: rule ?? "Checkers" };
}

function lastTimeBefore(panic) {
  return Math.max(0, panic.at - 1);
}

// Runs

/** Replaces the run by that of a valid link. */
function adopt(link) {
  Object.assign(page, parseRun(link));
  page.panic = null;
  page.lesson = null;
  page.isPlaying = false;
}

/** Opens another run by the visitor's choice. The back button returns to the current one. */
async function visit(link) {
  address.keep();
  await open(link);
}

/** Opens the link in the address bar. If it is damaged, shows the reason and a new cluster. */
async function openAddress() {
  try {
    await open(address.read());
  } catch (error) {
    // This link may be sound, so the run on the screen must not replace it in the history.
    if (error instanceof NoResponse) {
      address.keep();
      throw error;
    }

    await openRun(DEFAULT_LINK);
    fail(`${error.message} Below is a new cluster instead.`);
  }
}

async function open(link) {
  if (link.startsWith("lesson=")) {
    await begin(parseLesson(link));
  } else if (link) {
    await openRun(link);
  } else {
    await openRun(DEFAULT_LINK);
    page.isPlaying = !reducedMotion.matches;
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
  await visit(`seed=${seed}&members=${members}&at=${FOUNDED_AT}`);
  page.isPlaying = !reducedMotion.matches;
}

/** Adds actions now, which discards the future. A lesson ends, but its cluster stays. */
async function act(...texts) {
  const { now, is_over: isOver } = page.view;
  if (isOver && texts.length) throw new Error(menu.RUN_IS_OVER);

  const before = page.actions;
  const past = before.filter((action) => action.at <= now);
  page.actions = [...past, ...texts.map((text) => ({ at: now, text }))];
  if (texts.length) await checkLastAction();

  // The back button restores the discarded actions.
  if (past.length < before.length) address.keep();
  leaveLesson();

  page.horizon = now;
  page.panic = null;
  await show(now);
}

/** Throws the reason if the last action is malformed or impossible. Only the simulator knows. */
async function checkLastAction() {
  const { error, objection } = await call(`view ${runLink(page, page.view.now)}`);
  if (error) throw new Error(error.replace("This link is damaged:", "That is not possible:"));
  if (objection) throw new Error(objection);
}

// Lessons

/** Opens a lesson at a moment, or else plays a stage. `isBroken` activates its bug, if any. */
async function begin({ name, isBroken, position = 0, at = null }) {
  setText($("lesson-text"), "Preparing the run…");
  const lesson = await request(`lesson ${name}`);
  if (!lesson.stages[position]) throw new Error(`This lesson has no stage ${position + 1}.`);

  adopt(lesson.link);
  if (lesson.violates) setBug(name, isBroken);
  page.lesson = { ...lesson, isBroken };
  page.horizon = lesson.stages.at(-1).end;

  if (at === null) {
    await playStage(position);
  } else {
    await showStageAt(position, at);
  }
  $("next-rules").open = name === REPAIR_LESSON;
}

/** Switches a planted bug on or off. The link names it in both cases, so that it can return. */
function setBug(name, isBroken) {
  const fields = new URLSearchParams(page.fields);
  fields.delete(isBroken ? "kept" : "break");
  fields.set(isBroken ? "break" : "kept", name);
  page.fields = fields;
}

/** Shows a moment of a stage. A link from another version may name a time outside of it. */
async function showStageAt(position, at) {
  selectStage(position);
  const { lesson } = page;

  // The timeline also reaches the time before the first stage.
  const earliest = position === 0 ? 0 : stageStart(lesson);
  await show(Math.max(earliest, Math.min(at, lesson.end)));
}

/** Ends the lesson, but keeps its cluster. The back button returns to the lesson. */
function leaveLesson() {
  if (page.lesson) address.keep();
  page.lesson = null;
}

function selectStage(position) {
  const { end } = page.lesson.stages[position];
  page.lesson = { ...page.lesson, position, end };
}

/** Returns the time at which the current stage begins. */
function stageStart({ stages, position, start }) {
  return position === 0 ? start : stages[position - 1].end;
}

/** Plays a stage from its start. With reduced motion, shows its end at once. */
async function playStage(position) {
  selectStage(position);
  const { lesson } = page;

  page.isPlaying = !reducedMotion.matches;
  await show(page.isPlaying ? stageStart(lesson) : lesson.end);
}

async function playPreviousStage() {
  const { position } = page.lesson;
  if (0 < position) await playStage(position - 1);
}

/** Continues with the first lesson, an answer, the next stage, or the choice of another lesson. */
async function playNext() {
  const { lesson, contents } = page;
  if (!lesson) {
    await visit(`lesson=${contents[0].name}`);
  } else if (isAnswerPending(page)) {
    await move(lesson.end);
  } else if (isAtLastStage(lesson)) {
    dialogs.showLessons(contents, Boolean(lesson.violates), on);
  } else {
    await playStage(lesson.position + 1);
  }
}

/** Repeats a lesson with or without its bug. Outside of a lesson, the time stays. */
async function toggleRule() {
  const { lesson } = page;
  if (lesson) {
    await begin({ name: lesson.name, isBroken: !lesson.isBroken });
    return;
  }

  address.keep();
  setBug(scriptName(page), page.fields.has("kept"));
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

  const end = page.lesson?.end ?? TIME_MAX;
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
    leaveLesson();
    await show(view.now);
  } else {
    selectStage(position);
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
    leaveLesson();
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

/** The handlers for the elements that the other modules create. */
const on = {
  act: (...texts) => enqueue(() => act(...texts)),
  ask: (number, text) => enqueue(() => ask(number, text)),
  open: (link) => enqueue(() => visit(link)),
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
  "show-rule": () => on.rule(brokenRule(page)),
  "close-banner": clearError,
  "open-lessons": () => dialogs.showLessons(page.contents, false, on),
  "open-rules": () => dialogs.showLessons(page.contents, true, on),
  "open-words": dialogs.showWords,
  "open-new": () => dialogs.showNewCluster(on),
  share: () => dialogs.showAddress(screenLink(page)),
};

/** The run that the visitor saw at the last single click, or at the start of a double click. */
let clickedRun = "";

function runName() {
  return `${page.lesson?.name} ${page.fields}`;
}

function onAnyClick({ detail: clickCount }) {
  if (clickCount <= 1) clickedRun = runName();
}

/** Runs the task of a button, unless an earlier click has opened another run under the pointer. */
function onButtonClick(task) {
  const meantRun = clickedRun;
  enqueue(async () => {
    if (!page.view) {
      await load();
    } else if (meantRun === runName()) {
      await task();
    }
  });
}

function addListeners() {
  addEventListener("click", onAnyClick, { capture: true });
  for (const [id, task] of Object.entries(clicks)) {
    $(id).addEventListener("click", () => onButtonClick(task));
  }

  $("timeline").addEventListener("input", onTimelineInput);
  document.addEventListener("keydown", onKeyDown);
  addEventListener("hashchange", () => enqueue(page.view ? openAddress : load));
}

/** Loads the first run. If that fails, the visitor's next click tries again. */
async function load() {
  const response = await fetch("rules.json");
  const { rules, patches } = await response.json();
  page.rules = rules;
  page.patches = patches;

  page.contents = await request("contents");
  await openAddress();
}

addListeners();
enqueue(load);
requestAnimationFrame(onFrame);

// Draws the lesson and the controls. `page` is the state that `app.js` describes.

import { $, setText } from "./dom.js";

/** The shortest timeline, in microseconds. */
const TIMELINE_MIN = 1e6;

const INTERACTIVE_TEXT = "Raft keeps the data of several members equal, even if some of them fail. "
  + "Click a member or a link to send a request or to cause a fault.";

const GENERATED_TEXT = "The simulator chooses the requests and the faults of this run. "
  + "If it fails, it ends at the violation.";

export function drawControls(page) {
  const { view } = page;
  if (!view) return;

  drawLesson(page);
  drawPlayer(page);

  $("controls").hidden = !view.is_interactive;
  $("random").ariaPressed = String(view.has_random_faults);
}

export function isAtLastStage(lesson) {
  return lesson.position + 1 === lesson.stages.length;
}

/** Returns the name of the lesson, or else of the planted bug that remains from one. */
export function scriptName(page) {
  return page.lesson?.name ?? page.fields.get("break");
}

function drawPlayer({ view, isPlaying, horizon }) {
  setText($("play"), isPlaying ? "Pause" : "Play");
  for (const id of ["play", "step", "skip"]) {
    $(id).ariaDisabled = String(view.is_over);
  }

  // The browser clamps the value to the maximum, so the maximum must come first.
  const timeline = $("timeline");
  timeline.max = Math.max(horizon, TIMELINE_MIN);
  timeline.value = view.now;
  timeline.ariaValueText = $("clock").textContent;
}

function drawLesson(page) {
  const name = scriptName(page);
  const bug = page.contents.find((heading) => heading.name === name && heading.violates);
  const isBroken = page.fields.has("break");

  $("lesson").classList.toggle("guided", Boolean(page.lesson));
  $("lesson").classList.toggle("broken", isBroken);
  drawLessonButtons(page.lesson, bug, isBroken);

  const { title, position, text } = page.lesson ? stageTexts(page.lesson) : clusterTexts(page, bug);
  const ruleState = isBroken ? " · the rule is broken" : " · the rule is in force";
  setText($("lesson-title"), title);
  setText($("lesson-position"), bug ? position + ruleState : position);
  setText($("lesson-text"), text);
}

function drawLessonButtons(lesson, bug, isBroken) {
  for (const id of ["back", "again", "leave"]) {
    $(id).hidden = !lesson;
  }
  $("back").ariaDisabled = String(!lesson || lesson.position === 0);

  $("show-patch").hidden = !bug;
  $("toggle-rule").hidden = !bug;
  setText($("toggle-rule"), isBroken ? "Same run with the rule" : "Same run without the rule");

  // After a violation, the page suggests the same run with the rule.
  const hasEndedBroken = lesson !== null && isAtLastStage(lesson) && lesson.isBroken;
  $("toggle-rule").classList.toggle("primary", hasEndedBroken);
  $("next").classList.toggle("primary", !(hasEndedBroken && bug));
  setText($("next"), nextLabel(lesson));
}

function nextLabel(lesson) {
  if (!lesson) return "Start the first lesson";
  return isAtLastStage(lesson) ? "Another lesson" : "Next";
}

function stageTexts({ title, stages, position, isBroken }) {
  const stage = stages[position];
  return {
    title,
    position: `${position + 1} of ${stages.length}`,
    text: isBroken ? stage.text : stage.kept,
  };
}

/** Returns the texts for a run without a lesson. */
function clusterTexts({ view, fields }, bug) {
  const seedTitle = `Seed ${fields.get("seed")} of the simulator`;
  return {
    title: bug?.title ?? (view.is_interactive ? "Your own cluster" : seedTitle),
    position: "",
    text: view.is_interactive ? INTERACTIVE_TEXT : GENERATED_TEXT,
  };
}

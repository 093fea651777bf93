// Draws the lesson and the controls. `page` is the state that `app.js` describes.

import { $, setText } from "./dom.js";

/** The shortest timeline outside of a lesson, in microseconds. */
const TIMELINE_MIN = 1e6;

const INTERACTIVE_TEXT = "Raft keeps the data of several servers equal, even if some of them fail. "
  + "Here, they are called members. "
  + "Click a member or a link to send a request or to cause a fault.";

const OVER_TEXT = "This run is over. Go back on the timeline to try something else, "
  + "or choose “New cluster”.";

const GENERATED_TEXT = "The simulator chooses the requests and the faults of this run. "
  + "If it fails, it ends at the violation.";

export function drawControls(page) {
  const { view } = page;
  if (!view) return;

  drawLesson(page);
  drawRuleLink(page);
  drawCitedRules(page);
  drawPlayer(page);

  $("controls").hidden = !view.is_interactive;
  $("random").ariaPressed = String(view.has_random_faults);
}

export function isAtLastStage(lesson) {
  return lesson.position + 1 === lesson.stages.length;
}

/** Returns whether the stage answers a question, and the run has not reached that answer yet. */
export function isAnswerPending({ lesson, view }) {
  const previous = lesson?.stages[lesson.position - 1];
  return Boolean(previous?.is_question) && view.now < lesson.end;
}

/** Returns the stage whose text is shown. A question stays until the run has answered it. */
function shownStage(page) {
  const { stages, position } = page.lesson;
  return stages[isAnswerPending(page) ? position - 1 : position];
}

/** Returns the name of the lesson, or else of the planted bug that remains from one. */
export function scriptName({ lesson, fields }) {
  return lesson?.name ?? fields.get("break") ?? fields.get("kept");
}

/** Returns the name of the rule that the run breaks, if any. */
export function brokenRule({ contents, fields }) {
  return contents.find((heading) => heading.name === fields.get("break"))?.breaks;
}

/** At the end of a broken run, offers the function that would have prevented it. */
function drawRuleLink(page) {
  const rule = page.view.is_over ? page.rules[brokenRule(page)] : undefined;
  $("show-rule").hidden = !rule;
  if (rule) setText($("show-rule"), `See the rule in ${rule.function}()`);
}

/** Marks the rules for nextIndex that the stage needs. A low window has room only for those. */
function drawCitedRules(page) {
  const cites = page.lesson ? shownStage(page).cites : [];
  const list = $("next-rules").querySelector("ol");

  // Within a stage, the visitor may scroll to the other rules.
  if (list.dataset.cites === String(cites)) return;
  list.dataset.cites = String(cites);

  [...list.children].forEach((item, position) => {
    item.classList.toggle("cited", cites.includes(position + 1));
  });
  list.scrollTop = list.querySelector(".cited")?.offsetTop ?? 0;
}

function drawPlayer({ view, isPlaying, horizon, lesson }) {
  setText($("play"), isPlaying ? "Pause" : "Play");
  for (const id of ["play", "step", "skip"]) {
    $(id).ariaDisabled = String(view.is_over);
  }

  // The browser clamps the value to the maximum, so the maximum must come first.
  const timeline = $("timeline");
  timeline.max = lesson ? horizon : Math.max(horizon, TIMELINE_MIN);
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

  const { title, position, text } = page.lesson ? stageTexts(page) : clusterTexts(page, bug);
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

function stageTexts(page) {
  const { title, stages, position, isBroken } = page.lesson;
  const stage = shownStage(page);
  return {
    title,
    position: `${position + 1} of ${stages.length}`,
    text: isBroken ? stage.text : stage.kept,
  };
}

/** Returns the texts for a run without a lesson. */
function clusterTexts({ view, fields }, bug) {
  const seedTitle = `Seed ${fields.get("seed")} of the simulator`;
  const interactiveText = view.is_over ? OVER_TEXT : INTERACTIVE_TEXT;
  return {
    title: bug?.title ?? (view.is_interactive ? "Your own cluster" : seedTitle),
    position: "",
    text: view.is_interactive ? interactiveText : GENERATED_TEXT,
  };
}

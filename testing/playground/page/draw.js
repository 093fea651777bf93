// Draws a view of the simulator. `src/view` describes its fields. Times are in microseconds.

import { drawCluster } from "./cluster.js";
import { $, button, childrenFor, element, refill, setText } from "./dom.js";
import { drawMessageList } from "./messages.js";
import { drawState } from "./state.js";

/** The number of elections that the timeline marks. */
const ELECTIONS_MAX = 100;

/** Draws the view of the page. `on` has the handlers for the elements. */
export function draw({ view, rules, isPlaying }, on) {
  drawCluster(view, on);
  drawState(view);
  drawMessageList(view);
  drawVoters(view);
  drawSteps(view, rules, on);
  revealNewestStep(view, isPlaying);
  drawProperties(view, on);
  drawRequests(view);
  drawElections(view);

  setText($("latest"), headline(view));
  setText($("clock"), seconds(view.now));
  setText($("hash"), view.hash);
}

/** Returns the text of the most important step of the last instant. */
export function headline({ steps }) {
  const newest = steps.filter((step) => step.at === steps.at(-1).at);
  const changes = newest.filter((step) => step.level !== "routine");
  const important = changes.filter((step) => step.level !== "normal");
  return (important.at(-1) ?? changes.at(-1) ?? newest.at(-1))?.text ?? "";
}

function seconds(micros) {
  return `${(micros / 1e6).toFixed(3)} s`;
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

/** The step to which the list has last scrolled. */
let revealed = "";

/** Scrolls to a new step. While the run plays, a mere heartbeat does not interrupt a reader. */
function revealNewestStep({ steps }, isPlaying) {
  const change = steps.findLast((step) => step.level !== "routine");
  const newest = JSON.stringify(isPlaying ? change : steps.at(-1));
  if (newest !== revealed) $("steps").scrollTop = 0;
  revealed = newest;
}

function stepItem({ at, level, text, rule }, rules, on) {
  const { source: section, function: name } = rules[rule];
  const label = level === "violation" ? `${section}, ${name}()` : section;
  const source = button(label, () => on.rule(rule), { className: "link" });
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

function drawRequests({ requests }) {
  refill($("requests"), requests, () => requests.map(requestItem));
}

function requestItem({ text, answer, has_failed: hasFailed }) {
  let className = "";
  if (answer === null) className = "open";
  if (hasFailed) className = "failed";

  const result = element("b", {}, answer ?? "no answer");
  return element("li", { className }, "Client: ", element("code", {}, text), " → ", result);
}

/** Marks the times of the elections on the timeline. */
function drawElections({ elections }) {
  const mark = (value) => element("option", { value });
  refill($("elections"), elections, () => elections.slice(-ELECTIONS_MAX).map(mark));
}

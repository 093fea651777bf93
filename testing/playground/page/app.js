// The visitor's controls. The page keeps only a link; the simulator derives everything else from it.

import { $, button, draw, element, nameOf, reducedMotion, setText } from "./draw.js";
import { call } from "./engine.js";

/** The longest time for one stage of a lesson, in seconds of the visitor. */
const STAGE_SECONDS = 7;

/** The first cluster that a visitor sees. Like each new one, it opens after its busy founding. */
const DEFAULT_LINK = "seed=1&members=5&do=21000.timeout.1&at=500000";
const FOUNDED_AT = 3_000_000;

const page = {
  /** The fields of the link, without `do` and `at`. */
  fields: new URLSearchParams(),
  /** The actions, each as its time and its text. */
  actions: [],
  view: null,
  /** The end of the timeline. */
  horizon: 0,
  /** The failed assertion that ends this run, if any. */
  panic: null,
  /** The lesson in progress, with the number of its current stage. */
  lesson: null,
  isPlaying: false,
  /** True while the simulator searches for the seed of a lesson. */
  isPreparing: false,
  selected: 1,
  rules: null,
  contents: [],
};

// Links

function linkAt(at) {
  const fields = [...page.fields].map((field) => field.join("="));
  if (page.actions.length) fields.push(`do=${page.actions.map((action) => action.join(".")).join("~")}`);
  return [...fields, `at=${at}`].join("&");
}

function adopt(link) {
  page.fields = new URLSearchParams(link);
  page.actions = (page.fields.get("do") ?? "").split("~").filter(Boolean).map((text) => {
    const [time, ...words] = text.split(".");
    return [Number(time), words.join(".")];
  });
  for (const name of ["do", "at"]) page.fields.delete(name);
  Object.assign(page, { horizon: page.actions.at(-1)?.[0] ?? 0, panic: null, lesson: null, isPlaying: false, selected: 1 });
}

function saveLink() {
  if (page.view) history.replaceState(null, "", `#${page.lesson ? `lesson=${page.lesson.name}` : linkAt(page.view.now)}`);
}

// Requests

let pending = Promise.resolve();
let pendingCount = 0;

/** Runs a task after all earlier ones, so that each sees their results. */
function enqueue(task) {
  pendingCount += 1;
  $("main").ariaBusy = "true";
  pending = pending.then(task).catch((error) => fail(error.message)).then(() => {
    pendingCount -= 1;
    drawControls();
    if (pendingCount || page.isPlaying) return;
    saveLink();
    $("main").ariaBusy = "false";
  });
}

function fail(message) {
  page.isPlaying = false;
  setText($("error"), message);
  $("error").hidden = false;
}

async function request(text) {
  const response = await call(text);
  if (response.error) throw new Error(response.error);
  return response;
}

/** Shows the view for a time, or for the step after it. */
async function show(at, verb = "view") {
  const end = page.panic ? Math.max(0, page.panic.at - 1) : Infinity;
  let view = await request(end <= at ? `view ${linkAt(end)}` : `${verb} ${linkAt(at)}`);
  if (view.panic) {
    page.panic = view.panic;
    view = await request(`view ${linkAt(Math.max(0, view.panic.at - 1))}`);
    if (view.panic) throw new Error(`The simulator fails at its start: ${view.panic.message}`);
  }
  if (page.panic && page.panic.at - 1 <= view.now) {
    const text = `The run ends, because an assertion fails in the next step: ${page.panic.message}.`;
    view.steps.push({ at: view.now, level: "violation", text, rule: "Checkers" });
    view.is_over = true;
  }
  // A planted bug can already cause a warning while the cluster is founded.
  view.steps = view.steps.filter((step) => step.level !== "warning" || (page.lesson?.start ?? 0) <= step.at);
  if (!page.isPlaying && view.steps.length) setText($("news"), view.steps.at(-1).text);
  page.view = view;
  page.horizon = Math.max(page.horizon, view.violated_at ?? view.now);
  if (view.is_over) page.isPlaying = false;
  if (!view.members.some((member) => member.number === page.selected)) page.selected = view.members[0]?.number ?? 1;
  draw(view, { ...page, on });
}

/** Opens a link. If it is damaged, shows the reason and a new cluster. */
async function open(link) {
  $("error").hidden = true;
  try {
    const name = link.match(/^lesson=(.*)/)?.[1];
    if (name !== undefined) return await begin(name);
    // The simulator checks the link first, because the page would repair some damage.
    const checked = await request(`view ${link || DEFAULT_LINK}`);
    adopt(link || DEFAULT_LINK);
    page.horizon = Math.max(page.horizon, checked.violated_at ?? 0);
    await show(checked.panic ? checked.panic.at : checked.now);
    page.isPlaying = !link && !reducedMotion.matches;
  } catch (error) {
    fail(`${error.message} Below is a new cluster instead.`);
    adopt(DEFAULT_LINK);
    await show(FOUNDED_AT);
  }
}

/** Adds actions now, which discards the future. A lesson ends, but its cluster stays. */
async function act(...texts) {
  const { now } = page.view;
  const before = page.actions;
  page.actions = [...before.filter(([time]) => time <= now), ...texts.map((text) => [now, text])];
  $("error").hidden = true;
  try {
    await request(`view ${linkAt(now)}`);
  } catch (error) {
    page.actions = before;
    throw new Error(error.message.replace("This link is damaged:", "That is not possible:"));
  }
  Object.assign(page, { horizon: now, panic: null, lesson: null });
  await show(now);
}

// Lessons

async function begin(name, isBroken = true) {
  page.isPreparing = true;
  setText($("lesson-text"), "Preparing the run…");
  const lesson = await request(`lesson ${name}`).finally(() => { page.isPreparing = false; });
  adopt(lesson.violates && isBroken ? `break=${name}&${lesson.link}` : lesson.link);
  page.lesson = { ...lesson, isBroken };
  page.horizon = lesson.stages.at(-1).end;
  await playStage(0);
}

const stageStart = ({ stages, start }, position) => stages[position - 1]?.end ?? start;

async function playStage(position) {
  const { lesson } = page;
  lesson.position = position;
  lesson.end = lesson.stages[position].end;
  page.isPlaying = !reducedMotion.matches;
  await show(page.isPlaying ? stageStart(lesson, position) : lesson.end);
}

// Time

let lastFrame = 0;

function onFrame(time) {
  requestAnimationFrame(onFrame);
  if (!page.isPlaying) lastFrame = time;
  if (!page.isPlaying || pendingCount) return;
  const elapsed = Math.min(time - lastFrame, 200) * 1000;
  lastFrame = time;
  enqueue(async () => {
    const { lesson, view, isPlaying } = page;
    if (!isPlaying) return;
    const length = lesson ? lesson.end - stageStart(lesson, lesson.position) : 0;
    const speed = Math.max(Number($("speed").value), length / STAGE_SECONDS / 1e6);
    const at = Math.min(view.now + Math.ceil(elapsed * speed), lesson?.end ?? Infinity);
    if (at === lesson?.end) page.isPlaying = false;
    await show(at);
  });
}

/** Moves in time by the visitor's choice. A lesson follows to the stage of that time. */
async function move(at, verb) {
  page.isPlaying = false;
  await show(at, verb);
  const { lesson, view } = page;
  if (!lesson) return;
  const position = lesson.stages.findIndex((stage) => view.now <= stage.end);
  if (position === -1) page.lesson = null;
  else Object.assign(lesson, { position, end: lesson.stages[position].end });
}

async function togglePlay() {
  const { lesson, view } = page;
  if (page.isPlaying || !lesson || view.now < lesson.end) page.isPlaying = !page.isPlaying && !view.is_over;
  else if (lesson.position + 1 < lesson.stages.length) await playStage(lesson.position + 1);
  else Object.assign(page, { lesson: null, isPlaying: !view.is_over });
}

// Controls

function drawLesson() {
  const { lesson, view, fields } = page;
  const bug = page.contents.find((it) => it.name === (lesson?.name ?? fields.get("break")) && it.violates);
  const isLast = lesson && lesson.position + 1 === lesson.stages.length;
  for (const id of ["back", "again", "leave"]) $(id).hidden = !lesson;
  $("back").ariaDisabled = String(!lesson?.position);
  $("toggle-rule").hidden = $("show-patch").hidden = !bug;
  $("toggle-rule").classList.toggle("primary", Boolean(isLast && lesson.isBroken));
  $("next").classList.toggle("primary", !(isLast && bug && lesson.isBroken));
  $("lesson").classList.toggle("guided", Boolean(lesson));
  $("lesson").classList.toggle("broken", fields.has("break"));
  setText($("toggle-rule"), fields.has("break") ? "Same run with the rule" : "Same run without the rule");
  setText($("next"), !lesson ? "Start the first lesson" : isLast ? "Another lesson" : "Next");
  const state = !bug ? "" : fields.has("break") ? " · the rule is broken" : " · the rule is in force";
  if (lesson) {
    setText($("lesson-title"), lesson.title);
    setText($("lesson-position"), `${lesson.position + 1} of ${lesson.stages.length}${state}`);
    return setText($("lesson-text"), lesson.stages[lesson.position][lesson.isBroken ? "text" : "kept"]);
  }
  setText($("lesson-title"), bug?.title ?? (view.is_interactive ? "Your own cluster" : `Seed ${fields.get("seed")} of the simulator`));
  setText($("lesson-position"), state);
  setText($("lesson-text"), view.is_interactive
    ? "Raft keeps the data of several members equal, even if some of them fail. Send a request, or cause a fault, and see what follows."
    : "The simulator chooses the requests and the faults of this run. If it fails, it ends at the violation.");
}

function drawControls() {
  const { view, selected } = page;
  if (!view) return;
  drawLesson();
  setText($("play"), page.isPlaying ? "Pause" : "Play");
  for (const id of ["play", "step", "skip"]) $(id).ariaDisabled = String(view.is_over);
  $("timeline").max = Math.max(page.horizon, 1e6);
  $("timeline").value = view.now;
  $("timeline").ariaValueText = $("clock").textContent;
  $("controls").hidden = !view.is_interactive;
  $("random").ariaPressed = String(view.has_random_faults);
  const member = view.members.find((it) => it.number === selected) ?? {};
  const isUp = member.role !== "down";
  const isAwake = isUp && !member.is_paused;
  const possible = { stop: isUp, start: !isUp, pause: isAwake, resume: member.is_paused, power: isUp,
    timeout: isAwake && member.timer, snapshot: isAwake, promote: member.role === "learner" };
  for (const node of document.querySelectorAll("[data-verb]")) {
    node.ariaDisabled = String(view.is_over || !(possible[node.dataset.verb] ?? !(node.dataset.verb in possible)));
  }
}

function openDialog(title, ...children) {
  setText($("dialog-title"), title);
  $("dialog-body").replaceChildren(...children);
  if (!$("dialog").open) $("dialog").showModal();
}

/** Returns a handler that closes the dialog, and then runs a task. */
const choice = (task) => () => {
  $("dialog").close();
  enqueue(task);
};

function chooseLesson(isBroken) {
  const item = ({ name, title, violates }) => element("li", {},
    button(title, choice(() => open(`lesson=${name}`)), { id: `lesson-${name}` }), violates ? ` violates ${violates}` : "");
  const text = isBroken
    ? "Each run removes one rule from the real code, and ends when a safety property fails. You can then see the same run with the rule."
    : "Each lesson takes about two minutes. You can leave it at any step, and continue on your own.";
  openDialog(isBroken ? "Break a rule" : "Lessons", element("p", {}, text),
    element("ol", { className: "choices" }, ...page.contents.filter((it) => Boolean(it.violates) === isBroken).map(item)));
}

function showLinks() {
  const numbers = page.view.members.map((member) => member.number);
  const cell = (from, to) => element("td", {}, from === to ? "" : element("input", {
    type: "checkbox", id: `link-${from}-${to}`, ariaLabel: `from n${from} to n${to}`,
    checked: !page.view.cuts.some((cut) => cut[0] === from && cut[1] === to),
    onchange: ({ target }) => on.act(`${target.checked ? "restore" : "cut"}.${from}.${to}`),
  }));
  const sides = numbers.map((value) => element("input", { type: "checkbox", value, id: `side-${value}`, checked: value === page.selected }));
  const split = () => act(["partition", ...sides.filter((it) => it.checked).map((it) => it.value)].join("."));
  openDialog("Links",
    element("p", { className: "bar" }, "Separate", ...sides.map((box) => element("label", {}, box, nameOf(box.value))),
      button("from the others", choice(split), { id: "split" })),
    element("p", {}, "Or clear a box to cut one direction of a link."),
    element("table", { className: "matrix" },
      element("tr", {}, element("td", {}), ...numbers.map((to) => element("th", { scope: "col" }, `to n${to}`))),
      ...numbers.map((from) => element("tr", {}, element("th", { scope: "row" }, `from n${from}`), ...numbers.map((to) => cell(from, to))))));
}

function showMessages() {
  page.isPlaying = false;
  const messages = page.view.messages.filter(({ from, to }) => from && to);
  const item = ({ from, to, text }, at) => {
    const position = messages.slice(0, at).filter((it) => it.from === from && it.to === to).length;
    const offer = (name, verb) => button(name, choice(() => act(`${verb}.${from}.${to}.${position}`)), { className: verb });
    return element("li", { className: "bar" }, element("span", {}, `n${from} → n${to}: ${text}`),
      ...(page.view.is_interactive ? [offer("Drop", "drop"), offer("Delay", "delay")] : []));
  };
  openDialog("Messages between members", element("ul", { className: "choices" }, ...messages.slice(0, 60).map(item)),
    messages.length ? "" : "No message is in flight. Press Step until one is.");
}

const code = (text, classOf = () => "") =>
  element("pre", { tabIndex: 0 }, ...text.split("\n").map((line) => element("span", { className: classOf(line) }, `${line}\n`)));

const on = {
  act: (text) => enqueue(() => act(text)),
  messages: () => enqueue(showMessages),
  select: (number) => enqueue(() => {
    page.selected = number;
    draw(page.view, { ...page, on });
  }),
  rule(name) {
    const rule = page.rules[name];
    openDialog(`The rule (${rule.source})`, element("p", {}, rule.text),
      element("p", {}, element("small", {}, `${rule.file}, line ${rule.line}`)),
      code(rule.code, (line) => (line.trim().startsWith("//") ? "comment" : "")));
  },
};

const clicks = {
  play: togglePlay,
  step: () => move(page.view.now, "step"),
  skip: () => move(page.view.now, "skip"),
  back: () => page.lesson.position && playStage(page.lesson.position - 1),
  again: () => playStage(page.lesson.position),
  async next() {
    const { lesson } = page;
    if (!lesson) await open(`lesson=${page.contents[0].name}`);
    else if (lesson.position + 1 < lesson.stages.length) await playStage(lesson.position + 1);
    else chooseLesson(Boolean(lesson.violates));
  },
  leave: () => act(),
  async "toggle-rule"() {
    const name = page.lesson?.name ?? page.fields.get("break");
    if (page.lesson) return begin(name, !page.lesson.isBroken);
    page.fields.delete("break");
    page.panic = null;
    await show(page.view.now);
  },
  "show-patch"() {
    const patch = page.patches[page.lesson?.name ?? page.fields.get("break")];
    openDialog("The planted bug", element("p", {}, "This change breaks the rule. The simulator's tests must detect it."),
      code(patch.slice(patch.indexOf("--- ")), (line) => ({ "+": "added", "-": "removed" })[line[0]] ?? ""));
  },
  random: () => act(`random.${page.view.has_random_faults ? "off" : "on"}`),
  "open-lessons": () => chooseLesson(false),
  "open-rules": () => chooseLesson(true),
  "open-words": () => openDialog("Symbols and words", $("words").content.cloneNode(true)),
  "open-links": showLinks,
  "open-messages": showMessages,
  "open-new"() {
    const start = (count) => choice(async () => {
      await open(`seed=${Math.floor(Math.random() * 1e6)}&members=${count}&at=${FOUNDED_AT}`);
      page.isPlaying = !reducedMotion.matches;
    });
    openDialog("New cluster", element("p", { className: "bar" }, "Members:",
      ...[1, 2, 3, 4, 5, 6, 7].map((count) => button(String(count), start(count), { id: `new-${count}` }))));
  },
  share() {
    const link = `${location.origin}${location.pathname}#${linkAt(page.view.now)}`;
    const field = element("input", { id: "link", readOnly: true, value: link, ariaLabel: "The link" });
    const state = element("p", { role: "status" }, "This link has the seed and all actions, so it reproduces this moment.");
    openDialog("Link", state, field);
    field.select();
    navigator.clipboard?.writeText(link).then(() => state.append(" It is copied."), () => {});
  },
};

for (const [id, task] of Object.entries(clicks)) {
  // A click during the preparation was meant for the previous run.
  $(id).addEventListener("click", () => page.isPreparing || enqueue(task));
}
for (const node of document.querySelectorAll("[data-verb], [data-action]")) {
  node.addEventListener("click", () => enqueue(() => act(node.dataset.action ?? `${node.dataset.verb}.${page.selected}`)));
}
$("ask").addEventListener("submit", (event) => {
  event.preventDefault();
  const words = $("request").value.trim().split(/\s+/).map((word) => (/^\w+$/.test(word) ? word : "_"));
  enqueue(async () => {
    await act(["ask", page.selected, ...words].join("."));
    page.isPlaying ||= !reducedMotion.matches && !page.view.is_over;
  });
});
let wanted = null;
function moveToWanted() {
  const at = wanted;
  wanted = null;
  return move(at);
}
$("timeline").addEventListener("input", ({ target }) => {
  // A replay can be slower than the pointer, so only the last position matters.
  if (wanted === null) enqueue(moveToWanted);
  wanted = Math.round(target.value);
});
document.addEventListener("keydown", ({ key, target, ctrlKey, metaKey, altKey }) => {
  const id = { p: "play", s: "step", n: "skip" }[key];
  if (id && !ctrlKey && !metaKey && !altKey && !target.closest("#request, select, dialog")) $(id).click();
});
addEventListener("hashchange", () => {
  const link = location.hash.slice(1);
  enqueue(() => open(link));
});

enqueue(async () => {
  Object.assign(page, await (await fetch("rules.json")).json());
  page.contents = await request("contents");
  await open(location.hash.slice(1));
});
requestAnimationFrame(onFrame);

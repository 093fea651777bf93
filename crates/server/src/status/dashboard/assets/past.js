// The past that the members have recorded: the main figures and the events.
// All times come from the members, so the browser's clock may be wrong.

import { TimeAxis, eventChart, figureChart } from "./charts.js";
import { duration } from "./model.js";
import { page } from "./session.js";
import { $, address, button, clock, element, hint, patch, route, short, size } from "./view.js";

/** The periods that the visitor can select, in seconds. */
const SPANS = [600, 3_600, 86_400];

/** The timeout of a request, in milliseconds. */
const TIMEOUT = 5_000;

/** The number of events that are listed at first. */
const EVENTS_SHOWN = 10;

/** A limit that exceeds the events of all members together. */
const EVENTS_MAX = 100_000;

/** The number of events that are described at the cursor. */
const EVENTS_DESCRIBED = 3;

const DAY_FORMAT = { weekday: "long", month: "long", day: "numeric" };

/** The number of steps that each arrow key moves the cursor. */
const CURSOR_STEPS = { ArrowLeft: -1, ArrowRight: 1 };

/**
 * The figures. `value` reads one from a point, and is `null` if that lacks it. `note` explains the
 * value at a point. The scale ends at the highest value, but at least at `scaleMin`. A figure
 * `ofRequests` needs the whole step of each member, and is otherwise only a minimum.
 */
const FIGURES = [
  {
    name: "Tolerated failures",
    value: (point) => point.tolerated_failures,
    format: (value) => (value < 0 ? "outage" : String(value)),
    scaleMin: 1,
  },
  {
    name: "Space",
    value: ({ space_used: used, space_limit: limit }) => (limit ? 100 * used / limit : null),
    format: (percent) => `${Math.floor(percent)} %`,
    note: ({ space_used: used, space_limit: limit }) => limit && `${size(used)} of ${size(limit)}`,
    scaleMin: 100,
  },
  {
    name: "Requests",
    value: (point) => point.requests_per_second,
    format: (rate) => `${short(rate)}/s`,
    ofRequests: true,
    scaleMin: 1,
  },
  {
    name: "Latency, p99",
    value: (point) => point.p99_ms,
    format: (millis) => (millis < 1000 ? `${short(millis)} ms` : `${short(millis / 1000)} s`),
    note: (point) => point.requests_per_second === 0 && "no requests",
    ofRequests: true,
    scaleMin: 10,
  },
  {
    name: "Age of the backup",
    value: (point) => point.backup_age_ms,
    format: duration,
    note: () => cursor === null && lacksBackup() && "no backup",
    scaleMin: 60_000,
  },
];

/** The time that the visitor points at, or `null`. */
let cursor = null;

let showsAllEvents = false;

/** The number of the latest load. An earlier one is discarded. */
let latestLoad = 0;

/** Loads and draws the figures and the events. After a failure, the previous ones stay. */
export async function loadPast() {
  latestLoad += 1;
  const load = latestLoad;
  const { past } = page.session;
  const span = selectedSpan();
  const paths = [`figures?span=${span}`, `events?limit=${EVENTS_MAX}`];
  const [figures, record] = await Promise.all(paths.map(get));
  if (load !== latestLoad || past !== page.session.past) return;

  if (past.record && record) announce(record.events);
  past.isStale = !figures || !record;
  past.record = record ?? past.record;

  // The charts need the span of the request, in milliseconds.
  if (figures) past.figures = { ...figures, span: span * 1000 };
  drawPast();
}

export function drawPast() {
  drawFigures();
  drawEvents();
}

function selectedSpan() {
  return SPANS.find((span) => String(span) === route().one("span")) ?? defaultSpan();
}

/** Returns ten minutes until a member has recorded more than that, and then an hour. */
function defaultSpan() {
  const [tenMinutes, hour] = SPANS;
  const { model } = page.session;
  const uptimes = [...model.last.values()].map(({ status }) => status.uptime_ms / 1000);
  return uptimes.some((uptime) => uptime > tenMinutes) ? hour : tenMinutes;
}

/** Returns a response of the polled member, or `null`. */
async function get(path) {
  try {
    const response = await page.login.send(path, TIMEOUT);
    return response.ok ? await response.json() : null;
  } catch {
    return null;
  }
}

/** Passes the events that follow the known ones to screen readers. */
function announce(events) {
  const knownUntil = page.session.past.record.events.at(-1)?.at_ms ?? 0;
  const texts = events.filter((event) => event.at_ms > knownUntil).map((event) => event.text);
  if (texts.length > 0) $("news").textContent = texts.join(" ");
}

/** Returns a sentence on the parts that a response lacks, or an empty text. */
function describeGaps(response) {
  const { isStale } = page.session.past;
  if (isStale) return "No member sends its record, so this may be out of date.";

  const missing = response?.missing ?? [];
  return missing.length > 0 ? `The record of ${missing.join(", ")} is unavailable.` : "";
}

// Figures

function drawFigures() {
  const { figures, isStale } = page.session.past;
  patch($("spans"), SPANS.map(spanLink));

  const points = figures?.points ?? [];
  const rows = FIGURES.map((figure) => figureRow(figure, shownPoint(figure, points)));
  patch($("figures"), rows, chartRow("Events"));

  $("figures").toggleAttribute("data-stale", isStale);
  $("figures-time").textContent = cursor === null ? "" : `at ${clock(cursor, "medium")}`;
  $("figures-hint").textContent = describeCursor() || legend(points);

  // The charts need the width of their places.
  if (points.length > 0 && !$("overview").hidden) drawCharts();
}

/** Returns the link to a period. A paused page loads nothing, so it has only its own period. */
function spanLink(span) {
  const { past, pausedAt } = page.session;
  const isPaused = pausedAt !== null;
  const isShown = isPaused ? span * 1000 === past.figures?.span : span === selectedSpan();

  const target = isPaused ? { hidden: !isShown } : { href: address("", { span }) };
  return element("a", { ...target, ariaCurrent: isShown ? "true" : null }, duration(span * 1000));
}

function legend(points) {
  const hasMinimum = points.some((point) => !point.is_complete && point.requests_per_second);
  return [
    points.some(isOutage) && "A red area includes a time without a leader.",
    "A gap has no record.",
    hasMinimum && "A dashed line is a minimum, because a member's record is missing.",
    describeGaps(page.session.past.figures),
  ].filter(Boolean).join(" ");
}

/** Returns true if all members answer, and none has a backup. */
function lacksBackup() {
  const { answered, view } = page.session.model;
  return answered && view.members.every(({ status }) => status && !status.backup);
}

function isMinimum(figure, point) {
  return figure.ofRequests && !point.is_complete;
}

function isOutage(point) {
  return point.tolerated_failures < 0;
}

/** Returns the point whose value is written beside a chart, if there is one. */
function shownPoint(figure, points) {
  const { figures } = page.session.past;
  const isAtCursor = ({ at_ms: at }) => at <= cursor && cursor < at + figures.step_ms;
  if (cursor !== null) return points.find(isAtCursor);

  // The current step may have too few requests so far.
  return (figure.ofRequests && points.at(-2)) || points.at(-1);
}

/** Returns the name of a figure, its value at `point`, and the place of its chart. */
function figureRow(figure, point) {
  let value = point ? figure.value(point) : null;

  // A step has its worst value, but the verdict has the present one.
  const verdict = page.session.model.verdict();
  if (figure === FIGURES[0] && cursor === null && verdict) value = verdict.tolerated_failures ?? -1;

  return chartRow(figure.name, [
    element("small", {}, value !== null && isMinimum(figure, point) && "at least "),
    element("strong", {}, value === null ? "–" : figure.format(value)),
    element("small", {}, point && figure.note?.(point)),
  ]);
}

function chartRow(name, content) {
  const text = element("p", {}, element("span", {}, name), content);
  return element("div.figure", {}, text, element("div.chart", {}));
}

/** Returns the axis of all charts. It ends with the current step. */
function timeAxis() {
  const { points, step_ms: step, span } = page.session.past.figures;
  const right = $("figures").querySelector(".chart").clientWidth;
  return new TimeAxis({ left: 0, right, now: points.at(-1).at_ms + step, span });
}

function drawCharts() {
  const { figures, record } = page.session.past;
  const axis = timeAxis();
  const places = [...$("figures").querySelectorAll(".chart")];
  const periodOf = ({ at_ms: from }) => ({ from, to: from + figures.step_ms });
  const outages = figures.points.filter(isOutage).map(periodOf);

  for (const [position, figure] of FIGURES.entries()) {
    const { value, format, scaleMin } = figure;
    const all = figures.points.map((point) =>
      ({ ...periodOf(point), value: value(point), isMinimum: isMinimum(figure, point) }));
    const steps = all.filter((step) => step.value !== null);
    const max = Math.max(scaleMin, ...steps.map((step) => step.value));
    const maxLabel = `scale: ${format(max)}`;

    const chart = figureChart({ steps, max, maxLabel, outages }, axis, cursor);
    places[position].append(chart);
  }

  // A long period must not cover the events within it.
  const periods = (record?.events ?? []).map(eventPeriod).filter(({ to }) => to <= axis.now);
  periods.sort((one, other) => (other.to - other.from) - (one.to - one.from));
  places.at(-1).append(eventChart(periods, axis, cursor, (at) => clock(at, "short")));
}

/** Returns `{ from, to, tone }`. A pause begins its period, and any other event ends it. */
function eventPeriod({ at_ms: at, kind, duration_ms: millis, is_problem: isProblem }) {
  const from = kind === "paused" ? at : at - (millis ?? 0);
  const to = from + (millis ?? 0);
  if (isProblem) return { from, to, tone: "problem" };
  return { from, to, tone: millis ? "period" : "" };
}

/** Returns the texts of the events near the cursor, or else those of the periods around it. */
function describeCursor() {
  const { figures, record } = page.session.past;
  if (cursor === null || !figures || !record) return "";

  const distance = (event) => Math.abs(event.at_ms - cursor);
  const near = record.events.filter((event) => distance(event) < figures.span / 100);
  near.sort((one, other) => distance(one) - distance(other));

  const closest = near.slice(0, EVENTS_DESCRIBED).sort((one, other) => one.at_ms - other.at_ms);
  const texts = closest.map(({ at_ms: at, text }) => `${clock(at, "medium")} ${text}`);
  const periods = record.events.flatMap(describePeriod);
  return texts.join(" ") || periods.join(" ");
}

/** Describes the period of an event, if it includes the cursor. */
function describePeriod(event) {
  const { from, to } = eventPeriod(event);
  if (cursor < from || to < cursor) return [];

  // The text of an election or a start describes the end of its period.
  const texts = { leader: "No leader.", started: `${event.member} did not run.` };
  const beginning = clock(from, "medium") + (event.is_minimum ? " or earlier" : "");
  return `${beginning} to ${clock(to, "medium")}: ${texts[event.kind] ?? event.text}`;
}

/** Moves the cursor to the time that `locate` finds on the axis. Outside, the cursor disappears. */
function moveCursor(locate) {
  if (!page.session.past.figures?.points.length) return;

  const axis = timeAxis();
  const at = locate(axis);
  cursor = at !== null && axis.now - axis.span <= at && at < axis.now ? at : null;
  drawFigures();
}

// A tap has no move.
for (const type of ["pointermove", "pointerdown"]) {
  $("figures").addEventListener(type, ({ clientX }) => moveCursor(({ now, span }) => {
    const { right, width } = $("figures").querySelector(".chart").getBoundingClientRect();
    return now - span * (right - clientX) / width;
  }));
}
$("figures").addEventListener("keydown", (event) => {
  const steps = CURSOR_STEPS[event.key];
  if (!steps || event.altKey) return;

  event.preventDefault();
  moveCursor(({ now }) => (cursor ?? now) + steps * page.session.past.figures.step_ms);
});
for (const type of ["pointerleave", "blur"]) {
  $("figures").addEventListener(type, ({ pointerType }) => {
    // A finger leaves at the end of each tap, before its owner can read anything.
    if (pointerType !== "touch") moveCursor(() => null);
  });
}

// Events

function drawEvents() {
  const { record, isStale } = page.session.past;
  const all = record?.events.toReversed() ?? [];
  const shown = showsAllEvents ? all : all.slice(0, EVENTS_SHOWN);

  const byDate = Map.groupBy(shown, (event) => new Date(event.at_ms).toDateString());
  const days = [...byDate.values()].map((events) => [
    element("h3", {}, dayOf(events[0])),
    element("ol.events", {}, events.map(eventItem)),
  ]);

  const label = showsAllEvents ? "Show fewer" : `Show all ${all.length}`;
  const toggle = button(label, () => {
    showsAllEvents = !showsAllEvents;
    drawEvents();
  });

  patch($("events"),
    days,
    !record && !isStale && hint("Loading the events…"),
    record && all.length === 0 && hint("There are no events."),
    hint(describeGaps(record)),
    showsAllEvents && record?.discarded_before_ms && hint(
      `Events before ${new Date(record.discarded_before_ms).toLocaleString()} may be missing, `,
      "because a member keeps only 1,000."),
    all.length > EVENTS_SHOWN && element("p.bar", { key: "bar" }, toggle),
  );
}

/** Returns the heading of an event's day. It names the time zone, because a log may use another. */
function dayOf({ at_ms: at }) {
  const parts = new Intl.DateTimeFormat([], { timeZoneName: "short" }).formatToParts(at);
  const zone = parts.find(({ type }) => type === "timeZoneName").value;
  return `${new Date(at).toLocaleDateString([], DAY_FORMAT)} (${zone})`;
}

function eventItem({ at_ms: at, text, is_problem: isProblem }) {
  const [label, symbol] = isProblem ? ["Problem", "✕"] : ["Event", "•"];

  return element("li", { className: isProblem ? "problem" : "", key: `${at} ${text}` },
    element("time", {}, clock(at, "medium")),
    element("b", { role: "img", ariaLabel: label }, symbol),
    element("span", {}, text),
  );
}

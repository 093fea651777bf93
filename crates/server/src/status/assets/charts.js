// SVG time charts: line charts and role timelines. Lengths are in pixels, times in milliseconds.

const SVG_NAMESPACE = "http://www.w3.org/2000/svg";

/** The space to the right of each chart. */
const MARGIN_RIGHT = 4;

/** The space between the plot and the labels to its left. */
const LABEL_GAP = 8;

/** The labels of the time axis. `age` is a fraction of the span. */
const TICKS = [
  { age: 1, anchor: "start" },
  { age: 2 / 3, anchor: "middle" },
  { age: 1 / 3, anchor: "middle" },
  { age: 0, anchor: "end" },
];

function svg(tag, attributes, ...children) {
  const element = document.createElementNS(SVG_NAMESPACE, tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);

  element.append(...children);
  return element;
}

/** Returns an empty picture. Screen readers skip it, and read the label of its parent instead. */
function emptyPicture(width, height) {
  return svg("svg", { height, viewBox: `0 0 ${width} ${height}`, "aria-hidden": true });
}

/** Formats a number compactly. */
export function short(value) {
  if (value === 0) return "0";
  if (value < 1) return value.toFixed(2);
  if (value < 10) return value.toFixed(1);
  return Math.round(value).toLocaleString("en");
}

/** The horizontal axis, which shows the `span` before `now` between `left` and `right`. */
class TimeAxis {
  constructor({ left, right, now, span }) {
    this.left = left;
    this.right = right;
    this.now = now;
    this.span = span;
  }

  /** Returns the position of a time. A time before the span lies outside the axis. */
  x(at) {
    return this.left + (this.right - this.left) * (1 - (this.now - at) / this.span);
  }

  /** Returns the labels for a plot that ends at `bottom`. */
  labels(bottom) {
    return TICKS.map(({ age, anchor }) => {
      const x = this.x(this.now - this.span * age);
      const text = age === 0 ? "now" : `−${Math.round(this.span * age / 1000)} s`;
      return svg("text", { x, y: bottom + 16, "text-anchor": anchor }, text);
    });
  }
}

// Line charts

const CHART_WIDTH_MIN = 240;
const CHART_HEIGHT = 172;

/** The edges of the plot within a line chart. The rest of the chart has the labels. */
const PLOT_LEFT = 58;
const PLOT_TOP = 8;
const PLOT_BOTTOM = 150;

/** The heights of the grid lines, as fractions of the plot. */
const GRID_LEVELS = [0, 0.5, 1];

/** The minimum width of a period without a leader, so that a short one is visible. */
const SHADE_WIDTH_MIN = 2;

/** The distance that each arrow key moves the cursor. */
const CURSOR_STEPS = { ArrowLeft: -8, ArrowRight: 8 };

/** The space that the cursor's label needs. */
const CURSOR_LABEL_WIDTH = 150;

/** The vertical axis, which shows the values from zero to a round number. */
class ValueAxis {
  constructor(values) {
    this.max = roundUp(Math.max(...values, 1));
  }

  /** Returns the position of a value. */
  y(value) {
    return PLOT_BOTTOM - (PLOT_BOTTOM - PLOT_TOP) * (value / this.max);
  }
}

/** Rounds up to 1, 2 or 5 times a power of ten. */
function roundUp(value) {
  // A value that exceeds a bound only by a rounding error still gets that bound.
  const tolerance = 1.0001;

  const power = 10 ** Math.floor(Math.log10(value));
  const bounds = [1, 2, 5, 10].map((factor) => factor * power);
  return bounds.find((bound) => value <= bound * tolerance);
}

/** A line chart whose cursor follows the pointer and the arrow keys. */
export class LineChart {
  #element;
  #unit;

  /** The horizontal position of the cursor, or `null` if it is hidden. */
  #cursor = null;

  /** The data and the axes of the last drawing. */
  #data = null;
  #timeAxis = null;
  #valueAxis = null;

  constructor(element, unit) {
    this.#element = element;
    this.#unit = unit;

    element.tabIndex = 0;
    element.setAttribute("role", "img");

    element.addEventListener("pointermove", (event) => {
      this.#setCursor(event.clientX - element.getBoundingClientRect().left);
    });
    element.addEventListener("pointerleave", () => this.#setCursor(null));
    element.addEventListener("blur", () => this.#setCursor(null));
    element.addEventListener("keydown", (event) => this.#onKeyDown(event));
  }

  /** Draws `points` (`{ at, value }`, a value of null is a gap) and shades `leaderless`. */
  draw(data) {
    const { points, now, span } = data;
    const visible = points.filter((point) => point.value !== null && now - point.at < span);
    const values = visible.map((point) => point.value);
    const width = Math.max(CHART_WIDTH_MIN, this.#element.clientWidth);

    this.#data = data;
    this.#timeAxis = new TimeAxis({ left: PLOT_LEFT, right: width - MARGIN_RIGHT, now, span });
    this.#valueAxis = new ValueAxis(values);

    // The oldest points lie to the left of the plot, where they must not cover the labels.
    const clipId = `${this.#element.id}-clip`;
    const plot = svg("g", { "clip-path": `url(#${clipId})` }, ...this.#shades(), ...this.#lines());

    const picture = emptyPicture(width, CHART_HEIGHT);
    picture.append(this.#clipPath(clipId), ...this.#grid(), plot);
    picture.append(...this.#timeAxis.labels(PLOT_BOTTOM), ...this.#cursorMarks(visible));

    this.#element.replaceChildren(picture);
    this.#element.setAttribute("aria-label", this.#describe(values));
  }

  #onKeyDown(event) {
    const step = CURSOR_STEPS[event.key];
    if (!step) return;
    event.preventDefault();

    // A hidden cursor starts at the newest point.
    const { left, right } = this.#timeAxis;
    const position = (this.#cursor ?? right) + step;
    this.#setCursor(Math.min(right, Math.max(left, position)));
  }

  #setCursor(position) {
    this.#cursor = position;
    if (this.#data) this.draw(this.#data);
  }

  #clipPath(id) {
    const { left, right } = this.#timeAxis;
    const area = svg("rect", { x: left, y: 0, width: right - left, height: PLOT_BOTTOM + 1 });
    return svg("clipPath", { id }, area);
  }

  /** Returns the horizontal grid lines, and their labels. */
  #grid() {
    const { left, right } = this.#timeAxis;

    return GRID_LEVELS.flatMap((level) => {
      const value = this.#valueAxis.max * level;
      const y = this.#valueAxis.y(value);
      const label = level === 0 ? "0" : this.#format(value);
      return [
        svg("path", { class: "grid", d: `M${left} ${y}H${right}` }),
        svg("text", { x: left - LABEL_GAP, y: y + 4, "text-anchor": "end" }, label),
      ];
    });
  }

  /** Returns a rectangle for each period without a leader. */
  #shades() {
    return this.#data.leaderless.map((period) => {
      const x = this.#timeAxis.x(period.from);
      const width = Math.max(SHADE_WIDTH_MIN, this.#timeAxis.x(period.to) - x);
      return svg("rect", { class: "lost", x, y: PLOT_TOP, width, height: PLOT_BOTTOM - PLOT_TOP });
    });
  }

  /** Returns a line and the area below it, for each run of points without a gap. */
  #lines() {
    const xOf = (point) => this.#timeAxis.x(point.at).toFixed(1);
    const yOf = (point) => this.#valueAxis.y(point.value).toFixed(1);

    return splitAtGaps(this.#data.points).flatMap((run) => {
      const line = run.map((point) => `${xOf(point)} ${yOf(point)}`).join("L");
      const baseline = `${xOf(run.at(-1))} ${PLOT_BOTTOM}L${xOf(run[0])} ${PLOT_BOTTOM}`;
      return [
        svg("path", { class: "area", d: `M${line}L${baseline}Z` }),
        svg("path", { class: "line", d: `M${line}` }),
      ];
    });
  }

  /** Returns the cursor at the nearest of `points`, with the value and the age of that point. */
  #cursorMarks(points) {
    if (this.#cursor === null || points.length === 0) return [];

    const distance = (point) => Math.abs(this.#timeAxis.x(point.at) - this.#cursor);
    let nearest = points[0];
    for (const point of points) {
      if (distance(point) < distance(nearest)) nearest = point;
    }

    const x = this.#timeAxis.x(nearest.at);
    const y = this.#valueAxis.y(nearest.value);
    return [
      svg("path", { class: "cursor", d: `M${x} ${PLOT_TOP}V${PLOT_BOTTOM}` }),
      svg("circle", { class: "dot", cx: x, cy: y, r: 4.5 }),
      this.#cursorLabel(nearest, x),
    ];
  }

  #cursorLabel(point, cursorX) {
    const ageSeconds = Math.round((this.#data.now - point.at) / 1000);
    const age = ageSeconds === 0 ? "now" : `${ageSeconds} s ago`;
    const text = `${this.#format(point.value)} · ${age}`;

    const fitsRight = cursorX <= this.#timeAxis.right - CURSOR_LABEL_WIDTH;
    const x = fitsRight ? cursorX + 9 : cursorX - 9;
    const anchor = fitsRight ? "start" : "end";
    return svg("text", { class: "name", x, y: PLOT_TOP + 12, "text-anchor": anchor }, text);
  }

  /** Returns the text that replaces the chart for a screen reader. */
  #describe(values) {
    const subject = `${this.#data.name} over the last ${this.#data.span / 1000} seconds`;
    if (values.length === 0) return `${subject}: now nothing yet.`;

    const newest = this.#format(values.at(-1));
    const peak = this.#format(Math.max(...values));
    return `${subject}: now ${newest}, at most ${peak}.`;
  }

  #format(value) {
    return `${short(value)}${this.#unit}`;
  }
}

/** Splits a line at its gaps, and returns the runs of points between them. */
function splitAtGaps(points) {
  const runs = [[]];
  for (const point of points) {
    if (point.value === null) {
      runs.push([]);
    } else {
      runs.at(-1).push(point);
    }
  }

  return runs.filter((run) => run.length > 0);
}

// Timelines

const TIMELINE_WIDTH_MIN = 300;
const LANE_HEIGHT = 30;

/** The space below the lanes, which has the time labels. */
const TIME_LABELS_HEIGHT = 24;

/** The thickness of each role's bar. */
const THICKNESS = { leader: 18, follower: 6, candidate: 12 };

/** The minimum width of a bar, so that a short role is visible. */
const BAR_WIDTH_MIN = 1.5;

/** The estimated widths of a letter in a member's name, and of a digit in a term. */
const LETTER_WIDTH = 8;
const DIGIT_WIDTH = 7;

/** The space that a bar needs around its term. */
const TERM_PADDING = 14;

/** Draws each member's roles over time, one lane per member. `words` is for screen readers. */
export function drawLanes(element, { lanes, now, span, words }) {
  const width = Math.max(TIMELINE_WIDTH_MIN, element.clientWidth);
  const bottom = lanes.length * LANE_HEIGHT;

  // The names get the space that the longest one needs, but at most a quarter of the width.
  const longestName = Math.max(...lanes.map((lane) => lane.name.length), 2);
  const left = Math.min(width / 4, 12 + longestName * LETTER_WIDTH);
  const timeAxis = new TimeAxis({ left, right: width - MARGIN_RIGHT, now, span });

  const picture = emptyPicture(width, bottom + TIME_LABELS_HEIGHT);
  for (const [position, lane] of lanes.entries()) {
    const middle = position * LANE_HEIGHT + LANE_HEIGHT / 2;
    picture.append(...laneMarks(lane, timeAxis, middle));
  }
  picture.append(...timeAxis.labels(bottom));

  element.replaceChildren(picture);
  element.setAttribute("role", "img");
  element.setAttribute("aria-label", words);
}

/** Returns the line, the name and the bars of a lane whose centre is at the height `middle`. */
function laneMarks({ name, segments }, timeAxis, middle) {
  const { left, right } = timeAxis;
  const lettersMax = Math.floor((left - LABEL_GAP) / LETTER_WIDTH);
  const label = name.length > lettersMax ? `${name.slice(0, lettersMax - 1)}…` : name;

  return [
    svg("path", { class: "grid", d: `M${left} ${middle}H${right}` }),
    svg("text", { class: "name", x: 0, y: middle + 4.5 }, label),
    ...segments.flatMap((segment) => segmentMarks(segment, timeAxis, middle)),
  ];
}

/** Returns the bar for one role. A leader's bar also shows its term, if that fits. */
function segmentMarks({ from, to, role, term }, timeAxis, middle) {
  // A role that began before the span must not cover the name.
  const x = Math.max(timeAxis.left, timeAxis.x(from));
  const width = Math.max(timeAxis.x(to) - x, BAR_WIDTH_MIN);
  if (role === "down") return [svg("path", { class: "lane down", d: `M${x} ${middle}h${width}` })];

  const height = THICKNESS[role];
  const bar = svg("rect", { class: `lane ${role}`, x, y: middle - height / 2, width, height });

  const label = String(term);
  const doesLabelFit = TERM_PADDING + label.length * DIGIT_WIDTH < width;
  if (role !== "leader" || !doesLabelFit) return [bar];

  return [bar, svg("text", { class: "term", x: x + 6, y: middle + 4 }, label)];
}

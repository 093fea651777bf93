// SVG time charts: figures, events and roles. Lengths are in pixels, times in milliseconds.

const SVG_NAMESPACE = "http://www.w3.org/2000/svg";

/** The space to the right of each chart. */
const MARGIN_RIGHT = 4;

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

/** The horizontal axis, which shows the `span` before `now` between `left` and `right`. */
export class TimeAxis {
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

  /** Returns the labels for a plot that ends at `bottom`. `format` names a time before now. */
  labels(bottom, format) {
    return TICKS.map(({ age, anchor }) => {
      const at = this.now - this.span * age;
      const x = this.x(at);
      const text = age === 0 ? "now" : format(at);
      return svg("text", { x, y: bottom + 16, "text-anchor": anchor }, text);
    });
  }
}

// Figures and events

const FIGURE_HEIGHT = 46;
const EVENT_HEIGHT = 14;

/** The space above a figure's highest value, which has the label of the scale. */
const SCALE_HEIGHT = 14;

/** The minimum width of a period, so that a short one is visible. */
const PERIOD_WIDTH_MIN = 3;

/** Returns a rectangle for the period `{ from, to }`, or nothing if that precedes the axis. */
function periodMark(className, { from, to }, timeAxis, height) {
  const x = Math.max(timeAxis.left, timeAxis.x(from));
  const width = Math.max(PERIOD_WIDTH_MIN, timeAxis.x(to) - x);
  return timeAxis.x(to) < timeAxis.left ? "" : svg("rect", { class: className, x, width, height });
}

/** Returns a vertical line at the time `cursor`, unless that is `null`. */
function cursorMark(cursor, timeAxis, height) {
  if (cursor === null) return "";
  return svg("path", { class: "cursor", d: `M${timeAxis.x(cursor)} 0V${height}` });
}

/**
 * Returns the chart of a figure. `steps` are `{ from, to, value, isMinimum }`, and may have gaps.
 * The scale ends at `max`, which is named `maxLabel`. The periods in `outages` are shaded.
 */
export function figureChart({ steps, max, maxLabel, outages }, timeAxis, cursor) {
  const bottom = FIGURE_HEIGHT;
  const x = (at) => Math.max(timeAxis.left, timeAxis.x(at)).toFixed(1);
  const y = (value) => (bottom - (bottom - SCALE_HEIGHT) * Math.max(0, value) / max).toFixed(1);

  // A value holds for its whole step. A line between two steps would invent values.
  const lines = { line: "", minimum: "" };
  let area = "";
  for (const [position, { from, to, value, isMinimum }] of steps.entries()) {
    const previous = steps[position - 1];
    const isJoined = previous?.to === from && previous.isMinimum === isMinimum;
    const start = isJoined ? `V${y(value)}` : `M${x(from)} ${y(value)}`;
    lines[isMinimum ? "minimum" : "line"] += `${start}H${x(to)}`;
    area += `M${x(from)} ${bottom}V${y(value)}H${x(to)}V${bottom}Z`;
  }

  const picture = emptyPicture(timeAxis.right, bottom);
  picture.append(
    svg("path", { class: "grid", d: `M0 ${bottom}H${timeAxis.right}` }),
    svg("g", { class: "lost" }, ...outages.map((one) => periodMark("", one, timeAxis, bottom))),
    svg("path", { class: "area", d: area }),
    svg("path", { class: "line", d: lines.line }),
    svg("path", { class: "line minimum", d: lines.minimum }),
    svg("text", { x: 0, y: SCALE_HEIGHT - 3 }, steps.length > 0 ? maxLabel : ""),
    cursorMark(cursor, timeAxis, bottom),
  );
  return picture;
}

/** Returns a mark for each of `periods`, which are `{ from, to, tone }`, and the time labels. */
export function eventChart(periods, timeAxis, cursor, format) {
  const picture = emptyPicture(timeAxis.right, EVENT_HEIGHT + TIME_LABELS_HEIGHT);
  picture.append(
    svg("path", { class: "grid", d: `M0 ${EVENT_HEIGHT}H${timeAxis.right}` }),
    ...periods.map((period) => periodMark(`event ${period.tone}`, period, timeAxis, EVENT_HEIGHT)),
    cursorMark(cursor, timeAxis, EVENT_HEIGHT),
    ...timeAxis.labels(EVENT_HEIGHT, format),
  );
  return picture;
}

// Timelines

const TIMELINE_WIDTH_MIN = 300;
const LANE_HEIGHT = 30;

/** The height of a name that stands above its lane. */
const NAME_HEIGHT = 14;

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

  // Names that need more than a quarter of the width stand above their lanes.
  const longestName = Math.max(...lanes.map((lane) => lane.name.length), 2);
  const namesWidth = 12 + longestName * LETTER_WIDTH;
  const nameHeight = namesWidth > width / 4 ? NAME_HEIGHT : 0;
  const left = nameHeight ? 0 : namesWidth;
  const timeAxis = new TimeAxis({ left, right: width - MARGIN_RIGHT, now, span });

  const bottom = lanes.length * (nameHeight + LANE_HEIGHT);
  const picture = emptyPicture(width, bottom + TIME_LABELS_HEIGHT);
  for (const [position, lane] of lanes.entries()) {
    const middle = (position + 1) * (nameHeight + LANE_HEIGHT) - LANE_HEIGHT / 2;
    const y = nameHeight ? middle - nameHeight : middle + 4.5;
    picture.append(
      svg("path", { class: "grid", d: `M${left} ${middle}H${timeAxis.right}` }),
      svg("text", { class: "name", x: 0, y }, fitted(lane.name, width)),
      ...lane.segments.flatMap((segment) => segmentMarks(segment, timeAxis, middle)),
    );
  }
  picture.append(...timeAxis.labels(bottom, (at) => `−${Math.round((now - at) / 1000)} s`));

  element.replaceChildren(picture);
  element.setAttribute("role", "img");
  element.setAttribute("aria-label", words);
}

/** Shortens a name to `width`. It keeps both ends, where the names of members usually differ. */
function fitted(name, width) {
  const half = Math.floor(width / LETTER_WIDTH / 2);
  return name.length > 2 * half ? `${name.slice(0, half - 1)}…${name.slice(-half)}` : name;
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

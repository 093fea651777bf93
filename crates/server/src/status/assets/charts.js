// SVG time charts: line charts and role timelines.

const NS = "http://www.w3.org/2000/svg";

function svg(tag, attributes, ...children) {
  const element = document.createElementNS(NS, tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/** Rounds up to 1, 2 or 5 times a power of ten. */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].map((factor) => factor * power).find((bound) => value <= bound * 1.0001);
}

/** Formats a number compactly. */
export function short(value) {
  if (value === 0) return "0";
  if (value < 10) return value.toFixed(value < 1 ? 2 : 1);
  return Math.round(value).toLocaleString("en");
}

/** The positions of the time labels, as fractions of the span. */
const TICKS = [1, 2 / 3, 1 / 3, 0];

function timeAxis(x, now, span, bottom) {
  return TICKS.map((part) => svg("text", {
    x: x(now - span * part),
    y: bottom + 16,
    "text-anchor": part === 0 ? "end" : part === 1 ? "start" : "middle",
  }, part === 0 ? "now" : `−${Math.round(span * part / 1000)} s`));
}

/** A line chart whose cursor follows the pointer and the arrow keys. */
export class LineChart {
  #element;
  #unit;
  #cursor = null;
  #drawn = null;

  constructor(element, unit) {
    this.#element = element;
    this.#unit = unit;
    element.tabIndex = 0;
    element.setAttribute("role", "img");
    element.addEventListener("pointermove", (event) => {
      this.#cursor = event.clientX - element.getBoundingClientRect().left;
      this.#redraw();
    });
    element.addEventListener("pointerleave", () => this.#forget());
    element.addEventListener("blur", () => this.#forget());
    element.addEventListener("keydown", (event) => {
      const step = { ArrowLeft: -8, ArrowRight: 8 }[event.key];
      if (!step) return;
      event.preventDefault();
      const { right, left } = this.#drawn.area;
      this.#cursor = Math.min(right, Math.max(left, (this.#cursor ?? right) + step));
      this.#redraw();
    });
  }

  #forget() {
    this.#cursor = null;
    this.#redraw();
  }

  #redraw() {
    if (this.#drawn) this.draw(this.#drawn);
  }

  /** Draws `points` (`{ at, value }`, a value of null is a gap) and shades `leaderless`. */
  draw({ points, leaderless, now, span, name }) {
    const width = Math.max(240, this.#element.clientWidth);
    const [left, right, top, bottom] = [58, width - 4, 8, 150];
    this.#drawn = { points, leaderless, now, span, name, area: { left, right } };
    const isShown = (point) => point.value !== null && now - point.at < span;
    const values = points.filter(isShown).map((point) => point.value);
    const most = roundUp(Math.max(...values, 1));
    const x = (at) => left + (right - left) * (1 - (now - at) / span);
    const y = (value) => bottom - (bottom - top) * (value / most);
    const clip = `${this.#element.id}-clip`;
    const picture = svg("svg", { height: 172, viewBox: `0 0 ${width} 172`, "aria-hidden": true },
      svg("clipPath", { id: clip },
        svg("rect", { x: left, y: 0, width: right - left, height: bottom + 1 })));
    for (const part of [0, 0.5, 1]) {
      const at = y(most * part);
      picture.append(svg("path", { class: "grid", d: `M${left} ${at}H${right}` }));
      const label = part === 0 ? "0" : `${short(most * part)}${this.#unit}`;
      picture.append(svg("text", { x: left - 8, y: at + 4, "text-anchor": "end" }, label));
    }
    const inside = svg("g", { "clip-path": `url(#${clip})` });
    for (const gap of leaderless) {
      const from = x(gap.from);
      const span = Math.max(2, x(gap.to) - from);
      inside.append(svg("rect", { class: "lost", x: from, y: top, width: span, height: bottom - top }));
    }
    for (const run of runs(points)) {
      const line = run.map((point) => `${x(point.at).toFixed(1)} ${y(point.value).toFixed(1)}`).join("L");
      const ends = `L${x(run.at(-1).at).toFixed(1)} ${bottom}L${x(run[0].at).toFixed(1)} ${bottom}Z`;
      inside.append(svg("path", { class: "area", d: `M${line}${ends}` }));
      inside.append(svg("path", { class: "line", d: `M${line}` }));
    }
    picture.append(inside, ...timeAxis(x, now, span, bottom));
    this.#point(picture, { x, y, now, span, top, bottom, right });
    this.#element.replaceChildren(picture);
    const newest = values.length ? `${short(values.at(-1))}${this.#unit}` : "nothing yet";
    const peak = values.length ? `, at most ${short(Math.max(...values))}${this.#unit}` : "";
    this.#element.setAttribute("aria-label", `${name} over the last ${span / 1000} seconds: now ${newest}${peak}.`);
  }

  /** Draws the cursor and the value under it. */
  #point(picture, { x, y, now, span, top, bottom, right }) {
    const known = this.#drawn.points.filter((point) => point.value !== null && now - point.at < span);
    if (this.#cursor === null || !known.length) return;
    const distance = (point) => Math.abs(x(point.at) - this.#cursor);
    const nearest = known.reduce((a, b) => (distance(b) < distance(a) ? b : a));
    const [cx, cy] = [x(nearest.at), y(nearest.value)];
    const isRight = right - 150 < cx;
    const ago = Math.round((now - nearest.at) / 1000);
    picture.append(
      svg("path", { class: "cursor", d: `M${cx} ${top}V${bottom}` }),
      svg("circle", { class: "dot", cx, cy, r: 4.5 }),
      svg("text", { class: "name", x: cx + (isRight ? -9 : 9), y: top + 12, "text-anchor": isRight ? "end" : "start" },
        `${short(nearest.value)}${this.#unit} · ${ago === 0 ? "now" : `${ago} s ago`}`),
    );
  }
}

/** Splits a line at its gaps. */
function runs(points) {
  const pieces = [[]];
  for (const point of points) {
    if (point.value === null) pieces.push([]);
    else pieces.at(-1).push(point);
  }
  return pieces.filter((piece) => piece.length);
}

const LANE_HEIGHT = 30;
const THICKNESS = { leader: 18, follower: 6, candidate: 12 };

/** Draws each member's roles over time, one lane per member. */
export function drawLanes(element, { lanes, now, span, words }) {
  const width = Math.max(300, element.clientWidth);
  const longest = Math.max(...lanes.map((lane) => lane.name.length), 2);
  const left = Math.min(width / 4, 12 + longest * 8);
  const bottom = lanes.length * LANE_HEIGHT;
  const x = (at) => Math.max(left, left + (width - 4 - left) * (1 - (now - at) / span));
  const height = bottom + 24;
  const picture = svg("svg", { height, viewBox: `0 0 ${width} ${height}`, "aria-hidden": true });
  lanes.forEach((lane, index) => {
    const middle = index * LANE_HEIGHT + LANE_HEIGHT / 2;
    const letters = Math.floor((left - 8) / 8);
    const name = letters < lane.name.length ? `${lane.name.slice(0, letters - 1)}…` : lane.name;
    picture.append(svg("path", { class: "grid", d: `M${left} ${middle}H${width - 4}` }));
    picture.append(svg("text", { class: "name", x: 0, y: middle + 4.5 }, name));
    for (const segment of lane.segments) {
      const [from, to] = [x(segment.from), x(segment.to)];
      const shown = Math.max(to - from, 1.5);
      if (segment.role === "down") {
        picture.append(svg("path", { class: "lane down", d: `M${from} ${middle}h${shown}` }));
        continue;
      }
      const thick = THICKNESS[segment.role];
      picture.append(svg("rect", {
        class: `lane ${segment.role}`, x: from, y: middle - thick / 2, width: shown, height: thick,
      }));
      const term = String(segment.term);
      if (segment.role === "leader" && 14 + term.length * 7 < shown) {
        picture.append(svg("text", { class: "term", x: from + 6, y: middle + 4 }, term));
      }
    }
  });
  picture.append(...timeAxis(x, now, span, bottom));
  element.replaceChildren(picture);
  element.setAttribute("role", "img");
  element.setAttribute("aria-label", words);
}

// Draws a view of the simulator. Elements keep their identity, so that the focus survives a frame.

export const $ = (id) => document.getElementById(id);

export function element(tag, properties, ...children) {
  const node = Object.assign(document.createElement(tag), properties);
  node.append(...children);
  return node;
}

export const button = (text, onclick, properties) =>
  element("button", { type: "button", onclick, ...properties }, text);

function shape(tag, attributes = {}, ...children) {
  const node = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) node.setAttribute(name, value);
  node.append(...children);
  return node;
}

export function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

/** Replaces the children of a node, unless they were made from equal data. */
function refill(node, data, make) {
  const key = JSON.stringify(data);
  if (node.madeFrom === key) return false;
  node.madeFrom = key;
  node.replaceChildren(...make());
  return true;
}

/** Gives a node one child for each item, and returns them in the order of the items. */
function childrenFor(node, keys, make) {
  for (const child of [...node.children]) if (!keys.includes(child.key)) child.remove();
  return keys.map((key, position) => {
    const found = [...node.children].find((child) => child.key === key);
    const child = found ?? Object.assign(make(position), { key });
    if (node.children[position] !== child) node.insertBefore(child, node.children[position] ?? null);
    return child;
  });
}

export const seconds = (micros) => `${(micros / 1e6).toFixed(3)} s`;
export const nameOf = (number) => (number ? `n${number}` : "the client");
export const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");

/** The radius of a member, and the number of entries that a log shows. */
const RADIUS = 36;
const COLUMNS = 24;

/** Returns the position of each member. The client has the number 0. */
function layout(members) {
  const count = members.length;
  const [x, y] = [260, count === 3 ? 250 : count === 5 ? 224 : 210];
  const points = new Map([[0, count === 2 ? [x, 60] : [x, count === 1 ? 300 : y]]]);
  members.forEach(({ number }, position) => {
    const angle = 2 * Math.PI * position / count - (count === 2 ? Math.PI / 2 : 0);
    const height = count === 3 ? 190 : count === 5 ? 172 : 162;
    points.set(number, [x + 205 * Math.sin(angle), count === 1 ? 130 : y - height * Math.cos(angle)]);
  });
  return points;
}

/** Returns a point on the way between two others. Each direction has a lane of its own. */
function between([x1, y1], [x2, y2], share, lane = 0) {
  const length = Math.hypot(x2 - x1, y2 - y1) || 1;
  const [dx, dy] = [(x2 - x1) / length, (y2 - y1) / length];
  const way = RADIUS + (length - 2 * RADIUS) * share;
  return [x1 + dx * way - dy * lane, y1 + dy * way + dx * lane];
}

function drawLinks({ members, cuts }, points) {
  const isCut = (from, to) => cuts.some((cut) => cut[0] === from && cut[1] === to);
  const numbers = members.map((member) => member.number);
  refill($("links"), [numbers, cuts], () => numbers.flatMap((one) => numbers.flatMap((other) => {
    const [forth, back] = [isCut(one, other), isCut(other, one)];
    if (one === other || (forth === back ? other < one : forth)) return [];
    const [[x1, y1], [x2, y2]] = [points.get(one), points.get(other)];
    const line = shape("line", { x1, y1, x2, y2, class: forth ? "cut" : back ? "one-way" : "" });
    if (forth === back) return [line];
    const [x, y] = between([x1, y1], [x2, y2], 0.7);
    const transform = `translate(${x} ${y}) rotate(${Math.atan2(y2 - y1, x2 - x1) * 180 / Math.PI})`;
    return [line, shape("path", { d: "M-8-7L7 0-8 7z", transform })];
  })));
}

function drawMembers({ members }, points, selected, on) {
  const make = (position) => {
    const node = shape("g", { tabindex: 0, role: "button" },
      shape("circle", { r: RADIUS + 11, class: "halo" }),
      shape("circle", { r: RADIUS, class: "body" }),
      shape("circle", { r: RADIUS + 4, class: "timer", pathLength: 1, transform: "rotate(-90)" }),
      shape("text", { y: -15, class: "name" }), shape("text", { y: 2, class: "role" }),
      shape("text", { y: 16 }), shape("text", { class: "vote" }));
    node.onclick = () => on.select(members[position].number);
    node.onkeydown = (event) => {
      if (event.key !== "Enter" && event.key !== " ") return;
      event.preventDefault();
      node.onclick();
    };
    return node;
  };
  childrenFor($("members"), members.map((member) => member.number), make).forEach((node, position) => {
    const { number, role, term, vote, timer, is_paused: isPaused } = members[position];
    const [x, y] = points.get(number);
    const [, , ring, ...texts] = node.children;
    const words = [`n${number}`, isPaused ? "paused" : role, `term ${term}`, vote ? `voted for n${vote}` : ""];
    node.setAttribute("transform", `translate(${x} ${y})`);
    node.setAttribute("class", `member ${role} ${isPaused ? "paused" : ""}`);
    node.ariaLabel = words.filter(Boolean).join(", ");
    node.ariaPressed = String(number === selected);
    const share = timer ? Math.min(1, timer[0] / (timer[1] || 1)) : 0;
    ring.setAttribute("stroke-dasharray", `${reducedMotion.matches ? Math.ceil(4 * share) / 4 : share} 2`);
    // At the top and the bottom, the vote stands beside its member.
    const isBeside = y < 70 || 350 < y;
    texts[3].setAttribute("x", isBeside ? (x < 200 ? -88 : 88) : 0);
    texts[3].setAttribute("y", isBeside ? (y < 70 ? -18 : 24) : RADIUS + 22);
    texts.forEach((text, at) => setText(text, words[at]));
  });
}

function drawMessages({ messages, now }, points, on) {
  const shown = messages.filter(({ from, to }) => points.has(from) && points.has(to)).slice(0, 120);
  const make = (position) => {
    const { kind, symbol, text } = shown[position];
    const node = shape("g", { class: `message ${kind}` }, shape("title", {}, text),
      shape("circle", { r: kind === "routine" ? 4.5 : symbol.length > 2 ? 14 : 11 }), shape("text", {}, symbol));
    node.onclick = on.messages;
    return node;
  };
  const keys = shown.map(({ id, sent, text }) => `${id} ${sent} ${text}`);
  childrenFor($("messages"), keys, make).forEach((node, position) => {
    const { from, to, sent, arrives } = shown[position];
    const share = reducedMotion.matches ? 0.35 : (now - sent) / Math.max(1, arrives - sent);
    node.setAttribute("transform", `translate(${between(points.get(from), points.get(to), share, 7).join(" ")})`);
  });
}

function stateOf({ applied, commit, durable }, index) {
  if (index <= applied) return "applied";
  if (index <= commit) return "committed";
  return index <= durable ? "durable" : "unsynced";
}

function drawLogs({ members, voters }) {
  const last = Math.max(4, ...members.map((member) => member.last));
  const first = Math.max(1, last - COLUMNS + 1);
  const indexes = Array.from({ length: last - first + 1 }, (_, at) => first + at);
  const [leader] = members.filter((member) => member.role === "leader").sort((one, other) => other.term - one.term);
  const differs = ({ index, term }) => term < leader?.term
    && (leader.last < index || leader.entries.some((it) => it.index === index && it.term !== term));
  const row = (member) => {
    const covered = Math.min(member.base, last) - first + 1;
    const cells = indexes.filter((index) => member.base < index).map((index) => {
      const entry = member.entries.find((it) => it.index === index);
      if (!entry) return element("td", {}, index === first && member.last ? `ends at ${member.last}` : "");
      const state = stateOf(member, index) + (differs(entry) ? " differs" : "");
      return element("td", {}, element("span", { className: `entry ${state} term${entry.term % 6}`, title: state },
        element("small", {}, `t${entry.term}`), element("span", { className: "value" }, entry.text),
        element("span", { className: "unseen" }, `, ${state}`)));
    });
    const snapshot = element("td", { colSpan: covered }, element("span", { className: "entry snapshot" }, "snapshot"));
    return element("tr", { className: member.role }, element("th", { scope: "row" }, `n${member.number}`),
      ...(0 < covered ? [snapshot] : []), ...cells, element("td", { className: "data" },
        member.role === "down" ? element("small", {}, "down") : member.data.join(" ")));
  };
  const heading = (text, className = "") => element("th", { scope: "col", className }, String(text));
  const frame = $("logs-frame");
  const isAtEnd = frame.scrollWidth - frame.scrollLeft - frame.clientWidth < 8;
  const isChanged = refill($("logs"), members.map((member) => ({ ...member, timer: null })), () => [
    element("tr", {}, heading("entry"), ...indexes.map((index) => heading(index)), heading("data", "data")),
    ...members.map(row)]);
  if (isChanged && isAtEnd) frame.scrollLeft = frame.scrollWidth;
  const [next, old] = voters.map((group) => group.join(", "));
  setText($("voters"), old ? `joint consensus: a majority of ${old}; and a majority of ${next}` : next && `voters: ${next}`);
}

function drawSteps({ steps }, rules, on) {
  const line = ({ at, level, text, rule }) => element("li", { className: level },
    element("time", {}, seconds(at)),
    element("span", {}, `${text} `, button(rules[rule].source, () => on.rule(rule), { className: "link" })));
  const keyOf = (step, at) => `${step.at} ${step.text} ${steps.slice(0, at).filter((it) => it.at === step.at).length}`;
  const newest = steps.toReversed();
  childrenFor($("steps"), steps.map(keyOf).reverse(), (position) => line(newest[position]))
    .forEach((node, position) => node.classList.toggle("newest", newest[position].at === newest[0].at));
}

/** Draws a view. `on` has the handlers for the elements. */
export function draw(view, { selected, rules, on }) {
  const points = layout(view.members);
  $("client").setAttribute("transform", `translate(${points.get(0).join(" ")})`);
  drawLinks(view, points);
  drawMembers(view, points, selected, on);
  drawMessages(view, points, on);
  drawLogs(view);
  drawSteps(view, rules, on);
  refill($("properties"), view.properties, () => view.properties.map(({ name, rule, holds }) =>
    element("li", { className: holds ? "holds" : "violated" },
      button(`${holds ? "✓" : "✗"} ${name}${holds ? "" : " is violated"}`, () => on.rule(rule)))));
  refill($("requests"), [view.requests, selected], () => view.requests.map(({ operation, text, answer, can_retry: canRetry }) =>
    element("li", { className: answer === null ? "open" : "" }, "Client: ", element("code", {}, text), " → ",
      element("b", {}, answer ?? "no answer"), " ",
      canRetry ? button(`retry at n${selected}`, () => on.act(`retry.${selected}.${operation}`), { className: "link" }) : "")));
  refill($("elections"), view.elections, () => view.elections.slice(-100).map((value) => element("option", { value })));
  const numbers = view.members.map((member) => member.number);
  childrenFor($("chooser"), numbers, (at) => button(`n${numbers[at]}`, () => on.select(numbers[at])))
    .forEach((node) => { node.ariaPressed = String(node.key === selected); });
  setText($("clock"), seconds(view.now));
  setText($("hash"), view.hash);
}

// Draws the members, their links and the messages in flight. Lengths are in the units of the SVG.

import { $, childrenFor, reducedMotion, refill, setText, shape, termClass } from "./dom.js";
import { CLIENT, isBetweenMembers, messageKey, messageText } from "./messages.js";

/** The radius of a member. */
const RADIUS = 36;

/** The radius of the area that a member's timer and its focus ring occupy. */
const HALO_RADIUS = RADIUS + 10;

/** The outlines of a member. Each role has a shape, because the colour belongs to the term. */
const CIRCLE = "M-36 0a36 36 0 1 0 72 0a36 36 0 1 0-72 0z";
const HEXAGON = "M-37 0-19-32H19L37 0 19 32H-19z";
const SQUARE = "M-28-35h56l7 7v56l-7 7h-56l-7-7v-56z";
const OUTLINES = { leader: SQUARE, candidate: HEXAGON, "pre-candidate": HEXAGON };

/** The width of the area in which a click selects a link. */
const LINK_WIDTH = 30;

/** The horizontal centre and the horizontal radius of the ellipse on which the members stand. */
const CENTRE_X = 260;
const RADIUS_X = 205;

/** The distance from a member's centre at which a message begins or ends. It covers no text. */
const DEPARTURE_RADIUS = HALO_RADIUS + 6;

/** The distance of a message from its link. Each direction has a lane of its own. */
const LANE = 7;

/** The positions of an arrow and of a motionless message, as shares of their link. */
const ARROW_SHARE = 0.7;
const MOTIONLESS_SHARE = 0.35;

/** The number of shown messages. */
const MESSAGES_MAX = 120;

/** Draws the cluster of a view. `on` has the handlers for the elements. */
export function drawCluster(view, on) {
  const points = layout(view.members);
  moveTo($("client"), points.get(CLIENT));
  drawMembers(view, points, on);
  drawLinks(view, points, on);
  drawVotes(view, points);
  drawMessages(view, points, on);
}

/** Returns whether the link from one member to another loses its messages. */
export function isCut(view, from, to) {
  return view.cuts.some(([sender, receiver]) => sender === from && receiver === to);
}

// Geometry

/** Returns the positions of the client and of each member, by their numbers. */
function layout(members) {
  const count = members.length;
  const { centreY, radiusY } = ellipse(count);

  // The client stands in the centre, except in a cluster of one or two.
  const clientY = { 1: 300, 2: 60 }[count] ?? centreY;
  const points = new Map([[CLIENT, { x: CENTRE_X, y: clientY }]]);

  // The first member is at the top, except that two members stand side by side.
  const firstAngle = count === 2 ? -Math.PI / 2 : 0;
  members.forEach(({ number }, position) => {
    const angle = firstAngle + 2 * Math.PI * position / count;
    const x = CENTRE_X + RADIUS_X * Math.sin(angle);
    const y = count === 1 ? 130 : centreY - radiusY * Math.cos(angle);
    points.set(number, { x, y });
  });
  return points;
}

/** Returns the vertical extent of the ellipse. Three or five members leave its bottom empty. */
function ellipse(count) {
  if (count === 3) return { centreY: 250, radiusY: 190 };
  if (count === 5) return { centreY: 224, radiusY: 172 };
  return { centreY: 210, radiusY: 162 };
}

/** Returns the point at a share of the way between two members, `lane` to the right. */
function between(from, to, share, lane = 0) {
  const length = Math.hypot(to.x - from.x, to.y - from.y) || 1;
  const direction = { x: (to.x - from.x) / length, y: (to.y - from.y) / length };
  const distance = DEPARTURE_RADIUS + (length - 2 * DEPARTURE_RADIUS) * share;

  return {
    x: from.x + direction.x * distance - direction.y * lane,
    y: from.y + direction.y * distance + direction.x * lane,
  };
}

function moveTo(node, { x, y }) {
  node.setAttribute("transform", `translate(${x} ${y})`);
}

/** Creates a group that opens a menu. SVG has no buttons, so it needs a handler for their keys. */
function menuButton(attributes, openMenu, ...children) {
  const role = { tabindex: 0, role: "button", "aria-haspopup": "dialog" };
  const node = shape("g", { ...role, ...attributes }, ...children);

  node.onclick = () => openMenu(node);
  node.onkeydown = (event) => {
    if (event.key !== "Enter" && event.key !== " ") return;
    event.preventDefault();
    openMenu(node);
  };
  return node;
}

// Links

function drawLinks(view, points, on) {
  const numbers = view.members.map((member) => member.number);
  const pairsFrom = (one) => numbers.filter((other) => one < other).map((other) => [one, other]);
  const pairs = numbers.flatMap(pairsFrom);

  const make = (position) => {
    const ends = pairs[position];
    return menuButton({ id: linkId(...ends) }, (node) => on.link(ends, node));
  };
  childrenFor($("links"), pairs.map(String), make).forEach((node, position) => {
    updateLink(node, view, pairs[position], points);
  });
}

function linkId(one, other) {
  return `link-${Math.min(one, other)}-${Math.max(one, other)}`;
}

function updateLink(node, view, [one, other], points) {
  const isCutForth = isCut(view, one, other);
  const isCutBack = isCut(view, other, one);

  // A link that works in only one direction points that way.
  const [from, to] = isCutForth ? [other, one] : [one, other];
  let state = { className: "", text: "works" };
  if (isCutForth && isCutBack) {
    state = { className: "cut", text: "is cut" };
  } else if (isCutForth || isCutBack) {
    state = { className: "one-way", text: `works only from n${from} to n${to}` };
  }

  const start = points.get(from);
  const end = points.get(to);
  node.setAttribute("class", state.className);
  node.ariaLabel = `The link between n${one} and n${other} ${state.text}`;
  refill(node, [start, end], () => linkShapes(start, end));
}

/** Returns the shapes of a link. The style shows its arrow only if one direction is cut. */
function linkShapes(start, end) {
  const length = Math.hypot(end.x - start.x, end.y - start.y);
  const degrees = Math.atan2(end.y - start.y, end.x - start.x) * 180 / Math.PI;
  const width = length - 2 * HALO_RADIUS;

  return [shape(
    "g",
    { transform: `translate(${start.x} ${start.y}) rotate(${degrees}) translate(${HALO_RADIUS})` },
    shape("rect", { y: -LINK_WIDTH / 2, width, height: LINK_WIDTH }),
    shape("circle", { cx: width / 2, r: LINK_WIDTH / 2, class: "middle" }),
    shape("line", { x2: width }),
    shape("path", { d: `M${width * ARROW_SHARE} 0m-8-7l15 7-15 7z` }),
  )];
}

// Members

function drawMembers({ members }, points, on) {
  const numbers = members.map((member) => member.number);
  const make = (position) => memberShape(numbers[position], on);

  childrenFor($("members"), numbers, make).forEach((node, position) => {
    const member = members[position];
    updateMember(node, member, points.get(member.number));
  });
}

/** Creates a member without its state. `updateMember` relies on the order of the texts. */
function memberShape(number, on) {
  return menuButton(
    { id: `member-${number}` },
    (node) => on.member(number, node),
    shape("circle", { r: HALO_RADIUS, class: "halo" }),
    shape("path", { class: "body" }),
    shape("circle", { r: RADIUS + 5, class: "timer", pathLength: 1, transform: "rotate(-90)" }),
    shape("text", { y: -16, class: "name" }),
    shape("text", { y: 1, class: "role" }),
    shape("text", { y: 16 }),
  );
}

function updateMember(node, member, point) {
  const { number, role, term, timer, is_paused: isFrozen } = member;
  moveTo(node, point);
  node.setAttribute("class", `member ${role} ${termClass(term)}`);
  node.classList.toggle("frozen", isFrozen);
  node.querySelector(".body").setAttribute("d", OUTLINES[role] ?? CIRCLE);

  const words = [`n${number}`, isFrozen ? "frozen" : role, `term ${term}`];
  node.querySelectorAll("text").forEach((text, position) => setText(text, words[position]));

  // The ring has the length 1, so a gap of 2 leaves a single dash.
  node.querySelector(".timer").setAttribute("stroke-dasharray", `${timerShare(timer)} 2`);
}

/** Returns the share of an election timeout that remains. With reduced motion, it has quarters. */
function timerShare(timer) {
  if (!timer) return 0;

  const [remainder, length] = timer;
  const share = Math.min(1, remainder / (length || 1));
  return reducedMotion.matches ? Math.ceil(4 * share) / 4 : share;
}

// Votes

function drawVotes({ members }, points) {
  const label = (member) => {
    const point = points.get(member.number);
    const offset = voteOffset(point);
    return shape("text", { x: point.x + offset.x, y: point.y + offset.y }, voteText(member));
  };
  refill($("votes"), members.map(voteText), () => members.map(label));
}

/** Returns the votes that a candidate has, or else the member's own vote. */
function voteText({ vote, tally }) {
  if (tally) return `has ${tally.granted.length}, needs ${tally.needed.join(" and ")}`;
  return vote ? `voted for n${vote}` : "";
}

/** Returns the position of a vote below its member. At the top and the bottom, it is beside it. */
function voteOffset({ x, y }) {
  const isAtTop = y < 70;
  const isAtBottom = 350 < y;
  if (!isAtTop && !isAtBottom) return { x: 0, y: RADIUS + 22 };

  return { x: x < 200 ? -96 : 96, y: isAtTop ? -18 : 24 };
}

// Messages

function drawMessages({ messages, now }, points, on) {
  const hasBothEnds = ({ from, to }) => points.has(from) && points.has(to);
  const shown = messages.filter(hasBothEnds).slice(0, MESSAGES_MAX);

  const keys = shown.map(messageKey);
  const make = (position) => messageShape(shown[position], on);

  childrenFor($("messages"), keys, make).forEach((node, position) => {
    const { from, to, sent, arrives } = shown[position];
    const progress = (now - sent) / Math.max(1, arrives - sent);
    const share = reducedMotion.matches ? MOTIONLESS_SHARE : progress;
    moveTo(node, between(points.get(from), points.get(to), share, LANE));
  });
}

function messageShape(message, on) {
  const { from, to, kind, symbol, term } = message;
  const node = shape(
    "g",
    { class: `message ${kind} ${termClass(term)}` },
    shape("title", {}, messageText(message)),
    messageOutline(kind, symbol),
    shape("text", {}, symbol),
  );

  if (isBetweenMembers(message)) {
    node.onclick = () => $(linkId(from, to))?.onclick();
  }
  return node;
}

/** Returns a square for a message about the log, a diamond for the client's, or else a circle. */
function messageOutline(kind, symbol) {
  if (kind === "routine") return shape("circle", { r: 4.5 });
  if (kind === "vote") return shape("circle", { r: 11 });
  if (kind === "client") return shape("path", { d: "M0-12 12 0 0 12-12 0z" });

  const width = Math.max(21, 9 * symbol.length);
  return shape("rect", { x: -width / 2, y: -10.5, width, height: 21, rx: 3 });
}

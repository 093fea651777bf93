// Draws the members, their links and the messages in flight. Lengths are in the units of the SVG.

import { $, childrenFor, reducedMotion, refill, setText, shape } from "./dom.js";

/** The number by which a view names the client. */
export const CLIENT = 0;

/** The radius of a member. */
const RADIUS = 36;

/** The horizontal centre and the horizontal radius of the ellipse on which the members stand. */
const CENTRE_X = 260;
const RADIUS_X = 205;

/** The distance of a message from its link. Each direction has a lane of its own. */
const LANE = 7;

/** The positions of an arrow and of a motionless message, as shares of their link. */
const ARROW_SHARE = 0.7;
const MOTIONLESS_SHARE = 0.35;

/** The number of shown messages. */
const MESSAGES_MAX = 120;

/** Draws the cluster of a view. `on` has the handlers for the elements. */
export function drawCluster(view, selected, on) {
  const points = layout(view.members);
  moveTo($("client"), points.get(CLIENT));
  drawLinks(view, points);
  drawMembers(view, points, selected, on);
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

/** Returns the point at a share of the way between two members' edges, `lane` to the right. */
function between(from, to, share, lane = 0) {
  const length = Math.hypot(to.x - from.x, to.y - from.y) || 1;
  const direction = { x: (to.x - from.x) / length, y: (to.y - from.y) / length };
  const distance = RADIUS + (length - 2 * RADIUS) * share;

  return {
    x: from.x + direction.x * distance - direction.y * lane,
    y: from.y + direction.y * distance + direction.x * lane,
  };
}

function moveTo(node, { x, y }) {
  node.setAttribute("transform", `translate(${x} ${y})`);
}

// Links

function drawLinks(view, points) {
  const numbers = view.members.map((member) => member.number);
  const shapesFrom = (from) => numbers.flatMap((to) => linkShapes(view, points, from, to));
  refill($("links"), [numbers, view.cuts], () => numbers.flatMap(shapesFrom));
}

/** Returns the shapes of a link. Of the two directions between two members, only one has shapes. */
function linkShapes(view, points, from, to) {
  const start = points.get(from);
  const end = points.get(to);
  const line = (className) =>
    shape("line", { x1: start.x, y1: start.y, x2: end.x, y2: end.y, class: className });

  const isCutForth = isCut(view, from, to);
  const isCutBack = isCut(view, to, from);
  if (isCutForth === isCutBack) {
    return from < to ? [line(isCutForth ? "cut" : "")] : [];
  }

  // The direction that works gets the line and an arrow.
  return isCutForth ? [] : [line("one-way"), arrow(start, end)];
}

function arrow(start, end) {
  const { x, y } = between(start, end, ARROW_SHARE);
  const degrees = Math.atan2(end.y - start.y, end.x - start.x) * 180 / Math.PI;
  const transform = `translate(${x} ${y}) rotate(${degrees})`;
  return shape("path", { d: "M-8-7L7 0-8 7z", transform });
}

// Members

function drawMembers({ members }, points, selected, on) {
  const numbers = members.map((member) => member.number);
  const make = (position) => memberShape(() => on.select(numbers[position]));

  childrenFor($("members"), numbers, make).forEach((node, position) => {
    const member = members[position];
    updateMember(node, member, points.get(member.number));
    node.ariaPressed = String(member.number === selected);
  });
}

/** Creates a member without its state. `updateMember` relies on the order of the texts. */
function memberShape(select) {
  const node = shape(
    "g",
    { tabindex: 0, role: "button" },
    shape("circle", { r: RADIUS + 11, class: "halo" }),
    shape("circle", { r: RADIUS, class: "body" }),
    shape("circle", { r: RADIUS + 4, class: "timer", pathLength: 1, transform: "rotate(-90)" }),
    shape("text", { y: -15, class: "name" }),
    shape("text", { y: 2, class: "role" }),
    shape("text", { y: 16 }),
    shape("text", { class: "vote" }),
  );
  node.onclick = select;

  // SVG has no buttons, so the keys of a button need a handler.
  node.onkeydown = (event) => {
    if (event.key !== "Enter" && event.key !== " ") return;
    event.preventDefault();
    select();
  };
  return node;
}

function updateMember(node, member, point) {
  const { number, role, term, vote, timer, is_paused: isPaused } = member;
  moveTo(node, point);
  node.setAttribute("class", `member ${role} ${isPaused ? "paused" : ""}`);

  const words = [
    `n${number}`,
    isPaused ? "paused" : role,
    `term ${term}`,
    vote ? `voted for n${vote}` : "",
  ];
  node.querySelectorAll("text").forEach((text, position) => setText(text, words[position]));
  node.ariaLabel = words.filter(Boolean).join(", ");

  // The ring has the length 1, so a gap of 2 leaves a single dash.
  node.querySelector(".timer").setAttribute("stroke-dasharray", `${timerShare(timer)} 2`);

  const voteText = node.querySelector(".vote");
  const offset = voteOffset(point);
  voteText.setAttribute("x", offset.x);
  voteText.setAttribute("y", offset.y);
}

/** Returns the share of an election timeout that remains. With reduced motion, it has quarters. */
function timerShare(timer) {
  if (!timer) return 0;

  const [remainder, length] = timer;
  const share = Math.min(1, remainder / (length || 1));
  return reducedMotion.matches ? Math.ceil(4 * share) / 4 : share;
}

/** Returns the position of a vote below its member. At the top and the bottom, it is beside it. */
function voteOffset({ x, y }) {
  const isAtTop = y < 70;
  const isAtBottom = 350 < y;
  if (!isAtTop && !isAtBottom) return { x: 0, y: RADIUS + 22 };

  return { x: x < 200 ? -88 : 88, y: isAtTop ? -18 : 24 };
}

// Messages

function drawMessages({ messages, now }, points, on) {
  const hasBothEnds = ({ from, to }) => points.has(from) && points.has(to);
  const shown = messages.filter(hasBothEnds).slice(0, MESSAGES_MAX);

  // Another run reuses the ids, so the id is not enough as a key.
  const keys = shown.map(({ id, sent, text }) => `${id} ${sent} ${text}`);
  const make = (position) => messageShape(shown[position], on);

  childrenFor($("messages"), keys, make).forEach((node, position) => {
    const { from, to, sent, arrives } = shown[position];
    const progress = (now - sent) / Math.max(1, arrives - sent);
    const share = reducedMotion.matches ? MOTIONLESS_SHARE : progress;
    moveTo(node, between(points.get(from), points.get(to), share, LANE));
  });
}

function messageShape({ kind, symbol, text }, on) {
  const node = shape(
    "g",
    { class: `message ${kind}` },
    shape("title", {}, text),
    shape("circle", { r: messageRadius(kind, symbol) }),
    shape("text", {}, symbol),
  );
  node.onclick = on.messages;
  return node;
}

function messageRadius(kind, symbol) {
  if (kind === "routine") return 4.5;
  return symbol.length > 2 ? 14 : 11;
}

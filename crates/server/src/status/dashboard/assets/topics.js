// The console's view of the topics and their messages, with redrive and purge.

import { UnknownOutcome, get, live, post, status } from "./api.js";
import { containing, decode, encode } from "./bytes.js";
import { askFirst } from "./dialogs.js";
import { present } from "./formats.js";
import { duration } from "./model.js";
import { visitor } from "./permissions.js";
import {
  PAGE, address, card, clip, code, count, element, filter, hint, link, meter, paged, pager, plural,
  route, size, table, topicLink,
} from "./view.js";

/** The time after which the ages are loaded again, in milliseconds. */
const AGE_RELOAD_INTERVAL = 5_000;

const HEADINGS = [
  "Topic", "#Waiting", "#Delayed", "#Running", "#Dead", "#Oldest", "#Size", "Settings",
];

/** The labels of the filters, by their states. */
const FILTERS = {
  "": "All", waiting: "Waiting", delayed: "Delayed", running: "Running", dead: "Dead",
};

/** The words for the reasons why a message is dead. */
const REASONS = {
  max_deliveries: "too many deliveries",
  max_age: "too old",
  permanent_failure: "permanent failure",
};

/** The number of characters of an error that a list shows. */
const ERROR_CHARACTERS_MAX = 120;

/** The prefix of the key whose permissions apply to a topic. */
const TOPIC_PREFIX = "/quorate/topics/";

export function topics() {
  const name = route().one("topic");
  if (!name) return card("topics", "Topics", allTopics);

  // The id becomes a part of a URL, and the address may come from anyone.
  const id = wholeNumber(route().one("id"));
  return Promise.all([
    card("topic", ["Topic ", code(name)], () => oneTopic(name)),
    id
      ? card("message", `Message ${id}`, () => oneMessage(name, id))
      : card("messages", "Messages", () => messageList(name)),
  ]);
}

/** Returns the number in a parameter, or 0 if it has none. */
function wholeNumber(text) {
  return /^\d{1,15}$/.test(text) ? Number(text) : 0;
}

// Topics

function loadTopics() {
  // A message ages without a change of the index.
  const period = Math.floor(performance.now() / AGE_RELOAD_INTERVAL);
  return live("topics", () => get("topic?details=true"), `${status()?.applied_index} ${period}`);
}

async function allTopics() {
  const { topics: all, usage_max: usageMax } = await loadTopics();
  const isMatch = containing(route().one("find"));
  const matches = all.filter(({ topic }) => isMatch(encode(topic)));

  const { shown, links } = paged(matches);
  const usage = all.reduce((sum, topic) => sum + topic.usage, 0);
  return [
    filter({ find: "Name contains" }),
    table(HEADINGS, shown.map(topicRow), "There is no such topic that you may read."),
    links,
    usageMax > 0 && hint(
      `The topics that you may read use ${size(usage)}. All topics share ${size(usageMax)}.`,
    ),
  ];
}

async function oneTopic(name) {
  const { topics: all } = await loadTopics();
  const rows = all.filter(({ topic }) => encode(topic) === name).map(topicRow);
  const warnings = (status()?.topic_warnings ?? []).filter(({ topic }) => encode(topic) === name);

  return [
    table(HEADINGS, rows, "There is no such topic that you may read."),
    warnings.map(({ text }) => element("p.error", {}, text)),
    hint(link(address("topics", {}), "All topics")),
  ];
}

function topicRow(topic) {
  const { waiting, delayed, running, dead, bytes, oldest_age: age, settings } = topic;
  const limit = settings?.max_bytes;

  return [
    topicLink(topic.topic),
    ...[waiting, delayed, running, dead].map(count),
    age === null ? "–" : duration(age * 1000),
    [limit && meter(bytes, limit), size(bytes)],
    describeSettings(settings ?? {}),
  ];
}

function describeSettings(settings) {
  const { max_deliveries: deliveries, discard_dead: discardsDead } = settings;
  const { max_bytes: bytes, max_age_ms: age } = settings;

  const parts = [
    bytes && `max. size ${size(bytes)}`,
    age && `max. age ${duration(age)}`,
    deliveries && `max. deliveries ${count(deliveries)}`,
    discardsDead && "discards dead letters",
  ].filter(Boolean);
  return parts.length > 0 ? parts.map((part) => element("div", {}, part)) : "default";
}

// Messages

/**
 * Returns up to `max` messages that follow an id. An empty `state` selects all states. Each message
 * has its `body` as bytes.
 */
async function peek(name, state, afterId, max) {
  // A browser removes these segments from a path, even if they are escaped.
  if (name === "." || name === "..") {
    throw new Error("A browser cannot request this name. Use 'quorate peek'.");
  }

  const path = name.replace(/[^\w-]/g, (byte) =>
    `%${byte.charCodeAt(0).toString(16).padStart(2, "0")}`);
  const states = state ? `state=${state}` : "all_states=true";
  const query = `${states}&after_id=${afterId}&max=${max}&encoding=base64`;
  const { messages } = await get(`messages/${path}?${query}`);
  return messages.map((message) => ({ ...message, body: atob(message.message) }));
}

async function loadPage(name, state, afterId) {
  // The waiting messages are in the order of their delivery, so no id can continue their list.
  if (state === "waiting") return { messages: await peek(name, state, 0, PAGE), next: null };

  // Large messages shorten a page, so only another request shows whether it is the last.
  const messages = await peek(name, state, afterId, PAGE);
  const lastId = messages.at(-1)?.id;
  const following = lastId ? await peek(name, state, lastId, 1) : [];
  return { messages, next: following.length > 0 ? lastId : null };
}

async function messageList(name) {
  const state = Object.hasOwn(FILTERS, route().one("state")) ? route().one("state") : "";
  const afterId = wholeNumber(route().one("after"));
  const load = () => loadPage(name, state, afterId);
  const { messages, next } = await live(["page", name, state, afterId], load);

  const rows = messages.map((message) => [
    link(address("topics", { topic: name, id: message.id }), `Message ${message.id}`),
    ...factsOf(message),
    message.last_error ? code(encode(shortError(message.last_error))) : "–",
    code(message.body),
  ]);
  const headings = ["Id", "State", "#Deliveries", "Sent", "Last error", "Body"];
  const noun = state === "dead" ? "dead letters" : `${state} messages`.trim();
  return [
    filter({ id: "Message id" }, { topic: name }),
    route().one("id") && element("p.error", {}, "This id is invalid. Enter a number from 1 up."),
    stateFilter(name, state),
    rows.length > 0 && await actions(name, `all ${noun}`, state ? { state } : { all: true }),
    table(headings, rows, `There are no ${noun}.`),
    state === "waiting" && hint("This list has only the next messages. Select All for the rest."),
    pager("after", next),
  ];
}

function shortError(text) {
  // A clipped text can end in half of a surrogate pair, which `encode` rejects.
  return clip(text.replace(/\s+/g, " "), ERROR_CHARACTERS_MAX).toWellFormed();
}

function stateFilter(topic, selected) {
  const links = Object.entries(FILTERS).map(([state, label]) => {
    const ariaCurrent = state === selected ? "true" : null;
    return element("a", { href: address("topics", { topic, state }), ariaCurrent }, label);
  });
  return element("nav", { ariaLabel: "States" }, links);
}

async function oneMessage(name, id) {
  const [message] = await live(["message", name, id], () => peek(name, "", id - 1, 1));
  const back = hint(link(address("topics", { topic: name }), "All messages"));
  if (message?.id !== id) return [hint("The topic has no message with this id now."), back];

  const { format, text } = present(message.body);
  const escapes = format === "escaped" && ", shown with \\x escapes";
  const error = message.last_error && present(encode(message.last_error)).text;
  return [
    table(["State", "#Deliveries", "Sent"], [factsOf(message)]),
    element("pre", { tabIndex: 0 }, text),
    hint(plural(message.body.length, "byte"), escapes, "."),
    error && [element("h3", {}, "Last error"), element("pre", { tabIndex: 0 }, error)],
    // The state protects a message that a worker takes before the visitor confirms.
    await actions(name, `message ${id}`, { state: message.state, ids: [id] }),
    back,
  ];
}

/** Returns the cells for the state, the number of deliveries and the time of a message. */
function factsOf({ state, delivery_count: deliveries, sent_at: sentAt, dead_reason: reason }) {
  const sent = sentAt ? new Date(sentAt * 1000).toLocaleString() : "unknown";
  const cause = reason && element("div", {}, element("small", {}, REASONS[reason] ?? reason));
  return [element("div", {}, state, cause), count(deliveries), sent];
}

// Redrive and purge

/**
 * Returns the buttons for some messages, if the visitor may change them. `subject` names the
 * messages, and `selection` has the fields of `POST /purge` that select them.
 */
async function actions(name, subject, selection) {
  const key = TOPIC_PREFIX + name;
  const { writable } = await visitor();
  if (!writable.some(({ from, to }) => from <= key && key < to)) return null;

  const extent = selection.ids ? "" : await describeExtent(name, selection.state);
  const control = (tag, verb, effect, run) => {
    const question = [`${verb} ${subject} of `, code(name), `? ${extent}${effect}`];
    const onclick = () => askFirst(tag, verb, question, () => run(decode(name), selection));
    return element(tag, { type: "button", key: verb, onclick }, `${verb} ${subject}`);
  };

  const isDead = selection.state === "dead";
  return element("p.bar", { key: "actions" }, [
    isDead && control("button", "Redrive", "The workers will try again.", redrive),
    control("button.danger", "Purge", "You cannot undo this.", purge),
  ]);
}

/** Returns a sentence with the number of a topic's messages in one state, or else in all. */
async function describeExtent(name, state) {
  const { topics: all } = await loadTopics();
  const counts = all.find(({ topic }) => encode(topic) === name);
  if (!counts) return "";

  const { waiting, delayed, running, dead } = counts;
  const total = state ? counts[state] : waiting + delayed + running + dead;
  return `At the moment, that is ${plural(total, "message")}. `;
}

/** Sends one request of an action. Its error includes the messages that are `done` so far. */
async function postPart(path, body, done) {
  try {
    return await post(path, body);
  } catch (error) {
    const parts = [
      done > 0 && `The ${path} was interrupted after ${plural(done, "message")}.`,
      error instanceof UnknownOutcome && "The outcome is unknown, so check the topic first.",
      error.message,
    ];
    throw new Error(parts.filter(Boolean).join(" "), { cause: error });
  }
}

async function redrive(topic, { ids }) {
  let { moved: total, remaining, last_id: lastId } = await postPart("redrive", { topic, ids }, 0);

  // One request has a limit. Messages that die again must not keep this loop running.
  while (!ids && remaining > 0) {
    const part = await postPart("redrive", { topic, max: remaining, after_id: lastId }, total);
    if (part.moved === 0) break;
    lastId = part.last_id;
    total += part.moved;
    remaining -= part.moved;
  }

  if (total === 0) return "Nothing was redriven, because no such dead letter was left.";
  return `Redrove ${plural(total, "message")}.`;
}

async function purge(topic, selection) {
  let { purged: total, remaining } = await postPart("purge", { topic, ...selection }, 0);

  // One request has a limit. New messages must not keep this loop running.
  const goal = total + remaining;
  while (remaining > 0 && total < goal) {
    const part = await postPart("purge", { topic, ...selection }, total);
    total += part.purged;
    remaining = part.remaining;
  }

  if (total > 0) return `Purged ${plural(total, "message")}.`;
  return "Nothing was purged, because the selected messages had changed their state or were gone.";
}

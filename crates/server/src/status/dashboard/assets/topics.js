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

/** The number of messages that one request can list, redrive or purge. */
const MESSAGES_MAX = 10_000;

/** The number of requests that list the messages of one action. Each returns up to 1 MiB. */
const PAGES_MAX = 100;

const REDRIVE = {
  tag: "button", verb: "Redrive", effect: "The workers will try again.",
  path: "redrive", field: "moved", past: "Redrove", participle: "redriven",
};

const PURGE = {
  tag: "button.danger", verb: "Purge", effect: "You cannot undo this.",
  path: "purge", field: "purged", past: "Purged", participle: "purged",
};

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
  return /^\s*\d{1,15}\s*$/.test(text) ? Number(text) : 0;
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

/** Returns a topic's `messages` and the `next` page. An empty `state` selects all states. */
function list(name, state, query) {
  // A browser removes these segments from a path, even if they are escaped.
  if (name === "." || name === "..") {
    throw new Error("A browser cannot request this name. Use 'quorate peek'.");
  }

  const path = name.replace(/[^\w-]/g, (byte) =>
    `%${byte.charCodeAt(0).toString(16).padStart(2, "0")}`);
  const states = state ? `state=${state}` : "all_states=true";
  return get(`messages/${path}?${states}&${query}&encoding=base64`);
}

/** Returns up to `max` messages that follow an id. Each has its `body` as bytes. */
async function peek(name, state, afterId, max) {
  const { messages } = await list(name, state, `after_id=${afterId}&max=${max}`);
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
    rows.length > 0 && await actions(name, `all ${noun}`, { state }),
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
    await actions(name, `message ${id}`, { state: message.state, id }),
    back,
  ];
}

/** Returns the cells for the state, the number of deliveries and the time of a message. */
function factsOf({ state, delivery_count: deliveries, sent_at: sentAt, dead_reason: reason }) {
  const sent = sentAt ? new Date(sentAt * 1000).toLocaleString() : "unknown";
  const cause = reason && element("div", {}, element("small", {}, REASONS[reason] ?? reason));
  return [element("div", {}, state, cause), count(deliveries), sent];
}

// Redrive and purge. A request names the ids that were counted for the question, so it cannot
// affect a message that arrives or dies later.

/**
 * Returns the buttons for some messages, if the visitor may change them. `subject` names the
 * messages. `selection` has their `state`, which is empty for all, and the `id` of a single one.
 */
async function actions(name, subject, selection) {
  const key = TOPIC_PREFIX + name;
  const { writable } = await visitor();
  if (!writable.some(({ from, to }) => from <= key && key < to)) return null;

  const control = (action) => {
    const { tag, verb } = action;
    const ask = (isOpen) => prepare(action, { name, subject, ...selection }, isOpen);
    const onclick = () => askFirst(tag, verb, ask);
    return element(tag, { type: "button", key: verb, onclick }, `${verb} ${subject}`);
  };

  const isDead = selection.state === "dead";
  return element("p.bar", { key: "actions" }, isDead && control(REDRIVE), control(PURGE));
}

/** Fixes the messages of an action. Returns the `question` and the `run` that `askFirst` needs. */
async function prepare(action, { name, subject, state, id }, isOpen) {
  const { ids, hasMore } = id ? { ids: [id] } : await listIds(name, state, isOpen);
  if (ids.length === 0) return { question: ["No such message is left."] };

  const amount = plural(ids.length, "message");
  const extent = hasMore
    ? `This affects only the first ${amount}. For all, use 'quorate topic ${action.path}'. `
    : `That is ${amount} now, and later ones are not affected. `;
  const question = [`${action.verb} ${subject} of `, code(name), "? ", id ? "" : extent];

  // The state protects a message that a worker takes before the visitor confirms.
  const body = { topic: decode(name) };
  if (action === PURGE && state) body.state = state;

  const progress = { sent: 0, changed: 0, isUnsure: false };
  return { question: [...question, action.effect], run: () => run(action, body, ids, progress) };
}

/** Returns the `ids` of the messages in a state, and `hasMore` if it has not reached their end. */
async function listIds(name, state, isOpen) {
  // A message that is retried meanwhile appears twice among the waiting ones.
  const ids = new Set();
  let page = 0;

  for (let requests = 0; requests < PAGES_MAX && isOpen(); requests++) {
    const { messages, next } = await list(name, state, `page=${page}&max=${MESSAGES_MAX}`);
    for (const { id } of messages) ids.add(id);
    if (!next) return { ids: [...ids], hasMore: false };
    page = next;
  }

  return { ids: [...ids], hasMore: true };
}

/** Applies an action to the `ids`. After an error, `progress` lets another call continue. */
async function run(action, body, ids, progress) {
  while (progress.sent < ids.length) {
    const part = ids.slice(progress.sent, progress.sent + MESSAGES_MAX);
    const response = await postPart(action.path, { ...body, ids: part }, progress);
    progress.changed += response[action.field];
    progress.sent += part.length;
  }

  return describeResult(action, progress);
}

/** Sends one request of an action. Its error includes the messages that are changed so far. */
async function postPart(path, body, progress) {
  try {
    return await post(path, body);
  } catch (error) {
    const isUnsure = error instanceof UnknownOutcome;
    progress.isUnsure ||= isUnsure;

    const { changed } = progress;
    const parts = [
      changed > 0 && `The ${path} was interrupted after ${plural(changed, "message")}.`,
      isUnsure && "The outcome is unknown. Another attempt affects only the same messages.",
      error.message,
    ];
    throw new Error(parts.filter(Boolean).join(" "), { cause: error });
  }
}

function describeResult({ past, participle }, { sent, changed, isUnsure }) {
  const done = `${past} ${plural(changed, "message")}.`;
  if (changed === sent) return done;

  const doubt = isUnsure ? ", probably from your earlier attempt" : "";
  const cause = `had changed their state or were gone${doubt}.`;
  if (changed > 0) return `${done} The others ${cause}`;
  return `Nothing was ${participle}, because the selected messages ${cause}`;
}

// The console's view of the topics and their messages. It only peeks, so it changes no message.

import { PAGE, encode, get, live, status } from "./api.js";
import { present } from "./editor.js";
import { duration } from "./model.js";
import {
  address, card, code, count, element, filter, hint, link, meter, paged, pager, plural, route, size,
  table, topicLink,
} from "./view.js";

/** The time after which the ages are loaded again, in milliseconds. */
const AGE_RELOAD_INTERVAL = 5_000;

const HEADINGS = [
  "Topic", "#Waiting", "#Delayed", "#Running", "#Dead", "#Oldest", "#Size", "Settings",
];

/** The words for the reasons of a dead letter. */
const REASONS = { max_deliveries: "too many deliveries", max_age: "too old" };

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
  const find = route().one("find");
  const matches = all.filter(({ topic }) => encode(topic).includes(find));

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
  const { max_deliveries: deliveries, dead_letter_topic: target } = settings;
  const { max_bytes: bytes, max_age_ms: age } = settings;

  const parts = [
    bytes && `max. size ${size(bytes)}`,
    age && `max. age ${duration(age)}`,
    deliveries && `max. deliveries ${count(deliveries)}`,
    target && ["dead letters to ", topicLink(target)],
  ].filter(Boolean);
  return parts.length > 0 ? parts.map((part) => element("div", {}, part)) : "default";
}

// Messages

/** Returns up to `max` messages in all states that follow an id. Each has its `body` as bytes. */
async function peek(name, afterId, max) {
  // A browser removes these segments from a path, even if they are escaped.
  if (name === "." || name === "..") {
    throw new Error("A browser cannot request this name. Use 'quorate peek'.");
  }

  const path = name.replace(/[^\w-]/g, (byte) =>
    `%${byte.charCodeAt(0).toString(16).padStart(2, "0")}`);
  const query = `all_states=true&after_id=${afterId}&max=${max}&encoding=base64`;
  const { messages } = await get(`messages/${path}?${query}`);
  return messages.map((message) => ({ ...message, body: atob(message.message) }));
}

async function loadPage(name, afterId) {
  // Large messages shorten a page, so only another request shows whether it is the last.
  const messages = await peek(name, afterId, PAGE);
  const lastId = messages.at(-1)?.id;
  const following = lastId ? await peek(name, lastId, 1) : [];
  return { messages, next: following.length > 0 ? lastId : null };
}

async function messageList(name) {
  const afterId = wholeNumber(route().one("after"));
  const { messages, next } = await live(["page", name, afterId], () => loadPage(name, afterId));

  const rows = messages.map((message) => [
    link(address("topics", { topic: name, id: message.id }), `Message ${message.id}`),
    ...factsOf(message),
    code(message.body),
  ]);
  return [
    table(["Id", "State", "#Deliveries", "Sent", "Body"], rows, "There are no messages."),
    pager("after", next),
  ];
}

async function oneMessage(name, id) {
  const [message] = await live(["message", name, id], () => peek(name, id - 1, 1));
  const back = hint(link(address("topics", { topic: name }), "All messages"));
  if (message?.id !== id) return [hint("This message is no longer in the topic."), back];

  const { format, text } = present(message.body);
  const escapes = format === "escaped" && ", shown with \\x escapes";
  return [
    table(["State", "#Deliveries", "Sent"], [factsOf(message)]),
    element("pre", { tabIndex: 0 }, text),
    hint(plural(message.body.length, "byte"), escapes, "."),
    back,
  ];
}

/** Returns the cells for the state, the number of deliveries and the time of a message. */
function factsOf({ state, delivery_count: deliveries, sent_at: sentAt, dead_letter: origin }) {
  const sent = sentAt ? new Date(sentAt * 1000).toLocaleString() : "unknown";
  const stateCell = element("div", {}, state, origin && describeOrigin(origin));
  return [stateCell, count(deliveries), sent];
}

function describeOrigin({ topic, id, reason }) {
  const source = topic ? topicLink(topic) : "a deleted topic";
  const words = [`was message ${id} of `, source, `: ${REASONS[reason] ?? reason}`];
  return element("div", {}, element("small", {}, words));
}

// The console: it draws the view that the address names. All views except the keys are here.

import {
  SCAN_MAX, call, describe, encode, live, liveCall, page, rangesOf, results, rolesOf, scan, status,
  visitor,
} from "./api.js";
import { closeDialog } from "./editor.js";
import { keys } from "./keys.js";
import { duration } from "./model.js";
import {
  $, address, card, code, count, element, filter, hint, keyLink, leaseLink, link, meter, number,
  paged, pager, patch, plural, route, size, table,
} from "./view.js";

/** The number of keys of a lease, or of waiters for a lock, that a row shows. */
const ITEMS_PER_ROW = 3;

const lines = (items) => items.map((item) => element("div", {}, item));
const andMore = (rest) => 0 < rest && `and ${count(rest)} more`;

// Leases

/** Returns a lease with its deadline. If the visitor may not read all keys, it has only `known`. */
async function readLease(id, known = []) {
  const request = (keys) => call("lease/timetolive", { ID: id, keys });
  const lease = await request(true).catch(async (error) => {
    if (error.cause !== "permission denied") throw error;
    return { ...await request(false), keys: known.map((name) => btoa(name)), isPartial: true };
  });
  return { keys: [], ...lease, id, deadline: performance.now() + (lease.TTL ?? 0) * 1000 };
}

/** Keep-alives change no index, so leases are loaded again every three seconds. */
const leaseStamp = () => Math.floor(performance.now() / 3_000);

function countdown({ TTL, grantedTTL, deadline }) {
  if (TTL < 0) return "ended";
  const left = Math.max(0, deadline - performance.now());
  return [meter(left, grantedTTL * 1000), `${duration(left)} of ${duration(grantedTTL * 1000)}`];
}

const hiddenKeys = ({ isPartial }) => isPartial && hint("It has keys that you may not read.");

/** Returns a page of `[id, known keys]`. Only an administrator can be sure to list all leases. */
async function leasePage() {
  if ((await visitor()).isAdmin) {
    const ids = await live("leases", async () =>
      ((await call("lease/leases")).leases ?? []).map(({ ID }) => ID).sort());
    const [shown, links] = paged(ids);
    return [shown.map((id) => [id]), links];
  }
  const from = route().one("from");
  const { found, last } = await live(["leased", from], () => {
    const seen = new Set();
    return scan("", from, (_, lease) => lease && !seen.has(lease) && seen.add(lease));
  });
  const note = hint("These are the leases of the keys that you may read.",
    last && ` A page covers at most ${count(SCAN_MAX)} keys.`);
  return [found.map(({ name, lease }) => [lease, [name]]), [note, pager("from", last)]];
}

async function allLeases() {
  const [ids, links] = await leasePage();
  const load = () => Promise.all(ids.map(([id, known]) => readLease(id, known)));
  const rows = (await live(location.hash, load, `${leaseStamp()} ${ids}`)).map((lease) => {
    const shown = lease.keys.slice(0, ITEMS_PER_ROW).map((key) => keyLink(atob(key)));
    const rest = andMore(lease.keys.length - shown.length);
    return [leaseLink(lease.id), countdown(lease), [lines(shown), rest, hiddenKeys(lease)]];
  });
  return [table(["Lease", "Time left", "Keys"], rows, "There are no leases."), links];
}

async function oneLease(hex) {
  if (!/^[\da-f]{1,16}$/i.test(hex)) return hint("This id is invalid. Use hexadecimal digits.");
  const id = String(BigInt.asIntN(64, BigInt(`0x${hex}`)));
  const lease = await live(["lease", id], () => readLease(id), leaseStamp());
  if (lease.TTL < 0) return hint("This lease has ended, or has never existed.");
  const [shown, links] = paged(lease.keys);
  const rows = shown.map((key) => [keyLink(atob(key))]);
  return [
    element("p", {}, countdown(lease), " left"),
    hiddenKeys(lease) || table(["Key"], rows, "It has no keys."), links,
  ];
}

function leases() {
  const hex = route().one("lease");
  return hex
    ? card("lease", ["Lease ", code(hex)], () => oneLease(hex))
    : card("leases", "Leases", allLeases);
}

// Locks and topics

const locks = () => card("locks", "Locks and elections", async () => {
  const { locks = [], more } =
    await liveCall("inspect/locks", { prefix: btoa(route().one("prefix")) });
  const claim = ({ lease, value }) =>
    [value && [code(atob(value)), " "], lease && element("small", {}, "lease ", leaseLink(lease))];
  const [shown, links] = paged(locks);
  const rows = shown.map(({ name = "", claims: [holder, ...queue], waiters = 0 }) => {
    const first = queue.slice(0, ITEMS_PER_ROW);
    const waiting = waiters ? [lines(first.map(claim)), andMore(waiters - first.length)] : "none";
    const claims = link(address("keys", { prefix: `${atob(name)}/` }), code(atob(name)));
    return [claims, claim(holder), holder.token, waiting];
  });
  return [
    filter({ prefix: "Prefix" }),
    table(["Lock", "Holder", "Fencing token", "Waiters"], rows, "No lock is held."), links,
    more && hint("There are more locks. Enter a prefix to find them."),
  ];
});

const topics = () => card("topics", "Topics", async () => {
  const all = (status()?.topics ?? []).map(({ topic, length }) => [encode(topic), length]);
  const [shown, links] = paged(all.filter(([name]) => name.includes(route().one("find"))));
  const rows = shown.map(([name, length]) => [code(name), count(length)]);
  const empty = "There is no such topic that you may read.";
  return [filter({ find: "Name contains" }), table(["Topic", "#Messages"], rows, empty), links];
});

// Users and roles

/** Returns a table of one page of users or roles. Only an administrator sees those of others. */
async function accounts(kind, headings, describeOne) {
  const { isAdmin, user, roles } = await visitor();
  const own = { users: [user], roles };
  const list = isAdmin ? await liveCall(`auth/${kind}/list`, {}, status()?.auth_revision) : own;
  const [names, links] = paged(list[`${kind}s`] ?? [], `${kind}s`);
  const load = () => Promise.all(names.map(describeOne));
  const details = await live([kind, names], load, status()?.auth_revision);
  const rows = names.map((name, index) =>
    [code(encode(name)), details[index].length ? lines(details[index]) : "none"]);
  return [table(headings, rows, `There are no ${kind}s.`), links];
}

const ACCESS = { READ: "read", WRITE: "write", READWRITE: "read and write" };

const users = () => Promise.all([
  card("users", "Users", async () => {
    const { user, isAdmin } = await visitor();
    return [
      await accounts("user", ["User", "Roles"], rolesOf),
      !user && hint("Users are not enabled, so every client may do everything."),
      !isAdmin && hint("Only users with the role root can see other users and roles."),
    ];
  }),
  card("roles", "Roles", () => accounts("role", ["Role", "Permissions"], async (role) =>
    (await rangesOf(role)).map((range) => `${ACCESS[range.type]}: ${describe(range)}`))),
]);

// Usage

async function space() {
  const prefix = route().one("prefix");
  const { rows = [], total = {} } = await liveCall("inspect/usage", { prefix: btoa(prefix) });
  const bytes = (row) => Number(row.live_bytes ?? 0) + Number(row.history_bytes ?? 0);
  const cells = rows.map((row) => {
    const name = atob(row.prefix);
    const isFolder = name.endsWith("/") && name !== prefix;
    return [
      isFolder ? link(address("usage", { prefix: name }), code(name)) : keyLink(name),
      [meter(bytes(row), bytes(total)), `${Math.round(100 * bytes(row) / bytes(total))} %`],
      count(row.keys), size(row.live_bytes), size(row.history_bytes),
    ];
  });
  const up = address("usage", { prefix: prefix.replace(/[^/]*\/?$/, "") });
  return [
    filter({ prefix: "Prefix" }),
    table(["Largest prefixes", "Share", "#Keys", "#Live", "#History"], cells, "There is no data."),
    hint(`In total: ${plural(total.keys, "key")}, ${size(total.live_bytes)} live and `,
      `${size(total.history_bytes)} of history, which a compaction frees. `,
      prefix && link(up, "One level up")),
  ];
}

async function traffic() {
  const top = await liveCall("inspect/top", {}, performance.now());
  const perSecond = (value = 0) => value * 1000 / Math.max(1, top.period_ms ?? 0);
  const rate = (value) => number(Math.round(perSecond(value) * 10) / 10);
  const loads = (heading, rows = []) => table([heading, "#Reads/s", "#Writes/s", "#Bytes/s"],
    rows.map(({ name = "", reads, writes, bytes }) =>
      [code(atob(name)), rate(reads), rate(writes), size(perSecond(bytes))]),
    "There were no recent requests.");
  const watchers = top.watchers?.map(({ client, key = "", lag }) =>
    [code(atob(key)), client, count(lag)]);
  return [
    loads("Prefix", top.prefixes),
    top.clients && loads("Client", top.clients),
    top.users && loads("User", top.users),
    watchers && table(["Slow watcher", "Client", "#Revisions behind"], watchers),
    hint(`The requests to this member in the last ${duration(Number(top.period_ms ?? 0))}.`),
  ];
}

const usage = () => Promise.all([card("usage", "Space", space), card("load", "Load", traffic)]);

// Alarms and backups

const ALARMS = { NOSPACE: "The member has no space for new data. Delete keys, or add space." };

async function alarms() {
  const { alarms = [] } = await liveCall("maintenance/alarm", { action: "GET" });
  const rows = alarms.map(({ memberID = 0, alarm }) => {
    const id = BigInt(memberID);
    const member = page.model.view?.members.find((other) => BigInt(`0x${other.id}`) === id);
    return [member?.name ?? id.toString(16), alarm, ALARMS[alarm]];
  });
  return table(["Member", "Alarm", "Meaning"], rows, "No alarm is active.");
}

async function backups() {
  const { words, leader } = page.model.backup() ?? {};
  if (!words) return hint("No member reports a continuous backup. Enable it with --backup-url.");
  if (!leader) return element("p.error", {}, words);
  const { url, error, revision, checkpoint_age_ms: age, is_encrypted } = leader.status.backup;
  const checkpoint = age === null ? "none yet" : `${duration(age)} ago`;
  // Only administrators see the target and its errors.
  const row = [url === null ? "hidden" : code(encode(url)), leader.name, number(revision), checkpoint];
  return [
    error && element("p.error", {}, `The backup is failing: ${error}`),
    element("p", {}, words, is_encrypted ? " It is encrypted." : " It is not encrypted."),
    table(["Target", "Uploader", "Revision", "Last checkpoint"], [row]),
  ];
}

const safety = () =>
  Promise.all([card("alarms", "Alarms", alarms), card("backups", "Backups", backups)]);

// Drawing

const VIEWS = { keys, leases, locks, topics, users, usage, alarms: safety };
/** The number of the latest drawing. A slower, earlier one is discarded. */
let drawing = 0;
/** The view and the key on the screen. */
let shown = {};

/** Draws the current view from the latest results, and discards those that it does not use. */
export async function drawConsole() {
  const [turn, begun] = [++drawing, performance.now()];
  const view = Object.hasOwn(VIEWS, route().view) ? route().view : "";
  for (const tab of $("views").children) {
    tab.ariaCurrent = tab.hash.slice(1) === view ? "page" : null;
  }
  $("overview").hidden = Boolean(view);
  if (view !== shown.view) patch($("console"), view && hint("Loading…"));
  shown.view = view;
  if (!page.login.caller) return;
  const content = await VIEWS[view]?.();
  if (turn !== drawing) return;
  patch($("console"), content);
  $("console").ariaBusy = null;
  if (route().one("key") !== shown.key) $("key")?.scrollIntoView({ block: "nearest" });
  shown.key = route().one("key");
  for (const [id, { usedAt }] of results) if (usedAt < begun) results.delete(id);
}

/** Removes all data, which the next user must not see. */
export function clearConsole() {
  drawing++;
  shown = {};
  results.clear();
  closeDialog();
  patch($("console"));
  $("news").textContent = "";
}

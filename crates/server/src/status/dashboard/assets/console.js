// The console: it draws the view that the address names. The keys and topics have own files.

import { call, live, liveCall, status } from "./api.js";
import { encode } from "./bytes.js";
import { notify } from "./dialogs.js";
import { keys } from "./keys.js";
import { duration } from "./model.js";
import { findingList } from "./overview.js";
import { SCAN_MAX, describe, rangesOf, rolesOf, scan, visitor } from "./permissions.js";
import { page } from "./session.js";
import { topics } from "./topics.js";
import {
  $, address, card, code, count, element, filter, hint, keyLink, leaseLink, link, meter, number,
  paged, pager, patch, plural, route, size, table, topicLink,
} from "./view.js";

/** The number of keys of a lease, or of waiters for a lock, that a row shows. */
const ITEMS_PER_ROW = 3;

/** The time after which leases are loaded again, in milliseconds. */
const LEASE_RELOAD_INTERVAL = 1_000;

/** The words for each type of permission. */
const ACCESS = { READ: "read", WRITE: "write", READWRITE: "read and write" };

/** The parts of the quota's usage, by their fields in the response. */
const QUOTA_PARTS = {
  live: "Keys, leases and users",
  history: "History",
  topics: "Topics",
  other: "Sessions and overhead",
};

/** Puts each item on its own line. */
function lines(items) {
  return items.map((item) => element("div", {}, item));
}

/** Returns a note on the items that a row omits, or an empty text if there are none. */
function andMore(omitted) {
  return omitted > 0 ? `and ${count(omitted)} more` : "";
}

// Leases

function leasesView() {
  const hexId = route().one("lease");
  if (hexId) return card("lease", ["Lease ", code(hexId)], () => oneLease(hexId));
  return card("leases", "Leases", allLeases);
}

/** Returns a stamp for `live` that changes with time, because keep-alives change no index. */
function leaseStamp() {
  return Math.floor(performance.now() / LEASE_RELOAD_INTERVAL);
}

/**
 * Returns a lease with its `keys` in base64. If the visitor may not read all of its keys, it has
 * only `knownKeys`, and `isPartial` is true.
 */
async function readLease(id, knownKeys = []) {
  let lease;
  try {
    lease = await call("lease/timetolive", { ID: id, keys: true });
  } catch (error) {
    if (error.cause !== "PermissionDenied") throw error;

    lease = await call("lease/timetolive", { ID: id, keys: false });
    lease.keys = knownKeys.map((name) => btoa(name));
    lease.isPartial = true;
  }

  return { keys: [], ...lease, id };
}

/** Returns the time that a lease had left when it was read, as a bar and as text. */
function countdown({ TTL = 0, grantedTTL }) {
  if (TTL < 0) return "ended";

  // The page does not count down by itself, because it cannot see the keep-alives.
  const remaining = TTL * 1000;
  const granted = grantedTTL * 1000;
  const text = remaining > 0 ? duration(remaining) : "less than 1 s";
  return [meter(remaining, granted), `${text} of ${duration(granted)}`];
}

function hiddenKeysHint() {
  return hint("It has keys that you may not read.");
}

async function allLeases() {
  // Only an administrator can be sure to list all leases.
  const { isAdmin } = await visitor();
  const { listed, footer } = isAdmin ? await pageOfAllLeases() : await pageOfReadableLeases();

  // The stamp includes the list, so that a new lease appears before the interval has passed.
  const stamp = JSON.stringify([leaseStamp(), listed]);
  const load = () => Promise.all(listed.map(({ id, knownKeys }) => readLease(id, knownKeys)));
  const leases = await live(location.hash, load, stamp);

  const rows = leases.map(leaseRow);
  return [table(["Lease", "Time left", "Keys"], rows, "There are no leases."), footer];
}

/** Returns the current page of all leases as `listed`, and the `footer` of their table. */
async function pageOfAllLeases() {
  const ids = await live("leases", async () => {
    const { leases = [] } = await call("lease/leases");
    return leases.map((lease) => lease.ID).sort();
  });

  const { shown, links } = paged(ids);
  return { listed: shown.map((id) => ({ id, knownKeys: [] })), footer: links };
}

/** Finds leases through the keys that the visitor may read. Returns `{ listed, footer }`. */
async function pageOfReadableLeases() {
  const { byLease, last } = await leasedKeys();
  const { shown, links } = paged([...byLease.keys()]);
  const listed = shown.map((id) => ({ id, knownKeys: byLease.get(id).map(({ name }) => name) }));

  const note = hint(
    "These are the leases of the keys that you may read.",
    last && [` The search stopped after ${count(SCAN_MAX)} keys, at `, code(last), "."],
  );
  return { listed, footer: [links, note, pager("from", last, "", "Search further")] };
}

/** Returns the readable keys that have a lease as the map `byLease`, and the scan's `last` key. */
function leasedKeys() {
  const from = route().one("from");

  // The keys of one lease may lie anywhere, so the scan cannot stop at the end of a page.
  return live(["leased", from], async () => {
    const { found, last } = await scan("", from, (_, lease) => lease, Infinity);
    return { byLease: Map.groupBy(found, ({ lease }) => lease), last };
  });
}

/** Returns the names of the keys of a lease that the visitor may read. */
async function readableKeysOf(id) {
  const { byLease } = await leasedKeys();
  return (byLease.get(id) ?? []).map(({ name }) => name);
}

function leaseRow(lease) {
  const keyLinks = lease.keys.slice(0, ITEMS_PER_ROW).map((key) => keyLink(atob(key)));
  const keysCell = [
    lines(keyLinks),
    andMore(lease.keys.length - keyLinks.length),
    lease.isPartial && hiddenKeysHint(),
  ];

  return [leaseLink(lease.id), countdown(lease), keysCell];
}

async function oneLease(hexId) {
  if (!/^[\da-f]{1,16}$/i.test(hexId)) return hint("This id is invalid. Use hexadecimal digits.");

  // The gateway expects a signed decimal id.
  const id = String(BigInt.asIntN(64, BigInt(`0x${hexId}`)));
  const lease = await live(["lease", id], () => readLease(id), leaseStamp());
  if (lease.TTL < 0) return hint("This lease has ended, or has never existed.");

  const names = lease.isPartial ? await readableKeysOf(id) : lease.keys.map((key) => atob(key));
  const { shown, links } = paged(names);
  const rows = shown.map((name) => [keyLink(name)]);
  return [
    element("p", {}, countdown(lease), " left"),
    table(["Key"], rows, lease.isPartial ? "" : "It has no keys."),
    lease.isPartial && hiddenKeysHint(),
    links,
  ];
}

// Locks

function locksView() {
  return card("locks", "Locks and elections", lockList);
}

async function lockList() {
  const prefix = route().one("prefix");
  const { locks = [], more } = await liveCall("inspect/locks", { prefix: btoa(prefix) });

  const { shown, links } = paged(locks);
  return [
    filter({ prefix: "Prefix" }),
    table(["Lock", "Holder", "Fencing token", "Waiters"], shown.map(lockRow), "No lock is held."),
    links,
    more && hint("There are more locks. Enter a prefix to find them."),
  ];
}

function lockRow({ name: encodedName = "", claims, waiters = 0 }) {
  // The claims are the keys below the lock's name, and the first one holds the lock.
  const name = atob(encodedName);
  const claimsLink = link(address("keys", { prefix: `${name}/` }), code(name));
  const [holder, ...queue] = claims;

  const firstWaiters = queue.slice(0, ITEMS_PER_ROW).map(describeClaim);
  const omitted = waiters - firstWaiters.length;
  const waitersCell = waiters ? [lines(firstWaiters), andMore(omitted)] : "none";

  return [claimsLink, describeClaim(holder), holder.token, waitersCell];
}

/** Returns the value and the lease of a claim, each if it has one. */
function describeClaim({ value, lease }) {
  return [
    value && [code(atob(value)), " "],
    lease && element("small", {}, "lease ", leaseLink(lease)),
  ];
}

// Users and roles

function usersView() {
  return Promise.all([card("users", "Users", userList), card("roles", "Roles", roleList)]);
}

/** Returns a stamp for `live` that changes with the users and roles. */
function authStamp() {
  return status()?.auth_revision;
}

async function userList() {
  const { user, isAdmin } = await visitor();
  const { users } = isAdmin ? await liveCall("auth/user/list", {}, authStamp()) : { users: [user] };

  return [
    await accountTable("users", users ?? [], ["User", "Roles"], rolesOf),
    !user && hint("Users are not enabled, so every client may do everything."),
    !isAdmin && hint("Only users with the role root can see other users and roles."),
  ];
}

async function roleList() {
  // Only an administrator sees the roles of others.
  const own = await visitor();
  const { roles } = own.isAdmin ? await liveCall("auth/role/list", {}, authStamp()) : own;

  return accountTable("roles", roles ?? [], ["Role", "Permissions"], describePermissions);
}

async function describePermissions(role) {
  const ranges = await rangesOf(role);
  return ranges.map((range) => `${ACCESS[range.type]}: ${describe(range)}`);
}

/**
 * Returns a table with one page of `names`. `kind` is `users` or `roles`, and is also the parameter
 * that selects the page. `loadDetails` returns the lines for the second column of a name.
 */
async function accountTable(kind, names, headings, loadDetails) {
  const { shown, links } = paged(names, kind);
  const load = () => Promise.all(shown.map(loadDetails));
  const detailsByRow = await live([kind, shown], load, authStamp());

  const rows = shown.map((name, position) => {
    const details = detailsByRow[position];
    return [code(encode(name)), details.length > 0 ? lines(details) : "none"];
  });
  return [table(headings, rows, `There are no ${kind}.`), links];
}

// Usage

function usageView() {
  return Promise.all([
    !route().one("prefix") && card("quota", "Quota", quotaUsage),
    card("usage", "Keys", spaceUsage),
    card("load", "Load", traffic),
  ]);
}

/** Returns the parts of this member's quota, and the largest topics. */
async function quotaUsage() {
  const response = await liveCall("inspect/usage", { prefix: "" });
  const { quota = {}, topics: largest = [], topics_total: allTopics = {} } = response;
  const limit = Number(quota.limit ?? 1);
  const heading = quota.is_disk ? "#Stored data" : "#Memory";
  const cells = (bytes = 0) => [share(Number(bytes), limit), size(bytes)];

  const parts = Object.entries(QUOTA_PARTS).map(([part, name]) => [name, ...cells(quota[part])]);
  const topicRows = largest.map(({ name, usage }) => [topicLink(name), ...cells(usage)]);
  const used = Object.keys(QUOTA_PARTS).reduce((sum, part) => sum + Number(quota[part] ?? 0), 0);

  return [
    table(["Part", "Share of the quota", heading], parts),
    largest.length > 0 && [
      element("h3", {}, "Largest topics"),
      table(["Topic", "Share of the quota", heading], topicRows),
      omissionHint(largest, allTopics, ({ usage = 0 }) => Number(usage)),
    ],
    hint(`In total: ${size(used)} of ${size(limit)}.`),
  ];
}

/** Returns a hint if `rows` do not add up to `total`. `bytesOf` returns the size of either. */
function omissionHint(rows, total, bytesOf) {
  const rest = rows.reduce((bytes, row) => bytes - bytesOf(row), bytesOf(total));
  return rest > 0 && hint(`Only the largest are listed. The others use ${size(rest)}.`);
}

/** Returns a share as a bar and as text. */
function share(part, whole) {
  return [meter(part, whole), `${Math.round(100 * part / whole)} %`];
}

/** Returns the largest children of the current prefix, and their total. */
async function spaceUsage() {
  const prefix = route().one("prefix");
  const usage = await liveCall("inspect/usage", { prefix: btoa(prefix) });
  const { rows: children = [], total = {} } = usage;

  const rows = children.map((child) => usageRow(child, total, prefix));
  const parent = prefix.replace(/[^/]*\/?$/, "");
  const summary = hint(
    `In total: ${plural(total.keys, "key")}, ${size(total.live_bytes)} live and `,
    `${size(total.history_bytes)} of history, which a compaction frees. `,
    prefix && link(address("usage", { prefix: parent }), "One level up"),
  );

  return [
    filter({ prefix: "Prefix" }),
    table(["Largest prefixes", "Share", "#Keys", "#Live", "#History"], rows, "There is no data."),
    omissionHint(children, total, storedBytes),
    summary,
  ];
}

function usageRow(child, total, prefix) {
  // A child with the name of the prefix itself is a key, even if that name ends with a slash.
  const name = atob(child.prefix);
  const isFolder = name.endsWith("/") && name !== prefix;
  const nameCell = isFolder ? link(address("usage", { prefix: name }), code(name)) : keyLink(name);

  const shareCell = share(storedBytes(child), storedBytes(total));
  const { keys: keyCount, live_bytes: liveBytes, history_bytes: historyBytes } = child;
  return [nameCell, shareCell, count(keyCount), size(liveBytes), size(historyBytes)];
}

function storedBytes(usage) {
  return Number(usage.live_bytes ?? 0) + Number(usage.history_bytes ?? 0);
}

/** Returns the busiest prefixes, clients and users of this member, and its slow watchers. */
async function traffic() {
  // Reads change no index, so the stamp is the time, which always differs.
  const top = await liveCall("inspect/top", {}, performance.now());
  const periodMillis = Number(top.period_ms ?? 0);

  return [
    loadTable("Prefix", top.prefixes ?? [], periodMillis),
    top.clients && loadTable("Client", top.clients, periodMillis),
    top.users && loadTable("User", top.users, periodMillis),
    top.watchers && watcherTable(top.watchers),
    hint(`The requests to this member in the last ${duration(periodMillis)}.`),
  ];
}

/** Returns a table of rates, from the totals of one period. */
function loadTable(heading, loads, periodMillis) {
  const perSecond = (total = 0) => total * 1000 / Math.max(1, periodMillis);
  const formatRate = (total) => number(Math.round(perSecond(total) * 10) / 10);

  const rows = loads.map(({ name = "", reads, writes, bytes }) => [
    code(atob(name)),
    formatRate(reads),
    formatRate(writes),
    size(perSecond(bytes)),
  ]);

  const headings = [heading, "#Reads/s", "#Writes/s", "#Bytes/s"];
  return table(headings, rows, "There were no recent requests.");
}

function watcherTable(watchers) {
  const rows = watchers.map(({ key = "", client, lag }) => [code(atob(key)), client, count(lag)]);
  return table(["Slow watcher", "Client", "#Revisions behind"], rows);
}

// Alarms and backups

function alarmsView() {
  return Promise.all([
    card("alarms", "Alarms", alarmList),
    card("backups", "Backups", backupState),
  ]);
}

async function alarmList() {
  const { alarms = [] } = await liveCall("maintenance/alarm", { action: "GET" });

  // NOSPACE is the only alarm that a member raises.
  const remedy = status()?.topics_fill_quota ? "Empty or delete large topics" : "Delete keys";
  const meaning = `The member has no space for new data. ${remedy}, or add space.`;
  const rows = alarms.map(({ memberID = 0, alarm }) => [nameOf(memberID), alarm, meaning]);
  return table(["Member", "Alarm", "Meaning"], rows, "No alarm is active.");
}

/** Returns the name of a member, or its hexadecimal id if the name is unknown. */
function nameOf(decimalId) {
  // The gateway's ids are decimal, but those in the status are hexadecimal.
  const id = BigInt(decimalId);
  const member = page.session.model.view?.members.find((other) => BigInt(`0x${other.id}`) === id);
  return member?.name ?? id.toString(16);
}

async function backupState() {
  const { model } = page.session;
  const findings = model.verdict()?.findings.filter(({ check }) => check === "backup") ?? [];
  const leader = model.leader();

  // Only the leader uploads, so only its figures are current.
  const backup = leader?.status.backup;
  if (backup && !backup.problems.includes("unset")) {
    return [findingList(findings), backupDetails(leader.name, backup)];
  }

  const advice = "No leader reports a continuous backup. Enable it with --backup-url.";
  return findingList(findings) ?? hint(advice);
}

function backupDetails(uploader, backup) {
  const isUploaded = backup.revision !== null && backup.age_ms !== null;
  const words = isUploaded
    ? `The backup was last up to date ${duration(backup.age_ms)} ago.`
    : "No upload is complete yet.";

  // Only administrators see the target and its errors.
  const target = backup.url ? code(encode(backup.url)) : "hidden";
  const checkpointAge = backup.checkpoint_age_ms;
  const checkpoint = checkpointAge === null ? "none yet" : `${duration(checkpointAge)} ago`;
  const row = [target, uploader, number(backup.revision), checkpoint];

  return [
    backup.error && element("p.error", {}, `The last error: ${backup.error}`),
    element("p", {}, words, backup.is_encrypted ? " It is encrypted." : " It is not encrypted."),
    table(["Target", "Uploader", "Revision", "Last checkpoint"], [row]),
  ];
}

// Drawing

/** The function that returns the content of each view, by its name in the address. */
const VIEWS = {
  keys,
  leases: leasesView,
  locks: locksView,
  topics,
  users: usersView,
  usage: usageView,
  alarms: alarmsView,
};

/** The number of the latest drawing. A slower, earlier one is discarded. */
let latestDrawing = 0;

/** The `view` and the `key` on the screen. */
let onScreen = {};

/** Draws the current view from the latest results, and discards those that it does not use. */
export async function drawConsole() {
  latestDrawing += 1;
  const drawing = latestDrawing;
  const begunAt = performance.now();

  // Any other address selects the overview, which has the empty name and no content here.
  const requested = route().view;
  const view = Object.hasOwn(VIEWS, requested) ? requested : "";
  switchTo(view);

  // No data is loaded until a member has accepted the visitor.
  const { caller, results, written } = page.session;
  if (!caller) return;

  const content = await VIEWS[view]?.();
  if (drawing !== latestDrawing) return;

  patch($("console"), content);
  written.clear();

  // The visitor's action may have removed the control that had the focus.
  const hasLostFocus = $("console").ariaBusy && document.activeElement === document.body;
  if (view && hasLostFocus) $("console").focus({ preventScroll: true });

  $("console").ariaBusy = null;
  revealSelectedKey();

  for (const [id, { usedAt }] of results) {
    if (usedAt < begunAt) results.delete(id);
  }
}

/** Marks the tab of a view, and removes the content of any other view. */
function switchTo(view) {
  for (const tab of $("views").children) {
    tab.ariaCurrent = tab.hash.slice(1) === view ? "page" : null;
  }
  $("overview").hidden = Boolean(view);

  if (view === onScreen.view) return;
  patch($("console"), view && hint("Loading…"));
  notify("");
  onScreen.view = view;
}

/** Scrolls to a newly selected key. Later drawings leave the scrolling to the visitor. */
function revealSelectedKey() {
  const key = route().one("key");
  if (key !== onScreen.key) $("key")?.scrollIntoView({ block: "nearest" });
  onScreen.key = key;
}

/** Removes all data, which the next user must not see. */
export function clearConsole() {
  // A drawing in progress must not bring the data back.
  latestDrawing += 1;
  onScreen = {};
  patch($("console"));
}

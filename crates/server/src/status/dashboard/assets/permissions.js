// The visitor's permissions, and the search through the keys that they cover.

import { call, get, live, status } from "./api.js";
import { printable } from "./bytes.js";
import { PAGE } from "./view.js";

/** The number of key names in a whole scan. */
export const SCAN_MAX = 100_000;

/** The number of key names in one request of a scan. */
const SCAN_STEP = 5_000;

/** The end of an open range. It sorts after every byte string. */
const END = "\u0100";

/** Returns the end of the range of keys that have a prefix. */
export function endOf(prefix) {
  // The end is the prefix with its last byte incremented, but 0xff has no successor.
  const stem = prefix.replace(/\xff+$/, "");
  if (!stem) return END;

  const lastByte = stem.charCodeAt(stem.length - 1);
  return stem.slice(0, -1) + String.fromCharCode(lastByte + 1);
}

/** Returns the first key that sorts after `key`. */
function successorOf(key) {
  return `${key}\0`;
}

/** Returns the names of a user's roles. */
export async function rolesOf(name) {
  const { roles } = await call("auth/user/get", { name });
  return roles ?? [];
}

/** Returns the permissions of a role: `[{ from, to, type }]`. The ranges are half-open. */
export async function rangesOf(role) {
  if (role === "root") return [{ from: "", to: END, type: "READWRITE" }];

  const { perm: permissions = [] } = await call("auth/role/get", { role });
  return permissions.map(({ key = "", range_end: rangeEnd, permType: type = "READ" }) => {
    // In etcd's API, a missing end selects one key, and a zero byte selects all later keys.
    const from = atob(key);
    const to = rangeEnd ? atob(rangeEnd) : successorOf(from);
    return { from, to: to === "\0" ? END : to, type };
  });
}

/** Describes the keys of a permission. */
export function describe({ from, to }) {
  if (to === END) return from <= "\0" ? "all keys" : `from ${printable(from)}`;
  if (to === successorOf(from)) return printable(from);
  if (to === endOf(from)) return `${printable(from)}…`;
  return `${printable(from)} up to ${printable(to)}`;
}

/**
 * Returns the visitor's name and permissions: `{ user, isAdmin, roles, readable, writable }`.
 * They only hide controls; the member decides.
 */
export function visitor() {
  return live("visitor", loadVisitor, status()?.auth_revision ?? 0);
}

async function loadVisitor() {
  const { user, is_admin: isAdmin } = await get("login");

  const roles = isAdmin ? ["root"] : await rolesOf(user);
  const rangesByRole = await Promise.all(roles.map(rangesOf));
  const ranges = rangesByRole.flat();

  // Each write of the console also reads, to detect a conflict.
  const readable = rangesWith("READ", ranges);
  const writable = rangesWith("WRITE", ranges).flatMap((range) => partsWithin(range, readable));
  return { user, isAdmin, roles, readable, writable };
}

/** Returns the ranges that allow the access `READ` or `WRITE`, sorted by their first keys. */
function rangesWith(access, ranges) {
  const allowed = ranges.filter((range) => range.type.includes(access));
  return allowed.sort((one, other) => (one.from < other.from ? -1 : 1));
}

/** Returns the parts of a range that lie within other ranges. */
function partsWithin({ from, to }, others) {
  const parts = others.map((other) => ({
    from: [from, other.from].sort()[1],
    to: [to, other.to].sort()[0],
  }));
  return parts.filter((part) => part.from < part.to);
}

/**
 * Searches the readable keys that have a prefix and follow the key `after`. Returns at most `limit`
 * that pass `test` as `found`. If more may follow, `last` is the key at which to continue.
 */
export async function scan(prefix, after, test, limit = PAGE) {
  const found = [];
  let scannedCount = 0;

  // The API rejects an empty key, so a scan of all keys begins at a zero byte.
  const from = after ? successorOf(after) : prefix || "\0";
  for await (const batch of readableBatches(from, endOf(prefix))) {
    for (const { key, lease } of batch) {
      const name = atob(key);
      if (test(name, lease)) {
        // Only a further match proves that the next page is not empty.
        if (found.length === limit) return { found, last: found.at(-1).name };
        found.push({ name, lease });
      }

      scannedCount += 1;
      if (scannedCount === SCAN_MAX) return { found, last: name };
    }
  }

  return { found };
}

/** Yields the readable keys of a half-open range in batches, in order and without their values. */
async function* readableBatches(from, to) {
  const { readable } = await visitor();

  // The member rejects a request that exceeds the permissions, so each range is read separately.
  // The cursor never moves back, so a key in overlapping ranges appears only once.
  let cursor = from;
  for (const { from: start, to: end } of partsWithin({ from, to }, readable)) {
    if (cursor < start) cursor = start;

    while (cursor < end) {
      const { kvs = [], more } = await call("kv/range", {
        key: btoa(cursor),
        range_end: btoa(end === END ? "\0" : end),
        keys_only: true,
        limit: SCAN_STEP,
      });
      yield kvs;

      cursor = more ? successorOf(atob(kvs.at(-1).key)) : end;
    }
  }
}

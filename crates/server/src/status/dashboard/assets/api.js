// The console's requests. Keys and values are byte strings, which have one character for each byte.

/** The number of rows on a page. */
export const PAGE = 50;

/** The number of key names in a whole scan. */
export const SCAN_MAX = 100_000;

/** The number of key names in one request of a scan. */
const SCAN_STEP = 5_000;

/** The timeout of a request in milliseconds. */
const TIMEOUT = 30_000;

/** The minimum age of a result before it is loaded again, in milliseconds. */
const AGE_MIN = 800;

/** The minimum age of a result before it is loaded again, as a multiple of its loading time. */
const AGE_FACTOR = 10;

/** The end of an open range. It sorts after every byte string. */
const END = "\u0100";

/** The dashboard's `login` and `model`, whether it is paused, and the function that draws it. */
export const page = { login: null, model: null, isPaused: false, draw: null };

// Bytes

/** A byte other than printable ASCII, or a backslash that would look like an escape. */
const UNPRINTABLE_BYTE = /[^ -~]|\\(?=x[\da-fA-F]{2})/g;

/** An invisible character, or a backslash that would look like an escape. */
const UNPRINTABLE_CHARACTER = /[\p{C}\p{Zl}\p{Zp}]|\\(?=x[\da-fA-F]{2})/gu;

/** An escape such as `\xff`. The group has its digits. */
const ESCAPE = /\\x([\da-fA-F]{2})/g;

/** Returns the UTF-8 bytes of a text. */
export function encode(text) {
  return unescape(encodeURIComponent(text));
}

/** Returns the text of UTF-8 bytes, or `null` for other bytes. */
export function decode(bytes) {
  // Unlike `TextDecoder`, this conversion works on strings, and keeps a byte order mark.
  try {
    return decodeURIComponent(escape(bytes));
  } catch {
    return null;
  }
}

function escapeByte(byte) {
  const digits = byte.charCodeAt(0).toString(16).padStart(2, "0");
  return `\\x${digits}`;
}

/** Replaces all bytes other than printable ASCII by the form `\xff`. */
export function escapeBytes(bytes) {
  return bytes.replace(UNPRINTABLE_BYTE, escapeByte);
}

/** Replaces each invisible character by its bytes, in the form `\xff`. */
export function escapeText(text) {
  return text.replace(UNPRINTABLE_CHARACTER, (character) => {
    // A clipped text can end in half of a surrogate pair, which `encode` rejects.
    const bytes = encode(character.toWellFormed());
    return bytes.replace(/./gs, escapeByte);
  });
}

/** Returns a text in which invisible characters and invalid bytes have the form `\xff`. */
export function printable(bytes) {
  const text = decode(bytes);
  return text === null ? escapeBytes(bytes) : escapeText(text);
}

/** Reverses `printable`. */
export function bytesOf(text) {
  return encode(text).replace(ESCAPE, (_, digits) => String.fromCharCode(parseInt(digits, 16)));
}

// Requests

/** The prefix of the JSON gateway at which a certificate names a user. */
const GATEWAY = "quorate/v3";

/** The errors that require a login, although the gateway sends them with another status. */
const LOGIN_ERRORS = ["OldAuthRevision", "UserEmpty"];

/** The messages that replace the member's most common errors. */
const ADVICE = {
  PermissionDenied: "Your roles do not allow this. Ask an administrator for the permission.",
  LeaseNotFound: "The lease of this version has ended. Create the key again instead.",
  Stopped: "This member has stopped. Start it, or open the page of another member.",
};

/**
 * Calls the member that served the page.
 * Throws an error with a message for the visitor. Its `cause` is the error's kind, if it has one.
 */
async function send(path, body) {
  const headers = page.login.headers();
  const method = body ? "POST" : "GET";
  const signal = AbortSignal.timeout(TIMEOUT);

  let response;
  try {
    response = await fetch(path, { method, headers, body, cache: "no-store", signal });
  } catch {
    throw new Error("This member does not answer. Wait, or open the page of another member.");
  }
  if (response.ok) return response;

  // The rejection of an earlier token must not end a newer login.
  const cause = response.headers.get("quorate-error-kind");
  const problem = await problemOf(response);
  const isTokenRejected = response.status === 401 || LOGIN_ERRORS.includes(cause);
  const isTokenCurrent = headers.authorization === page.login.headers().authorization;
  if (isTokenRejected && isTokenCurrent) page.login.require();

  throw new Error(ADVICE[cause] ?? `The request failed: ${problem}.`, { cause });
}

/** Returns the error text of a failed response, or its status if the body has no such text. */
async function problemOf(response) {
  const body = await response.json().catch(() => ({}));
  const { error = `HTTP status ${response.status}` } = body;
  return error.replace(/^etcdserver: /, "");
}

/** Calls the JSON gateway, and returns its decoded response. */
export async function call(path, body = {}) {
  const response = await send(`${GATEWAY}/${path}`, JSON.stringify(body));
  return response.json();
}

/** Reads from the REST API, and returns its decoded response. */
export async function get(path) {
  const response = await send(path);
  return response.json();
}

/** Changes data through the REST API, and returns the decoded response. */
export async function post(path, body) {
  const response = await send(path, JSON.stringify(body));

  // The change has outdated the loaded results.
  results.clear();
  return response.json();
}

/** Yields the responses of a watch. The last one is the response to a progress request. */
export async function* replay(watcher) {
  // The progress response follows all past events, so it marks the end of the history.
  const requests = [{ create_request: watcher }, { progress_request: {} }];
  const body = requests.map((request) => JSON.stringify(request)).join("\n");
  const response = await send(`${GATEWAY}/watch`, body);

  for await (const { result } of messagesOf(response)) {
    if (!result || result.canceled) throw new Error("The history was interrupted. Try again.");
    yield result;

    const isProgress = !result.created && !result.events;
    if (isProgress) return;
  }
}

/** The line that stands for the end of a stream, because a watch never ends without a failure. */
const END_OF_STREAM = '{"error":{}}\n';

/** Yields the JSON lines of a streamed response. Closes the stream once the caller stops. */
async function* messagesOf(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let incompleteLine = "";

  try {
    for (;;) {
      const { value: chunk = END_OF_STREAM } = await reader.read();
      const lines = (incompleteLine + chunk).split("\n");
      incompleteLine = lines.pop();
      yield* lines.map((line) => JSON.parse(line));
    }
  } finally {
    reader.cancel().catch(() => {});
  }
}

/** Converts the gateway's key-value pair, if there is one, to `{ value, revision, lease }`. */
function versionOf(kv) {
  if (!kv) return undefined;
  return { value: atob(kv.value ?? ""), revision: Number(kv.mod_revision), lease: kv.lease };
}

/** Returns a key's `{ value, revision, lease }` at a revision, or nothing if it does not exist. */
export async function read(key, revision = 0) {
  const { kvs } = await call("kv/range", { key: btoa(key), revision });
  return versionOf(kvs?.[0]);
}

/**
 * Writes a key if its version is still `base`, or deletes it if `value` is null. An existing key
 * keeps its lease. This is the check of `If-Match`, but a URL cannot name every key.
 *
 * Returns `{ succeeded, current }`. After a conflict, `current` is the key's version, if any.
 */
export async function write(name, base, value, lease) {
  const key = btoa(name);

  let change;
  if (value === null) {
    change = { request_delete_range: { key } };
  } else if (base) {
    change = { request_put: { key, value: btoa(value), ignore_lease: true } };
  } else {
    change = { request_put: { key, value: btoa(value), lease } };
  }

  // A key that does not exist has the revision 0.
  const { succeeded, responses } = await call("kv/txn", {
    compare: [{ key, target: "MOD", result: "EQUAL", mod_revision: base?.revision ?? 0 }],
    success: [change],
    failure: [{ request_range: { key } }],
  });

  // This write, or the one that it conflicts with, has outdated the loaded results.
  results.clear();

  const current = versionOf(responses[0].response_range?.kvs?.[0]);
  return { succeeded, current };
}

// Live results

/**
 * The results that the current view uses, by name. An entry has the promise `result`, the `stamp`
 * of its load, the time `usedAt` of its last use, and the earliest time `dueAt` of the next load.
 */
export const results = new Map();

/** Returns the status of the polled member. */
export function status() {
  const { view } = page.model;
  return view?.members.find((member) => member.id === view.asked)?.status;
}

/**
 * Returns the last result of `load`. If `stamp` has changed, loads it again in the background.
 * Slow requests are repeated less often, which bounds the load from an open page.
 */
export function live(name, load, stamp = status()?.applied_index) {
  const now = performance.now();
  const id = JSON.stringify(name);
  const entry = results.get(id) ?? {};
  entry.usedAt = now;
  results.set(id, entry);

  const isIdle = page.isPaused || document.hidden;
  const isFresh = entry.stamp === stamp || now < entry.dueAt;
  if (entry.result && (isIdle || isFresh)) return entry.result;

  // The old result stays in use until the new one is complete. No other load starts until then.
  const result = load();
  entry.result ??= result;
  entry.stamp = stamp;
  entry.dueAt = Infinity;
  publishOnceLoaded(entry, result, now);

  return entry.result;
}

/** Waits for a load that began at `begunAt`, stores its result or failure, and draws the page. */
async function publishOnceLoaded(entry, result, begunAt) {
  let delay = 0;
  try {
    await result;
    delay = (performance.now() - begunAt) * AGE_FACTOR;
  } catch {
    // No stamp equals NaN, so the load is retried even if nothing changes.
    entry.stamp = NaN;
  }

  entry.result = result;
  entry.dueAt = Math.max(performance.now() + delay, begunAt + AGE_MIN);
  page.draw();
}

/** Returns the last result of a call to the gateway, like `live`. */
export function liveCall(path, body, stamp) {
  return live([path, body], () => call(path, body), stamp);
}

// Permissions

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
  const response = await send("login");
  const { user, is_admin: isAdmin } = await response.json();

  const roles = isAdmin ? ["root"] : await rolesOf(user);
  const rangesByRole = await Promise.all(roles.map(rangesOf));
  const ranges = rangesByRole.flat();

  const readable = rangesWith("READ", ranges);
  const writable = rangesWith("WRITE", ranges);
  return { user, isAdmin, roles, readable, writable };
}

/** Returns the ranges that allow the access `READ` or `WRITE`, sorted by their first keys. */
function rangesWith(access, ranges) {
  const allowed = ranges.filter((range) => range.type.includes(access));
  return allowed.sort((one, other) => (one.from < other.from ? -1 : 1));
}

/**
 * Searches the readable keys that have a prefix and follow the key `after`. Returns a page of those
 * that pass `test` as `found`. If more may follow, `last` is the key at which the search stopped.
 */
export async function scan(prefix, after, test) {
  const found = [];
  let scannedCount = 0;

  // The API rejects an empty key, so a scan of all keys begins at a zero byte.
  const from = after ? successorOf(after) : prefix || "\0";
  for await (const batch of readableBatches(from, endOf(prefix))) {
    for (const { key, lease } of batch) {
      const name = atob(key);
      if (test(name, lease)) found.push({ name, lease });

      scannedCount += 1;
      if (found.length === PAGE || scannedCount === SCAN_MAX) return { found, last: name };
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
  for (const range of readable) {
    const end = range.to < to ? range.to : to;
    if (cursor < range.from) cursor = range.from;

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

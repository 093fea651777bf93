// The console's requests. Keys and values are byte strings, which have one character for each byte.

/** The number of rows on a page. */
export const PAGE = 50;
/** The numbers of key names in one request of a scan, and in the whole scan. */
const SCAN_STEP = 5_000;
export const SCAN_MAX = 100_000;
const TIMEOUT = 30_000;
/** The minimum age of a result before it is loaded again, in milliseconds and in loading times. */
const AGE_MIN = 800;
const AGE_FACTOR = 10;
/** The end of an open range. It sorts after every byte string. */
const END = "\u0100";

/** The dashboard's `login` and `model`, whether it is paused, and the function that draws it. */
export const page = { login: null, model: null, isPaused: false, draw: null };

// Bytes

// Unlike `TextDecoder`, these conversions work on strings, and keep a byte order mark.
export const encode = (text) => unescape(encodeURIComponent(text));

/** Returns the text of UTF-8 bytes, or `null` for other bytes. */
export function decode(bytes) {
  try {
    return decodeURIComponent(escape(bytes));
  } catch {
    return null;
  }
}

const hexOf = (byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, "0")}`;
export const escapeBytes = (bytes) => bytes.replace(/[^ -~]|\\(?=x[\da-fA-F]{2})/g, hexOf);
export const escapeText = (text) => text.replace(/[\p{C}\p{Zl}\p{Zp}]|\\(?=x[\da-fA-F]{2})/gu,
  (character) => encode(character.toWellFormed()).replace(/./gs, hexOf));

/** Returns a text in which invisible characters and invalid bytes have the form `\xff`. */
export function printable(bytes) {
  const text = decode(bytes);
  return text === null ? escapeBytes(bytes) : escapeText(text);
}

/** Reverses `printable`. */
export const bytesOf = (text) => encode(text)
  .replace(/\\x([\da-fA-F]{2})/g, (_, digits) => String.fromCharCode(parseInt(digits, 16)));

// Requests

const ADVICE = {
  "permission denied": "Your roles do not allow this. Ask an administrator for the permission.",
  "requested lease not found": "The lease of this version has ended. Create the key again instead.",
  "user name is empty": "The console cannot use a client certificate. Log in with a password.",
  "server stopped": "This member has stopped. Start it, or open the page of another member.",
};

/** Calls the member that served the page, because other members reject requests from its origin. */
async function send(path, body) {
  const headers = page.login.headers();
  const options = { method: body ? "POST" : "GET", headers, body, cache: "no-store" };
  const signal = AbortSignal.timeout(TIMEOUT);
  const response = await fetch(path, { ...options, signal }).catch(() => {
    throw new Error("This member does not answer. Wait, or open the page of another member.");
  });
  if (response.ok) return response;
  const { error = `HTTP status ${response.status}` } = await response.json().catch(() => ({}));
  const cause = error.replace("etcdserver: ", "");
  const isEnded = response.status === 401 || cause === "revision of auth store is old";
  const isCurrent = headers.authorization === page.login.headers().authorization;
  if (isEnded && isCurrent) page.login.require();
  throw new Error(ADVICE[cause] ?? `The request failed: ${cause}.`, { cause });
}

/** Calls the JSON gateway. */
export const call = async (path, body = {}) =>
  (await send(`v3/${path}`, JSON.stringify(body))).json();

/** Yields the responses of a watch. The last one is the response to a progress request. */
export async function* replay(watcher) {
  const requests = [{ create_request: watcher }, { progress_request: {} }];
  const response = await send("v3/watch", requests.map((one) => JSON.stringify(one)).join("\n"));
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let rest = ""; ;) {
      const { value = '{"error":{}}\n' } = await reader.read();
      const lines = (rest + value).split("\n");
      rest = lines.pop();
      for (const { result } of lines.map((line) => JSON.parse(line))) {
        if (!result || result.canceled) throw new Error("The history was interrupted. Try again.");
        yield result;
        if (!result.created && !result.events) return;
      }
    }
  } finally {
    reader.cancel().catch(() => {});
  }
}

const versionOf = (kv) =>
  kv && { value: atob(kv.value ?? ""), revision: Number(kv.mod_revision), lease: kv.lease };

/** Returns a key's `{ value, revision, lease }` at a revision, or nothing if it does not exist. */
export const read = async (key, revision = 0) =>
  versionOf((await call("kv/range", { key: btoa(key), revision })).kvs?.[0]);

/**
 * Writes a key if its version is still `base`, or deletes it if `value` is null. An existing key
 * keeps its lease. This is the check of `If-Match`, but a URL cannot name every key.
 */
export async function write(name, base, value, lease) {
  const key = btoa(name);
  const put = { key, value: btoa(value ?? ""), ...(base ? { ignore_lease: true } : { lease }) };
  const { succeeded, responses } = await call("kv/txn", {
    compare: [{ key, target: "MOD", result: "EQUAL", mod_revision: base?.revision ?? 0 }],
    success: [value === null ? { request_delete_range: { key } } : { request_put: put }],
    failure: [{ request_range: { key } }],
  });
  results.clear();
  return { succeeded, current: versionOf(responses[0].response_range?.kvs?.[0]) };
}

// Live results

/** The results that the current view uses, by name. */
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
  const id = JSON.stringify(name);
  const entry = results.get(id) ?? {};
  results.set(id, entry);
  const now = entry.usedAt = performance.now();
  const isIdle = page.isPaused || document.hidden;
  if (entry.result && (isIdle || entry.stamp === stamp || now < entry.dueAt)) return entry.result;
  const result = load();
  Object.assign(entry, { result: entry.result ?? result, stamp, dueAt: Infinity });
  const after = (factor) => performance.now() + (performance.now() - now) * factor;
  result.then(() => after(AGE_FACTOR), () => {
    entry.stamp = NaN;
    return after(0);
  }).then((dueAt) => {
    Object.assign(entry, { result, dueAt: Math.max(dueAt, now + AGE_MIN) });
    page.draw();
  });
  return entry.result;
}

export const liveCall = (path, body, stamp) => live([path, body], () => call(path, body), stamp);

// Permissions

/** Returns the end of the range of keys that have a prefix. */
export function endOf(prefix) {
  const stem = prefix.replace(/\xff+$/, "");
  return stem ? stem.slice(0, -1) + String.fromCharCode(stem.at(-1).charCodeAt(0) + 1) : END;
}

export const rolesOf = async (name) => (await call("auth/user/get", { name })).roles ?? [];

/** Returns the permissions of a role: `[{ from, to, type }]`. */
export async function rangesOf(role) {
  if (role === "root") return [{ from: "", to: END, type: "READWRITE" }];
  const { perm = [] } = await call("auth/role/get", { role });
  return perm.map(({ key = "", range_end: end, permType: type = "READ" }) => {
    const to = end ? atob(end) : `${atob(key)}\0`;
    return { from: atob(key), to: to === "\0" ? END : to, type };
  });
}

/** Describes the keys of a permission. */
export function describe({ from, to }) {
  if (to === END) return from <= "\0" ? "all keys" : `from ${printable(from)}`;
  if (to === `${from}\0`) return printable(from);
  return printable(from) + (to === endOf(from) ? "…" : ` up to ${printable(to)}`);
}

/** Returns the visitor's name and permissions. They only hide controls; the member decides. */
export const visitor = () => live("visitor", async () => {
  const { user, is_admin: isAdmin } = await (await send("login")).json();
  const roles = isAdmin ? ["root"] : await rolesOf(user);
  const ranges = (await Promise.all(roles.map(rangesOf))).flat();
  const [readable, writable] = ["READ", "WRITE"].map((access) =>
    ranges.filter(({ type }) => type.includes(access)).sort((a, b) => (a.from < b.from ? -1 : 1)));
  return { user, isAdmin, roles, readable, writable };
}, status()?.auth_revision ?? 0);

/** Returns a page of the readable keys that pass a test, and the last key if more may follow. */
export async function scan(prefix, after, test) {
  const found = [];
  let [cursor, count] = [after ? `${after}\0` : prefix || "\0", 0];
  for (const range of (await visitor()).readable) {
    const to = [range.to, endOf(prefix)].sort()[0];
    if (cursor < range.from) cursor = range.from;
    while (cursor < to) {
      const keys = { key: btoa(cursor), range_end: btoa(to === END ? "\0" : to) };
      const { kvs = [], more } =
        await call("kv/range", { ...keys, keys_only: true, limit: SCAN_STEP });
      for (const { key, lease } of kvs) {
        const name = atob(key);
        if (test(name, lease)) found.push({ name, lease });
        if (found.length === PAGE || ++count === SCAN_MAX) return { found, last: name };
      }
      cursor = more ? `${atob(kvs.at(-1).key)}\0` : to;
    }
  }
  return { found };
}

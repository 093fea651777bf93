// The console's requests. Keys and values are byte strings, which have one character for each byte.

import { page } from "./session.js";

/** The timeout of a request in milliseconds. */
const TIMEOUT = 30_000;

/** The minimum age of a result before it is loaded again, in milliseconds. */
const AGE_MIN = 800;

/** The minimum age of a result before it is loaded again, as a multiple of its loading time. */
const AGE_FACTOR = 10;

/** The limit of that age. Without it, one slow load would freeze a view for minutes. */
const AGE_MAX = 10_000;

// Requests

/** The prefix of the JSON gateway at which a certificate names a user. */
const GATEWAY = "quorate/v3";

/** The errors that require a login, although the gateway sends them with another status. */
const LOGIN_ERRORS = ["OldAuthRevision", "UserEmpty"];

/** The message for a request that exceeds one of the member's limits. */
const TOO_LARGE = "The value is too large, so nothing was written. " +
  "Shorten it, or ask an administrator to raise --max-request-bytes.";

/** The messages that replace the member's most common errors. */
const ADVICE = {
  PermissionDenied: "Your roles do not allow this. Ask an administrator for the permission.",
  LeaseNotFound: "The lease of this key has ended, so nothing was written.",
  NoSpace: "The cluster has no space left, so nothing was written. The tab Usage shows what " +
    "fills the quota. Delete data and run 'quorate compact --all', or add space.",
  RequestTooLarge: TOO_LARGE,
  TooLargeToReceive: TOO_LARGE,
  Stopped: "This member has stopped. Start it, or open the page of another member.",
};

/** The status of a full quota. Any other failure of a member may follow a successful change. */
const INSUFFICIENT_STORAGE = 507;

/** A failed request that may have taken effect nevertheless. */
export class UnknownOutcome extends Error {}

/**
 * Calls the member that served the page.
 * Throws an error with a message for the visitor. Its `cause` is the error's kind, if it has one.
 */
async function send(path, body, signal = AbortSignal.timeout(TIMEOUT)) {
  const { session, login } = page;
  const method = body ? "POST" : "GET";
  const options = { method, body, signal };
  const response = await login.send(path, TIMEOUT, options).catch(failWithoutAnswer);
  if (response.ok) return response;

  // The rejection of an earlier token must not end a newer login.
  const cause = response.headers.get("quorate-error-kind");
  const problem = await problemOf(response);
  const isTokenRejected = response.status === 401 || LOGIN_ERRORS.includes(cause);
  if (isTokenRejected && session === page.session) login.require();

  // This answer of `quorate dev` proves that no member has seen the request, and names the fix.
  if (response.headers.has("quorate-all-stopped")) {
    throw new Error(`Nothing was changed, because ${problem}`, { cause });
  }

  const isRefusal = response.status < 500 || response.status === INSUFFICIENT_STORAGE;
  const Failure = isRefusal ? Error : UnknownOutcome;
  throw new Failure(ADVICE[cause] ?? `The request failed: ${problem}.`, { cause });
}

function failWithoutAnswer() {
  const advice = "Wait, or open the page of another member.";
  throw new UnknownOutcome(`This member does not answer. ${advice}`);
}

/** Calls the member like `send`, and returns its decoded response. */
async function exchange(path, body) {
  const { session } = page;
  const response = await send(path, body);
  const decoded = await response.json().catch(failWithoutAnswer);

  // A task with several requests must not continue with the token of the next user.
  if (session !== page.session) throw new UnknownOutcome("The login has ended.");
  return decoded;
}

/** Returns the error text of a failed response, or its status if the body has no such text. */
export async function problemOf(response) {
  const body = await response.json().catch(() => ({}));
  const { error = `HTTP status ${response.status}` } = body;
  return error.replace(/^etcdserver: /, "");
}

/** Calls the JSON gateway, and returns its decoded response. */
export function call(path, body = {}) {
  return exchange(`${GATEWAY}/${path}`, JSON.stringify(body));
}

/** Reads from the REST API, and returns its decoded response. */
export function get(path) {
  return exchange(path);
}

/** Changes data through the REST API, and returns the decoded response. */
export async function post(path, body) {
  const response = await exchange(path, JSON.stringify(body));

  // The change has outdated the loaded results.
  page.session.results.clear();
  return response;
}

/** Yields the responses of a watch. The last one is the response to a progress request. */
export async function* replay(watcher) {
  // The progress response follows all past events, so it marks the end of the history.
  const requests = [{ create_request: watcher }, { progress_request: {} }];
  const body = requests.map((request) => JSON.stringify(request)).join("\n");

  // Firefox keeps the connection of a cancelled stream, and six of them would block the page.
  const connection = new AbortController();
  const signal = AbortSignal.any([connection.signal, AbortSignal.timeout(TIMEOUT)]);
  const response = await send(`${GATEWAY}/watch`, body, signal);

  try {
    for await (const { result } of messagesOf(response)) {
      if (!result || result.canceled) throw new Error("The history was interrupted. Try again.");
      yield result;

      const isProgress = !result.created && !result.events;
      if (isProgress) return;
    }
  } finally {
    connection.abort();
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
 * Writes a key with a `lease` or none, if its version is still `base`. It deletes the key if
 * `value` is null. This is the check of `If-Match`, but a URL cannot name every key.
 *
 * Returns `{ succeeded, current }`. `current` is the key's version afterwards, if it has one.
 */
export async function write(name, base, value, lease) {
  const key = btoa(name);

  let change;
  if (value === null) {
    change = { request_delete_range: { key } };
  } else if (base && base.lease === lease) {
    // Naming the lease would need the permission for its other keys.
    change = { request_put: { key, value: btoa(value), ignore_lease: true } };
  } else {
    change = { request_put: { key, value: btoa(value), lease } };
  }

  // A key that does not exist has the revision 0.
  const { header, succeeded, responses } = await call("kv/txn", {
    compare: [{ key, target: "MOD", result: "EQUAL", mod_revision: base?.revision ?? 0 }],
    success: [change],
    failure: [{ request_range: { key } }],
  });

  const own = value === null ? undefined : { value, revision: Number(header.revision), lease };
  const current = succeeded ? own : versionOf(responses[0].response_range?.kvs?.[0]);

  // This write, or the one that it conflicts with, has outdated the loaded results.
  page.session.results.clear();
  page.session.written.set(name, current);
  return { succeeded, current };
}

// Live results

/** Returns the status of the polled member. */
export function status() {
  const { view } = page.session.model;
  return view?.members.find((member) => member.id === view.asked)?.status;
}

/**
 * Returns the last result of `load`. If `stamp` has changed, loads it again in the background.
 * Slow requests are repeated less often, which bounds the load from an open page.
 *
 * An entry of the session's `results` has the promise `result`, the `stamp` of its load, the time
 * `usedAt` of its last use, and the earliest time `dueAt` of the next load.
 */
export function live(name, load, stamp = status()?.applied_index) {
  const { results, pausedAt } = page.session;
  const now = performance.now();
  const id = JSON.stringify(name);
  const entry = results.get(id) ?? {};
  entry.usedAt = now;
  results.set(id, entry);

  const isIdle = pausedAt !== null || document.hidden;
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
    delay = Math.min((performance.now() - begunAt) * AGE_FACTOR, AGE_MAX);
  } catch {
    // No stamp equals NaN, so the load is retried even if nothing changes.
    entry.stamp = NaN;
  }

  entry.result = result;
  entry.dueAt = Math.max(performance.now() + delay, begunAt + AGE_MIN);
  page.drawConsole();
}

/** Returns the last result of a call to the gateway, like `live`. */
export function liveCall(path, body, stamp) {
  return live([path, body], () => call(path, body), stamp);
}

// Keeps the link of the screen in the address bar, and earlier runs in the browser's history.

/** The time between two writes while only the clock moves. Browsers refuse more frequent ones. */
const WRITE_INTERVAL_MILLIS = 400;

/** The link of the screen. */
let wanted = null;

/** The fragment that this module has last read or written. */
let known = null;

/** True if the next write adds an entry to the history, instead of replacing the current one. */
let isNewEntry = false;

/** The timer that runs after each write. */
let timer = null;

/** Returns the link in the address bar, which the caller then shows. */
export function read() {
  known = location.hash;
  wanted = null;
  isNewEntry = false;

  // Some mail programs and chats encode the tilde. The simulator reports any other damage.
  const link = known.slice(1);
  try {
    return decodeURIComponent(link);
  } catch {
    return link;
  }
}

/** Puts a link into the address bar. While the clock moves, its time may follow a little later. */
export function save(link, isClockMoving) {
  const canWait = isClockMoving && timer !== null && withoutTime(link) === withoutTime(wanted);
  wanted = link;

  // The run has stayed after all, so the history needs no second entry for it.
  if (known === `#${link}`) isNewEntry = false;

  if (!canWait) write();
}

/** Keeps the current run in the history, so that the back button returns to it from the next. */
export function keep() {
  write();
  isNewEntry = true;
}

function withoutTime(link) {
  return link?.replace(/&at=\d+$/, "");
}

function write() {
  clearTimeout(timer);
  timer = null;

  // After the back button, the address belongs to a run that is about to open, and must survive.
  const isNavigating = location.hash !== known;
  const fragment = `#${wanted}`;
  if (isNavigating || wanted === null || fragment === known) return;

  // The timer writes the latest time, and repeats a write that the browser has refused.
  timer = setTimeout(write, WRITE_INTERVAL_MILLIS);
  try {
    history[isNewEntry ? "pushState" : "replaceState"](null, "", fragment);
  } catch {
    return;
  }

  known = location.hash;
  if (known === fragment) isNewEntry = false;
}

// Converts between links and the state that `app.js` describes. Times are in microseconds.
//
//   seed=1&members=3&do=500000.stop.1&at=600000       a run, as `src/link.rs` defines it
//   lesson=repair                                     a lesson, which plays from its start
//   lesson=ack-before-sync&rule=kept&stage=2&at=400   a moment of a lesson, here without its bug
//
// In a run, `end` is the end of the timeline after a rewind. `kept` takes the place of `break`
// while the visitor has switched that planted bug off.

const LESSON_FORMAT = /^lesson=([^&]*)(&rule=kept)?(?:&stage=(\d+)(?:&at=(\d+))?)?$/;

/** Returns the link that reproduces the screen. */
export function screenLink(page) {
  const { lesson, view, panic } = page;

  // The screen shows the moment before a panic, but only the panic's own time reproduces it.
  const at = panic && view.is_over ? panic.at : view.now;
  if (!lesson) return runLink(page, at, timelineEnd(page, at));

  const rule = lesson.isBroken ? "" : "&rule=kept";
  return `lesson=${lesson.name}${rule}&stage=${lesson.position + 1}&at=${at}`;
}

/** Returns the end of the timeline, unless it follows from the actions and the time `at`. */
function timelineEnd({ actions, horizon }, at) {
  const implied = Math.max(at, actions.at(-1)?.at ?? 0);
  return implied < horizon ? horizon : null;
}

/** Returns the link of the run at a time, in the form that the simulator understands. */
export function runLink({ fields, actions }, at, end = null) {
  const parts = [...fields].map(([name, value]) => `${name}=${value}`);
  if (actions.length) {
    const texts = actions.map((action) => `${action.at}.${action.text}`);
    parts.push(`do=${texts.join("~")}`);
  }

  if (end) parts.push(`end=${end}`);
  parts.push(`at=${at}`);
  return parts.join("&");
}

/** Returns the `fields`, `actions` and `horizon` of a link that the simulator has accepted. */
export function parseRun(link) {
  const fields = new URLSearchParams(link);
  const texts = (fields.get("do") ?? "").split("~").filter(Boolean);
  const actions = texts.map(parseAction);
  const horizon = Math.max(Number(fields.get("end")), actions.at(-1)?.at ?? 0);

  for (const name of ["do", "end", "at"]) fields.delete(name);
  return { fields, actions, horizon };
}

function parseAction(text) {
  const [time, ...words] = text.split(".");
  return { at: Number(time), text: words.join(".") };
}

/** Returns the place in a lesson that a link names. Without a time, `at` is null. */
export function parseLesson(link) {
  const found = LESSON_FORMAT.exec(link);
  if (!found) throw new Error("This link is damaged: it names no moment of a lesson.");

  const [, name, kept, stage = 1, at] = found;
  return { name, isBroken: !kept, position: Number(stage) - 1, at: at ? Number(at) : null };
}

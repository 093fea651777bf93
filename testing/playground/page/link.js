// Converts between links and the state that `app.js` describes. Times are in microseconds.
//
//   seed=1&members=3&do=500000.stop.1&at=600000       a run, as `src/link.rs` defines it
//   lesson=repair                                     a lesson, which plays from its start
//   lesson=ack-before-sync&rule=kept&stage=2&at=400   a moment of a lesson, here without its bug

const LESSON_FORMAT = /^lesson=([^&]*)(&rule=kept)?(?:&stage=(\d+)(?:&at=(\d+))?)?$/;

/** Returns the link that reproduces the screen. */
export function screenLink(page) {
  const { lesson, view, panic } = page;

  // The screen shows the moment before a panic, but only the panic's own time reproduces it.
  const at = panic && view.is_over ? panic.at : view.now;
  if (!lesson) return runLink(page, at);

  const rule = lesson.isBroken ? "" : "&rule=kept";
  return `lesson=${lesson.name}${rule}&stage=${lesson.position + 1}&at=${at}`;
}

/** Returns the link of the run at a time, in the form that the simulator understands. */
export function runLink({ fields, actions }, at) {
  const parts = [...fields].map(([name, value]) => `${name}=${value}`);
  if (actions.length) {
    const texts = actions.map((action) => `${action.at}.${action.text}`);
    parts.push(`do=${texts.join("~")}`);
  }

  parts.push(`at=${at}`);
  return parts.join("&");
}

/** Returns the `fields` and the `actions` of a link that the simulator has accepted. */
export function parseRun(link) {
  const fields = new URLSearchParams(link);
  const texts = (fields.get("do") ?? "").split("~").filter(Boolean);
  fields.delete("do");
  fields.delete("at");
  return { fields, actions: texts.map(parseAction) };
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

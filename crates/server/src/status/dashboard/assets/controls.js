// The buttons that stop, isolate and run the members of `quorate dev`.

import { page } from "./session.js";
import { $, element, setText } from "./view.js";

/** The states that a member of `quorate dev` can have, with the labels of their buttons. */
const MEMBER_STATES = { running: "Run", isolated: "Isolate", stopped: "Stop" };

/** The timeout of a request in milliseconds. */
const TIMEOUT = 30_000;

/** Loads and draws the states of the members, if the user may change them. */
export async function loadControls() {
  const { session } = page;
  if (!session.caller?.is_admin || !session.model.view) return;

  const reportedUrls = session.model.view.members.map((member) => member.status?.controls_url);
  session.controlsUrl = reportedUrls.find(Boolean) ?? session.controlsUrl;
  if (!session.controlsUrl) return;

  const before = situation(session);
  try {
    const response = await fetch(session.controlsUrl, { signal: AbortSignal.timeout(TIMEOUT) });
    session.memberStates = new Map(await response.json());
  } catch {
    // The next poll tries again, and a press reports its own failure.
    return;
  }

  // A missing answer ends with this one, and a refusal with the situation that has caused it.
  if (session.refusedIn !== situation(session)) setText($("fault-error"), "");
  if (before !== situation(session)) page.draw();
}

/** Returns a text that changes with the states of the members, and with the cluster's health. */
function situation({ memberStates, model }) {
  return `${[...memberStates]} ${model.verdict()?.health}`;
}

/** Returns true if the user of `quorate dev` has stopped this member. */
export function isStopped({ name, status }) {
  return !status && page.session.memberStates.get(name) === "stopped";
}

/** Returns a member's role for display. Without an answer, the member may still be running. */
export function roleName(member) {
  if (isStopped(member)) return "Stopped";
  return page.session.model.answered ? member.status?.role ?? "Down" : "Unknown";
}

/** Shows the column of the buttons and its explanation only to a user who has the buttons. */
export function drawControls() {
  const hasControls = Boolean(page.session.controlsUrl);
  $("overview").toggleAttribute("data-controls", hasControls);
  if (hasControls) putRaftFirst();
}

/** Moves Raft to the top of the page, because users of `quorate dev` come to watch it. */
function putRaftFirst() {
  if ($("overview").hasAttribute("data-dev")) return;
  $("overview").toggleAttribute("data-dev");

  const sections = [$("raft"), $("role-history"), $("log")];
  for (const section of sections) section.classList.remove("minor");
  $("overview").prepend(...sections);
}

/** Returns a button for each state of a member. One that has joined `dev` later has none. */
export function faultButtons(name) {
  const currentState = page.session.memberStates.get(name);
  if (!currentState) return [];

  return Object.entries(MEMBER_STATES).map(([state, label]) => {
    const properties = {
      type: "button",
      id: `${name}-${state}`,
      ariaLabel: `${label} ${name}`,
      ariaPressed: String(state === currentState),
      onclick: () => changeMember(name, state),
    };
    return element("button", properties, label);
  });
}

/** Asks for a member's new state, and shows the outcome. A running member checks the login. */
async function changeMember(name, state) {
  const { session, login } = page;
  const url = `${session.controlsUrl}/${name}/${state}`;

  let problem = "";
  let refusedIn = null;
  try {
    const response = await login.send(url, TIMEOUT, { method: "POST" });
    if (response.ok) {
      session.memberStates = new Map(await response.json());
    } else {
      problem = `The member did not change: ${await response.text()}`;
      refusedIn = situation(session);
    }
  } catch {
    problem = "The outcome is unknown, because quorate dev does not answer. Check that it runs.";
  }

  if (session !== page.session) return;
  session.refusedIn = refusedIn;
  setText($("fault-error"), problem);
  page.draw();
}

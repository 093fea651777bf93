// All that the page knows about its user.
//
// A logout or a change of user replaces `page.session`. Code that waits for a response keeps the
// session in which it began, so a late response cannot reach the next user.

import { Model } from "./model.js";

/** The data and the rights of one user, from a login until its end. */
export class Session {
  /** The cluster's status, as this user may see it. */
  model = new Model();

  /** The revision of the users and roles at which a member last confirmed `caller`. */
  authRevision = null;

  /** The console's loaded results, by name. See `live`. */
  results = new Map();

  /** The versions that writes have left or found since the console was drawn, by key. */
  written = new Map();

  /** The last `figures` and `record` of events. `isStale` is true if the last load has failed. */
  past = { figures: null, record: null, isStale: false };

  /** The URL that changes the members of `quorate dev`. It outlives them. */
  controlsUrl = null;

  /** The state of each member that `controlsUrl` can change, by name. */
  memberStates = new Map();

  /** The situation in which a button of `quorate dev` was refused, or `null`. */
  refusedIn = null;

  /** The change in the editor's dialog, or `null`. */
  change = null;

  /** The time at which the user paused the page, or `null`. */
  pausedAt = null;

  /**
   * `caller` is the response to `GET /login`, or `null` until a member has accepted the visitor.
   * `draft` is an unsaved change that waits for the next login of its owner.
   */
  constructor(caller = null, draft = null) {
    this.caller = caller;
    this.draft = draft;
  }
}

/** The current `session`, the `login`, and the functions that draw the page and its console. */
export const page = { session: new Session(), login: null, draw: null, drawConsole: null };

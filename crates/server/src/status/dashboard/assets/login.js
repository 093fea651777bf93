// The login form. The token stays in this tab's storage, so the browser never sends it by itself.

import { showWhole } from "./dialogs.js";
import { indent, jsonError } from "./json.js";
import { page } from "./session.js";
import { $, element } from "./view.js";

/** The key of the token in the tab's storage. */
const TOKEN = "quorate-token";

/** The timeout of the form's requests and of linked documents, in milliseconds. */
const TIMEOUT = 15_000;

/** The warning after a logout that no member has confirmed. */
const LOGOUT_UNCONFIRMED = "This page has forgotten your login, but the cluster did not confirm " +
  "the logout. Your token may stay valid until it expires.";

/** The visitor's login, and the form that requests it. */
export class Login {
  /** True while the form replaces the dashboard. */
  isRequired = false;

  /** `poll` updates the page. `beginSession` empties it for a caller, or for `null`. */
  constructor(poll, beginSession) {
    this.poll = poll;
    this.beginSession = beginSession;

    $("login").addEventListener("submit", (event) => {
      event.preventDefault();
      this.logIn();
    });
    $("logout").addEventListener("click", () => this.logOut());
    $("switch-user").addEventListener("click", () => this.require());
    $("login-skip").addEventListener("click", () => {
      this.showForm(false);
      this.poll();
    });

    for (const link of document.querySelectorAll("footer a")) {
      link.addEventListener("click", (event) => this.follow(event, link.getAttribute("href")));
    }
  }

  /** Shows a linked JSON document, which the browser would request without the token. */
  async follow(event, name) {
    if (!sessionStorage.getItem(TOKEN)) return;
    event.preventDefault();

    const { session } = page;
    let text;
    try {
      const response = await this.send(name, TIMEOUT);
      text = await response.text();
    } catch {
      text = "This member does not answer. Wait, or open the page of another member.";
    }
    if (session !== page.session) return;

    // A document of its own would stay in the browser's history after the logout.
    showWhole(`/${name}`, element("pre", { tabIndex: 0 }, jsonError(text) ? text : indent(text)));
  }

  /** Returns the headers that identify the user. */
  headers() {
    const token = sessionStorage.getItem(TOKEN);
    return token ? { authorization: `Bearer ${token}` } : {};
  }

  /** Returns true if the browser's certificate identifies the user. */
  usesCertificate() {
    return Boolean(page.session.caller?.user) && !sessionStorage.getItem(TOKEN);
  }

  /** Sends a request with the token to this member or to `dev`. `timeout` is in milliseconds. */
  send(name, timeout, options = {}) {
    const headers = this.headers();
    const signal = AbortSignal.timeout(timeout);
    return fetch(name, { cache: "no-store", headers, signal, ...options });
  }

  /** Shows the form after a member has rejected the token or required one. */
  require() {
    if (sessionStorage.getItem(TOKEN)) {
      $("login-error").textContent = "Your login has ended. Log in again.";
    }

    sessionStorage.removeItem(TOKEN);
    this.beginSession(null);

    this.showForm(true);
    document.title = "Log in · quorate";
    $("login-name").focus();
    this.offerToSkip();
  }

  /** Offers to close the form if a certificate names a user, or if users are now disabled. */
  async offerToSkip() {
    const caller = await this.requestCaller(TIMEOUT);

    $("login-skip").hidden = !caller;
    $("login-skip").textContent = caller?.user ? `Continue as ${caller.user}` : "Continue";
  }

  /**
   * Asks who the visitor is, after a member has accepted a request. It asks again whenever the
   * users or roles have changed. Returns the session to which the request's response belongs.
   */
  async confirmCaller(authRevision, timeout) {
    const { session } = page;
    if (session.caller && session.authRevision === authRevision) return session;

    // A member accepts a certificate even after a wrong password, whose error must stay visible.
    if (this.isRequired && !sessionStorage.getItem(TOKEN)) return session;

    // A poll that began before a logout must not close the form.
    const caller = await this.requestCaller(timeout);
    if (!caller || session !== page.session) return session;

    const isSame = JSON.stringify(caller) === JSON.stringify(session.caller);
    if (!isSame) this.beginSession(caller);

    page.session.authRevision = authRevision;
    this.showForm(false);
    return page.session;
  }

  /** Returns the response to `GET /login`, or `null` after a failure. */
  async requestCaller(timeout) {
    try {
      const response = await this.send("login", timeout);
      return response.ok ? await response.json() : null;
    } catch {
      return null;
    }
  }

  /** Shows either the form or the dashboard, and updates the user's controls in the header. */
  showForm(isRequired) {
    this.isRequired = isRequired;
    $("login").hidden = !isRequired;
    document.body.toggleAttribute("data-login", isRequired);

    const { caller, draft } = page.session;
    $("login-draft").textContent = draft ? describeDraft(draft) : "";
    $("user").textContent = caller?.user ?? "";
    $("logout").hidden = !sessionStorage.getItem(TOKEN);
    $("switch-user").hidden = !this.usesCertificate();
    if (!isRequired) $("login-error").textContent = "";
  }

  /** Submits the form. */
  async logIn() {
    const name = $("login-name").value;
    const password = $("login-password").value;
    $("login-password").value = "";
    $("login-error").textContent = "";
    $("login-submit").disabled = true;

    await this.requestToken(name, password);

    // The poll closes the form if the member accepts the token.
    await this.poll();

    $("login-submit").disabled = false;
    if (!this.isRequired) return;

    $("login-password").focus();
    this.offerToSkip();
  }

  /** Stores a new token, or shows why there is none. */
  async requestToken(name, password) {
    const body = JSON.stringify({ name, password });

    try {
      const response = await this.send("login", TIMEOUT, { method: "POST", body });
      const { token, error } = await response.json();
      if (response.ok) {
        sessionStorage.setItem(TOKEN, token);
      } else {
        $("login-error").textContent = `The login failed: ${error}.`;
      }
    } catch {
      $("login-error").textContent = "The member does not answer. Try again.";
    }
  }

  /** Ends the login. The page forgets it at once, even if the member does not answer. */
  async logOut() {
    const request = this.send("logout", TIMEOUT, { method: "POST" }).catch(() => null);

    // With a token, `require` would report that the login has ended unexpectedly.
    sessionStorage.removeItem(TOKEN);
    this.require();

    $("login-submit").disabled = true;
    const response = await request;
    $("login-submit").disabled = false;

    // A token that the member rejects has already ended.
    const hasEnded = response?.ok || response?.status === 401;
    if (!hasEnded) $("login-error").textContent = LOGOUT_UNCONFIRMED;
  }
}

/** Tells the visitor at the form what becomes of an unsaved change. */
function describeDraft({ change: { owner } }) {
  if (!owner) return "Your unsaved change returns after the login.";
  return `Your unsaved change returns if you log in as ${owner}. Any other login discards it.`;
}

// The login form. The token stays in this tab's storage, so the browser never sends it by itself.

import { $ } from "./view.js";

/** The key of the token in the tab's storage. */
const TOKEN = "quorate-token";

/** The timeout of the form's requests and of linked documents, in milliseconds. */
const TIMEOUT = 15_000;

/** The visitor's login, and the form that requests it. */
export class Login {
  /** True while the form replaces the dashboard. */
  isRequired = false;

  /** The response to `GET /login`, once it is known. */
  caller = null;

  /** `poll` updates the page, and `clear` empties it. */
  constructor(poll, clear) {
    this.poll = poll;
    this.clear = clear;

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

    let text;
    try {
      const response = await this.send(name, TIMEOUT);
      text = await response.text();
    } catch (error) {
      text = String(error);
    }

    const blob = new Blob([text], { type: "application/json" });
    location.assign(URL.createObjectURL(blob));
  }

  /** Returns the headers that identify the user. */
  headers() {
    const token = sessionStorage.getItem(TOKEN);
    return token ? { authorization: `Bearer ${token}` } : {};
  }

  /** Returns true if the browser's certificate identifies the user. */
  usesCertificate() {
    return Boolean(this.caller?.user) && !sessionStorage.getItem(TOKEN);
  }

  /** Sends a request with the token to the page's own address. `timeout` is in milliseconds. */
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
    this.caller = null;
    this.clear();

    this.showForm(true);
    document.title = "Log in · quorate";
    $("login-name").focus();
    this.offerToSkip();
  }

  /** Offers to close the form if a certificate names a user, or if users are now disabled. */
  async offerToSkip() {
    const response = await this.send("login", TIMEOUT).catch(() => null);
    const caller = response?.ok && await response.json();

    $("login-skip").hidden = !caller;
    $("login-skip").textContent = caller?.user ? `Continue as ${caller.user}` : "Continue";
  }

  /** Shows the dashboard and the user's name after a member has accepted a request. */
  async accept(timeout) {
    if (this.caller) return;

    // A member accepts a certificate even after a wrong password, whose error must stay visible.
    if (this.isRequired && !sessionStorage.getItem(TOKEN)) return;

    // A poll that began before a logout must not close the form, so this request has to succeed.
    const response = await this.send("login", timeout).catch(() => null);
    if (!response?.ok) return;

    this.caller = await response.json();
    this.showForm(false);
  }

  /** Shows either the form or the dashboard, and updates the user's controls in the header. */
  showForm(isRequired) {
    this.isRequired = isRequired;
    $("login").hidden = !isRequired;
    document.body.toggleAttribute("data-login", isRequired);

    $("user").textContent = this.caller?.user ?? "";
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
    await request;
    $("login-submit").disabled = false;
  }
}

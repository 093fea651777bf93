// The login form. The token stays in this tab's storage, so the browser never sends it by itself.

import { $ } from "./view.js";

const TOKEN = "quorate-token";
const TIMEOUT = 15_000;

export class Login {
  /** True while the form replaces the dashboard. */
  isRequired = false;
  /** The response to `GET /login`, once it is known. */
  caller = null;

  /** `path` returns a URL at the polled member, `poll` updates the page, and `clear` empties it. */
  constructor(path, poll, clear) {
    Object.assign(this, { path, poll, clear });
    $("login").addEventListener("submit", (event) => {
      event.preventDefault();
      this.logIn();
    });
    $("logout").addEventListener("click", () => this.logOut());
    for (const link of document.querySelectorAll("footer a")) {
      link.addEventListener("click", (event) => this.follow(event, link.getAttribute("href")));
    }
  }

  /** Shows a linked JSON document, which the browser would request without the token. */
  async follow(event, name) {
    if (!sessionStorage.getItem(TOKEN)) return;
    event.preventDefault();
    const text = await this.send(name, TIMEOUT).then((response) => response.text()).catch(String);
    location.assign(URL.createObjectURL(new Blob([text], { type: "application/json" })));
  }

  /** Returns the headers that identify the user. */
  headers() {
    const token = sessionStorage.getItem(TOKEN);
    return token ? { authorization: `Bearer ${token}` } : {};
  }

  /** Sends a request with the token. */
  send(name, timeout, options = {}) {
    const headers = this.headers();
    const signal = AbortSignal.timeout(timeout);
    return fetch(this.path(name), { cache: "no-store", headers, signal, ...options });
  }

  /** Shows the form after a member has rejected the token or required one. */
  require() {
    if (sessionStorage.getItem(TOKEN)) $("login-error").textContent = "Your login has ended. Log in again.";
    sessionStorage.removeItem(TOKEN);
    this.caller = null;
    this.clear();
    this.showForm(true);
    document.title = "Log in · quorate";
    $("login-name").focus();
  }

  /** Shows the dashboard and the user's name after a member has accepted a request. */
  async accept(timeout) {
    if (this.caller) return;
    const response = await this.send("login", timeout).catch(() => null);
    // A poll that began before a logout must not close the form.
    if (!response?.ok) return;
    this.caller = await response.json();
    this.showForm(false);
  }

  showForm(isRequired) {
    this.isRequired = isRequired;
    $("login").hidden = !isRequired;
    document.body.toggleAttribute("data-login", isRequired);
    $("user").textContent = this.caller?.user ?? "";
    $("logout").hidden = !sessionStorage.getItem(TOKEN);
  }

  async logIn() {
    const body = JSON.stringify({ name: $("login-name").value, password: $("login-password").value });
    $("login-password").value = "";
    $("login-error").textContent = "";
    $("login-submit").disabled = true;
    try {
      const response = await this.send("login", TIMEOUT, { method: "POST", body });
      const { token, error } = await response.json();
      if (response.ok) sessionStorage.setItem(TOKEN, token);
      else $("login-error").textContent = `The login failed: ${error}.`;
    } catch {
      $("login-error").textContent = "The member does not answer. Try again.";
    }
    await this.poll();
    $("login-submit").disabled = false;
    if (this.isRequired) $("login-password").focus();
  }

  async logOut() {
    const ended = this.send("logout", TIMEOUT, { method: "POST" }).catch(() => null);
    sessionStorage.removeItem(TOKEN);
    this.require();
    $("login-submit").disabled = true;
    await ended;
    $("login-submit").disabled = false;
  }
}

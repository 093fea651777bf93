//! A headless Firefox, controlled through Marionette.
//!
//! Marionette carries the commands of WebDriver over TCP. A message is its length, a colon, and a
//! JSON array.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use super::http::connect;
use crate::process::{Process, WAIT_MAX};
use crate::programs::require;

/// The environment variable with the path of Firefox. If it is unset, `PATH` is searched for
/// [`NAMES`].
const VARIABLE: &str = "QUORATE_TEST_FIREFOX";
const NAMES: [&str; 2] = ["firefox-esr", "firefox"];

/// The settings. The system chooses the port, and the browser can look up no other host.
const PREFERENCES: &str = r#"
user_pref("marionette.port", 0);
user_pref("network.dns.disabled", true);
user_pref("browser.startup.page", 0);
"#;

/// The text before the port in the output of Firefox.
const LISTENING: &str = "Listening on port ";

/// WebDriver's code of the key Ctrl.
const CONTROL: char = '\u{e009}';

/// A browser with one page.
#[derive(Debug)]
pub struct Firefox {
    connection: BufReader<TcpStream>,
    _process: Process,
    _profile: TempDir,
}

impl Firefox {
    /// Starts a browser. Panics if Firefox is not installed.
    pub fn start() -> Self {
        let profile = tempfile::tempdir().unwrap();
        fs::write(profile.path().join("user.js"), PREFERENCES).unwrap();

        let mut command = Command::new(require(VARIABLE, &NAMES, "install it"));
        command.args(["--headless", "--marionette", "--no-remote", "--profile"]);
        let process = Process::spawn(command.arg(profile.path()).env("HOME", profile.path()));

        let line = process.stdout.wait_for(LISTENING);
        let (_, port) = line.split_once(LISTENING).unwrap();
        let stream = connect(port.trim().parse().unwrap(), WAIT_MAX).unwrap();
        let connection = BufReader::new(stream);
        let mut firefox = Self { connection, _process: process, _profile: profile };

        // The first message is a greeting. By default, a script may wait for only 30 seconds.
        firefox.receive();
        firefox.call("NewSession", &json!({ "timeouts": { "script": WAIT_MAX.as_millis() } }));
        firefox
    }

    /// Opens a page, and waits until it has loaded.
    pub fn open(&mut self, url: &str) {
        self.call("Navigate", &json!({ "url": url }));
    }

    /// Evaluates a JavaScript expression, and awaits it if it is a promise.
    pub fn value(&mut self, expression: &str) -> Value {
        let script = json!({ "script": format!("return ({expression});"), "args": [] });
        self.call("ExecuteScript", &script)["value"].take()
    }

    /// Waits until an expression is true. It is evaluated before each frame.
    pub fn wait_for(&mut self, expression: &str) {
        let promise = format!(
            "new Promise((done) => {{
                const look = () => ({expression}) ? done('seen') : requestAnimationFrame(look);
                setTimeout(() => done(document.body.innerText), {});
                look();
            }})",
            WAIT_MAX.as_millis() / 2
        );
        assert_eq!(self.value(&promise), "seen", "{expression} was never true");
    }

    /// Presses keys together, and releases them.
    pub fn press(&mut self, keys: &[char]) {
        let downs = keys.iter().map(|key| json!({ "type": "keyDown", "value": key }));
        let ups = keys.iter().rev().map(|key| json!({ "type": "keyUp", "value": key }));
        let actions = Vec::from_iter(downs.chain(ups));

        let keyboard = json!({ "type": "key", "id": "keyboard", "actions": actions });
        self.call("PerformActions", &json!({ "actions": [keyboard] }));
    }

    /// Pastes a text into the focused field through the browser's clipboard.
    pub fn paste(&mut self, text: &str) {
        // Only a handler of the event can put carriage returns on the clipboard.
        self.value(&format!(
            "document.addEventListener('copy', (event) => {{
                event.clipboardData.setData('text/plain', {});
                event.preventDefault();
            }}, {{ once: true }})",
            json!(text)
        ));

        self.press(&[CONTROL, 'c']);
        self.press(&[CONTROL, 'v']);
    }

    /// Sends a command of WebDriver, and waits for its result.
    fn call(&mut self, command: &str, parameters: &Value) -> Value {
        // Only one command is active at a time, so all have the same id.
        let message = json!([0, 1, format!("WebDriver:{command}"), parameters]).to_string();
        let framed = format!("{}:{message}", message.len());
        self.connection.get_mut().write_all(framed.as_bytes()).unwrap();

        let [_, _, error, result] = serde_json::from_value::<[Value; 4]>(self.receive()).unwrap();
        assert!(error.is_null(), "{message} failed: {error}");
        result
    }

    fn receive(&mut self) -> Value {
        let mut prefix = Vec::new();
        self.connection.read_until(b':', &mut prefix).unwrap();
        assert_eq!(prefix.pop(), Some(b':'), "Firefox has closed the connection");

        let length = String::from_utf8(prefix).unwrap().parse().unwrap();
        let mut message = vec![0; length];
        self.connection.read_exact(&mut message).unwrap();
        serde_json::from_slice(&message).unwrap()
    }
}

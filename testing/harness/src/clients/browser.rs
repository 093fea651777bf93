//! A headless Chromium, controlled through the DevTools protocol.
//!
//! The protocol runs over pipes, so it needs no port that other processes could use. A shell maps
//! the pipes to file descriptors 3 and 4.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::{env, fs, thread};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::process::WAIT_MAX;
use crate::programs::{require, require_success};

/// The environment variable with the path of Chromium. If it is unset, `PATH` is searched for
/// [`NAMES`].
const VARIABLE: &str = "QUORATE_TEST_CHROMIUM";
const NAMES: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];

/// The start script. The sandbox does not work as root, and is unnecessary because the browser
/// loads only test pages. Without its own windows and pages, the start needs half the time.
const START: &str = "exec \"$0\" --headless --no-sandbox --disable-gpu --hide-scrollbars \
    --no-first-run --disable-background-networking --disable-component-update \
    --disable-dev-shm-usage --user-data-dir=\"$1\" --remote-debugging-pipe --no-startup-window \
    --disable-extensions --disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup,InitialWebUI,\
    PreloadTopChromeWebUI,SpareRendererForSitePerProcess \
    3<&0 4>&1 </dev/null >/dev/null 2>&1";

/// The script that creates Chromium's store of certificates in the home directory `$1`.
const IMPORT: &str = "set -e; store=\"$1/.pki/nssdb\"; mkdir -p \"$store\"
    openssl pkcs12 -export -in client.crt -inkey client.key -out \"$1/client.p12\" -passout pass:
    certutil -d \"sql:$store\" -N --empty-password
    certutil -d \"sql:$store\" -A -n ca -t C,, -i ca.crt
    pk12util -d \"sql:$store\" -i \"$1/client.p12\" -W ''";

/// A browser with one page.
#[derive(Debug)]
pub struct Browser {
    child: Child,
    to: ChildStdin,
    from: Receiver<Value>,
    /// The DevTools session of the page, once attached.
    session: Option<String>,
    count: u64,
    events: Vec<Value>,
    _profile: TempDir,
}

impl Browser {
    /// Starts a browser. Panics if Chromium is not installed.
    pub fn start() -> Self {
        Self::launch(Command::new("sh"), tempfile::tempdir().unwrap())
    }

    /// Starts a browser that trusts the CA in a client's folder, and presents that client's
    /// certificate to `127.0.0.1`. Panics if OpenSSL or the tools of NSS are not installed.
    pub fn start_with_certificate(folder: &Path) -> Self {
        let profile = tempfile::tempdir().unwrap();
        import_certificate(folder, profile.path());

        // A headless browser cannot ask its user to select a certificate.
        let selection = json!({ "https://127.0.0.1:*,*": { "setting": { "filters": [{}] } } });
        let settings = json!({ "exceptions": { "auto_select_certificate": selection } });
        let preferences = json!({ "profile": { "content_settings": settings } });
        fs::create_dir(profile.path().join("Default")).unwrap();
        fs::write(profile.path().join("Default/Preferences"), preferences.to_string()).unwrap();

        let mut shell = Command::new("sh");
        shell.env("HOME", profile.path());
        Self::launch(shell, profile)
    }

    fn launch(mut shell: Command, profile: TempDir) -> Self {
        let program = require(VARIABLE, &NAMES, "install it");
        let mut child = shell
            .args(["-c", START])
            .arg(program)
            .arg(profile.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let to = child.stdin.take().unwrap();
        let mut stream = BufReader::new(child.stdout.take().unwrap());
        let (sender, from) = channel();
        thread::spawn(move || {
            loop {
                let mut message = Vec::new();
                let read = stream.read_until(0, &mut message).unwrap_or(0);
                if message.pop() != Some(0) || read == 0 {
                    return;
                }
                if sender.send(serde_json::from_slice(&message).unwrap()).is_err() {
                    return;
                }
            }
        });
        let mut browser = Self {
            child,
            to,
            from,
            session: None,
            count: 0,
            events: Vec::new(),
            _profile: profile,
        };
        browser.attach();
        browser
    }

    fn attach(&mut self) {
        let target = self.call("Target.createTarget", json!({ "url": "about:blank" }));
        let attached = self.call(
            "Target.attachToTarget",
            json!({ "targetId": target["targetId"], "flatten": true }),
        );
        self.session = Some(attached["sessionId"].as_str().unwrap().to_owned());
        for domain in ["Page", "Runtime", "Log"] {
            self.call(&format!("{domain}.enable"), json!({}));
        }
    }

    /// Calls a method and waits for its result.
    pub fn call(&mut self, method: &str, parameters: Value) -> Value {
        self.count += 1;
        let mut message = json!({ "id": self.count, "method": method, "params": parameters });
        if let Some(session) = &self.session {
            message["sessionId"] = json!(session);
        }
        let mut bytes = serde_json::to_vec(&message).unwrap();
        bytes.push(0);
        self.to.write_all(&bytes).unwrap();
        loop {
            let answer = self.from.recv_timeout(WAIT_MAX);
            let mut answer = answer.unwrap_or_else(|_| panic!("no answer to {message}"));
            if answer["id"] == self.count {
                assert!(answer.get("error").is_none(), "{message} failed: {answer}");
                return answer["result"].take();
            }
            self.events.push(answer);
        }
    }

    /// Evaluates a JavaScript expression, and awaits it if it is a promise.
    pub fn value(&mut self, expression: &str) -> Value {
        let parameters = json!({
            "expression": expression, "returnByValue": true, "awaitPromise": true,
        });
        let mut result = self.call("Runtime.evaluate", parameters);
        let failure = result.get("exceptionDetails");
        assert!(failure.is_none(), "{expression} failed: {failure:?}");
        result["result"]["value"].take()
    }

    /// Evaluates a JavaScript expression whose value is a string.
    pub fn text(&mut self, expression: &str) -> String {
        let value = self.value(expression);
        value.as_str().unwrap_or_else(|| panic!("{expression} is not a string: {value}")).to_owned()
    }

    /// Waits until an expression is true. It is evaluated after each change of the page.
    pub fn wait_for(&mut self, expression: &str) {
        let promise = format!(
            "new Promise((done) => {{
                const look = () => {{
                    if (!({expression})) return;
                    observer.disconnect();
                    clearTimeout(timer);
                    done('seen');
                }};
                const observer = new MutationObserver(look);
                const timer = setTimeout(() => done(document.body.innerText), {});
                const whole =
                    {{ subtree: true, childList: true, characterData: true, attributes: true }};
                observer.observe(document, whole);
                look();
            }})",
            WAIT_MAX.as_millis() / 2
        );
        let outcome = self.text(&promise);
        assert_eq!(outcome, "seen", "{expression} was never true");
    }

    /// Opens a page and waits until its scripts have run.
    pub fn open(&mut self, url: &str) {
        let gone = self.call("Page.navigate", json!({ "url": url }));
        assert!(gone.get("errorText").is_none(), "{url}: {gone}");
        self.value(
            "document.readyState === 'complete' \
             || new Promise((done) => addEventListener('load', () => done(true)))",
        );
    }

    /// Presses a non-printing key, such as `Tab`.
    pub fn press(&mut self, key: &str) {
        let code = match key {
            "Tab" => 9,
            "Enter" => 13,
            "Escape" => 27,
            "ArrowLeft" => 37,
            "ArrowUp" => 38,
            "ArrowRight" => 39,
            "ArrowDown" => 40,
            other => panic!("{other} has no code here"),
        };
        // Enter activates a button only if the event carries its character.
        let text = if key == "Enter" { "\r" } else { "" };
        for kind in ["keyDown", "keyUp"] {
            let mut event =
                json!({ "type": kind, "key": key, "code": key, "windowsVirtualKeyCode": code });
            if kind == "keyDown" && !text.is_empty() {
                event["text"] = json!(text);
            }
            self.call("Input.dispatchKeyEvent", event);
        }
    }

    /// Clicks at a point of the window, in pixels.
    pub fn click_at(&mut self, x: f64, y: f64) {
        for kind in ["mousePressed", "mouseReleased"] {
            let event = json!({ "type": kind, "x": x, "y": y, "button": "left", "clickCount": 1 });
            self.call("Input.dispatchMouseEvent", event);
        }
    }

    /// Goes to the previous page, which may come from the back/forward cache.
    pub fn back(&mut self) {
        let history = self.call("Page.getNavigationHistory", json!({}));
        let current = usize::try_from(history["currentIndex"].as_u64().unwrap()).unwrap();
        let previous = &history["entries"][current - 1];

        let known = self.events.len();
        self.call("Page.navigateToHistoryEntry", json!({ "entryId": previous["id"] }));

        // Until this event, a script would run in the page that is about to end.
        while !self.events[known..].iter().any(|event| event["method"] == "Page.frameNavigated") {
            let event = self.from.recv_timeout(WAIT_MAX).expect("the previous page must appear");
            self.events.push(event);
        }
    }

    /// Sets the colour scheme to `light` or `dark`.
    pub fn colours(&mut self, scheme: &str) {
        let features = json!([{ "name": "prefers-color-scheme", "value": scheme }]);
        self.call("Emulation.setEmulatedMedia", json!({ "features": features }));
    }

    /// Sets the size of the window, in pixels.
    pub fn size(&mut self, width: u32, height: u32) {
        let metrics =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", metrics);
    }

    /// Returns a screenshot of the window as a base64-encoded PNG.
    pub fn picture(&mut self) -> String {
        let shot = json!({ "format": "png" });
        self.call("Page.captureScreenshot", shot)["data"].as_str().unwrap().to_owned()
    }

    /// Returns the page's exceptions, console output and policy violations. Network errors are
    /// excluded, because the tests kill members on purpose.
    pub fn errors(&mut self) -> Vec<String> {
        // Events are collected only during a call, so make a dummy call to receive the pending
        // ones.
        self.value("null");
        let is_complaint = |event: &&Value| match event["method"].as_str() {
            Some("Runtime.exceptionThrown" | "Runtime.consoleAPICalled") => true,
            Some("Log.entryAdded") => event["params"]["entry"]["source"] != "network",
            Some(_) | None => false,
        };
        self.events.iter().filter(is_complaint).map(Value::to_string).collect()
    }
}

/// Makes the certificates in a client's `folder` known to a browser with the directory `home`.
fn import_certificate(folder: &Path, home: &Path) {
    let mut shell = Command::new("sh");
    shell.args(["-c", IMPORT, "sh"]).arg(home).current_dir(folder);
    require_success(&mut shell, "openssl, certutil and pk12util; install libnss3-tools");
}

impl Drop for Browser {
    fn drop(&mut self) {
        // A graceful close also ends the child processes. The browser may already have exited.
        drop(self.to.write_all(b"{\"id\":0,\"method\":\"Browser.close\"}\0"));
        while self.from.recv_timeout(WAIT_MAX / 6).is_ok() {}
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Screenshots for the documentation. `QUORATE_TEST_PICTURES` enables them and names their folder.
#[derive(Debug)]
pub struct Screenshots {
    folder: Option<PathBuf>,
}

impl Screenshots {
    /// Reads the setting from the environment.
    pub fn open() -> Self {
        Self { folder: env::var_os("QUORATE_TEST_PICTURES").map(PathBuf::from) }
    }

    /// Returns the folder, if screenshots are enabled. A relative path starts at the repository
    /// root.
    pub fn folder(&self) -> Option<PathBuf> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        self.folder.as_ref().map(|folder| root.join(folder))
    }

    /// Waits for the charts to fill, if screenshots are enabled.
    pub fn settle(&self, seconds: u64) {
        if self.folder.is_some() {
            thread::sleep(std::time::Duration::from_secs(seconds));
        }
    }

    /// Saves a screenshot, if screenshots are enabled.
    pub fn keep(&self, browser: &mut Browser, name: &str) {
        if let Some(folder) = self.folder() {
            let bytes = BASE64_STANDARD.decode(browser.picture()).unwrap();
            fs::write(folder.join(name).with_extension("png"), bytes).unwrap();
        }
    }
}

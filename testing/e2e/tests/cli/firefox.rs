//! The console's editor in Firefox, whose text areas and clipboard are not those of Chromium.

use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_harness::Cluster;
use quorate_harness::clients::firefox::Firefox;
use quorate_harness::clients::http::Request;
use serde_json::{Value, json};

/// WebDriver's code of the key Enter.
const ENTER: char = '\u{e007}';

#[test]
#[ignore = "needs Firefox"]
fn the_editor_keeps_each_byte_of_a_stored_and_of_a_pasted_value() {
    let mut editor = Editor::start();

    let values = [
        b"\none\ntwo".to_vec(),
        b"\r\none\r\ntwo\r\n".to_vec(),
        b"one\r\ntwo\nthree\r\\x41".to_vec(),
        "\u{feff}{\"n\": 12345678901234567890123, \"s\": \"\u{a0}\u{202e}\\x41\"}".into(),
        "a\u{a0}b\t\u{1f600} e\u{301} ".into(),
        Vec::from_iter(0..=u8::MAX),
        "a line of a large value\n".repeat(5_000).into(),
    ];
    for (index, value) in values.iter().enumerate() {
        let key = format!("typed-{index}");
        editor.edit(&key, value);
        editor.browser.press(&['Z']);
        assert!(editor.save(&key) == [b"Z", &value[..]].concat(), "value {index} differs");
    }

    // The stored value selects the format: plain text, CRLF, or escapes.
    let pastes = [
        ("end", "one\r\ntwo\r\n"),
        ("end\r\n", "one\r\ntwo\r\n"),
        ("end\0", "one\r\ntwo\nthree\r"),
        ("end", "one\ntwo\u{a0}\n"),
    ];
    for (index, (stored, pasted)) in pastes.into_iter().enumerate() {
        let key = format!("pasted-{index}");
        editor.edit(&key, stored.as_bytes());
        editor.browser.paste(pasted);
        editor.browser.wait_for("document.querySelector('#change-value').value.includes('one')");
        assert_eq!(String::from_utf8(editor.save(&key)).unwrap(), [pasted, stored].concat());
    }
}

/// A browser with the page of a member.
struct Editor {
    browser: Firefox,
    cluster: Cluster,
}

impl Editor {
    fn start() -> Self {
        let cluster = Cluster::start(1);
        let mut browser = Firefox::start();
        browser.open(&cluster.members[0].client_url());
        Self { browser, cluster }
    }

    /// Stores a value, and opens it in the editor, with the cursor at its beginning.
    fn edit(&mut self, key: &str, value: &[u8]) {
        let value = BASE64_STANDARD.encode(value);
        self.call("put", &json!({ "key": BASE64_STANDARD.encode(key), "value": value }));

        self.browser.value(&format!("location.hash = 'keys?key={key}'"));
        self.browser
            .wait_for(&format!("document.querySelector('#key')?.innerText.includes('{key}')"));
        self.activate("#key", "Edit");
        self.browser.wait_for("document.activeElement.id === 'change-value'");
    }

    /// Saves the edit, and returns the stored value.
    fn save(&mut self, key: &str) -> Vec<u8> {
        self.activate("#change", "Save");
        self.browser.wait_for("!document.querySelector('#change').open");

        let found = self.call("range", &json!({ "key": BASE64_STANDARD.encode(key) }));
        BASE64_STANDARD.decode(found["kvs"][0]["value"].as_str().unwrap()).unwrap()
    }

    /// Presses Enter on the button within `scope` that has this label.
    fn activate(&mut self, scope: &str, label: &str) {
        let button = format!(
            "[...document.querySelectorAll('{scope} button')] \
             .find((button) => button.checkVisibility() && button.textContent === '{label}')"
        );
        self.browser.wait_for(&format!("!document.querySelector('[aria-busy]') && {button}"));
        self.browser.value(&format!("{button}.focus()"));
        self.browser.press(&[ENTER]);
    }

    fn call(&self, method: &str, body: &Value) -> Value {
        let request = Request::new("POST", &format!("/v3/kv/{method}")).body(body.to_string());
        let answer = request.send(self.cluster.members[0].client_port).unwrap();
        assert_eq!(answer.status, 200, "{answer:?}");
        answer.json()
    }
}

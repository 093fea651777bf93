//! Nothing that the user has typed is lost or changed without a question.

use serde_json::json;

use super::{Console, PASSWORD, base64};

const EDITOR: &str = "document.getElementById('change-value').value";

/// Opens the editor of the key `app/key` as `ann`.
fn start_editing() -> Console {
    let mut console = Console::start(&[]);
    console.fill(0);
    console.put("app/key", "stored", 0);
    console.log_in("ann");
    console.open_editor("app/key");
    console
}

/// Ends all logins of `ann`, and waits for the form.
fn end_login(console: &mut Console) {
    console.call("auth/user/changepw", &json!({ "name": "ann", "password": PASSWORD }));
    console.see("#login:not([hidden])", "returns if you log in as ann");
}

/// Scrolls to an element, and returns its centre.
fn centre_of(console: &mut Console, selector: &str) -> [f64; 2] {
    let element = format!("document.querySelector({selector:?})");
    console.browser.value(&format!("{element}.scrollIntoView({{ block: 'nearest' }})"));

    let area = console.browser.value(&format!("{element}.getBoundingClientRect().toJSON()"));
    let pixels = |name: &str| area[name].as_f64().unwrap();
    [pixels("x") + pixels("width") / 2.0, pixels("y") + pixels("height") / 2.0]
}

#[test]
#[ignore = "needs Chromium"]
fn a_draft_returns_to_its_owner_and_to_nobody_else() {
    let mut console = start_editing();
    console.type_into("#change-value", "first draft");
    end_login(&mut console);
    assert_eq!(console.browser.text(EDITOR), "");

    console.log_in("ann");
    assert_eq!(console.browser.text(EDITOR), "first draft");
    console.activate("dialog", "Save");
    console.see("#key pre", "first draft");

    console.activate("#key", "Edit");
    console.type_into("#change-value", "second draft");
    end_login(&mut console);
    for user in ["root", "ann"] {
        console.log_in(user);
        assert_eq!(console.browser.text(EDITOR), "", "{user}");
        console.activate("header", "Log out");
    }
    assert_eq!(console.browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn neither_escape_nor_a_slow_save_discards_typed_text() {
    let mut console = start_editing();
    console.type_into("#change-value", "sent");
    for _ in 0..3 {
        console.press(&["Escape"]);
        console.see("dialog[open] #change-error", "Do you want to discard it?");
    }

    console.hold_response("kv/txn");
    console.activate("dialog", "Save");
    console.type_into("#change-value", "typed later");
    console.once_held("deliver()");
    console.see("#change-error", "What you have typed since then is not saved yet");
    assert_eq!(console.get("app/key")["value"], base64("sent"));

    console.activate("dialog", "Save");
    console.see("#notice", "Saved app/key.");
    console.see("#key pre", "typed later");

    console.activate("#key", "Edit");
    console.type_into("#change-value", "unwanted");
    console.activate("dialog", "Cancel");
    console.activate("dialog", "Discard");
    console.browser.wait_for("!document.querySelector('dialog[open]')");
    assert_eq!(console.browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn a_second_tap_does_not_overwrite_a_conflict() {
    let mut console = start_editing();
    console.browser.size(320, 568);
    console.type_into("#change-value", "mine");

    // The second button overwrites, and its own second tap meets another conflict.
    for (button, theirs) in [("#change-submit", "one"), ("#change-force", "two")] {
        console.put("app/key", theirs, 0);
        let [x, y] = centre_of(&mut console, button);
        for _ in 0..2 {
            console.browser.click_at(x, y);
            console.see("dialog:not([aria-busy]) #change-details ins", theirs);
        }
        assert_eq!(console.get("app/key")["value"], base64(theirs));
    }
}

#[test]
#[ignore = "needs Chromium"]
fn the_buttons_of_a_conflict_leave_the_other_value_visible() {
    const IS_VISIBLE: &str = "{
        const line = document.querySelector('#change-details ins');
        const { x, y, height } = line.getBoundingClientRect();
        const details = document.getElementById('change-details').getBoundingClientRect();
        const buttons = document.querySelector('#change .bar').getBoundingClientRect();
        line.contains(document.elementFromPoint(x + 1, y + height / 2))
            && details.bottom <= buttons.top + 1
    }";

    let mut console = start_editing();
    console.browser.size(320, 568);
    console.put("app/key", "theirs\n".repeat(12), 0);
    console.save("mine");

    console.see("dialog:not([aria-busy]) #change-details ins", "theirs");
    assert_eq!(console.browser.value(IS_VISIBLE), true);
}

#[test]
#[ignore = "needs Chromium"]
fn an_edit_just_after_a_save_continues_from_that_save() {
    let mut console = start_editing();

    // The page cannot be drawn again until it has the history.
    console.hold_response("inspect/times");
    console.save("first");
    console.see("#notice", "Saved app/key.");
    console.see("#key pre", "stored");

    console.browser.value("document.querySelector('#key .bar button').click()");
    assert_eq!(console.browser.text(EDITOR), "first");
    console.once_held("deliver()");
    console.save("second");
    console.see("#key pre", "second");
}

#[test]
#[ignore = "needs Chromium"]
fn a_name_with_escapes_is_previewed_and_pasted_line_ends_are_kept() {
    let mut console = start_editing();
    console.activate("dialog", "Cancel");
    console.go("keys?key=motd");
    console.activate("#keys", "New key");
    assert_eq!(console.browser.text("document.getElementById('change-key').value"), "app/");

    console.type_into("#change-key", r"app/build\x64");
    console.see("#change-name", "The name will be app/buildd");
    console.see("#change-name", r"enter app/build\x5cx64");
    console.type_into("#change-key", r"app/build\x5cx64");

    console.browser.value(
        r"document.getElementById('change-value').focus(), document.oncopy = (event) => {
            event.clipboardData.setData('text/plain', 'one\r\ntwo\r\n');
            event.preventDefault();
        }",
    );
    for command in ["copy", "paste"] {
        let event = json!({ "type": "keyDown", "commands": [command] });
        console.browser.call("Input.dispatchKeyEvent", event);
    }
    console.see("#change-details", "CRLF");

    // The format must not outlast its paste, or it would change the line ends of the old text.
    let format = "document.getElementById('change-format').value";
    console.browser.value("document.execCommand('undo')");
    assert_ne!(console.browser.text(format), "crlf");
    let paste = json!({ "type": "keyDown", "commands": ["paste"] });
    console.browser.call("Input.dispatchKeyEvent", paste);
    console.see("#change-details", "CRLF");

    console.activate("dialog", "Save");
    console.see("#notice", "Saved");
    assert_eq!(console.get(r"app/build\x64")["value"], base64("one\r\ntwo\r\n"));
}

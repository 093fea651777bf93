//! A purge or a redrive affects only the messages that its dialog has counted.

use serde_json::json;

use super::Console;

/// Returns the page of a member whose topic `jobs` is empty.
fn start_with_topic() -> Console {
    let console = Console::start_as_root();
    console.send("PUT", "/topic", &json!({ "topic": "jobs" }));
    console
}

fn append(console: &Console, count: usize) {
    console.send("PUT", "/messages", &json!({ "topic": "jobs", "messages": vec![1; count] }));
}

/// Takes the next message, and returns its delivery.
fn take(console: &Console) -> u64 {
    let taken =
        console.send("POST", "/take", &json!({ "topic": "jobs", "ack_within_ms": 600_000 }));
    taken["messages"][0]["delivery"].as_u64().unwrap()
}

fn make_dead(console: &Console, delivery: u64) {
    let nack = json!({ "topic": "jobs", "delivery": delivery, "permanent": true });
    console.send("POST", "/nack", &nack);
}

/// Returns the ids of the first messages in a state.
fn ids(console: &Console, state: &str) -> Vec<u64> {
    let listed = console.send("GET", &format!("/messages/jobs?state={state}&max=9"), &json!({}));
    let messages = listed["messages"].as_array().unwrap();
    messages.iter().map(|message| message["id"].as_u64().unwrap()).collect()
}

#[test]
#[ignore = "needs Chromium"]
fn an_older_message_that_dies_after_the_question_is_spared() {
    for (verb, result) in [("Purge", "Purged 1 message."), ("Redrive", "Redrove 1 message.")] {
        let mut console = start_with_topic();
        append(&console, 2);
        let older = take(&console);
        make_dead(&console, take(&console));

        console.go("topics?topic=jobs&state=dead");
        console.activate("#messages", &format!("{verb} all"));
        console.see("#confirm", "1 message");
        make_dead(&console, older);

        console.activate("#confirm", verb);
        console.see("#notice", result);
        assert_eq!(ids(&console, "dead"), [1]);
    }
}

#[test]
#[ignore = "needs Chromium"]
fn a_purge_of_several_requests_spares_later_messages() {
    for state in ["waiting", ""] {
        let mut console = start_with_topic();
        append(&console, 10_000);
        append(&console, 5);

        console.go(&format!("topics?topic=jobs&state={state}"));
        console.activate("#messages", "Purge all");
        console.see("#confirm", "10,005 messages");
        append(&console, 1);

        console.activate("#confirm", "Purge");
        console.see("#notice", "Purged 10,005 messages.");
        assert_eq!(ids(&console, "waiting"), [10_006]);
    }
}

#[test]
#[ignore = "needs Chromium"]
fn a_second_press_after_a_lost_response_spares_later_messages() {
    for (verb, path) in [("Purge", "purge"), ("Redrive", "redrive")] {
        let mut console = start_with_topic();
        append(&console, 2);
        make_dead(&console, take(&console));
        let later = take(&console);

        console.go("topics?topic=jobs&state=dead");
        console.activate("#messages", &format!("{verb} all"));
        console.hold_response(path);
        console.activate("#confirm", verb);
        console.once_held("lose()");
        console.see("#confirm", "The outcome is unknown");

        make_dead(&console, later);
        console.activate("#confirm", verb);
        console.browser.wait_for("!document.querySelector('dialog[open]')");
        assert_eq!(ids(&console, "dead"), [2]);
        console.see("#notice", "probably from your earlier attempt");
    }
}

#[test]
#[ignore = "needs Chromium"]
fn a_paused_page_asks_about_the_present_messages() {
    let mut console = start_with_topic();
    append(&console, 3);
    console.go("topics?topic=jobs&state=waiting");
    console.see("#messages", "Purge all");
    console.activate("header", "Pause");

    append(&console, 500);
    console.activate("#messages", "Purge all");
    console.see("#confirm", "503 messages");
    console.activate("#confirm", "Cancel");

    console.send("POST", "/purge", &json!({ "topic": "jobs", "all": true }));
    console.activate("#messages", "Purge all");
    console.see("#confirm", "No such message is left.");
    console.browser.wait_for("document.querySelector('#confirm .danger').disabled");
    assert_eq!(console.browser.errors(), [""; 0]);
}

//! The page says only what it knows, shows each result, and cuts nothing off in silence.

use serde_json::json;

use super::{Console, PASSWORD, base64};

#[test]
#[ignore = "needs Chromium"]
fn a_lost_response_is_an_unknown_outcome_and_blames_nobody() {
    let mut console = Console::start_as_root();
    console.put("key", "stored", 0);
    console.open_editor("key");

    console.hold_response("kv/txn");
    console.save("mine");
    console.once_held("lose()");
    console.see("#change-error", "The outcome is unknown");

    console.activate("dialog", "Save");
    console.see("#notice", "already has this value, probably from your earlier attempt");
    assert_eq!(console.get("key")["version"], "2");

    console.activate("#key", "Edit");
    console.browser.value("document.getElementById('change-value').value = 'x'.repeat(1_600_000)");
    console.activate("dialog", "Save");
    console.see("#change-error", "The value is too large, so nothing was written");
}

#[test]
#[ignore = "needs Chromium"]
fn a_purge_tells_its_extent_and_its_result() {
    let mut console = Console::start_as_root();
    console.send("PUT", "/topic", &json!({ "topic": "Jobs" }));
    console.send("PUT", "/messages", &json!({ "topic": "Jobs", "messages": vec![1; 120] }));
    console.go("topics?find=jOB");
    console.activate("#topics", "Jobs");

    console.activate("#messages", "Next page");
    console.see("#messages", "Message 51");
    let top = "document.getElementById('messages').getBoundingClientRect().top";
    assert_eq!(console.browser.value(&format!("{top} > -1")), true);

    console.type_into("[name=id]", " 1 ");
    console.press(&["Enter"]);
    console.activate("#message", "Purge message 1");
    console.send("POST", "/take", &json!({ "topic": "Jobs", "ack_within_ms": 3_600_000 }));
    console.activate("#confirm", "Purge");
    console.see("#notice", "Nothing was purged");

    console.activate("#message", "All messages");
    console.activate("#messages", "Purge all");
    console.see("#confirm", "120 messages");
    console.hold_response("purge");
    console.activate("#confirm", "Purge");
    console.once_held("lose()");
    console.see("#confirm", "The outcome is unknown");
    assert_eq!(console.browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn long_values_and_their_differences_can_be_seen_whole() {
    let mut console = Console::start_as_root();
    let filler = "x".repeat(25_000);
    let value = |first, last| format!(r#"{{"a":"{first}","b":"{filler}","c":"{last}"}}"#);
    console.put("key", value("A", "B"), 0);

    console.open_editor("key");
    console.put("key", value("first", "last"), 0);
    console.save("{}");
    for scope in ["#change-details", "#history"] {
        console.see(&format!("{scope} ins mark"), "first");
        console.see(&format!("{scope} ins mark:last-of-type"), "last");
    }
    console.activate("dialog", "Cancel");
    console.activate("dialog", "Discard");

    for (scope, label, end) in [("#key", "Show all", "last"), ("#history", "Show the whole", "B")] {
        console.activate(scope, label);
        console.see("#viewer", &format!("\"{end}\""));
        console.activate("#viewer", "Close");
    }
    assert_eq!(console.browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn lists_have_each_item_once_and_no_empty_page() {
    let mut console = Console::start(&[]);
    console.fill(50);
    for lease in 900..960 {
        for folder in ["app/a", "app/z"] {
            console.put(format!("{folder}/{lease}"), "", lease);
        }
    }
    console.put("secret/other", "", 900);
    console.log_in("ann");

    console.go("leases");
    console.see("#leases", "1 to 50 of 62");
    console.see("#leases tbody tr", "app/a/900 app/z/900 It has keys that you may not read");
    console.activate("#leases", "0000000000000384");
    console.see("#lease", "app/a/900 app/z/900");

    console.go("keys?find=many");
    console.see("#keys", "0000049");
    assert!(!console.browser.text("document.body.innerText").contains("Next page"));
}

#[test]
#[ignore = "needs Chromium"]
fn the_next_page_of_keys_begins_at_its_top() {
    let mut console = Console::start(&[]);
    console.fill(120);
    console.log_in("ann");

    for view in ["keys?prefix=app/many/", "keys?open=app/&open=app/many/", "keys?find=many"] {
        console.go(view);
        console.activate("#keys", "Next page");
        console.see(".tree", "0000099");

        let is_visible = "{
            const names = [...document.querySelectorAll('.tree code')];
            const first = names.find((name) => name.textContent.endsWith('0000050'));
            const { x, y, height } = first.getBoundingClientRect();
            document.elementFromPoint(x + 1, y + height / 2) === first
        }";
        assert_eq!(console.browser.value(is_visible), true, "{view}");
    }
    console.see("#keys", "Deleted keys are omitted");
}

#[test]
#[ignore = "needs Chromium"]
fn the_usage_says_what_it_omits_and_a_full_quota_says_what_to_do() {
    const OMISSION: &str = "Only the largest are listed";

    let mut console = Console::start_as_root();
    for number in 0..21 {
        let name = format!("name{number}");
        console.put(format!("{name}/key"), "value", 0);
        console.send("PUT", "/topic", &json!({ "topic": name }));
        console.send("PUT", "/message", &json!({ "topic": name, "message": 1 }));
    }

    console.browser.size(390, 800);
    console.go("usage");
    console.see("#quota", "Largest topics");
    console.see("#quota", OMISSION);
    console.see("#usage", OMISSION);
    console.go("usage?prefix=name1");
    assert!(!console.browser.text("document.body.innerText").contains(OMISSION));

    let id = console.call("maintenance/status", &json!({}))["header"]["member_id"].take();
    let alarm = json!({ "action": "ACTIVATE", "memberID": id, "alarm": "NOSPACE" });
    console.call("maintenance/alarm", &alarm);
    console.open_editor("name1/key");
    console.save("a longer value");
    console.see("#change-error", "no space left, so nothing was written");
}

#[test]
#[ignore = "needs Chromium"]
fn a_user_who_may_only_write_is_offered_no_new_key() {
    let mut console = Console::start(&[]);
    let perm = json!({ "permType": "WRITE", "key": base64("app/"), "range_end": base64("app0") });
    console.call("auth/role/add", &json!({ "name": "writer" }));
    console.call("auth/role/grant", &json!({ "name": "writer", "perm": perm }));
    console.call("auth/user/add", &json!({ "name": "bob", "password": PASSWORD }));
    console.call("auth/user/grant", &json!({ "user": "bob", "role": "writer" }));

    console.log_in("bob");
    console.go("keys");
    console.see("#keys", "There is no key here that you may read");
    assert!(!console.browser.text("document.body.innerText").contains("New key"));
}

#[test]
#[ignore = "needs Chromium"]
fn a_lease_in_its_last_second_is_still_alive() {
    let mut console = Console::start_as_root();
    console.call("lease/grant", &json!({ "ID": 1, "TTL": 7_200 }));

    // A real lease would stay in this state too briefly. The gateway omits a TTL of 0.
    console.browser.value(
        "const original = fetch;
        window.fetch = async (url, options) => url.endsWith('timetolive')
            ? Response.json({ grantedTTL: '2' })
            : original(url, options);",
    );
    console.go("leases");
    console.see("#leases", "0000000000000001 less than 1 s of 2 s");
}

#[test]
#[ignore = "needs Chromium"]
fn a_paused_or_stale_page_looks_it() {
    let mut console = Console::start_as_root();
    console.go("keys");
    let is_pale = "getComputedStyle(document.getElementById('console')).filter !== 'none'";
    assert_eq!(console.browser.value(is_pale), false);

    console.activate("header", "Pause");
    console.cluster.members[0].kill();
    console.see("#health", "Paused");
    assert_eq!(console.browser.text("document.title"), "Paused · quorate");
    assert_eq!(console.browser.value(is_pale), true);

    console.activate("header", "Resume");
    console.see("#health", "No answer");
    assert_eq!(console.browser.value(is_pale), true);
}

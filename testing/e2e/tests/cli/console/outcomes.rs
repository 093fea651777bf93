//! The page says only what it knows, shows each result, and cuts nothing off in silence.

use serde_json::json;

use super::Console;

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

    console.type_into("[name=id]", "1");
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

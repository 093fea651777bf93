//! A revert or an overwrite says whether the key will expire, and the write keeps that promise.

use serde_json::{Value, json};

use super::{Console, SECRET, base64};

const PERMANENT: &str = "the key will not expire";

/// Returns the page of a member with the leases 1 and 2.
fn start_with_leases() -> Console {
    let console = Console::start_as_root();
    for id in [1, 2] {
        console.call("lease/grant", &json!({ "ID": id, "TTL": 7_200 }));
    }
    console
}

/// Opens the dialog that reverts `key` to the oldest of its `versions`.
fn open_revert(console: &mut Console, versions: usize) {
    console.go("keys?key=key");
    console.activate(&format!("#history li:nth-child({versions})"), "Revert");
}

/// Presses a button of the dialog, and asserts the value and the lease that it writes.
fn write(console: &mut Console, label: &str, value: &str, lease: Option<&str>) {
    console.activate("dialog", label);
    console.see("#notice", "Saved key.");

    let stored = console.get("key");
    assert_eq!(stored["value"], base64(value));
    assert_eq!(stored["lease"], Value::from(lease));
    assert_eq!(console.browser.errors(), [""; 0]);
}

#[test]
#[ignore = "needs Chromium"]
fn a_revert_to_a_permanent_version_removes_the_lease() {
    let mut console = start_with_leases();
    console.put("key", "permanent", 0);
    console.put("key", "oops", 1);

    open_revert(&mut console, 2);
    console.see("#history li", "Expiry: never → with the lease 0000000000000001");
    console.see("#change", PERMANENT);
    write(&mut console, "Revert", "permanent", None);
}

#[test]
#[ignore = "needs Chromium"]
fn a_restored_key_says_that_it_gets_its_old_lease() {
    let mut console = start_with_leases();
    console.put("key", "leased", 1);
    console.call("kv/deleterange", &json!({ "key": base64("key") }));

    open_revert(&mut console, 2);
    console.see("#change", "the key will expire in");
    write(&mut console, "Revert", "leased", Some("1"));
}

#[test]
#[ignore = "needs Chromium"]
fn an_ended_lease_gives_way_to_the_current_one_or_to_none() {
    let mut console = start_with_leases();
    console.put("key", "first", 1);
    console.put("key", "second", 2);
    console.call("lease/revoke", &json!({ "ID": 1 }));

    open_revert(&mut console, 2);
    console.see("#change", "the current one stays. After your write, the key will expire in");
    write(&mut console, "Revert", "first", Some("2"));

    console.call("lease/revoke", &json!({ "ID": 2 }));
    console.see("#key", "does not exist");
    console.see("#history li", "deleted");
    open_revert(&mut console, 4);
    console.see("#change", PERMANENT);
    write(&mut console, "Revert", "first", None);
}

#[test]
#[ignore = "needs Chromium"]
fn a_lease_that_ends_after_the_question_needs_another_answer() {
    let mut console = start_with_leases();
    console.put("key", "leased", 1);
    console.put("key", "permanent", 0);

    open_revert(&mut console, 2);
    console.see("#change", "the key will expire in");
    console.call("lease/revoke", &json!({ "ID": 1 }));

    console.activate("dialog", "Revert");
    console.see("#change-error", "lease of this key has ended");
    write(&mut console, "Write without a lease", "leased", None);
}

#[test]
#[ignore = "needs Chromium"]
fn a_conflict_shows_the_other_lease_and_an_overwrite_removes_it() {
    // The other change has only a lease, or also the value that is about to be saved.
    for theirs in ["stored", "mine"] {
        let mut console = start_with_leases();
        console.put("key", "stored", 0);
        console.open_editor("key");
        console.put("key", theirs, 1);

        console.save("mine");
        console.see("#change-details", "Expiry: never → with the lease 0000000000000001");
        console.see("#change", PERMANENT);
        write(&mut console, "Overwrite", "mine", None);
    }
}

#[test]
#[ignore = "needs Chromium"]
fn a_key_that_expires_during_an_edit_blames_nobody() {
    let mut console = start_with_leases();
    console.put("key", "leased", 1);
    console.open_editor("key");
    console.call("lease/revoke", &json!({ "ID": 1 }));

    console.save("mine");
    console.see("#change-error", "This key has expired, or was deleted");
    console.see("#change", PERMANENT);
    write(&mut console, "Overwrite", "mine", None);
}

#[test]
#[ignore = "needs Chromium"]
fn a_key_can_be_restored_without_a_lease_that_has_a_foreign_key() {
    let mut console = Console::start(&[]);
    console.fill(0);
    console.put("app/key", "leased", SECRET);
    console.call("kv/deleterange", &json!({ "key": base64("app/key") }));
    console.log_in("ann");

    console.go("keys?key=app/key");
    console.activate("#history li:nth-child(2)", "Revert");
    console.activate("dialog", "Revert");
    console.see("#change-error", "You may not write all keys of this lease");

    console.activate("dialog", "Write without a lease");
    console.see("#key pre", "leased");
    assert_eq!(console.get("app/key")["lease"], Value::Null);
}

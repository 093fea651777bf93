//! Tests with a user's state machines: correct ones pass, and typical bugs are found.

mod counter;
mod locks;

use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_sim::{Options, Workload, check};

/// Returns the panic message of [`check`] for a failing workload.
fn failure_report<W: Workload>(workload: W, options: Options) -> String {
    let result = catch_unwind(AssertUnwindSafe(|| check(workload, options)));
    let payload = result.expect_err("the bug is found");
    payload.downcast_ref::<String>().cloned().unwrap_or_default()
}

#[test]
fn a_counter_in_ten_lines() {
    check(counter::Counting::default(), Options::seeds(6).seconds(4));
}

#[test]
fn a_lock_service_with_a_rule_of_its_own() {
    check(locks::Locking::default(), Options::seeds(6).seconds(4));
}

/// The digests cover only the sum, so they agree. Only the replies reveal the bug.
#[test]
fn a_field_that_no_snapshot_has_is_found() {
    let workload = counter::Counting { bug: counter::Bug::ForgetsField };
    let failure_report = failure_report(workload, Options::seeds(20).seconds(4));
    assert!(failure_report.contains("linearizability"), "{failure_report}");
    assert!(failure_report.contains("the reference state machine"), "{failure_report}");
    assert!(failure_report.contains("to run it again: Options::seed("), "{failure_report}");
}

/// The snapshot shares state that later commands modify.
#[test]
fn an_inconsistent_snapshot_is_found() {
    let workload = counter::Counting { bug: counter::Bug::SharesState };
    let failure_report = failure_report(workload, Options::seeds(20).seconds(4));
    assert!(failure_report.contains("state machine safety"), "{failure_report}");
    assert!(failure_report.contains("commands later and restored"), "{failure_report}");
}

#[test]
fn a_snapshot_that_is_half_restored_when_reading_fails_is_found() {
    let workload = counter::Counting { bug: counter::Bug::RestoresHalf };
    let failure_report = failure_report(workload, Options::seeds(400).seconds(4));
    assert!(failure_report.contains("reading a snapshot failed"), "{failure_report}");
}

/// A reply depends on the number of commands in its batch.
#[test]
fn a_reply_that_depends_on_the_batch_is_found() {
    let workload = counter::Counting { bug: counter::Bug::LooksAtBatch };
    let failure_report = failure_report(workload, Options::seeds(20).seconds(4));
    assert!(failure_report.contains("linearizability"), "{failure_report}");
}

/// Waiters are kept in hash order, which differs between members.
#[test]
fn a_dependence_on_hash_order_is_found() {
    let workload = locks::Locking { bug: locks::Bug::HashOrder };
    let failure_report = failure_report(workload, Options::seeds(20).seconds(4));
    assert!(
        failure_report.contains("safety") || failure_report.contains("linearizability"),
        "{failure_report}"
    );
}

/// The bug is deterministic: every member grants the lock to two clients.
#[test]
fn a_rule_that_only_the_user_knows_is_checked() {
    let workload = locks::Locking { bug: locks::Bug::TwoHolders };
    let failure_report = failure_report(workload, Options::seeds(20).seconds(4));
    assert!(failure_report.contains("failed: workload"), "{failure_report}");
    assert!(failure_report.contains("holds lock"), "{failure_report}");
}

#[test]
fn a_failed_assertion_is_reported_with_its_location() {
    let workload = counter::Counting { bug: counter::Bug::Panics };
    let failure_report = failure_report(workload, Options::seeds(20).seconds(4));
    assert!(failure_report.contains("failed: assertion"), "{failure_report}");
    assert!(failure_report.contains("counter.rs:"), "{failure_report}");
}

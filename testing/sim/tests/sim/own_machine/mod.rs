//! Tests with a user's state machines: correct ones pass, and typical bugs are found.

mod counter;
mod locks;
mod typed;

use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_sim::{Options, Workload, check, run_workload};

use crate::scripts::load;

/// Returns the panic message of [`check`] for a failing workload.
fn report<W: Workload>(workload: W, options: Options) -> String {
    let result = catch_unwind(AssertUnwindSafe(|| check(workload, options)));
    let payload = result.expect_err("the bug is found");
    payload.downcast_ref::<String>().cloned().unwrap_or_default()
}

/// Returns the checker that a workload violates in one run without faults, and its message.
fn violation<W: Workload>(workload: &W) -> String {
    let outcome = run_workload(workload, &load("own-machine").schedule(1), None, 0);
    let failure = outcome.failure.expect("the bug is found");
    format!("{}: {}", failure.checker, failure.message)
}

#[test]
fn a_counter_in_ten_lines() {
    check(counter::Counting::default(), Options::seeds(6).seconds(4));
}

#[test]
fn a_lock_service_with_a_rule_of_its_own() {
    check(locks::Locking::default(), Options::seeds(6).seconds(4));
}

/// The planted bug does not restore the number of commands from a snapshot. The digest covers only
/// the sum, so only the replies reveal the bug.
#[test]
fn a_field_that_no_snapshot_has_is_found() {
    let workload = counter::Counting { bug: counter::Bug::ForgetsField };
    let report = report(workload, Options::seeds(20).seconds(4));
    assert!(report.contains("linearizability"), "{report}");
    assert!(report.contains("the reference state machine"), "{report}");
    assert!(report.contains("likely cause: the snapshot omits"), "{report}");
    assert!(report.contains("to run it again: Options::seed("), "{report}");
}

/// With the planted bug, a snapshot shares the live sum, which later commands modify before the
/// snapshot is written.
#[test]
fn an_inconsistent_snapshot_is_found() {
    let workload = counter::Counting { bug: counter::Bug::SharesState };
    let report = violation(&workload);
    assert!(report.contains("state machine safety"), "{report}");
    assert!(report.contains("commands later and restored"), "{report}");
}

#[test]
fn a_snapshot_that_is_half_restored_when_reading_fails_is_found() {
    let workload = counter::Counting { bug: counter::Bug::RestoresHalf };
    let report = violation(&workload);
    assert!(report.contains("reading a snapshot failed"), "{report}");
}

/// With the planted bug, a reply depends on the number of commands in its batch.
#[test]
fn a_reply_that_depends_on_the_batch_is_found() {
    let workload = counter::Counting { bug: counter::Bug::LooksAtBatch };
    let report = violation(&workload);
    assert!(report.contains("linearizability"), "{report}");
}

/// The planted bug keeps a lock's waiters in hash order, which differs between members.
#[test]
fn a_dependence_on_hash_order_is_found() {
    let workload = locks::Locking { bug: locks::Bug::HashOrder };
    let report = violation(&workload);
    assert!(report.contains("safety") || report.contains("linearizability"), "{report}");
}

/// The planted bug grants a lock to two clients. All members do the same, so only the workload's
/// own check can find it.
#[test]
fn a_rule_that_only_the_user_knows_is_checked() {
    let workload = locks::Locking { bug: locks::Bug::TwoHolders };
    let report = violation(&workload);
    assert!(report.starts_with("workload: "), "{report}");
    assert!(report.contains("holds lock"), "{report}");
}

#[test]
fn a_failed_assertion_is_reported_with_its_location() {
    let workload = counter::Counting { bug: counter::Bug::Panics };
    let report = report(workload, Options::seeds(20).seconds(4));
    assert!(report.contains("failed: assertion"), "{report}");
    assert!(report.contains("counter.rs:"), "{report}");
}

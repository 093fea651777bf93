//! Tests with a user's state machines: correct ones pass, and typical bugs are found.

mod counter;
mod locks;

use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_sim::{Options, Workload, check};

/// Returns the panic message of [`check`] for a failing workload.
fn complaint<W: Workload>(workload: W, options: Options) -> String {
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
    let complaint = complaint(workload, Options::seeds(20).seconds(4));
    assert!(complaint.contains("linearizability"), "{complaint}");
    assert!(complaint.contains("the reference state machine"), "{complaint}");
    assert!(complaint.contains("to run it again: Options::seed("), "{complaint}");
}

/// The snapshot shares state that later commands modify.
#[test]
fn a_snapshot_that_is_not_of_one_moment_is_found() {
    let workload = counter::Counting { bug: counter::Bug::SharesState };
    let complaint = complaint(workload, Options::seeds(20).seconds(4));
    assert!(complaint.contains("state machine safety"), "{complaint}");
    assert!(complaint.contains("commands later and restored"), "{complaint}");
}

#[test]
fn a_snapshot_that_is_half_restored_when_reading_fails_is_found() {
    let workload = counter::Counting { bug: counter::Bug::RestoresHalf };
    let complaint = complaint(workload, Options::seeds(400).seconds(4));
    assert!(complaint.contains("reading a snapshot failed"), "{complaint}");
}

/// A reply depends on the number of commands in its batch.
#[test]
fn a_reply_that_depends_on_the_batch_is_found() {
    let workload = counter::Counting { bug: counter::Bug::LooksAtBatch };
    let complaint = complaint(workload, Options::seeds(20).seconds(4));
    assert!(complaint.contains("linearizability"), "{complaint}");
}

/// Waiters are kept in hash order, which differs between members.
#[test]
fn a_hash_order_that_decides_is_found() {
    let workload = locks::Locking { bug: locks::Bug::HashOrder };
    let complaint = complaint(workload, Options::seeds(20).seconds(4));
    assert!(complaint.contains("safety") || complaint.contains("linearizability"), "{complaint}");
}

/// The bug is deterministic: every member grants the lock to two clients.
#[test]
fn a_rule_that_only_the_user_knows_is_checked() {
    let workload = locks::Locking { bug: locks::Bug::TwoHolders };
    let complaint = complaint(workload, Options::seeds(20).seconds(4));
    assert!(complaint.contains("failed: workload"), "{complaint}");
    assert!(complaint.contains("holds lock"), "{complaint}");
}

#[test]
fn an_assertion_of_the_machine_is_a_failure_with_its_place() {
    let workload = counter::Counting { bug: counter::Bug::Panics };
    let complaint = complaint(workload, Options::seeds(20).seconds(4));
    assert!(complaint.contains("failed: assertion"), "{complaint}");
    assert!(complaint.contains("counter.rs:"), "{complaint}");
}

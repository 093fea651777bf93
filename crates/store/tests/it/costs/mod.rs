//! Tests that the cost of a call depends on its result, and not on the size of the store or of its
//! history. The store counts its work in *steps*, so these tests need no clock.

mod history;
mod ranges;
mod work;

use crate::fixture::Fixture;

/// Returns the steps of all commands and reads.
fn steps(fixture: &Fixture) -> u64 {
    fixture.store.steps() + fixture.reader.activity().read_steps.value()
}

/// Returns the steps that `call` needs.
fn cost(fixture: &mut Fixture, call: impl FnOnce(&mut Fixture)) -> u64 {
    let before = steps(fixture);
    call(fixture);
    steps(fixture) - before
}

/// Checks that a store of ten times the size needed at most twice the steps.
#[track_caller]
fn at_most_doubles(call: &str, [small, large]: [u64; 2]) {
    assert!(0 < small, "{call}: no steps were counted");
    assert!(large <= 2 * small, "{call}: {small} steps became {large}");
}

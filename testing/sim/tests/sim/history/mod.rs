//! Tests both history checkers with valid and corrupted histories.
//!
//! Valid histories come from the real store, which executes each random request at some time
//! between its invocation and its return. Some responses are lost. A corrupted history is a valid
//! one with a small change. `planted` makes changes with known anomalies, which must be found.
//! `corrupted` makes random changes and compares the two checkers with each other.

#![expect(clippy::unwrap_used, reason = "the helpers of a test are a test too")]

mod corrupted;
mod operations;
mod oracle;
mod planted;
mod random;
mod store;

/// The budget of one search, far more than any test needs.
const BUDGET: u64 = 2_000_000;

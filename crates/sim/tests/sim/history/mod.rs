//! Tests both history checkers with valid and corrupted histories.
//!
//! Valid histories come from the real store. It executes each random request between invocation and
//! return, and some responses are lost. A corrupted history is a valid one with a small change. A
//! planted change has a known anomaly. After a random change, the two checkers are compared with
//! each other.

#![expect(clippy::unwrap_used, reason = "the helpers of a test are a test too")]

mod corrupted;
mod operations;
mod oracle;
mod planted;
mod random;
mod store;

/// The budget of one search, far more than any test needs.
const BUDGET: u64 = 2_000_000;

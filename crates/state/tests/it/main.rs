//! Integration tests of the server's state machine.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

mod access;
mod apply;
mod checkpoint;
mod cost;
mod counters;
mod fixture;
mod format;
mod jobs;
mod lost_values;
mod retry;
mod salvage;
mod schema;
mod snapshot;
mod work;

//! Integration tests of the queue.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

mod command;
mod model;
mod snapshot;

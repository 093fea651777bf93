//! Integration tests of the store.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

mod accounting;
mod command;
mod concurrent;
mod costs;
mod fixture;
mod model;
mod requests;
mod semantics;
mod snapshot;
mod values;

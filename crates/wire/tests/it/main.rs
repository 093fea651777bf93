//! Tests of the public codec: intact messages round-trip, and damaged ones are rejected.
#![expect(clippy::unwrap_used, reason = "a test may panic")]

mod damage;
mod messages;
mod releases;
mod round_trip;

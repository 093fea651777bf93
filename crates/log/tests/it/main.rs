//! Tests of the public API against a naive model, with crashes, damage and failing disks.
#![expect(clippy::unwrap_used, reason = "a test may panic")]
#![expect(unreachable_pub, reason = "a test program has no users")]

mod blocks;
mod compaction;
mod covered;
mod crash;
mod disk;
mod errors;
mod faults;
mod headers;
mod memory;
mod model;
mod quarantine;
mod reading;
mod real;
mod rot;
mod salt;
mod salvage;
mod snapshot;

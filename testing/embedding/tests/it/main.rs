//! Tests of the examples.

// Cargo builds an example either as a program or as a test, and `examples` needs the programs.
#[path = "../../../../examples/counter.rs"]
#[expect(dead_code, reason = "only its tests run here")]
mod counter;
mod examples;
mod guide;
mod monitoring;
#[path = "../../../../examples/sqlite.rs"]
#[expect(dead_code, reason = "only its tests run here")]
mod sqlite;

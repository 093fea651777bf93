//! Integration tests of the queue.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

mod checkpoints;
mod command;
mod jobs;
mod limits;
#[expect(dead_code, reason = "only the simulator checks the durations of waits")]
#[path = "../../../../testing/sim/src/workloads/topics/model/mod.rs"]
mod model;
mod properties;

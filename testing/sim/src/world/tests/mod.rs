//! Tests that drive the world directly, which the public API does not allow.

mod false_alarms;
mod founding;
mod partitions;

use crate::schedule::Schedule;
use crate::workloads::server::ServerWorkload;
use crate::world::World;

/// Returns a world in which only the network can cause a change of the leader.
fn world_of(schedule: Schedule) -> World<ServerWorkload> {
    World { has_slow_jobs: false, ..World::new(ServerWorkload::default(), schedule, None, 0) }
}

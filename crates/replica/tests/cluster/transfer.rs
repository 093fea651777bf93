//! Tests in which a member catches up while writes continue.

use std::time::Duration;

use quorate_replica::{EnqueueError, SnapshotPolicy};

use crate::world::{Faults, Cluster};

const POLICY: SnapshotPolicy =
    SnapshotPolicy { log_bytes: 2000, trailing_bytes: 0, part_bytes: 256 };

/// Sends `rate` writes, unless the member is overloaded, and advances the clock.
fn write(world: &mut Cluster, at: usize, rate: u64) {
    assert_ne!(world.send(at, rate), Err(EnqueueError::DiskFull));
    world.tick();
}

/// The other members write new snapshots faster than one can be transferred.
#[test]
fn a_transfer_ends_while_writes_arrive_faster_than_half_its_speed() {
    for seed in 0..8 {
        let mut world = Cluster::new(3, seed, Faults::NONE, POLICY);
        let leader = world.leader();
        let behind = (leader + 1) % 3;
        world.crash(behind);
        while world.applied(leader) < 2500 {
            write(&mut world, leader, 4);
        }
        assert!(4 < world.taken, "seed {seed}: the log begins later");
        world.slow_parts(Duration::from_millis(8));
        world.start(behind);
        let taken = world.taken;
        let mut steps = 0;
        while world.applied(behind) + 200 < world.applied(leader) {
            write(&mut world, leader, 2);
            steps += 1;
            assert!(steps < 4000, "seed {seed}: {} transfers started over", world.started_over);
        }
        assert!(taken + 2 < world.taken, "seed {seed}: too few snapshots for this to mean much");
        assert_eq!((world.installed, world.started_over), (1, 0), "seed {seed}");
        world.heal();
    }
}

/// Otherwise the member would need a snapshot, and would be just as far behind after the transfer.
#[test]
fn the_log_is_not_cut_before_a_member_that_catches_up() {
    for seed in 0..8 {
        let mut world = Cluster::new(3, seed, Faults::NONE, POLICY);
        let leader = world.leader();
        world.stall((leader + 1) % 3);
        while world.applied(leader) < 300 {
            write(&mut world, leader, 4);
        }
        world.heal();
        assert_eq!(world.installed, 0, "seed {seed}");
    }
}

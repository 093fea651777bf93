//! Tests in which a member catches up while writes continue.

use std::time::Duration;

use quorate_replica::{EnqueueError, SnapshotPolicy};

use crate::cluster::{Cluster, Faults};

const POLICY: SnapshotPolicy = SnapshotPolicy {
    log_bytes: 2000,
    apply_time: Duration::MAX,
    entry_age: Duration::MAX,
    trailing_bytes: 0,
    part_bytes: 256,
    deltas_max: 4,
    verify_interval: Duration::from_secs(1),
};

/// Sends `rate` writes, unless the member is overloaded, and advances the clock.
fn write(cluster: &mut Cluster, at: usize, rate: u64) {
    let result = cluster.send(at, rate);
    assert_ne!(result, Err(EnqueueError::DiskFull));
    cluster.tick();
}

/// The other members write new snapshots faster than one can be transferred. The lagging member
/// must still catch up with a single transfer.
#[test]
fn a_transfer_ends_while_writes_arrive_faster_than_half_its_speed() {
    for seed in 0..8 {
        let mut cluster = Cluster::new(3, seed, Faults::NONE, POLICY);
        let leader = cluster.leader();
        let behind = (leader + 1) % 3;

        // One follower is down while the log is compacted, so it will need a snapshot.
        cluster.crash(behind);
        while cluster.applied(leader) < 2500 {
            write(&mut cluster, leader, 4);
        }
        assert!(4 < cluster.taken, "seed {seed}: the log must be compacted");

        // The follower returns over a slow link, while the writes continue.
        cluster.slow_parts(Duration::from_millis(8));
        cluster.start(behind);
        let taken_before = cluster.taken;
        let mut steps = 0;
        while cluster.applied(behind) + 200 < cluster.applied(leader) {
            write(&mut cluster, leader, 2);
            steps += 1;
            assert!(steps < 4000, "seed {seed}: {} transfers started over", cluster.started_over);
        }

        assert!(taken_before + 2 < cluster.taken, "seed {seed}: too few new snapshots");
        assert_eq!(cluster.installed, 1, "seed {seed}");
        assert_eq!(cluster.started_over, 0, "seed {seed}");

        cluster.heal();
    }
}

/// The leader keeps the entries that a slow follower still needs. Otherwise the follower would need
/// a snapshot, and would be just as far behind after the transfer.
#[test]
fn the_log_keeps_the_entries_that_a_slow_follower_needs() {
    for seed in 0..8 {
        let mut cluster = Cluster::new(3, seed, Faults::NONE, POLICY);
        let leader = cluster.leader();

        cluster.stall((leader + 1) % 3);
        while cluster.applied(leader) < 300 {
            write(&mut cluster, leader, 4);
        }
        cluster.heal();

        assert_eq!(cluster.installed, 0, "seed {seed}");
    }
}

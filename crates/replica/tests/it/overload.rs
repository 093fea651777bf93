//! Tests of overload: pending work stays within its limits, excess proposals are rejected
//! immediately, and the cluster recovers without intervention.

use quorate_replica::{EnqueueError, SnapshotPolicy};

use crate::cluster::{Cluster, Faults, Volume, WriteOutcome};

const PROPOSALS_MAX: u64 = 50;
const BYTES_MAX: u64 = 2_000;

/// A limit that no test reaches.
const UNLIMITED: u64 = 1 << 20;

/// The minimum duration of a slow write, in steps. It lasts two to four election timeouts.
const SLOW_WRITE_STEPS: u64 = 100;

/// The number of commands sent at once. It is large enough that the limit on forwarded batches is
/// not reached first.
const BURST: u64 = 10;

/// The measurements from a flood.
#[derive(Debug, Default)]
struct Flood {
    /// The number of bursts that each member rejected.
    rejected: [u64; 3],
    /// The peak volume of uncommitted entries at the leader.
    uncommitted: Volume,
}

/// Sends each member in `slots` far more commands than the limits allow. The leader must be first.
fn flood(cluster: &mut Cluster, slots: &[usize]) -> Flood {
    let mut flood = Flood::default();
    for _ in 0..300 {
        for (role, &at) in slots.iter().enumerate() {
            match cluster.send(at, BURST) {
                Ok(()) => {}
                Err(EnqueueError::Overloaded) => flood.rejected[role] += 1,
                Err(rejected) => panic!("{rejected}"),
            }

            // Each command has at least 8 bytes, and the last burst may exceed the limit.
            let waiting = cluster.pending_proposals(at);
            assert!(waiting <= PROPOSALS_MAX.max(BYTES_MAX / 8) + BURST, "{waiting} wait");
        }

        cluster.tick();
        flood.uncommitted = flood.uncommitted.max(cluster.uncommitted(slots[0]));
    }
    flood
}

/// Returns a cluster with these limits, and its slots with the leader first.
fn bounded_cluster(seed: u64, proposals_max: u64, bytes_max: u64) -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::new(3, seed, Faults::NONE, SnapshotPolicy::default());
    cluster.bound_proposals(proposals_max, bytes_max);
    let leader = cluster.leader();
    (cluster, [leader, (leader + 1) % 3, (leader + 2) % 3])
}

/// Sends one burst to a member, which may reject it because of overload.
fn send_burst(cluster: &mut Cluster, at: usize) {
    let result = cluster.send(at, BURST);
    assert_ne!(result, Err(EnqueueError::DiskFull));
}

/// Checks that all accepted proposals complete and that every member accepts new ones.
fn assert_recovers(mut cluster: Cluster) {
    cluster.heal();
    for at in 0..3 {
        assert_eq!(cluster.pending_proposals(at), 0);
        assert_eq!(cluster.uncommitted(at), Volume::default());
    }

    for at in 0..3 {
        let outcome = cluster.write(at);
        assert_eq!(outcome, WriteOutcome::Answered, "new writes succeed");
    }
    cluster.heal();
}

#[test]
fn uncommitted_entries_are_bounded_in_number() {
    for seed in 0..8 {
        let (mut cluster, slots) = bounded_cluster(seed, PROPOSALS_MAX, UNLIMITED);
        // The followers respond to heartbeats but persist nothing.
        cluster.stall(slots[1]);
        cluster.stall(slots[2]);

        let flood = flood(&mut cluster, &slots);

        // The leader's limit is twice that of one member. A follower's last batch may exceed it.
        let bounds = 2 * PROPOSALS_MAX..=3 * PROPOSALS_MAX + BURST;
        assert!(bounds.contains(&flood.uncommitted.count), "seed {seed}: {flood:?}");
        assert!(flood.rejected.iter().all(|rejected| *rejected > 100), "seed {seed}: {flood:?}");

        assert_recovers(cluster);
    }
}

#[test]
fn a_follower_rejects_proposals_while_its_leader_is_overloaded() {
    for seed in 0..8 {
        let (mut cluster, slots) = bounded_cluster(seed, PROPOSALS_MAX, UNLIMITED);
        let [leader, busy, idle] = slots;
        cluster.stall(busy);
        cluster.stall(idle);
        flood(&mut cluster, &[leader, busy]);

        let first = cluster.send(idle, 1);
        assert_eq!(first, Ok(()), "seed {seed}: the idle follower knows of no overload yet");

        // From now on, the idle follower rejects most proposals, long before it reaches its own
        // limit.
        let mut rejected = 0;
        let mut pending_peak = 0;
        for _ in 0..300 {
            cluster.tick();
            let result = cluster.send(idle, 1);
            rejected += u64::from(result == Err(EnqueueError::Overloaded));
            pending_peak = pending_peak.max(cluster.pending_proposals(idle));
        }
        assert!(rejected > 200, "seed {seed}: only {rejected} were rejected");
        assert!(pending_peak < PROPOSALS_MAX, "seed {seed}: {pending_peak} are pending");

        assert_recovers(cluster);
    }
}

#[test]
fn uncommitted_entries_are_bounded_in_bytes() {
    for seed in 0..8 {
        let (mut cluster, slots) = bounded_cluster(seed, UNLIMITED, BYTES_MAX);
        cluster.stall(slots[1]);
        cluster.stall(slots[2]);

        let flood = flood(&mut cluster, &slots);

        // The leader's limit is twice that of one member. A follower's last batch may exceed it.
        let bounds = 2 * BYTES_MAX..=3 * BYTES_MAX + 500;
        assert!(bounds.contains(&flood.uncommitted.bytes), "seed {seed}: {flood:?}");
        assert!(flood.rejected.iter().all(|rejected| *rejected > 100), "seed {seed}: {flood:?}");

        assert_recovers(cluster);
    }
}

#[test]
fn an_isolated_leader_rejects_proposals_and_recovers() {
    for seed in 0..8 {
        let (mut cluster, slots) = bounded_cluster(seed, PROPOSALS_MAX, UNLIMITED);
        cluster.isolate(slots[0]);

        let flood = flood(&mut cluster, &slots);

        assert!(flood.uncommitted.count <= 2 * PROPOSALS_MAX + BURST, "seed {seed}: {flood:?}");
        assert!(flood.rejected[0] > 100, "seed {seed}: {flood:?}");

        assert_recovers(cluster);
    }
}

/// The leader's disk stalls while the followers keep committing. The leader must limit the
/// unwritten entries that it holds in memory, and transfer leadership.
#[test]
fn a_stalled_leader_bounds_its_memory_and_transfers_leadership() {
    for seed in 0..8 {
        for (entries_max, bytes_max) in [(PROPOSALS_MAX, UNLIMITED), (UNLIMITED, BYTES_MAX)] {
            let (mut cluster, slots) = bounded_cluster(seed, entries_max, bytes_max);
            let slow = slots[0];
            cluster.stall(slow);

            let mut held = Volume::default();
            for _ in 0..1000 {
                for at in slots {
                    send_burst(&mut cluster, at);
                }
                cluster.tick();
                held = held.max(cluster.not_durable(slow));
            }

            // The last batches may exceed the limits.
            assert!(held.count <= 4 * entries_max, "seed {seed}: {held:?} is in memory");
            assert!(held.bytes <= 4 * bytes_max, "seed {seed}: {held:?} is in memory");

            assert_ne!(cluster.leader(), slow, "seed {seed}: the slow one still leads");
            let answered = cluster.answered();
            assert!(answered > 2000, "seed {seed}: only {answered} were answered");

            assert_recovers(cluster);
        }
    }
}

/// If all disks are equally slow, leadership is not transferred. Another leader would be no faster,
/// and each leader change costs several disk writes.
#[test]
fn a_leader_stays_while_all_disks_are_equally_slow() {
    for seed in 0..8 {
        let (mut cluster, slots) = bounded_cluster(seed, PROPOSALS_MAX, UNLIMITED);
        cluster.slow_down(SLOW_WRITE_STEPS);
        let term = cluster.term();

        for _ in 0..3000 {
            for at in slots {
                send_burst(&mut cluster, at);
            }
            cluster.tick();
        }

        assert_eq!(cluster.term(), term, "seed {seed}: the leader was replaced");

        assert_recovers(cluster);
    }
}

/// The second write waits for the first one on every disk. Its latency on the leader and on the
/// quorum must be measured from the same moment.
#[test]
fn a_leader_stays_while_writes_queue_on_equally_slow_disks() {
    for seed in 0..8 {
        let (mut cluster, slots) = bounded_cluster(seed, PROPOSALS_MAX, UNLIMITED);
        cluster.slow_down(SLOW_WRITE_STEPS);
        let term = cluster.term();

        // Every 500 steps, send two writes in quick succession.
        for step in 0..10_000 {
            if step % 500 == 0 || step % 500 == 5 {
                cluster.send(slots[0], 1).expect("the leader is not overloaded");
            }
            cluster.tick();
        }

        assert_eq!(cluster.term(), term, "seed {seed}: the leader was replaced");

        assert_recovers(cluster);
    }
}

#[test]
fn a_stalled_follower_buffers_only_the_appends_in_flight() {
    for seed in 0..8 {
        let (mut cluster, slots) = bounded_cluster(seed, PROPOSALS_MAX, UNLIMITED);
        // Reordered appends are rejected, and each rejection lets the leader send another window of
        // appends. That is a known limit (docs/internals/services.md#known-limits).
        cluster.keep_order();
        cluster.stall(slots[1]);

        for _ in 0..1000 {
            send_burst(&mut cluster, slots[0]);
            cluster.tick();

            // The leader's window is 1,024 bytes, and its last append may exceed that.
            let held = cluster.not_durable(slots[1]);
            assert!(held.bytes <= 2048, "seed {seed}: {held:?} is in memory");
        }

        assert_recovers(cluster);
    }
}

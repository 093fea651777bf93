//! Tests of overload: pending work stays within its limits, excess proposals are rejected
//! immediately, and the cluster recovers without intervention.

use quorate_replica::{EnqueueError, SnapshotPolicy};

use crate::cluster::{Cluster, Faults, WriteOutcome};

const PROPOSALS_MAX: u64 = 50;
const BYTES_MAX: u64 = 2_000;

/// The number of commands sent at once. It is large enough that the limit on forwarded batches is
/// not reached first.
const BURST: u64 = 10;

/// The measurements from a flood.
#[derive(Debug, Default)]
struct Flood {
    /// The number of bursts that each member rejected.
    rejected: [u64; 3],
    /// The peak number and bytes of uncommitted entries at the leader.
    entries: u64,
    bytes: u64,
}

/// Sends each member in `slots` far more commands than the limits allow. The leader must be first.
fn flood(cluster: &mut Cluster, slots: &[usize]) -> Flood {
    let mut flood = Flood::default();
    for _ in 0..300 {
        for (role, &at) in slots.iter().enumerate() {
            match cluster.send(at, BURST) {
                Ok(()) => {}
                Err(EnqueueError::Overloaded) => flood.rejected[role] += 1,
                Err(rejected @ EnqueueError::DiskFull) => panic!("{rejected}"),
            }
            let (waiting, ..) = cluster.load(at);
            assert!(waiting <= PROPOSALS_MAX.max(BYTES_MAX / 8) + BURST, "{waiting} wait");
        }
        cluster.tick();
        let (_, entries, bytes) = cluster.load(slots[0]);
        flood.entries = flood.entries.max(entries);
        flood.bytes = flood.bytes.max(bytes);
    }
    flood
}

/// Returns a cluster with these limits, and its slots with the leader first.
fn cluster(seed: u64, proposals_max: u64, bytes_max: u64) -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::new(3, seed, Faults::NONE, SnapshotPolicy::default());
    cluster.bound_proposals(proposals_max, bytes_max);
    let leader = cluster.leader();
    (cluster, [leader, (leader + 1) % 3, (leader + 2) % 3])
}

/// Checks that all accepted proposals complete and that every member accepts new ones.
fn assert_recovers(mut cluster: Cluster) {
    cluster.heal();
    for at in 0..3 {
        assert_eq!(cluster.load(at), (0, 0, 0), "nothing is left over");
    }
    for at in 0..3 {
        assert_eq!(cluster.write(at), WriteOutcome::Answered, "new writes succeed");
    }
    cluster.heal();
}

#[test]
fn uncommitted_entries_are_bounded_in_number() {
    for seed in 0..8 {
        let (mut cluster, slots) = cluster(seed, PROPOSALS_MAX, 1 << 20);
        // The followers respond to heartbeats but persist nothing.
        cluster.stall(slots[1]);
        cluster.stall(slots[2]);
        let flood = flood(&mut cluster, &slots);
        // One batch may exceed the limit.
        let bounds = 2 * PROPOSALS_MAX..=3 * PROPOSALS_MAX + BURST;
        assert!(bounds.contains(&flood.entries), "seed {seed}: {flood:?}");
        assert!(flood.rejected.iter().all(|rejected| *rejected > 100), "seed {seed}: {flood:?}");
        assert_recovers(cluster);
    }
}

#[test]
fn a_follower_rejects_proposals_while_its_leader_is_overloaded() {
    for seed in 0..8 {
        let (mut cluster, slots) = cluster(seed, PROPOSALS_MAX, 1 << 20);
        let [leader, busy, idle] = slots;
        cluster.stall(busy);
        cluster.stall(idle);
        flood(&mut cluster, &[leader, busy]);
        assert_eq!(cluster.send(idle, 1), Ok(()), "seed {seed}: it does not know yet");
        let mut rejected = 0;
        let mut most = 0;
        for _ in 0..300 {
            cluster.tick();
            rejected += u64::from(cluster.send(idle, 1) == Err(EnqueueError::Overloaded));
            most = most.max(cluster.load(idle).0);
        }
        assert!(rejected > 200, "seed {seed}: only {rejected} were rejected");
        assert!(most < PROPOSALS_MAX, "seed {seed}: the local limit was reached: {most}");
        assert_recovers(cluster);
    }
}

#[test]
fn uncommitted_entries_are_bounded_in_bytes() {
    for seed in 0..8 {
        let (mut cluster, slots) = cluster(seed, 1 << 20, BYTES_MAX);
        cluster.stall(slots[1]);
        cluster.stall(slots[2]);
        let flood = flood(&mut cluster, &slots);
        let bounds = 2 * BYTES_MAX..=3 * BYTES_MAX + 500;
        assert!(bounds.contains(&flood.bytes), "seed {seed}: {flood:?}");
        assert!(flood.rejected.iter().all(|rejected| *rejected > 100), "seed {seed}: {flood:?}");
        assert_recovers(cluster);
    }
}

#[test]
fn an_isolated_leader_rejects_proposals_and_recovers() {
    for seed in 0..8 {
        let (mut cluster, slots) = cluster(seed, PROPOSALS_MAX, 1 << 20);
        cluster.isolate(slots[0]);
        let flood = flood(&mut cluster, &slots);
        assert!(flood.entries <= 2 * PROPOSALS_MAX + BURST, "seed {seed}: {flood:?}");
        assert!(flood.rejected[0] > 100, "seed {seed}: {flood:?}");
        assert_recovers(cluster);
    }
}

/// The leader's disk stalls while the followers keep committing. The leader must limit the
/// unwritten entries that it holds in memory, and transfer leadership.
#[test]
fn a_stalled_leader_bounds_its_memory_and_transfers_leadership() {
    for seed in 0..8 {
        for (entries_max, bytes_max) in [(PROPOSALS_MAX, 1 << 20), (1 << 20, BYTES_MAX)] {
            let (mut cluster, slots) = cluster(seed, entries_max, bytes_max);
            let slow = slots[0];
            cluster.stall(slow);
            let mut held = (0, 0);
            for _ in 0..1000 {
                for at in slots {
                    assert_ne!(cluster.send(at, BURST), Err(EnqueueError::DiskFull));
                }
                cluster.tick();
                let (entries, bytes) = cluster.not_durable(slow);
                held = (held.0.max(entries), held.1.max(bytes));
            }
            // The last batches may exceed the limits.
            let is_within = held.0 <= 4 * entries_max && held.1 <= 4 * bytes_max;
            assert!(is_within, "seed {seed}: {held:?} are held in memory");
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
fn a_leader_stays_while_all_disks_are_slow_alike() {
    for seed in 0..8 {
        let (mut cluster, slots) = cluster(seed, PROPOSALS_MAX, 1 << 20);
        // Each write lasts two to four election timeouts.
        cluster.slow_down(100);
        let term = cluster.terms();
        for _ in 0..3000 {
            for at in slots {
                assert_ne!(cluster.send(at, BURST), Err(EnqueueError::DiskFull));
            }
            cluster.tick();
        }
        assert_eq!(cluster.terms(), term, "seed {seed}: the leader was replaced");
        assert_recovers(cluster);
    }
}

/// The second write waits for the first one on every disk. Its latency on the leader and on the
/// quorum must be measured from the same moment.
#[test]
fn a_leader_stays_while_writes_queue_on_equally_slow_disks() {
    for seed in 0..8 {
        let (mut cluster, slots) = cluster(seed, PROPOSALS_MAX, 1 << 20);
        cluster.slow_down(100);
        let term = cluster.terms();
        for step in 0..10_000 {
            if step % 500 == 0 || step % 500 == 5 {
                assert_eq!(cluster.send(slots[0], 1), Ok(()));
            }
            cluster.tick();
        }
        assert_eq!(cluster.terms(), term, "seed {seed}: the leader was replaced");
        assert_recovers(cluster);
    }
}

#[test]
fn a_stalled_follower_buffers_only_the_appends_in_flight() {
    for seed in 0..8 {
        let (mut cluster, slots) = cluster(seed, PROPOSALS_MAX, 1 << 20);
        // Each rejected append would allow another window (docs/internals/known-limits.md).
        cluster.keep_order();
        cluster.stall(slots[1]);
        for _ in 0..1000 {
            assert_ne!(cluster.send(slots[0], BURST), Err(EnqueueError::DiskFull));
            cluster.tick();
            let (entries, bytes) = cluster.not_durable(slots[1]);
            assert!(bytes <= 2048, "seed {seed}: {entries} entries of {bytes} bytes");
        }
        assert_recovers(cluster);
    }
}

//! Tests of full disks, consistency checks, bounded reads and snapshots in a small cluster.
//!
//! General testing under random faults belongs in `quorate-sim`. The few randomized tests here
//! target specific rules of this crate.

use crate::cluster::{Cluster, Faults, Volume, WriteOutcome};
use quorate_replica::{CheckPolicy, SnapshotPolicy};

/// A policy with frequent snapshots and a short trailing log.
const FREQUENT_SNAPSHOTS: SnapshotPolicy = SnapshotPolicy {
    log_bytes: 3000,
    apply_time: std::time::Duration::MAX,
    entry_age: std::time::Duration::MAX,
    trailing_bytes: 200,
    part_bytes: 500,
    deltas_max: 4,
    verify_interval: std::time::Duration::from_secs(1),
};

/// The member that a test makes faulty.
#[derive(Clone, Copy)]
enum Role {
    Leader,
    Follower,
}

impl Role {
    /// Returns the slot of a member with this role, given the leader's slot.
    fn slot(self, leader: usize) -> usize {
        match self {
            Self::Leader => leader,
            Self::Follower => (leader + 1) % 3,
        }
    }
}

/// Returns a free disk space below 5,000 bytes. It differs for each seed and each `disk`, so that
/// the disks fill up at different points of a write.
fn free_bytes(seed: u64, disk: usize) -> u64 {
    (seed * 997 + disk as u64 * 1211) % 5000
}

/// Runs random requests under `faults`, then heals the cluster and checks the result.
fn run(seed: u64, faults: Faults) -> Cluster {
    run_with(seed, faults, SnapshotPolicy::default())
}

fn run_with(seed: u64, faults: Faults, policy: SnapshotPolicy) -> Cluster {
    let mut cluster = Cluster::new(3, seed, faults, policy);
    cluster.step_times(1200);
    cluster.heal();
    cluster
}

/// The cluster checks each bounded read, so a partitioned member must not consider its state fresh.
/// Connected members must still serve many reads without a message.
#[test]
fn bounded_reads_respect_their_bound() {
    let mut fresh = 0;
    for seed in 0..80 {
        let cluster = run(seed, Faults { loss: 5, duplication: 5, crashes: 3, partitions: 4 });
        fresh += cluster.fresh_reads();
    }

    assert!(fresh > 2_000, "only {fresh} reads were served without a message");
}

#[test]
fn members_that_were_away_for_long_come_back_through_a_snapshot() {
    let mut taken = 0;
    let mut installed = 0;
    for seed in 0..40 {
        let faults = Faults { loss: 5, duplication: 5, crashes: 4, partitions: 6 };
        // Every second seed keeps no trailing log.
        let policy = SnapshotPolicy { trailing_bytes: 200 * (seed % 2), ..FREQUENT_SNAPSHOTS };
        let cluster = run_with(seed, faults, policy);
        taken += cluster.taken;
        installed += cluster.installed;
    }

    assert!(taken > 300, "{taken} taken, {installed} installed");
    assert!(installed > 10, "{taken} taken, {installed} installed");
}

/// Fills the disks of `full` with sequential writes, and then frees the space. The `writers` take
/// turns. Both lists use 0 for the leader, and 1 and 2 for the followers. At most `unknown_max`
/// writes may get no reply.
fn fill_disks(full: &[usize], writers: &[usize], unknown_max: usize) {
    const WRITES: usize = 600;
    // The entries of consistency checks could use the space that an accepted write needs.
    const NO_CHECKS: CheckPolicy = CheckPolicy { entries: u64::MAX, bytes: u64::MAX };

    for seed in 0..25 {
        let policy = SnapshotPolicy::default();
        let mut cluster = Cluster::with_checks(3, seed, Faults::NONE, policy, NO_CHECKS);
        let leader = cluster.leader();
        let slots = [leader, (leader + 1) % 3, (leader + 2) % 3];

        // Limit the space only after all writes from startup have finished.
        cluster.tick_times(50);
        for &member in full {
            cluster.limit_space(slots[member], Some(free_bytes(seed, member)));
        }

        let mut answered = 0;
        let mut unknown = 0;
        let mut has_rejected = [false; 3];
        for &writer in writers.iter().cycle().take(WRITES) {
            match cluster.write(slots[writer]) {
                WriteOutcome::Answered => answered += 1,
                WriteOutcome::Rejected => has_rejected[writer] = true,
                WriteOutcome::Unknown => unknown += 1,
            }
        }

        assert!(unknown <= unknown_max, "seed {seed}: {unknown} writes hang");
        assert!((1..WRITES).contains(&answered), "seed {seed}: {answered} were answered");

        for &writer in writers {
            assert!(has_rejected[writer], "seed {seed}: writer {writer} has rejected nothing");
        }

        for at in slots {
            cluster.limit_space(at, None);
        }
        cluster.heal();
        for at in slots {
            let outcome = cluster.write(at);
            assert_eq!(outcome, WriteOutcome::Answered, "seed {seed}: there is space again");
        }
        cluster.heal();
    }
}

/// Fills the disk of the leader or of one follower. The other members must keep serving.
fn fill_one_disk(role: Role) {
    for seed in 0..25 {
        let mut cluster = Cluster::new(3, seed, Faults::NONE, SnapshotPolicy::default());
        let leader = cluster.leader();
        let full = role.slot(leader);
        let writer = (leader + 2) % 3;
        cluster.limit_space(full, Some(free_bytes(seed, 0)));

        let mut rejected = 0;
        for _ in 0..600 {
            match cluster.write(writer) {
                WriteOutcome::Answered => {}
                WriteOutcome::Rejected => {
                    rejected += 1;
                    cluster.tick();
                }
                WriteOutcome::Unknown => panic!("seed {seed}: a write hangs"),
            }
        }
        assert!(rejected < 50, "seed {seed}: {rejected} were rejected");
        let outcome = cluster.write(full);
        assert_eq!(outcome, WriteOutcome::Rejected, "seed {seed}: its own disk is full");

        cluster.limit_space(full, None);
        cluster.heal();
        let outcome = cluster.write(full);
        assert_eq!(outcome, WriteOutcome::Answered, "seed {seed}: there is space again");
        cluster.heal();
    }
}

#[test]
fn a_leader_with_a_full_disk_transfers_leadership() {
    fill_one_disk(Role::Leader);
}

/// The leader's disk fills up while one follower is isolated. A new leader could not commit either,
/// so writes must be rejected instead of hanging.
#[test]
fn a_full_leader_rejects_writes_if_no_other_leader_could_commit() {
    for seed in 0..25 {
        let mut cluster = Cluster::new(3, seed, Faults::NONE, SnapshotPolicy::default());
        let leader = cluster.leader();
        cluster.isolate((leader + 1) % 3);
        cluster.tick_times(100);
        cluster.limit_space(leader, Some(free_bytes(seed, 0)));

        let mut rejected = 0;
        for _ in 0..300 {
            match cluster.write((leader + 2) % 3) {
                WriteOutcome::Answered => {}
                WriteOutcome::Rejected => {
                    rejected += 1;
                    cluster.tick();
                }
                // The write may have been in flight when the disk filled up.
                WriteOutcome::Unknown => assert_eq!(rejected, 0, "seed {seed}: a write hangs"),
            }
        }
        assert!(rejected > 100, "seed {seed}: {rejected} were rejected");

        cluster.limit_space(leader, None);
        cluster.heal();
    }
}

#[test]
fn a_follower_without_space_does_not_block_writes() {
    fill_one_disk(Role::Follower);
}

/// A follower with a full disk must reserve space to persist a vote, however much the others write.
/// It then helps elect a new leader.
#[test]
fn a_follower_without_space_can_vote() {
    for seed in 0..25 {
        let mut cluster = Cluster::new(3, seed, Faults::NONE, SnapshotPolicy::default());
        let leader = cluster.leader();
        let full = (leader + 1) % 3;
        let healthy = (leader + 2) % 3;
        cluster.limit_space(full, Some(free_bytes(seed, 0)));

        let outcomes = (0..400).map(|_| cluster.write(healthy));
        let answered = outcomes.filter(|outcome| *outcome == WriteOutcome::Answered).count();
        assert!(answered > 350, "seed {seed}: only {answered} were answered");

        cluster.crash(leader);
        let successor = cluster.elect_among(&[full, healthy]);
        assert!(successor.is_some(), "seed {seed}: two of three are up, and nobody leads");

        cluster.limit_space(full, None);
        let outcome = cluster.write_with_retries(full);
        assert_eq!(outcome, WriteOutcome::Answered, "seed {seed}: there is space again");
        cluster.heal();
    }
}

#[test]
fn a_leader_rejects_writes_if_a_majority_is_full() {
    let followers = [1, 2];
    let leader = [0];
    let unknown_max = 0;
    fill_disks(&followers, &leader, unknown_max);
}

/// Every member rejects writes once all disks are full. Up to two writes may receive no reply,
/// because they were being forwarded when the disks filled up.
#[test]
fn followers_reject_writes_if_all_disks_are_full() {
    let everyone = [0, 1, 2];
    let unknown_max = 2;
    fill_disks(&everyone, &everyone, unknown_max);
}

/// Corrupts the state of one member, and checks that only this member stops.
fn diverge(seed: u64, role: Role) {
    let faults = Faults { loss: 5, duplication: 5, ..Faults::NONE };
    let mut cluster = Cluster::new(3, seed, faults, SnapshotPolicy::default());
    cluster.step_times(300);

    let leader = cluster.leader();
    let wrong = role.slot(leader);
    cluster.corrupt(wrong, None);
    let before = cluster.answered();
    cluster.step_times(800);
    cluster.heal();

    for at in 0..3 {
        assert_eq!(cluster.stopped(at).is_some(), at == wrong, "seed {seed}: member {at}");
    }

    let reason = cluster.stopped(wrong).expect("it has stopped");
    assert!(reason.contains("differs from that of a majority"), "{reason}");
    assert!(reason.contains("with an empty data directory"), "{reason}");
    assert!(cluster.answered() > before + 50, "seed {seed}: the others keep serving");
    assert_eq!(cluster.without_majority, 0);
}

#[test]
fn a_diverged_follower_stops_and_the_others_continue() {
    for seed in 0..20 {
        diverge(seed, Role::Follower);
    }
}

#[test]
fn a_leader_whose_state_differs_stops_and_another_takes_over() {
    for seed in 0..20 {
        diverge(seed, Role::Leader);
    }
}

/// The cluster checks continuously that no correct member stops. Snapshots are not used, because
/// they could spread the wrong state to a majority.
#[test]
fn only_the_diverged_member_stops_under_faults() {
    let mut stopped = 0;
    let mut runs = 0;
    for seed in 0..30 {
        let faults = Faults { loss: 5, duplication: 5, crashes: 4, partitions: 4 };
        let mut cluster = Cluster::new(3, seed, faults, SnapshotPolicy::default());
        cluster.step_times(400);

        // Under these faults, a run may end before any check has found the corruption.
        cluster.corrupt(2, None);
        cluster.step_times(1200);
        cluster.heal();

        stopped += u64::from(cluster.stopped(2).is_some());
        runs += 1;
    }

    assert!(stopped * 2 > runs, "only {stopped} of {runs} were found");
}

/// The digests are split two against two, so the correct state is unknown.
#[test]
fn without_a_majority_members_warn_and_keep_running() {
    let members = 4;
    let seed = 3;
    let mut cluster = Cluster::new(members, seed, Faults::NONE, SnapshotPolicy::default());

    // Two members make the same mistake at their fifth command.
    cluster.corrupt(1, Some(5));
    cluster.corrupt(2, Some(5));

    cluster.step_times(600);
    cluster.heal();

    assert!((0..4).all(|at| cluster.stopped(at).is_none()));
    assert!(cluster.without_majority >= 4, "{} warnings", cluster.without_majority);
}

#[test]
fn idle_time_and_replays_append_no_check_entries() {
    // A check is due after 20 commands, and has at most five entries. At least half of the due
    // checks must have run.
    let mut cluster = run(5, Faults::NONE);
    let (checks, entries) = cluster.check_entries(0);
    let commands = entries - checks as u64;
    assert!(checks as u64 / 5 > commands / 40, "{checks} of {entries}");

    cluster.heal();
    assert_eq!(cluster.check_entries(0), (checks, entries), "an idle log does not grow");

    // A restart adds only the entries of a few checks, and one no-op entry for each new term.
    let term = cluster.term();
    cluster.restart_all();
    let (checks_after, entries_after) = cluster.check_entries(0);
    let added = checks_after - checks;
    assert!((3..=12).contains(&added), "{added} entries: each start causes at most one check");
    assert!(entries_after <= entries + added as u64 + (cluster.term() - term));

    cluster.heal();
    assert_eq!(cluster.check_entries(0), (checks_after, entries_after));
}

/// A member's state diverges while it replays its log after a restart. It stops, because its
/// recomputed digests differ from the reports already in the log.
#[test]
fn divergence_during_a_replay_is_detected() {
    let mut cluster = run(6, Faults::NONE);

    cluster.crash(0);
    cluster.corrupt(0, Some(10));
    cluster.heal();

    assert!(cluster.stopped(0).is_some(), "the old reports reveal the divergence");
}

/// The followers commit without the leader, so its snapshots cover entries that its log lacks.
/// The log asserts that only durable entries are compacted.
#[test]
fn a_leader_with_a_stalled_log_compacts_only_durable_entries() {
    let policy = SnapshotPolicy { log_bytes: 1, trailing_bytes: 0, ..FREQUENT_SNAPSHOTS };
    let mut cluster = Cluster::new(3, 1, Faults::NONE, policy);
    cluster.bound_proposals(1000, 1 << 20);
    let leader = cluster.leader();
    let outcome = cluster.write(leader);
    assert_eq!(outcome, WriteOutcome::Answered);

    cluster.stall(leader);
    let before = cluster.taken;
    for _ in 0..40 {
        cluster.send(leader, 10).expect("the proposals are within the limits");
        cluster.tick();
    }

    assert!(cluster.taken >= before + 6, "only {} snapshots were taken", cluster.taken - before);
    assert_ne!(cluster.not_durable(leader), Volume::default());
}

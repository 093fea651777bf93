//! Random faults, followed by recovery. Raft's safety properties must always hold. Once the faults
//! end, the cluster must elect a leader and converge.
//!
//! A failure prints the seed that reproduces it.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_raft::{Input, MembershipChange, Message, NodeId, RoleName};

use crate::rig::checker::Checker;
use crate::rig::rng::{Rng, Seed};
use crate::rig::{Cluster, node};

const STEPS: usize = 400;

/// The faults of a run.
struct Faults {
    /// The percentage of messages that are lost.
    loss: usize,
    /// Nonzero if members crash.
    crashes: usize,
    /// Nonzero if the network partitions.
    partitions: usize,
    /// Nonzero if members create snapshots and compact their logs.
    snapshots: usize,
    /// While messages are in flight, a timer fires with a probability of one in this number.
    early_timer_odds: usize,
}

/// Totals over all runs, used to check that the test exercised the cluster.
#[derive(Debug, Default)]
struct Totals {
    committed: usize,
    served: u64,
    elections: u64,
    resets: u64,
    /// The number of accepted membership changes.
    changes: u64,
    rejected: u64,
}

/// Runs one seed with `voters` members and `spares` nodes that may be added.
fn run(voters: u64, spares: u64, seed: u64, totals: &mut Totals) {
    let guard = Seed(seed);
    let mut rng = Rng(seed.wrapping_mul(7919) + voters);

    let small = |rng: &mut Rng| u64::try_from(1 + rng.below(4)).expect("small");
    let entries = small(&mut rng);
    let bytes = small(&mut rng);
    let window = 1 + rng.below(4);

    // Use small limits, so that an append often carries only some of the pending entries.
    let mut cluster = Cluster::tuned(voters, seed, |config| {
        config.append_entries_max = entries;
        config.append_bytes_max = 10 * bytes;
        config.inflight_bytes_max = 30 * bytes;
        config.inflight_appends_max = window;
    });

    let all: Vec<NodeId> = (1..=voters + spares).map(node).collect();
    for id in cluster.add_spares(spares, seed) {
        cluster.start(id);
    }

    // Each seed has its own mix of faults.
    let faults = Faults {
        loss: [0, 5, 20][rng.below(3)],
        crashes: rng.below(3),
        partitions: rng.below(2),
        snapshots: rng.below(2),
        early_timer_odds: 1 + rng.below(8),
    };

    if rng.below(3) != 0 {
        cluster.elect(1 + voters / 2);
    }

    for step in 0..STEPS {
        fault_or_work(&mut cluster, &mut rng, &all, &faults);
        if 0 < spares && rng.below(12) == 0 {
            change(&mut cluster, &mut rng, &all, totals);
        }
        if step % 16 == 0 {
            Checker::check_logs(&cluster.members);
        }
    }

    totals.committed += cluster.checker.committed.len();
    heal(&mut cluster, &all);
    Checker::check_logs(&cluster.members);

    totals.resets += cluster.resets;
    totals.served += cluster.checker.served;
    totals.elections += cluster.raft(all[0]).term().value();
    drop(guard);
}

/// Runs one random action or fault.
fn fault_or_work(cluster: &mut Cluster, rng: &mut Rng, all: &[NodeId], faults: &Faults) {
    let id = rng.pick(all);
    let other = rng.pick(all);
    match rng.below(100) {
        0..55 if !cluster.network.is_empty() => deliver(cluster, rng, faults.loss),
        0..76 if cluster.is_up(id) => {
            let count = 1 + rng.below(3);
            cluster.persist(id, count);
        }
        76..82 => {
            let count = u64::try_from(1 + rng.below(4)).expect("small");
            let id = if rng.below(4) == 0 { id } else { cluster.leader().unwrap_or(id) };
            cluster.propose(id, count);
        }
        82..84 => {
            cluster.read(id);
        }
        84 if 0 < faults.partitions && rng.below(2) == 0 => isolate_a_leader(cluster, rng, all),
        85..91 if cluster.network.is_empty() || rng.below(faults.early_timer_odds) == 0 => {
            // Usually fire the earliest timer; sometimes simulate a fast clock.
            if rng.below(6) == 0 && cluster.is_up(id) {
                if cluster.is_waiting(id) {
                    cluster.time_out(id);
                }
            } else if let Some((_, id)) = cluster.next_deadline() {
                cluster.time_out(id);
            }
        }
        91 if 0 < faults.crashes && cluster.is_up(id) => {
            let kept = rng.below(4);
            cluster.crash_keeping_writes(id, kept);
        }
        92..95 if !cluster.is_up(id) => cluster.start(id),
        95 if 0 < faults.partitions => {
            let (left, right) = all.iter().partition(|_| rng.below(2) == 0);
            cluster.partition(&[left, right]);
        }
        96..98 => cluster.heal(),
        94 if 0 < faults.snapshots && cluster.is_up(id) => {
            let logged = cluster.members[&id].log.len();
            let base = logged.saturating_sub(rng.below(8));
            cluster.compact(id, base);
        }
        93 => {
            cluster.fetch(id);
        }
        98 if id != other => cluster.input(id, Input::Disconnected(other)),
        99 if id != other => cluster.input(id, Input::Connected(other)),
        _ => {}
    }
}

/// Requests a random change that adds, removes, promotes or demotes up to three members.
fn change(cluster: &mut Cluster, rng: &mut Rng, all: &[NodeId], totals: &mut Totals) {
    let Some(leader) = cluster.leader() else { return };
    let now = cluster.raft(leader).membership();
    let mut voters = now.incoming.clone();
    let mut learners = now.learners.clone();

    for _ in 0..1 + rng.below(3) {
        let id = rng.pick(all);
        let was_voter = voters.remove(&id);
        let was_learner = learners.remove(&id);
        match rng.below(4) {
            0 => {}
            1 if was_voter => {
                learners.insert(id);
            }
            2 | 3 if was_learner || was_voter => {
                voters.insert(id);
            }
            _ => {
                learners.insert(id);
            }
        }
    }

    let expected = (rng.below(4) == 0).then(|| cluster.raft(leader).membership_index());
    match cluster.change(leader, &MembershipChange { voters, learners, expected }) {
        Ok(_) => totals.changes += 1,
        Err(_) => totals.rejected += 1,
    }
}

/// Isolates the leader without notifying it. It keeps receiving reads while the others elect a new
/// leader.
fn isolate_a_leader(cluster: &mut Cluster, rng: &mut Rng, all: &[NodeId]) {
    let Some(leader) = cluster.leader().filter(|_| 1 < all.len()) else { return };
    let others: Vec<NodeId> = all.iter().copied().filter(|&id| id != leader).collect();
    cluster.partition(&[vec![leader], others.clone()]);

    for &other in &others {
        if cluster.is_up(other) {
            cluster.input(other, Input::Disconnected(leader));
        }
    }

    for step in 0..80 {
        let id = rng.pick(&others);
        match rng.below(4) {
            0 | 1 if !cluster.network.is_empty() => cluster.deliver_at(0),
            2 if cluster.network.is_empty() && cluster.is_waiting(id) => cluster.time_out(id),
            _ => {
                cluster.persist(id, 9);
            }
        }
        if step % 20 == 19 {
            if let Some(newest) = cluster.leader() {
                cluster.propose(newest, 1);
            }
            cluster.read(leader);
        }
    }
}

/// Delivers, drops or duplicates a random message.
fn deliver(cluster: &mut Cluster, rng: &mut Rng, loss: usize) {
    // Usually pick one of the oldest messages, so that delivery is mostly in order.
    let newest = cluster.network.len();
    let position = if rng.below(4) == 0 { rng.below(newest) } else { rng.below(newest.min(4)) };

    match rng.below(100) {
        percent if percent < loss => {
            cluster.network.remove(position);
        }
        percent if percent < loss + 10 => {
            let packet = cluster.network[position].clone();
            cluster.deliver(packet);
        }
        _ => cluster.deliver_at(position),
    }
}

/// Ends the faults, and checks that the cluster converges, commits and serves reads.
fn heal(cluster: &mut Cluster, all: &[NodeId]) {
    cluster.heal();
    for &id in all {
        if !cluster.is_up(id) {
            cluster.start(id);
        }
    }
    cluster.settle();

    let mut is_proposed = false;
    let end = cluster.now.after(Duration::from_secs(60));
    while cluster.now < end {
        cluster.advance(Duration::from_millis(100));
        is_proposed = is_proposed || cluster.leader().is_some_and(|id| cluster.propose(id, 1));
        cluster.settle();
        if is_proposed && is_converged(cluster, all) {
            let members: Vec<NodeId> = members_of(cluster).into_iter().collect();
            let served = cluster.checker.served;
            for &id in &members {
                cluster.read(id);
            }
            cluster.settle();
            // A restarted member may have to retry (see *Limitations* in `docs/internals/raft.md`).
            cluster.advance(Duration::from_millis(200));
            cluster.settle();

            let all_count = u64::try_from(members.len()).expect("few");
            assert!(served + all_count <= cluster.checker.served, "every member serves its read");
            return;
        }
    }
    panic!("no convergence within a minute: {:?}", status(cluster, all));
}

/// Returns the members, as the newest leader knows them.
fn members_of(cluster: &Cluster) -> BTreeSet<NodeId> {
    let leader = cluster.leader().expect("a leader exists");
    cluster.raft(leader).membership().members().collect()
}

/// Returns whether there is one leader, no change is pending, and all members have caught up.
fn is_converged(cluster: &Cluster, all: &[NodeId]) -> bool {
    let leaders = all.iter().filter(|&&id| cluster.raft(id).role() == RoleName::Leader);
    if leaders.count() != 1 {
        return false;
    }

    let leader = cluster.leader().expect("a leader exists");
    let last = cluster.raft(leader).last();
    members_of(cluster).into_iter().all(|id| {
        let raft = cluster.raft(id);
        raft.last() == last
            && raft.commit_index() == last.index
            && raft.leader() == Some(leader)
            && raft.membership() == cluster.raft(leader).membership()
            && !raft.is_change_pending()
    })
}

/// Returns the status of each member.
fn status(cluster: &Cluster, all: &[NodeId]) -> Vec<quorate_raft::Status> {
    all.iter().map(|&id| cluster.raft(id).status()).collect()
}

#[test]
fn three_members_stay_safe_and_converge_after_random_faults() {
    let mut totals = Totals::default();

    for seed in 0..1_500 {
        run(3, 0, seed, &mut totals);
    }

    assert!(5_000 < totals.committed, "{totals:?}");
    assert!(5_000 < totals.served, "{totals:?}");
    assert!(200 < totals.resets, "{totals:?}");
}

#[test]
fn five_members_stay_safe_and_converge_after_random_faults() {
    let mut totals = Totals::default();

    for seed in 0..500 {
        run(5, 0, seed, &mut totals);
    }

    assert!(1_000 < totals.committed, "{totals:?}");
    assert!(3_000 < totals.served, "{totals:?}");
}

#[test]
fn one_two_or_four_members_stay_safe_and_converge_after_random_faults() {
    let mut totals = Totals::default();

    for seed in 0..150 {
        for voters in [1, 2, 4] {
            run(voters, 0, seed, &mut totals);
        }
    }

    assert!(1_000 < totals.committed, "{totals:?}");
}

#[test]
fn memberships_change_under_faults() {
    let mut totals = Totals::default();

    for seed in 0..500 {
        for (voters, spares) in [(1, 3), (3, 2)] {
            run(voters, spares, seed, &mut totals);
        }
    }

    assert!(3_000 < totals.changes, "{totals:?}");
    assert!(3_000 < totals.committed, "{totals:?}");
}

/// Runs a new cluster until it has a leader, and returns the time that has passed. Each message
/// needs one millisecond, and writes need no time.
fn first_election_time(seed: u64) -> Duration {
    let mut cluster = Cluster::new(3, seed);
    while cluster.leader().is_none() {
        assert!(cluster.now.since_epoch() < Duration::from_secs(60), "seed {seed}: no leader");

        // Run the next timer or deliver the messages, whichever is due first.
        let (deadline, id) = cluster.next_deadline().expect("members run");
        let message_at = cluster.now.after(Duration::from_millis(1));
        if cluster.network.is_empty() || deadline < message_at {
            cluster.now = cluster.now.max(deadline);
            cluster.input(id, Input::Timeout);
        } else {
            cluster.now = message_at;
            for _ in 0..cluster.network.len() {
                cluster.deliver_at(0);
            }
        }

        for id in cluster.up() {
            cluster.persist_all(id);
        }
    }

    cluster.now.since_epoch()
}

/// With a latency of one millisecond, new members elect a leader long before the election timeout.
#[test]
fn a_fresh_cluster_elects_within_tens_of_milliseconds() {
    let mut times: Vec<Duration> = (0..300).map(first_election_time).collect();

    times.sort_unstable();
    let median = times[times.len() / 2];
    let slowest = times[times.len() - 1];
    assert!(median < Duration::from_millis(40), "half of them took {median:?} or more");
    assert!(slowest < Duration::from_millis(300), "the slowest took {slowest:?}");
}

/// With pre-votes, a member that returns from a partition does not disrupt the leader.
#[test]
fn a_member_that_returns_from_a_partition_does_not_disrupt_the_leader() {
    for seed in 0..100 {
        let mut cluster = Cluster::new(3, seed);
        cluster.elect(1);
        let term = cluster.raft(node(1)).term();

        cluster.partition(&[vec![node(1), node(2)], vec![node(3)]]);
        cluster.advance(Duration::from_secs(10));
        cluster.heal();
        cluster.advance(Duration::from_secs(10));

        assert_eq!(cluster.leader(), Some(node(1)));
        assert_eq!(cluster.raft(node(3)).term(), term);
    }
}

/// An isolated leader steps down within two election timeouts.
#[test]
fn an_isolated_leader_steps_down() {
    let seed = 5;
    let mut cluster = Cluster::new(3, seed);
    cluster.elect(1);

    cluster.drop_packets(|envelope| !matches!(envelope.message, Message::Heartbeat { .. }));
    cluster.partition(&[vec![node(1)], vec![node(2), node(3)]]);
    cluster.advance(Duration::from_secs(4));

    assert!(!cluster.raft(node(1)).is_leader());
    assert!(cluster.leader().is_some(), "the others have elected one of them");
}

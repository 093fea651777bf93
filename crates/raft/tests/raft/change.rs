//! Membership changes (§6 of the paper, chapter 4 of the thesis). Each test states its rule.

use std::time::Duration;

use quorate_raft::{
    Append, ChangeError, Input, MemberKind, Membership, Message, RoleName, Run, TransferError,
};

use crate::rig::{self, Cluster, entry, index, node, target, term};

/// Returns a running cluster in which member 1 leads and all entries are committed. Voters are
/// numbered from 1, followed by the learners.
fn cluster(voters: u64, learners: u64) -> Cluster {
    let mut membership = Membership::of_voters((1..=voters).map(node));
    membership.learners = (voters + 1..=voters + learners).map(node).collect();
    let mut cluster = Cluster::with_membership(&membership, 1);
    cluster.start_all();
    cluster.elect(1);
    cluster.advance(Duration::from_millis(100));
    cluster
}

fn voters(ids: &[u64]) -> Membership {
    Membership::of_voters(ids.iter().copied().map(node))
}

fn membership(cluster: &Cluster, id: u64) -> &Membership {
    cluster.raft(node(id)).membership()
}

/// Delivers all messages from one member to another, and persists the receiver's writes.
fn deliver_all(cluster: &mut Cluster, from: u64, to: u64) {
    let fits = |packet: &&rig::Packet| {
        packet.envelope.from == node(from) && packet.envelope.to == node(to)
    };
    let packets: Vec<rig::Packet> = cluster.network.iter().filter(fits).cloned().collect();
    cluster.drop_packets(|envelope| envelope.from == node(from) && envelope.to == node(to));
    for packet in packets {
        cluster.deliver(packet);
    }
    cluster.persist(node(to), 9);
}

/// A server always uses the latest configuration in its log, committed or not.
#[test]
fn section_6_a_configuration_applies_once_appended() {
    let mut cluster = cluster(3, 1);
    cluster.change(node(1), &target(&[1, 2, 4], &[3])).expect("a change");
    let joint = Membership { learners_next: [node(3)].into(), ..joint(&[1, 2, 4], &[1, 2, 3]) };
    assert_eq!(membership(&cluster, 1), &joint, "in effect before it is durable");
    deliver_all(&mut cluster, 1, 2);
    assert_eq!(membership(&cluster, 2), &joint);
    assert_eq!(membership(&cluster, 3).outgoing, [].into(), "it has not heard of it yet");
    cluster.settle();
    let after = Membership { learners: [node(3)].into(), ..voters(&[1, 2, 4]) };
    for id in 1..=4 {
        assert_eq!(membership(&cluster, id), &after, "at {id}");
        assert!(!cluster.raft(node(id)).is_change_pending(), "at {id}");
    }
    assert_eq!(cluster.raft(node(3)).member_kind(), MemberKind::Learner);
    assert_eq!(cluster.raft(node(4)).member_kind(), MemberKind::Voter);
}

fn joint(incoming: &[u64], outgoing: &[u64]) -> Membership {
    Membership { outgoing: voters(outgoing).incoming, ..voters(incoming) }
}

/// Agreement, for elections and for entries, needs separate majorities of the old and the new
/// configuration.
#[test]
fn section_6_separate_majorities_elect() {
    for (reached, is_elected) in
        [([2, 3].as_slice(), false), (&[4, 5], false), (&[2, 4], true), (&[2, 3, 4], true)]
    {
        let mut cluster = cluster(3, 2);
        cluster.change(node(1), &target(&[1, 4, 5], &[])).expect("a change");
        // All members have the joint entry, but none knows that it is committed.
        for id in 2..=5 {
            deliver_all(&mut cluster, 1, id);
        }
        cluster.drop_packets(|_| true);
        for id in 1..=5 {
            cluster.crash(node(id), 9);
        }
        cluster.start(node(1));
        for &id in reached {
            cluster.start(node(id));
        }
        for _ in 0..8 {
            cluster.time_out(node(1));
            cluster.settle();
        }
        let leader = cluster.leader();
        assert_eq!(leader.is_some(), is_elected, "with {reached:?}");
    }
}

/// The final entry is appended only after the joint entry is committed. The old and the new
/// configuration therefore never decide independently.
#[test]
fn section_6_the_final_entry_waits_for_the_joint_commit() {
    let mut cluster = cluster(3, 2);
    let joint_at = cluster.change(node(1), &target(&[1, 4, 5], &[])).expect("a change").index;
    cluster.persist(node(1), 9);
    for id in [4, 5] {
        deliver_all(&mut cluster, 1, id);
        deliver_all(&mut cluster, id, 1);
    }
    assert_eq!(cluster.raft(node(1)).last().index, joint_at, "only one of the old half has it");
    deliver_all(&mut cluster, 1, 2);
    deliver_all(&mut cluster, 2, 1);
    assert_eq!(cluster.raft(node(1)).commit_index(), joint_at);
    assert_eq!(cluster.raft(node(1)).last().index, joint_at.next(), "one final entry");
    assert_eq!(membership(&cluster, 1), &voters(&[1, 4, 5]));
}

/// New servers join as non-voting members first, so that they do not hold up commits.
#[test]
fn section_6_new_voters_must_catch_up_first() {
    let mut cluster = cluster(3, 0);
    let spare = cluster.add_spares(1, 1)[0];
    cluster.start(spare);
    let change = target(&[1, 2, 3, 4], &[]);
    let rejected = cluster.change(node(1), &change);
    assert_eq!(rejected, Err(ChangeError::NotALearner { member: spare }));
    cluster.change(node(1), &target(&[1, 2, 3], &[4])).expect("a learner");
    // Commit the entry that adds the learner, without delivering any message to the learner.
    for id in [2, 3] {
        deliver_all(&mut cluster, 1, id);
        cluster.persist(node(1), 9);
        deliver_all(&mut cluster, id, 1);
    }
    let rejected = cluster.change(node(1), &change);
    assert_eq!(rejected, Err(ChangeError::Silent { member: spare }));
    cluster.settle();
    cluster.change(node(1), &change).expect("it has caught up");
    cluster.settle();
    assert_eq!(membership(&cluster, 4), &voters(&[1, 2, 3, 4]));
    assert!(cluster.is_waiting(spare), "a voter has an election timer");
}

/// A learner cannot be promoted if it has acknowledged nothing in this term, or was silent for an
/// election timeout.
#[test]
fn section_6_a_learner_proves_itself_to_each_leader() {
    let mut cluster = cluster(3, 1);
    cluster.partition(&[vec![node(1), node(2), node(3)], vec![node(4)]]);
    cluster.propose(node(1), 300);
    cluster.settle();
    cluster.elect(2);
    let change = target(&[1, 2, 3, 4], &[]);
    let rejected = cluster.change(node(2), &change);
    assert_eq!(rejected, Err(ChangeError::Silent { member: node(4) }));
    cluster.cut.clear();
    cluster.input(node(2), Input::Connected(node(4)));
    // The learner rejects the first append, and receives 100 entries with the second. It is then
    // within the catch-up limit, but still has no entry of the current term.
    for _ in 0..2 {
        deliver_all(&mut cluster, 2, 4);
        deliver_all(&mut cluster, 4, 2);
    }
    let rejected = cluster.change(node(2), &change);
    assert_eq!(rejected, Err(ChangeError::Lagging { member: node(4), missing: 201 }));
    cluster.settle();
    cluster.partition(&[vec![node(1), node(2), node(3)], vec![node(4)]]);
    cluster.advance(Duration::from_millis(1000));
    let rejected = cluster.change(node(2), &change);
    assert_eq!(rejected, Err(ChangeError::Silent { member: node(4) }));
    cluster.propose(node(2), 5000);
    cluster.settle();
    cluster.cut.clear();
    cluster.input(node(2), Input::Connected(node(4)));
    deliver_all(&mut cluster, 2, 4);
    deliver_all(&mut cluster, 4, 2);
    let rejected = cluster.change(node(2), &change);
    assert!(matches!(rejected, Err(ChangeError::Lagging { .. })), "{rejected:?}");
    cluster.settle();
    cluster.change(node(2), &change).expect("the learner has caught up");
}

/// A leader outside the new configuration excludes itself from the quorum, and steps down once that
/// configuration is committed.
#[test]
fn section_6_a_removed_leader_does_not_count_itself() {
    let mut cluster = cluster(3, 0);
    cluster.change(node(1), &target(&[2, 3], &[])).expect("a change");
    cluster.persist(node(1), 9);
    for id in [2, 3] {
        deliver_all(&mut cluster, 1, id);
        deliver_all(&mut cluster, id, 1);
    }
    let end = cluster.raft(node(1)).last().index;
    assert_eq!(membership(&cluster, 1), &voters(&[2, 3]));
    assert_eq!(cluster.raft(node(1)).member_kind(), MemberKind::NonMember);
    cluster.persist(node(1), 9);
    deliver_all(&mut cluster, 1, 2);
    deliver_all(&mut cluster, 2, 1);
    assert!(cluster.raft(node(1)).commit_index() < end, "it and one of the two voters have it");
    cluster.input(node(1), Input::Timeout);
    assert!(cluster.raft(node(1)).is_leader(), "until that configuration is committed");
    deliver_all(&mut cluster, 1, 3);
    deliver_all(&mut cluster, 3, 1);
    assert_eq!(cluster.raft(node(1)).commit_index(), end);
    assert!(cluster.raft(node(1)).transferring().is_some(), "a transfer has started");
    cluster.advance(Duration::from_millis(200));
    assert_eq!(cluster.raft(node(1)).role(), RoleName::Follower);
    assert!(!cluster.is_waiting(node(1)), "it has no election timer");
    let leader = cluster.leader().expect("one of the others leads");
    assert_ne!(leader, node(1));
    assert!(cluster.propose(leader, 1));
    cluster.settle();
    assert_eq!(cluster.raft(leader).commit_index(), cluster.raft(leader).last().index);
}

/// A removed leader also excludes itself from check-quorum.
#[test]
fn section_6_check_quorum_excludes_a_removed_leader() {
    let mut cluster = cluster(3, 0);
    cluster.change(node(1), &target(&[2, 3], &[])).expect("a change");
    cluster.persist(node(1), 9);
    for id in [2, 3] {
        deliver_all(&mut cluster, 1, id);
        deliver_all(&mut cluster, id, 1);
    }
    assert_eq!(membership(&cluster, 1), &voters(&[2, 3]));
    cluster.crash(node(3), 9);
    cluster.advance(Duration::from_secs(3));
    assert!(cluster.raft(node(1)).is_change_pending(), "one of two voters has it");
    assert_eq!(cluster.leader(), None);
}

/// A member that is unaware of its removal wins no pre-vote and raises no term.
#[test]
fn section_6_a_removed_member_that_does_not_know_disrupts_nobody() {
    let mut cluster = cluster(3, 0);
    cluster.partition(&[vec![node(1), node(2)], vec![node(3)]]);
    cluster.change(node(1), &target(&[1, 2], &[])).expect("a change");
    cluster.advance(Duration::from_secs(3));
    assert!(!cluster.raft(node(1)).is_change_pending());
    cluster.cut.clear();
    cluster.advance(Duration::from_secs(10));
    assert_eq!(cluster.leader(), Some(node(1)));
    assert_eq!(cluster.raft(node(1)).term(), term(1));
    assert_eq!(cluster.raft(node(3)).role(), RoleName::PreCandidate, "its pre-votes fail");
}

/// Members reply to vote requests from outside their configuration. A candidate may need the vote
/// of a member that missed the change.
#[test]
fn section_6_a_voter_that_is_behind_blocks_nobody() {
    let mut cluster = cluster(3, 3);
    cluster.change(node(1), &target(&[4, 5, 6], &[])).expect("a change");
    cluster.partition(&[(1..=5).map(node).collect(), vec![node(6)]]);
    cluster.advance(Duration::from_secs(2));
    assert_eq!(membership(&cluster, 4), &voters(&[4, 5, 6]));
    assert_eq!(cluster.raft(node(6)).member_kind(), MemberKind::Learner, "as far as it knows");
    for id in [1, 2, 3, 5] {
        cluster.crash(node(id), 0);
    }
    cluster.cut.clear();
    cluster.advance(Duration::from_secs(5));
    assert_eq!(cluster.leader(), Some(node(4)));
    assert_eq!(cluster.raft(node(6)).member_kind(), MemberKind::Voter);
}

/// If the leader crashes at any point of a change, a new leader is elected and completes or reverts
/// the change.
#[test]
fn section_6_a_change_ends_whenever_the_leader_dies() {
    for steps in 0..40 {
        let mut cluster = cluster(3, 1);
        cluster.change(node(1), &target(&[2, 3, 4], &[1])).expect("a change");
        for step in 0..steps {
            if step % 3 == 0 {
                for id in cluster.up() {
                    cluster.persist(id, 1);
                }
            } else if !cluster.network.is_empty() {
                cluster.deliver_at(0);
            }
        }
        cluster.crash(node(1), 0);
        cluster.advance(Duration::from_secs(20));
        let leader = cluster.leader().filter(|&id| id != node(1)).expect("a quorum is running");
        let raft = cluster.raft(leader);
        assert!(!raft.is_change_pending(), "after {steps} steps");
        let after = Membership { learners: [node(1)].into(), ..voters(&[2, 3, 4]) };
        let before = Membership { learners: [node(4)].into(), ..voters(&[1, 2, 3]) };
        assert!([after, before].contains(raft.membership()), "after {steps} steps");
        cluster.start(node(1));
        cluster.advance(Duration::from_secs(5));
        let last = cluster.raft(cluster.leader().expect("a leader")).last();
        assert!((1..=4).all(|id| cluster.raft(node(id)).last() == last), "after {steps} steps");
    }
}

/// A member has an election timer only while its membership lets it campaign, even after a
/// membership entry is truncated. A demoted voter keeps its timer until the demotion is committed
/// (thesis 4.2.2).
#[test]
fn thesis_4_timers_follow_the_membership() {
    let mut cluster = cluster(3, 1);
    let append = |of: u64, members: Option<Membership>, commit_index: u64| {
        Message::Append(Append {
            previous: entry(1, 1),
            runs: vec![Run { term: term(of), count: 1 }],
            memberships: members.into_iter().map(|members| (index(2), members)).collect(),
            commit_index: index(commit_index),
        })
    };
    assert!(!cluster.is_waiting(node(4)));
    cluster.forge(1, 4, 1, append(1, Some(voters(&[1, 2, 3, 4])), 1));
    assert!(cluster.is_waiting(node(4)), "a learner was made a voter");
    cluster.forge(2, 4, 2, append(2, None, 1));
    assert!(!cluster.is_waiting(node(4)), "that was undone");
    let demoted = Membership { learners: [node(3), node(4)].into(), ..voters(&[1, 2]) };
    cluster.forge(1, 3, 1, append(1, Some(demoted), 1));
    assert!(cluster.is_waiting(node(3)), "perhaps nobody else can be elected");
    cluster.forge(1, 3, 1, append(1, None, 2));
    assert!(!cluster.is_waiting(node(3)), "it is committed");
}

/// Leadership is never transferred to a non-voter, or to a voter that is about to lose its vote.
#[test]
fn thesis_3_10_the_successor_must_remain_a_voter() {
    let mut cluster = cluster(3, 0);
    cluster.change(node(1), &target(&[1, 2], &[3])).expect("a change");
    let raft = cluster.member(node(1)).raft.as_mut().expect("it runs");
    let now = raft.deadline();
    assert_eq!(raft.transfer(now, Some(node(3))), Err(TransferError::NotAVoter));
    assert_eq!(raft.transfer(now, None), Ok(node(2)));
    cluster.settle();
    cluster.advance(Duration::from_secs(1));
    let leader = cluster.leader().expect("a leader exists");
    cluster.forge(leader.value(), 3, cluster.raft(leader).term().value(), Message::TimeoutNow);
    assert_eq!(cluster.raft(node(3)).role(), RoleName::Follower);
    assert_eq!(cluster.raft(node(3)).member_kind(), MemberKind::Learner);
}

/// A change that would leave no reachable quorum is rejected. This also holds right after an
/// election, before the leader has heard from all peers.
#[test]
fn a_change_that_would_stop_the_cluster_is_refused() {
    let mut cluster = cluster(3, 0);
    cluster.crash(node(3), 0);
    cluster.transfer(node(1), Some(node(2)));
    cluster.settle();
    let change = target(&[2, 3], &[]);
    assert_eq!(cluster.change(node(2), &change), Err(ChangeError::QuorumUnreachable));
    cluster.start(node(3));
    cluster.advance(Duration::from_millis(200));
    cluster.change(node(2), &change).expect("member 3 is reachable again");
}

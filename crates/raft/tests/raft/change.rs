//! Membership changes (§6 of the paper, chapter 4 of the thesis). Each test states its rule.

use std::time::Duration;

use quorate_raft::{
    Append, ChangeError, Index, Input, MemberKind, Membership, Message, NodeId, RoleName, Run,
    Term, TransferError,
};

use crate::rig::{self, Cluster, SEED, entry, index, node, target, term};

/// Returns a running cluster of the voters 1 to 3, in which member 1 leads and all entries are
/// committed.
fn three_voters() -> Cluster {
    three_voters_with_learners(&[])
}

/// Returns a cluster like [`three_voters`] that also has the learners with these ids.
fn three_voters_with_learners(learners: &[u64]) -> Cluster {
    let mut membership = voters(&[1, 2, 3]);
    membership.learners = learners.iter().copied().map(node).collect();

    let mut cluster = Cluster::with_membership(&membership, SEED);
    cluster.start_all();
    cluster.elect(1);
    cluster.advance(Duration::from_millis(100));
    cluster
}

fn voters(ids: &[u64]) -> Membership {
    Membership::of_voters(ids.iter().copied().map(node))
}

fn joint(incoming: &[u64], outgoing: &[u64]) -> Membership {
    Membership { outgoing: voters(outgoing).incoming, ..voters(incoming) }
}

/// Returns the membership that is in effect on the member `id`.
fn membership(cluster: &Cluster, id: u64) -> &Membership {
    cluster.raft(node(id)).membership()
}

/// Delivers all messages from one member to another, and persists the receiver's writes.
fn deliver_all(cluster: &mut Cluster, from: NodeId, to: NodeId) {
    let fits = |packet: &&rig::Packet| packet.envelope.from == from && packet.envelope.to == to;
    let packets: Vec<rig::Packet> = cluster.network.iter().filter(fits).cloned().collect();
    cluster.drop_packets(|envelope| envelope.from == from && envelope.to == to);

    for packet in packets {
        cluster.deliver(packet);
    }
    cluster.persist_all(to);
}

/// Delivers the leader's messages to a peer, and then the peer's replies.
fn round_trip(cluster: &mut Cluster, leader: NodeId, peer: NodeId) {
    deliver_all(cluster, leader, peer);
    deliver_all(cluster, peer, leader);
}

/// A server always uses the latest configuration in its log, committed or not.
#[test]
fn section_6_a_configuration_applies_once_appended() {
    let mut cluster = three_voters_with_learners(&[4]);

    // Learner 4 becomes a voter, and voter 3 becomes a learner.
    cluster.change(node(1), &target(&[1, 2, 4], &[3])).expect("a change");
    let joint = Membership { learners_next: [node(3)].into(), ..joint(&[1, 2, 4], &[1, 2, 3]) };
    assert_eq!(membership(&cluster, 1), &joint, "in effect before it is durable");

    deliver_all(&mut cluster, node(1), node(2));
    assert_eq!(membership(&cluster, 2), &joint);
    assert_eq!(membership(&cluster, 3).outgoing, [].into(), "member 3 lacks the entry");

    cluster.settle();
    let after = Membership { learners: [node(3)].into(), ..voters(&[1, 2, 4]) };
    for id in 1..=4 {
        assert_eq!(membership(&cluster, id), &after, "at {id}");
        assert!(!cluster.raft(node(id)).is_change_pending(), "at {id}");
    }
    assert_eq!(cluster.raft(node(3)).member_kind(), MemberKind::Learner);
    assert_eq!(cluster.raft(node(4)).member_kind(), MemberKind::Voter);
}

/// Agreement, for elections and for entries, needs separate majorities of the old and the new
/// configuration.
#[test]
fn section_6_an_election_needs_majorities_of_the_old_and_the_new_voters() {
    // The old voters are 1, 2 and 3, and the new ones are 1, 4 and 5. Each case lists the members
    // that run beside the candidate, member 1.
    let cases: [(&[u64], bool); 4] =
        [(&[2, 3], false), (&[4, 5], false), (&[2, 4], true), (&[2, 3, 4], true)];
    for (reached, is_elected) in cases {
        let mut cluster = three_voters_with_learners(&[4, 5]);
        cluster.change(node(1), &target(&[1, 4, 5], &[])).expect("a change");

        // All members have the joint entry, but none knows that it is committed.
        for id in 2..=5 {
            deliver_all(&mut cluster, node(1), node(id));
        }
        cluster.drop_packets(|_| true);
        for id in 1..=5 {
            cluster.crash_after_sync(node(id));
        }

        // Only some members restart, and member 1 campaigns repeatedly.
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
    let mut cluster = three_voters_with_learners(&[4, 5]);
    let joint_at = cluster.change(node(1), &target(&[1, 4, 5], &[])).expect("a change").index;
    cluster.persist_all(node(1));

    // All new voters store the joint entry, but only one of the three old voters does.
    for id in [4, 5] {
        round_trip(&mut cluster, node(1), node(id));
    }
    assert_eq!(cluster.raft(node(1)).last().index, joint_at, "no final entry yet");

    // A second old voter stores the joint entry, which commits it.
    round_trip(&mut cluster, node(1), node(2));
    assert_eq!(cluster.raft(node(1)).commit_index(), joint_at);
    assert_eq!(cluster.raft(node(1)).last().index, joint_at.next(), "one final entry");
    assert_eq!(membership(&cluster, 1), &voters(&[1, 4, 5]));
}

/// New servers join as non-voting members first, so that they do not hold up commits.
#[test]
fn section_6_new_voters_must_catch_up_first() {
    let mut cluster = three_voters();
    let spare = cluster.add_spares(1, SEED)[0];
    cluster.start(spare);
    let change = target(&[1, 2, 3, 4], &[]);

    // A non-member cannot become a voter directly.
    let rejected = cluster.change(node(1), &change);
    assert_eq!(rejected, Err(ChangeError::NotALearner { member: spare }));

    // Commit the entry that adds the learner, without delivering any message to the learner.
    cluster.change(node(1), &target(&[1, 2, 3], &[4])).expect("a learner");
    for id in [2, 3] {
        deliver_all(&mut cluster, node(1), node(id));
        cluster.persist_all(node(1));
        deliver_all(&mut cluster, node(id), node(1));
    }
    let rejected = cluster.change(node(1), &change);
    assert_eq!(rejected, Err(ChangeError::Silent { member: spare }));

    // The learner catches up, and can then be promoted.
    cluster.settle();
    cluster.change(node(1), &change).expect("it has caught up");
    cluster.settle();
    assert_eq!(membership(&cluster, 4), &voters(&[1, 2, 3, 4]));
    assert!(cluster.is_waiting(spare), "a voter has an election timer");
}

/// A learner cannot be promoted if it has acknowledged nothing in this term, or was silent for an
/// election timeout.
#[test]
fn section_6_a_learner_is_promoted_only_if_it_is_active_and_caught_up() {
    let mut cluster = three_voters_with_learners(&[4]);

    // Member 2 becomes the leader while the learner is cut off and misses 300 entries.
    cluster.partition(&[vec![node(1), node(2), node(3)], vec![node(4)]]);
    cluster.propose(node(1), 300);
    cluster.settle();
    cluster.elect(2);
    let change = target(&[1, 2, 3, 4], &[]);
    let rejected = cluster.change(node(2), &change);
    assert_eq!(rejected, Err(ChangeError::Silent { member: node(4) }));

    cluster.heal();
    cluster.input(node(2), Input::Connected(node(4)));
    // The learner rejects the first append, and receives 100 entries with the second. It is then
    // within the catch-up limit, but still has no entry of the current term.
    for _ in 0..2 {
        round_trip(&mut cluster, node(2), node(4));
    }
    let rejected = cluster.change(node(2), &change);
    assert_eq!(rejected, Err(ChangeError::Lagging { member: node(4), missing: 201 }));

    // The learner catches up, but is then silent for an election timeout.
    cluster.settle();
    cluster.partition(&[vec![node(1), node(2), node(3)], vec![node(4)]]);
    cluster.advance(Duration::from_millis(1000));
    let rejected = cluster.change(node(2), &change);
    assert_eq!(rejected, Err(ChangeError::Silent { member: node(4) }));

    // The learner responds again, but lacks more entries than the catch-up limit of 4096.
    cluster.propose(node(2), 5000);
    cluster.settle();
    cluster.heal();
    cluster.input(node(2), Input::Connected(node(4)));
    round_trip(&mut cluster, node(2), node(4));
    let rejected = cluster.change(node(2), &change);
    assert!(matches!(rejected, Err(ChangeError::Lagging { .. })), "{rejected:?}");

    cluster.settle();
    cluster.change(node(2), &change).expect("the learner has caught up");
}

/// A leader outside the new configuration excludes itself from the quorum, and steps down once that
/// configuration is committed.
#[test]
fn section_6_a_removed_leader_does_not_count_itself() {
    let mut cluster = three_voters();

    // Commit the joint entry. The leader then appends the final entry, which removes it.
    cluster.change(node(1), &target(&[2, 3], &[])).expect("a change");
    cluster.persist_all(node(1));
    for id in [2, 3] {
        round_trip(&mut cluster, node(1), node(id));
    }
    let end = cluster.raft(node(1)).last().index;
    assert_eq!(membership(&cluster, 1), &voters(&[2, 3]));
    assert_eq!(cluster.raft(node(1)).member_kind(), MemberKind::NonMember);

    // The leader and member 2 store the final entry. That is only one of the two voters.
    cluster.persist_all(node(1));
    round_trip(&mut cluster, node(1), node(2));
    assert!(cluster.raft(node(1)).commit_index() < end);
    cluster.input(node(1), Input::Timeout);
    assert!(cluster.raft(node(1)).is_leader(), "it leads until the final entry is committed");

    // Member 3 stores the final entry too, which commits it.
    round_trip(&mut cluster, node(1), node(3));
    assert_eq!(cluster.raft(node(1)).commit_index(), end);
    assert!(cluster.raft(node(1)).transferring().is_some(), "a transfer has started");

    cluster.advance(Duration::from_millis(200));
    assert_eq!(cluster.raft(node(1)).role(), RoleName::Follower);
    assert!(!cluster.is_waiting(node(1)), "it has no election timer");

    // One of the remaining voters leads and commits.
    let leader = cluster.leader().expect("one of the others leads");
    assert_ne!(leader, node(1));
    cluster.must_propose(leader, 1);
    cluster.settle();
    assert_eq!(cluster.raft(leader).commit_index(), cluster.raft(leader).last().index);
}

/// A removed leader also excludes itself from check-quorum.
#[test]
fn section_6_check_quorum_excludes_a_removed_leader() {
    let mut cluster = three_voters();
    cluster.change(node(1), &target(&[2, 3], &[])).expect("a change");
    cluster.persist_all(node(1));
    for id in [2, 3] {
        round_trip(&mut cluster, node(1), node(id));
    }
    assert_eq!(membership(&cluster, 1), &voters(&[2, 3]));

    // Member 3 crashes. The leader, member 1, and member 2 would be a majority of three, but only
    // members 2 and 3 are voters now.
    cluster.crash_after_sync(node(3));
    cluster.advance(Duration::from_secs(3));

    assert!(cluster.raft(node(1)).is_change_pending(), "the final entry is not committed");
    assert_eq!(cluster.leader(), None);
}

/// A member that is unaware of its removal wins no pre-vote and raises no term.
#[test]
fn section_6_a_member_unaware_of_its_removal_does_not_disrupt_the_leader() {
    let mut cluster = three_voters();
    cluster.partition(&[vec![node(1), node(2)], vec![node(3)]]);
    cluster.change(node(1), &target(&[1, 2], &[])).expect("a change");
    cluster.advance(Duration::from_secs(3));
    assert!(!cluster.raft(node(1)).is_change_pending());

    cluster.heal();
    cluster.advance(Duration::from_secs(10));

    assert_eq!(cluster.leader(), Some(node(1)));
    assert_eq!(cluster.raft(node(1)).term(), term(1));
    assert_eq!(cluster.raft(node(3)).role(), RoleName::PreCandidate, "its pre-votes fail");
}

/// Members reply to vote requests from outside their configuration. A candidate may need the vote
/// of a member that missed the change.
#[test]
fn section_6_a_voter_that_missed_its_promotion_still_votes() {
    let mut cluster = three_voters_with_learners(&[4, 5, 6]);

    // The learners replace the voters, but member 6 misses the change.
    cluster.change(node(1), &target(&[4, 5, 6], &[])).expect("a change");
    cluster.partition(&[(1..=5).map(node).collect(), vec![node(6)]]);
    cluster.advance(Duration::from_secs(2));
    assert_eq!(membership(&cluster, 4), &voters(&[4, 5, 6]));
    assert_eq!(cluster.raft(node(6)).member_kind(), MemberKind::Learner, "as far as it knows");

    // Only members 4 and 6 remain, so member 4 needs the vote of member 6.
    for id in [1, 2, 3, 5] {
        cluster.crash(node(id));
    }
    cluster.heal();
    cluster.advance(Duration::from_secs(5));

    assert_eq!(cluster.leader(), Some(node(4)));
    assert_eq!(cluster.raft(node(6)).member_kind(), MemberKind::Voter);
}

/// If the leader crashes at any point of a change, a new leader is elected and completes or reverts
/// the change.
#[test]
fn section_6_a_change_ends_whenever_the_leader_dies() {
    for steps in 0..40 {
        let mut cluster = three_voters_with_learners(&[4]);
        cluster.change(node(1), &target(&[2, 3, 4], &[1])).expect("a change");

        // Let the change proceed for some steps. Each third step completes a write on all members,
        // and each other step delivers a message.
        for step in 0..steps {
            if step % 3 == 0 {
                for id in cluster.up() {
                    cluster.persist(id, 1);
                }
            } else if !cluster.network.is_empty() {
                cluster.deliver_at(0);
            }
        }

        cluster.crash(node(1));
        cluster.advance(Duration::from_secs(20));

        // The membership is either the old one or the new one.
        let leader = cluster.leader().filter(|&id| id != node(1)).expect("a quorum is running");
        let raft = cluster.raft(leader);
        assert!(!raft.is_change_pending(), "after {steps} steps");
        let after = Membership { learners: [node(1)].into(), ..voters(&[2, 3, 4]) };
        let before = Membership { learners: [node(4)].into(), ..voters(&[1, 2, 3]) };
        assert!([after, before].contains(raft.membership()), "after {steps} steps");

        // The old leader returns, and all logs converge.
        cluster.start(node(1));
        cluster.advance(Duration::from_secs(5));
        let last = cluster.raft(cluster.leader().expect("a leader")).last();
        for id in 1..=4 {
            assert_eq!(cluster.raft(node(id)).last(), last, "member {id} after {steps} steps");
        }
    }
}

/// Returns an append that stores entry 2 in `term`. The entry may be a membership.
fn append_second_entry(term: Term, membership: Option<Membership>, commit_index: Index) -> Message {
    Message::Append(Append {
        previous: entry(1, 1),
        runs: vec![Run { term, count: 1 }],
        memberships: membership.into_iter().map(|membership| (index(2), membership)).collect(),
        commit_index,
    })
}

/// A member has an election timer only while its membership lets it campaign.
#[test]
fn thesis_4_a_truncated_promotion_stops_the_timer() {
    let mut cluster = three_voters_with_learners(&[4]);
    assert!(!cluster.is_waiting(node(4)), "a learner has no timer");

    let promotion = append_second_entry(term(1), Some(voters(&[1, 2, 3, 4])), index(1));
    cluster.forge(node(1), node(4), term(1), promotion);
    assert!(cluster.is_waiting(node(4)));

    // The leader of term 2 overwrites the promotion.
    cluster.forge(node(2), node(4), term(2), append_second_entry(term(2), None, index(1)));
    assert!(!cluster.is_waiting(node(4)));
}

/// Until its demotion is committed, a voter may be the only member that can win (thesis 4.2.2).
#[test]
fn thesis_4_a_demoted_voter_keeps_its_timer_until_the_commit() {
    let mut cluster = three_voters_with_learners(&[4]);
    let demoted = Membership { learners: [node(3), node(4)].into(), ..voters(&[1, 2]) };

    cluster.forge(node(1), node(3), term(1), append_second_entry(term(1), Some(demoted), index(1)));
    assert!(cluster.is_waiting(node(3)));

    // The next append commits the demotion.
    cluster.forge(node(1), node(3), term(1), append_second_entry(term(1), None, index(2)));
    assert!(!cluster.is_waiting(node(3)));
}

/// Leadership is never transferred to a non-voter, or to a voter that is about to lose its vote.
#[test]
fn thesis_3_10_the_successor_must_remain_a_voter() {
    let mut cluster = three_voters();
    cluster.change(node(1), &target(&[1, 2], &[3])).expect("a change");

    // The demotion of member 3 is in progress.
    let raft = cluster.member(node(1)).raft.as_mut().expect("it runs");
    let now = raft.deadline();
    assert_eq!(raft.transfer(now, Some(node(3))), Err(TransferError::NotAVoter));
    assert_eq!(raft.transfer(now, None), Ok(node(2)));

    // After the demotion, member 3 ignores even a `TimeoutNow` from the leader.
    cluster.settle();
    cluster.advance(Duration::from_secs(1));
    let leader = cluster.leader().expect("a leader exists");
    let leader_term = cluster.raft(leader).term();
    cluster.forge(leader, node(3), leader_term, Message::TimeoutNow);
    assert_eq!(cluster.raft(node(3)).role(), RoleName::Follower);
    assert_eq!(cluster.raft(node(3)).member_kind(), MemberKind::Learner);
}

/// A change that would leave no reachable quorum is rejected. This also holds right after an
/// election, before the leader has heard from all peers.
#[test]
fn a_change_that_would_stop_the_cluster_is_refused() {
    let mut cluster = three_voters();
    cluster.crash(node(3));
    cluster.transfer(node(1), Some(node(2)));
    cluster.settle();

    // Member 2 now leads. The requested voters 2 and 3 are both needed for a quorum, but member 3
    // is down.
    let change = target(&[2, 3], &[]);
    assert_eq!(cluster.change(node(2), &change), Err(ChangeError::QuorumUnreachable));

    cluster.start(node(3));
    cluster.advance(Duration::from_millis(200));
    cluster.change(node(2), &change).expect("member 3 is reachable again");
}

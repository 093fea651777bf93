//! Tests of the contexts and outcomes of membership changes, and of replaced data directories.

mod lost_entries;
mod versions;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_log::EntryKind;
use quorate_raft::{EntryId, Index, Instant, Membership, MembershipChange, Message, NodeId, Term};
use quorate_replica::{
    Append, Body, CONTEXT_BYTES_MAX, ChangeOutcome, ChangeRejected, Fork, HistoryId, Members,
    Notice, PeerMessage, Setup, SnapshotPolicy,
};

use super::{Member, internal, millis, node, three_voters};

fn target(voters: &[u64], learners: &[u64]) -> MembershipChange {
    let [voters, learners] = [voters, learners].map(|ids| ids.iter().copied().map(node).collect());
    MembershipChange { voters, learners, expected: None }
}

impl Member {
    fn change(&mut self, target: &MembershipChange) -> EntryId {
        let entry = self.replica.change_membership(self.now, target, BTreeMap::new());
        self.settle();
        entry.expect("the change is accepted")
    }
}

#[test]
fn a_context_must_be_small_and_describe_a_requested_member() {
    let mut member = Member::leader(three_voters());

    // Adds learner 4, together with a context of this size for the member `id`.
    let mut add_with = |id, bytes| {
        let contexts = [(node(id), Bytes::from(vec![7; bytes]))].into();
        member.replica.change_membership(member.now, &target(&[1, 2, 3], &[4]), contexts)
    };

    let bytes = CONTEXT_BYTES_MAX + 1;
    let too_large = add_with(4, bytes);
    assert_eq!(too_large, Err(ChangeRejected::ContextTooLarge { member: node(4), bytes }));

    let for_non_member = add_with(5, 1);
    assert_eq!(for_non_member, Err(ChangeRejected::NotAMember { member: node(5) }));

    add_with(4, CONTEXT_BYTES_MAX).unwrap();
    assert_eq!(member.replica.members().contexts[&node(4)].len(), CONTEXT_BYTES_MAX);
    assert!(member.replica.members_applied().contexts.is_empty(), "it is not committed");
}

#[test]
fn a_change_is_pending_until_its_final_entry_and_unknown_after_compaction() {
    let snapshots = SnapshotPolicy { trailing_bytes: 0, ..SnapshotPolicy::default() };
    let mut member = Member::leader(Setup { snapshots, ..three_voters() });

    // Removing a voter needs two committed entries: the joint membership and the final one.
    let entry = member.change(&target(&[1, 2], &[]));
    for expected in [ChangeOutcome::Pending, ChangeOutcome::Pending, ChangeOutcome::Done] {
        assert_eq!(member.replica.change_outcome(entry), expected);
        member.acknowledge(&[2, 3]);
    }

    // Each of these commands fills a segment of the log, so the change is compacted away.
    for _ in 0..4 {
        member.write(&"x".repeat(4000), &[2]);
        member.snapshot();
    }
    assert_eq!(member.replica.change_outcome(entry), ChangeOutcome::Unknown);
}

#[test]
fn a_truncated_change_is_reverted_and_stays_pending_until_its_index_is_committed() {
    let mut member = Member::leader(three_voters());
    member.propose(&["a"]).unwrap();
    let entry = member.change(&target(&[1, 2, 3], &[4]));

    // A new leader replaces entry 2, which also removes the change at index 3.
    member.follow(2, 2);
    let previous = EntryId::new(Term::new(1), Index::new(1));
    let commit_index = Index::new(2);
    let blocks = vec![internal(EntryKind::NoOp, &[]).at(commit_index, Term::new(2))];
    member.receive(2, Body::Append(Append { previous, blocks, commit_index }));
    assert_eq!(member.replica.members(), &three_voters().bootstrap);
    assert_eq!(member.replica.change_outcome(entry), ChangeOutcome::Pending);

    member.commit("b");
    assert_eq!(member.replica.change_outcome(entry), ChangeOutcome::Lost);
}

#[test]
fn a_follower_uses_a_membership_from_its_append_and_after_a_restart() {
    const OLD_CLUSTER: u64 = crate::IDENTITY.cluster;
    const NEW_CLUSTER: u64 = 8;
    let mut member = Member::follower(three_voters());
    let fork = Some(Fork { index: Index::new(2), cluster: NEW_CLUSTER });
    let members = Members { fork, ..Membership::of_voters([1, 2].map(node)).into() };

    member.append(&internal(EntryKind::Membership, &members.encode()));
    assert_eq!(member.replica.members(), &members);

    let restarted = member.restarted(Default::default());
    assert_eq!(restarted.replica.members(), &members);

    // Only a membership with a fork changes the cluster id.
    assert_eq!(three_voters().bootstrap.cluster(OLD_CLUSTER), OLD_CLUSTER);
    assert_eq!(members.cluster(OLD_CLUSTER), NEW_CLUSTER);
    assert_eq!(restarted.replica.cluster(), NEW_CLUSTER);
}

/// The reaction of a leader to a new data directory.
#[derive(Debug, PartialEq, Eq)]
struct Replacement {
    /// The time until the directory is in the membership.
    after_millis: Option<u64>,
    /// True if a notice reports that the member has lost its previous directory.
    is_reported: bool,
}

/// Connects the directory `next` to a leader that has this learner.
fn replacement(learner: NodeId, next: NodeId) -> Replacement {
    let mut member = leader_with(&[learner]);
    member.replica.connected(member.now, next);

    let after_millis =
        member.time_until(|member| member.replica.members().membership.is_member(next));
    let is_about_next = |notice| matches!(notice, &Notice::Replaced { member } if member == next);
    Replacement { after_millis, is_reported: member.notices.iter().any(is_about_next) }
}

/// The leader tries a replacement every 12.5 ms.
#[test]
fn a_lost_data_directory_is_replaced_and_reported() {
    // A voter must first be silent for an election timeout.
    let of_voter = replacement(node(4), node(3).in_directory(2));
    assert_eq!(of_voter, Replacement { after_millis: Some(104), is_reported: true });

    let next = node(4).in_directory(2);
    let of_learner = replacement(node(4).in_directory(1), next);
    assert_eq!(of_learner, Replacement { after_millis: Some(13), is_reported: true });

    // A new learner has had no directory, so it has lost nothing.
    let of_new_learner = replacement(node(4), next);
    assert_eq!(of_new_learner, Replacement { after_millis: Some(13), is_reported: false });
}

/// Returns a leader whose membership has these learners. Only voter 2 responds to it.
fn leader_with(learners: &[NodeId]) -> Member {
    let learners = learners.iter().copied().collect();
    let membership = Membership { learners, ..three_voters().bootstrap.membership };
    let mut member = Member::leader(Setup { bootstrap: membership.into(), ..three_voters() });
    member.responsive = vec![2];
    member
}

impl Member {
    /// Lets voter 2 acknowledge all entries, and `peer` reply to a heartbeat. Returns the learners.
    fn learners_after_reply(&mut self, peer: NodeId) -> Vec<NodeId> {
        self.wait(20);
        self.acknowledge(&[2]);

        let term = self.replica.raft().term();
        let sent_at = Instant::default();
        let body = Body::Raft(Message::HeartbeatReply { round: 0, sent_at, support: millis(0) });
        self.replica.receive(
            self.now,
            PeerMessage { from: peer, to: node(1), term, history: HistoryId::EMPTY, body },
        );
        self.wait(20);
        self.replica.members().membership.learners.iter().copied().collect()
    }
}

/// The leader last saw a connection from a directory that has since been lost. It must keep the
/// current directory until the other one responds to a heartbeat, which never happens.
#[test]
fn a_learner_stays_until_the_directory_that_replaces_it_responds() {
    let [lost, current] = [1, 2].map(|directory| node(4).in_directory(directory));
    let mut member = leader_with(&[current]);
    member.replica.connected(member.now, lost);

    // Messages of other terms do not prove that the lost directory is running.
    for term in [Term::ZERO, Term::new(9)] {
        let body = Body::Raft(Message::Vote { last: EntryId::ZERO, by_transfer: false });
        member.replica.receive(
            member.now,
            PeerMessage { from: lost, to: node(1), term, history: HistoryId::EMPTY, body },
        );
    }
    let learners = member.learners_after_reply(node(2));
    assert_eq!(learners, [lost, current]);

    let last = member.last();
    let learners = member.learners_after_reply(node(2));
    assert_eq!(learners, [lost, current]);
    assert_eq!(member.last(), last, "the leader waits without further entries");

    member.replica.connected(member.now, current);
    let learners = member.learners_after_reply(current);
    assert_eq!(learners, [current]);
}

#[test]
fn a_leader_removes_the_learner_that_was_meant_to_replace_it() {
    // The learner is another data directory of member 1, which is the leader. The leader's own
    // directory is not lost, so no replacement is needed.
    let mut member = leader_with(&[node(1).in_directory(2)]);

    let learners = member.learners_after_reply(node(2));

    assert_eq!(learners, []);
}

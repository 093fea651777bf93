//! Followers and candidates.

use quorate_raft::{Installed, LeaseConfig, Misbehaviour, RoleName, Tally};

use super::*;
use crate::rig::entry;

#[test]
fn the_accessors_describe_the_log() {
    let mut solo = Solo::new(log_with_entries(voters(3), 2));

    solo.receive(node(2), term(3), Message::Append(append(entry(2, 1), term(3), 1)));

    let raft = &solo.raft;
    assert_eq!(raft.term_at(index(3)), Some(term(3)));
    assert_eq!(raft.term_at(index(4)), None);
    assert_eq!(raft.term_starts(), [entry(1, 1), entry(3, 3)]);
    assert!(!raft.is_blank());
    assert_eq!(raft.match_index(node(2)), None, "only a leader has match indexes");
}

#[test]
fn two_of_three_voters_are_a_quorum() {
    let solo = Solo::new(log_with_entries(voters(3), 2));

    let membership = solo.raft.membership();
    assert!(membership.is_quorum(|id| id != node(1)));
    assert!(!membership.is_quorum(|id| id == node(1)));
}

#[test]
fn a_message_for_another_member_is_reported() {
    let mut solo = Solo::new(log_with_entries(voters(3), 2));
    let message = Message::PreVote { last: EntryId::ZERO };

    solo.input(Input::Receive(Envelope { from: node(2), to: node(3), term: term(1), message }));

    assert_eq!(solo.misbehaviour(), Some(Misbehaviour::Misrouted));
}

#[test]
fn a_pre_vote_for_a_term_that_the_voter_has_reached_is_reported() {
    let mut solo = Solo::new(log_with_entries(voters(3), 2));

    let reply = Message::PreVoteReply { next_term: term(2), granted: VoteResult::Granted };
    solo.receive(node(2), term(2), reply);

    assert_eq!(solo.misbehaviour(), Some(Misbehaviour::GrantImpossible));
}

#[test]
fn an_append_with_an_invalid_membership_is_reported() {
    let mut solo = Solo::new(log_with_entries(voters(3), 2));

    // Each append carries only entry 3.
    let before_the_entry = (index(2), voters(3));
    let without_voters = (index(3), voters(0));
    let after_the_entry = (index(4), voters(3));
    for (at, membership) in [before_the_entry, without_voters, after_the_entry] {
        let memberships = vec![(at, membership)];
        let message = Message::Append(Append { memberships, ..append(entry(2, 1), term(1), 1) });
        solo.receive(node(2), term(1), message);

        assert_eq!(solo.misbehaviour(), Some(Misbehaviour::MembershipInvalid), "at {at}");
    }
}

#[test]
fn a_new_connection_advances_the_election_only_without_a_known_leader() {
    for seed in 0..20 {
        let mut solo = Solo::with_config(config(node(1), seed), empty_log(voters(3)));

        // Without a leader, the pre-vote starts within a quarter of a heartbeat interval.
        solo.input(Input::Connected(node(2)));
        assert!((solo.now..=solo.now.after(ms(25))).contains(&solo.raft.deadline()));

        // Member 2 becomes the leader. A broken connection to another member changes nothing.
        solo.receive(node(2), term(1), heartbeat(index(0)));
        let deadline = solo.raft.deadline();
        solo.input(Input::Disconnected(node(3)));
        assert_eq!(solo.raft.deadline(), deadline, "member 3 is not the leader");

        // The leader is still known after its connection broke, so a new connection to another
        // member changes nothing either.
        solo.input(Input::Disconnected(node(2)));
        let deadline = solo.raft.deadline();
        solo.input(Input::Connected(node(3)));
        assert_eq!(solo.raft.deadline(), deadline);
    }
}

#[test]
fn the_commit_of_the_founding_entry_starts_the_election_timer() {
    // The log has only the founding entry, which is not known to be committed.
    let mut restored = log_with_entries(Membership::default(), 1);
    restored.memberships.push((index(1), voters(3)));
    let mut solo = Solo::new(restored);
    assert_eq!(solo.raft.deadline(), Instant::NEVER);

    solo.receive(node(2), term(1), heartbeat(index(1)));
    assert!(solo.raft.deadline() < Instant::NEVER);
}

#[test]
fn the_tally_counts_the_pre_votes_and_then_the_votes() {
    let nodes = |ids: &[u64]| ids.iter().copied().map(node).collect();
    let tally = |granted, missing| Some(Tally { granted: nodes(granted), missing: nodes(missing) });
    let granted = VoteResult::Granted;
    let pre_vote = Message::PreVoteReply { next_term: term(2), granted };
    let mut solo = Solo::new(log_with_entries(voters_and_learners(5, &[6]), 1));
    assert_eq!(solo.raft.tally(), None);

    solo.start_pre_vote();
    solo.receive(node(2), term(1), pre_vote.clone());
    assert_eq!(solo.raft.tally(), tally(&[1, 2], &[3, 4, 5]));

    // The third pre-vote starts the election, whose tally ignores the pre-votes.
    solo.receive(node(3), term(1), pre_vote);
    solo.receive(node(4), term(2), Message::VoteReply { granted });
    assert_eq!(solo.raft.tally(), tally(&[1, 4], &[2, 3, 5]));

    solo.receive(node(5), term(2), Message::VoteReply { granted });
    assert_eq!(solo.raft.tally(), None);
}

#[test]
fn snapshots_promote_and_then_remove_a_member() {
    let others = Membership::of_voters([node(2), node(3)]);
    let as_learner = Membership { learners: [node(1)].into(), ..others.clone() };
    let mut solo = Solo::new(empty_log(as_learner));

    for (last_included, membership) in [(entry(5, 1), voters(3)), (entry(9, 1), others)] {
        let index = last_included.index;
        let is_voter = membership.is_voter(node(1));

        let installed =
            solo.act(|raft, now| raft.install(now, last_included, (index, membership.clone())));

        assert_eq!(installed, Installed::Reset);
        assert_eq!(solo.raft.membership(), &membership);
        assert!(solo.events.contains(&Event::MembershipCommitted { index }));
        assert_eq!(solo.events.contains(&Event::Removed { index }), !is_voter);
        assert_eq!(solo.raft.election_timer().is_some(), is_voter);
    }
}

#[test]
fn compaction_keeps_only_the_membership_in_effect_at_the_base() {
    let mut restored = Restored { commit_index: index(3), ..log_with_entries(voters(3), 3) };
    restored.memberships.push((index(2), voters_and_learners(3, &[4])));
    let mut solo = Solo::new(restored);

    solo.raft.compact(entry(2, 1));

    assert_eq!(solo.raft.membership_at(index(0)), None);
    assert!(solo.raft.membership_at(index(2)).is_some());
}

#[test]
fn only_an_undisputed_leader_confirms_a_read() {
    let mut solo = Solo::new(Restored { commit_index: index(3), ..log_with_entries(voters(3), 3) });
    solo.receive(node(2), term(2), heartbeat(index(0)));
    let ticket = solo.act(Raft::read);
    let reply = Message::ReadIndexReply { ticket, index: index(3) };

    // Member 2 is the leader, so a reply from member 3 confirms nothing.
    solo.receive(node(3), term(2), reply.clone());
    assert_eq!(solo.reads, []);

    // The leader tries to replace the committed entry 1, so its replies are no longer trusted.
    solo.receive(node(2), term(2), Message::Append(append(EntryId::ZERO, term(2), 1)));
    solo.receive(node(2), term(2), reply.clone());
    assert_eq!(solo.reads, []);

    // The next append shows that the logs match up to the commit index after all.
    solo.receive(node(2), term(2), Message::Append(append(entry(3, 1), term(2), 1)));
    solo.receive(node(2), term(2), reply);
    assert_eq!(solo.reads.len(), 1);
}

#[test]
fn a_pre_candidate_remembers_the_leader_of_its_term_and_still_votes() {
    let mut solo = Solo::new(empty_log(voters(3)));
    solo.receive(node(2), term(1), heartbeat(index(0)));
    solo.start_pre_vote();

    // Member 2 leads term 1, so member 3 cannot lead it too.
    solo.receive(node(3), term(1), heartbeat(index(0)));
    assert_eq!(solo.misbehaviour(), Some(Misbehaviour::SecondLeader { leader: node(2) }));

    // The member has not voted in term 1. It ends its pre-vote and answers the candidate.
    solo.receive(node(3), term(1), Message::Vote { last: EntryId::ZERO, by_transfer: false });
    assert_eq!(solo.raft.role(), RoleName::Follower);
    assert_eq!(solo.receivers(), [3]);
}

#[test]
fn an_earlier_write_does_not_make_the_vote_of_a_candidate_durable() {
    let mut solo = Solo::new(empty_log(voters(3))).with_slow_disk();
    solo.receive(node(2), term(1), Message::Append(append(EntryId::ZERO, term(1), 1)));
    solo.receive(node(2), term(1), Message::TimeoutNow);
    assert_eq!(solo.pending_write_count(), 2, "the entries and the vote have one write each");

    // Only the entries become durable. The candidate requests no votes yet, not even on a new
    // connection, so no voter can have granted one.
    solo.sync_oldest_write();
    solo.input(Input::Connected(node(3)));
    solo.receive(node(3), term(2), Message::VoteReply { granted: VoteResult::Granted });
    assert_eq!(solo.misbehaviour(), Some(Misbehaviour::GrantImpossible));

    // The vote becomes durable.
    solo.sync_oldest_write();
    assert_eq!(solo.receivers(), [2, 3], "each voter receives one request");

    solo.input(Input::Connected(node(9)));
    assert_eq!(solo.messages, [], "member 9 is not a voter");
}

#[test]
fn a_reply_confirms_its_read_although_a_later_one_waits() {
    let mut solo = Solo::new(Restored { commit_index: index(3), ..log_with_entries(voters(3), 3) });
    solo.receive(node(2), term(1), heartbeat(index(0)));
    let ticket = solo.act(Raft::read);
    let _later_ticket = solo.act(Raft::read);

    solo.receive(node(2), term(1), Message::ReadIndexReply { ticket, index: index(3) });

    assert_eq!(solo.reads.len(), 1, "constant reads must not starve each other");
}

#[test]
fn an_offered_entry_is_acknowledged_only_once_it_is_durable() {
    let mut solo = Solo::new(empty_log(voters(3))).with_slow_disk();
    let accepted = Message::AppendAccepted { match_index: index(2) };

    // The leader offers a snapshot whose last entry is still being written.
    solo.receive(node(2), term(1), Message::Append(append(EntryId::ZERO, term(1), 2)));
    solo.receive(node(2), term(1), Message::InstallSnapshot { last: entry(2, 1) });
    assert!(!solo.has_sent(&accepted));

    solo.sync_all_writes();
    assert!(solo.has_sent(&accepted));
}

#[test]
fn the_timer_of_a_candidate_restarts_when_its_vote_is_durable() {
    let mut solo = Solo::new(empty_log(voters(3))).with_slow_disk();
    solo.receive(node(2), term(1), Message::Append(append(EntryId::ZERO, term(1), 1)));
    solo.receive(node(2), term(1), Message::TimeoutNow);
    let due = solo.raft.deadline();

    // The vote becomes durable just before the election would time out.
    solo.now = solo.now.after(due.since(solo.now) - ms(1));
    solo.sync_all_writes();

    assert_eq!(solo.raft.role(), RoleName::Candidate);
    assert!(due < solo.raft.deadline(), "the voters need time to reply");
}

/// The member may have promised support to a leader that it did not vote for.
#[test]
fn a_restarted_member_keeps_its_promise_even_if_it_has_not_voted() {
    let lease = LeaseConfig { duration: ms(800), clock_drift_max: 100 };

    // The promise lasts for the lease's duration plus the clock drift of 10 %.
    let promise_ms = 880;

    for voted_for in [None, Some(node(2))] {
        for (pause, is_granted) in [(promise_ms - 1, false), (promise_ms, true)] {
            let config = Config { lease: Some(lease), ..default_config() };
            let hard_state = HardState { term: term(1), voted_for };
            let restored = Restored { hard_state, ..empty_log(voters(3)) };
            let mut solo = Solo::with_config(config, restored);

            solo.pass(ms(pause));
            let request = Message::Vote { last: EntryId::ZERO, by_transfer: false };
            solo.receive(node(3), term(2), request);

            let grant = Message::VoteReply { granted: VoteResult::Granted };
            assert_eq!(solo.has_sent(&grant), is_granted, "{voted_for:?} after {pause} ms");
        }
    }
}

/// Returns a heartbeat that names `acknowledged` as the follower's last acknowledged entry.
fn heartbeat_after(acknowledged: EntryId) -> Message {
    let commit_index = acknowledged.index.min(index(2));
    let sent_at = Instant::default();
    Message::Heartbeat { commit_index, acknowledged, round: 0, sent_at }
}

impl Solo {
    /// Waits for a heartbeat interval, and then delivers a heartbeat of term 3. Returns `None` if
    /// the log has `acknowledged`, and otherwise whether the member considers the loss proven.
    fn check_loss(&mut self, acknowledged: EntryId) -> Option<bool> {
        self.now = self.now.after(default_config().heartbeat_interval);
        self.receive(node(2), term(3), heartbeat_after(acknowledged));

        self.events.iter().find_map(|event| {
            let Event::AcknowledgedEntryMissing { is_proven, .. } = event else { return None };
            assert_eq!(self.messages, [], "a reply would count towards the leader's quorum");
            Some(*is_proven)
        })
    }
}

#[test]
fn repeated_heartbeats_prove_that_an_acknowledged_entry_is_lost() {
    // The log has the entries 1 and 2 of term 1. Term 0 marks an entry that the leader compacted.
    let past_the_end = [entry(3, 1), entry(3, 0)];
    let of_another_term = [entry(2, 3), entry(1, 2)];
    let as_voter = voters(3);
    let as_learner = Membership { learners: [node(1)].into(), ..Membership::of_voters([node(2)]) };

    for lost in past_the_end.into_iter().chain(of_another_term) {
        for membership in [as_voter.clone(), as_learner.clone()] {
            let mut solo = Solo::new(log_with_entries(membership, 2));

            // The proof needs heartbeats that span two intervals.
            assert_eq!(solo.check_loss(lost), Some(false));
            assert_eq!(solo.check_loss(lost), Some(false));
            assert_eq!(solo.check_loss(lost), Some(true));

            assert_eq!(solo.raft.commit_index(), Index::ZERO, "the log may have other entries");
        }
    }
}

/// The log knows the term of its base, but not the terms of earlier entries.
#[test]
fn an_acknowledged_entry_is_compared_with_the_base_of_the_log() {
    let base = entry(2, 1);
    for (acknowledged, is_missing) in [(entry(1, 1), false), (base, false), (entry(2, 3), true)] {
        let restored = Restored { base, commit_index: base.index, ..empty_log(voters(3)) };
        let mut solo = Solo::new(restored);

        solo.receive(node(2), term(3), heartbeat_after(acknowledged));

        let missing = Event::AcknowledgedEntryMissing { entry: acknowledged, is_proven: false };
        assert_eq!(solo.events.contains(&missing), is_missing, "{acknowledged}");
    }
}

#[test]
fn a_real_heartbeat_refutes_a_forged_loss() {
    let mut solo = Solo::new(log_with_entries(voters(3), 2));
    let forged = entry(9, 3);

    for kept in [entry(2, 1), entry(2, 0), entry(1, 1), EntryId::ZERO] {
        assert_eq!(solo.check_loss(forged), Some(false));

        assert_eq!(solo.check_loss(kept), None);
        assert_eq!(solo.receivers(), [2], "the member replies to the real heartbeat");
    }
}

#[test]
fn duplicates_of_a_forged_heartbeat_between_appends_prove_no_loss() {
    let mut solo = Solo::new(log_with_entries(voters(3), 2));
    let forged = entry(9, 3);
    let unproven = Event::AcknowledgedEntryMissing { entry: forged, is_proven: false };

    // Three rounds would prove the loss if the appends did not refute it.
    for _ in 0..3 {
        assert_eq!(solo.check_loss(forged), Some(false));

        solo.receive(node(2), term(3), heartbeat_after(forged));
        assert_eq!(solo.events, std::slice::from_ref(&unproven));

        solo.receive(node(2), term(3), Message::Append(append(entry(2, 1), term(3), 1)));
    }
}

#[test]
fn heartbeats_of_an_earlier_term_prove_no_loss() {
    let mut solo = Solo::new(log_with_entries(voters(3), 2));
    solo.receive(node(2), term(3), Message::Append(append(entry(2, 1), term(3), 1)));
    let missing = entry(9, 3);

    for _ in 0..3 {
        solo.pass(ms(1000));
        solo.receive(node(3), term(2), heartbeat_after(missing));

        assert!(matches!(solo.events[..], [Event::MessageIgnored { .. }]), "{:?}", solo.events);
    }
}

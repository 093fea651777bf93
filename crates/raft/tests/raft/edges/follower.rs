//! Followers and candidates.

use quorate_raft::{Installed, LeaseConfig, Misbehaviour, RoleName, Tally};

use super::*;
use crate::rig::entry;

#[test]
fn the_accessors_describe_the_log_and_the_membership() {
    let mut solo = Solo::new(disk(members(3, &[]), 2));
    solo.hear(2, 3, Message::Append(append(entry(2, 1), 3, 1)));
    let raft = &solo.raft;
    assert_eq!([3, 4].map(|at| raft.term_at(index(at))), [Some(term(3)), None]);
    assert_eq!(raft.term_starts(), [entry(1, 1), entry(3, 3)]);
    assert_eq!((raft.is_blank(), raft.match_index(node(2))), (false, None));
    assert!(raft.membership().is_quorum(|id| id != node(1)));
    assert!(!raft.membership().is_quorum(|id| id == node(1)));
}

#[test]
fn impossible_messages_are_reported() {
    let mut solo = Solo::new(disk(members(3, &[]), 2));
    let message = Message::PreVote { last: EntryId::ZERO };
    solo.input(Input::Receive(Envelope { from: node(2), to: node(3), term: term(1), message }));
    assert_eq!(solo.misbehaviour(), Some(Misbehaviour::Misrouted));
    solo.hear(2, 2, Message::PreVoteReply { next_term: term(2), granted: VoteResult::Granted });
    assert_eq!(solo.misbehaviour(), Some(Misbehaviour::GrantImpossible));
    for (at, voters) in [(2, 3), (3, 0), (4, 3)] {
        let memberships = vec![(index(at), members(voters, &[]))];
        solo.hear(2, 1, Message::Append(Append { memberships, ..append(entry(2, 1), 1, 1) }));
        assert_eq!(solo.misbehaviour(), Some(Misbehaviour::MembershipInvalid), "at {at}");
    }
}

#[test]
fn a_new_connection_advances_the_election_only_without_a_known_leader() {
    for seed in 0..20 {
        let mut solo = Solo::with_config(config(node(1), seed), disk(members(3, &[]), 0));
        solo.input(Input::Connected(node(2)));
        assert!((solo.now..=solo.now.after(ms(25))).contains(&solo.raft.deadline()));
        solo.hear(2, 1, heartbeat(0));
        let deadline = solo.raft.deadline();
        solo.input(Input::Disconnected(node(3)));
        assert_eq!(solo.raft.deadline(), deadline, "member 3 is not the leader");
        solo.input(Input::Disconnected(node(2)));
        let deadline = solo.raft.deadline();
        solo.input(Input::Connected(node(3)));
        assert_eq!(solo.raft.deadline(), deadline);
    }
}

#[test]
fn the_commit_of_the_founding_entry_starts_the_election_timer() {
    let mut restored = disk(Membership::default(), 1);
    restored.memberships.push((index(1), members(3, &[])));
    let mut solo = Solo::new(restored);
    assert_eq!(solo.raft.deadline(), Instant::NEVER);
    solo.hear(2, 1, heartbeat(1));
    assert!(solo.raft.deadline() < Instant::NEVER);
}

#[test]
fn the_tally_counts_the_pre_votes_and_then_the_votes() {
    let nodes = |ids: &[u64]| ids.iter().copied().map(node).collect();
    let tally = |granted, missing| Some(Tally { granted: nodes(granted), missing: nodes(missing) });
    let granted = VoteResult::Granted;
    let pre_vote = Message::PreVoteReply { next_term: term(2), granted };
    let mut solo = Solo::new(disk(members(5, &[6]), 1));
    assert_eq!(solo.raft.tally(), None);

    solo.start_pre_vote();
    solo.hear(2, 1, pre_vote.clone());
    assert_eq!(solo.raft.tally(), tally(&[1, 2], &[3, 4, 5]));

    // The third pre-vote starts the election, whose tally ignores the pre-votes.
    solo.hear(3, 1, pre_vote);
    solo.hear(4, 2, Message::VoteReply { granted });
    assert_eq!(solo.raft.tally(), tally(&[1, 4], &[2, 3, 5]));

    solo.hear(5, 2, Message::VoteReply { granted });
    assert_eq!(solo.raft.tally(), None);
}

#[test]
fn a_snapshot_promotes_and_removes_a_member() {
    let others = Membership::of_voters([node(2), node(3)]);
    let mut solo = Solo::new(disk(Membership { learners: [node(1)].into(), ..others.clone() }, 0));
    for (at, membership, is_voter) in [(5, members(3, &[]), true), (9, others, false)] {
        let index = index(at);
        let last_included = entry(at, 1);
        let installed =
            solo.act(|raft, now| raft.install(now, last_included, (index, membership.clone())));
        assert_eq!((installed, solo.raft.membership()), (Installed::Reset, &membership));
        assert!(solo.events.contains(&Event::MembershipCommitted { index }));
        assert_eq!(solo.events.contains(&Event::Removed { index }), !is_voter);
        assert_eq!(solo.raft.election_timer().is_some(), is_voter);
    }
}

#[test]
fn compaction_keeps_only_the_membership_in_effect_at_the_base() {
    let mut restored = Restored { commit_index: index(3), ..disk(members(3, &[]), 3) };
    restored.memberships.push((index(2), members(3, &[4])));
    let mut solo = Solo::new(restored);
    solo.raft.compact(entry(2, 1));
    assert_eq!([0, 2].map(|at| solo.raft.membership_at(index(at)).is_some()), [false, true]);
}

#[test]
fn only_an_undisputed_leader_confirms_a_read() {
    let mut solo = Solo::new(Restored { commit_index: index(3), ..disk(members(3, &[]), 3) });
    solo.hear(2, 2, heartbeat(0));
    let reply = Message::ReadIndexReply { ticket: solo.act(Raft::read), index: index(3) };
    solo.hear(3, 2, reply.clone());
    assert_eq!(solo.reads, []);
    solo.hear(2, 2, Message::Append(append(EntryId::ZERO, 2, 1)));
    solo.hear(2, 2, reply.clone());
    assert_eq!(solo.reads, []);
    solo.hear(2, 2, Message::Append(append(entry(3, 1), 2, 1)));
    solo.hear(2, 2, reply);
    assert_eq!(solo.reads.len(), 1);
}

#[test]
fn a_pre_candidate_remembers_the_leader_of_its_term_and_still_votes() {
    let mut solo = Solo::new(disk(members(3, &[]), 0));
    solo.hear(2, 1, heartbeat(0));
    solo.start_pre_vote();
    solo.hear(3, 1, heartbeat(0));
    assert_eq!(solo.misbehaviour(), Some(Misbehaviour::SecondLeader { leader: node(2) }));
    solo.hear(3, 1, Message::Vote { last: EntryId::ZERO, by_transfer: false });
    assert_eq!((solo.raft.role(), solo.receivers()), (RoleName::Follower, vec![3]));
}

#[test]
fn an_earlier_write_does_not_make_the_vote_of_a_candidate_durable() {
    let mut solo = Solo { writes: Some(Vec::new()), ..Solo::new(disk(members(3, &[]), 0)) };
    solo.hear(2, 1, Message::Append(append(EntryId::ZERO, 1, 1)));
    solo.hear(2, 1, Message::TimeoutNow);
    let Some([entries, vote]) = solo.writes.take().and_then(|all| <[_; 2]>::try_from(all).ok())
    else {
        panic!("the entries and the vote have one write each");
    };
    solo.input(Input::Persisted(entries));
    solo.input(Input::Connected(node(3)));
    solo.hear(3, 2, Message::VoteReply { granted: VoteResult::Granted });
    assert_eq!(solo.misbehaviour(), Some(Misbehaviour::GrantImpossible));
    solo.input(Input::Persisted(vote));
    assert_eq!(solo.receivers(), [2, 3], "each voter receives one request");
    solo.input(Input::Connected(node(9)));
    assert_eq!(solo.messages, [], "member 9 is not a voter");
}

#[test]
fn a_reply_confirms_its_read_although_a_later_one_waits() {
    let mut solo = Solo::new(Restored { commit_index: index(3), ..disk(members(3, &[]), 3) });
    solo.hear(2, 1, heartbeat(0));
    let ticket = solo.act(Raft::read);
    solo.act(Raft::read);
    solo.hear(2, 1, Message::ReadIndexReply { ticket, index: index(3) });
    assert_eq!(solo.reads.len(), 1, "constant reads must not starve each other");
}

#[test]
fn an_offered_entry_is_acknowledged_only_once_it_is_durable() {
    let mut solo = Solo { writes: Some(Vec::new()), ..Solo::new(disk(members(3, &[]), 0)) };
    solo.hear(2, 1, Message::Append(append(EntryId::ZERO, 1, 2)));
    solo.hear(2, 1, Message::InstallSnapshot { last: entry(2, 1) });
    let accepted = Message::AppendAccepted { match_index: index(2) };
    let has_accepted = |solo: &Solo| solo.messages.iter().any(|sent| sent.message == accepted);
    assert!(!has_accepted(&solo));
    let receipt = solo.writes.take().and_then(|mut all| all.pop()).expect("the entries' write");
    solo.input(Input::Persisted(receipt));
    assert!(has_accepted(&solo));
}

#[test]
fn the_timer_of_a_candidate_restarts_when_its_vote_is_durable() {
    let mut solo = Solo { writes: Some(Vec::new()), ..Solo::new(disk(members(3, &[]), 0)) };
    solo.hear(2, 1, Message::Append(append(EntryId::ZERO, 1, 1)));
    solo.hear(2, 1, Message::TimeoutNow);
    let due = solo.raft.deadline();
    solo.now = solo.now.after(due.since(solo.now) - ms(1));
    let vote = solo.writes.take().and_then(|mut all| all.pop()).expect("the vote's write");
    solo.input(Input::Persisted(vote));
    assert_eq!(solo.raft.role(), RoleName::Candidate);
    assert!(due < solo.raft.deadline(), "the voters need time to reply");
}

/// The member may have promised support to a leader that it did not vote for.
#[test]
fn a_restarted_member_keeps_its_promise_even_if_it_has_not_voted() {
    let lease = LeaseConfig { duration: ms(800), clock_drift_max: 100 };
    for voted_for in [None, Some(node(2))] {
        for (pause, is_granted) in [(879, false), (880, true)] {
            let config = Config { lease: Some(lease), ..config(node(1), 7) };
            let hard_state = HardState { term: term(1), voted_for };
            let restored = Restored { hard_state, ..disk(members(3, &[]), 0) };
            let mut solo = Solo::with_config(config, restored);
            solo.pass(pause);
            solo.hear(3, 2, Message::Vote { last: EntryId::ZERO, by_transfer: false });
            let grant = Message::VoteReply { granted: VoteResult::Granted };
            let has_granted = solo.messages.iter().any(|sent| sent.message == grant);
            assert_eq!(has_granted, is_granted, "{voted_for:?} after {pause} ms");
        }
    }
}

fn heartbeat_after(acknowledged: EntryId) -> Message {
    let commit_index = acknowledged.index.min(index(2));
    let sent_at = Instant::default();
    Message::Heartbeat { commit_index, acknowledged, round: 0, sent_at }
}

impl Solo {
    /// Delivers a heartbeat of term 3 after a heartbeat interval. If it names a missing entry,
    /// returns whether the loss is proven.
    fn is_loss_proven(&mut self, acknowledged: EntryId) -> Option<bool> {
        self.now = self.now.after(config(node(1), 7).heartbeat_interval);
        self.hear(2, 3, heartbeat_after(acknowledged));
        self.events.iter().find_map(|event| {
            let Event::AcknowledgedEntryMissing { is_proven, .. } = event else { return None };
            assert_eq!(self.messages, [], "a reply would count towards the leader's quorum");
            Some(*is_proven)
        })
    }
}

/// The entry may be uncommitted or compacted, and the log may have another entry in its place.
#[test]
fn repeated_heartbeats_prove_that_an_acknowledged_entry_is_lost() {
    for lost in [entry(3, 1), entry(3, 0), entry(2, 3), entry(1, 2)] {
        for membership in
            [members(3, &[]), Membership { incoming: [node(2)].into(), ..members(0, &[1]) }]
        {
            let mut solo = Solo::new(disk(membership, 2));
            assert_eq!([lost; 3].map(|it| solo.is_loss_proven(it)), [false, false, true].map(Some));
            assert_eq!(solo.raft.commit_index(), Index::ZERO, "the log may have other entries");
        }
    }
}

/// The log knows the term of its base, but not the terms of earlier entries.
#[test]
fn an_acknowledged_entry_is_compared_with_the_base_of_the_log() {
    let base = entry(2, 1);
    for (acknowledged, is_missing) in [(entry(1, 1), false), (base, false), (entry(2, 3), true)] {
        let restored = Restored { base, commit_index: base.index, ..disk(members(3, &[]), 0) };
        let mut solo = Solo::new(restored);

        solo.hear(2, 3, heartbeat_after(acknowledged));

        let missing = Event::AcknowledgedEntryMissing { entry: acknowledged, is_proven: false };
        assert_eq!(solo.events.contains(&missing), is_missing, "{acknowledged}");
    }
}

#[test]
fn forged_duplicated_and_late_heartbeats_prove_no_loss() {
    let mut solo = Solo::new(disk(members(3, &[]), 2));
    let forged = entry(9, 3);
    for kept in [entry(2, 1), entry(2, 0), entry(1, 1), EntryId::ZERO] {
        assert_eq!([forged, kept].map(|it| solo.is_loss_proven(it)), [Some(false), None]);
        assert_eq!(solo.receivers(), [2]);
    }
    for _ in 0..3 {
        assert_eq!(solo.is_loss_proven(forged), Some(false));
        solo.hear(2, 3, heartbeat_after(forged));
        let repeated = Event::AcknowledgedEntryMissing { entry: forged, is_proven: false };
        assert_eq!(solo.events, [repeated]);
        solo.hear(2, 3, Message::Append(append(entry(2, 1), 3, 1)));
    }
    for _ in 0..3 {
        solo.pass(1000);
        solo.hear(3, 2, heartbeat_after(forged));
        assert!(matches!(solo.events[..], [Event::MessageIgnored { .. }]), "an earlier term");
    }
}

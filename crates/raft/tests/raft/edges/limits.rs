//! Each limit accepts its own value and rejects the next one.

use std::time::Duration;

use quorate_raft::{
    ChangeError, ConfigError, LeaseConfig, MEMBERS_MAX, Misbehaviour, NUMBER_MAX, RestoreError,
    VOTERS_MAX,
};

use super::*;
use crate::rig::{entry, target};

#[test]
fn settings_may_equal_their_limits() {
    let hour = Duration::from_hours(1);
    let longest =
        Config { election_timeout_min: hour, election_timeout_max: hour, ..config(node(1), 1) };
    assert_eq!(longest.check(), Ok(()));
    let check = |clock_drift_max| {
        let lease = Some(LeaseConfig { duration: ms(200), clock_drift_max });
        Config { lease, ..config(node(1), 1) }.check()
    };
    assert_eq!(check(1000), Ok(()));
    assert_eq!(check(1001), Err(ConfigError::ClockDriftTooLarge { clock_drift_max: 1001 }));
}

#[test]
fn restored_numbers_may_equal_the_maximum() {
    let start = |base: EntryId, runs: &[Run], commit_index| {
        let hard_state = HardState { term: term(NUMBER_MAX), voted_for: None };
        let runs = runs.to_vec();
        let restored =
            Restored { hard_state, base, runs, commit_index, ..disk(members(3, &[]), 0) };
        Raft::new(config(node(1), 1), restored, Instant::default()).err()
    };
    for (number, error) in
        [(NUMBER_MAX, None), (NUMBER_MAX + 1, Some(RestoreError::NumberTooLarge))]
    {
        for base in [entry(number, 1), entry(1, number)] {
            assert_eq!(start(base, &[], base.index), error, "{base}");
        }
        for run in [Run { term: term(number), count: 1 }, Run { term: term(1), count: number }] {
            assert_eq!(start(EntryId::ZERO, &[run], Index::ZERO), error, "{run:?}");
        }
    }
    for at in [index(4), index(6)] {
        assert_eq!(start(entry(5, 1), &[], at), Some(RestoreError::CommitMisplaced { at }));
    }
}

#[test]
fn received_numbers_may_equal_the_maximum() {
    let mut solo = Solo::new(disk(members(3, &[]), 0));
    for (number, what) in [(NUMBER_MAX, None), (NUMBER_MAX + 1, Some(Misbehaviour::NumberTooLarge))]
    {
        solo.hear(2, number, Message::HigherTerm);
        assert_eq!(solo.misbehaviour(), what);
        solo.hear(2, 1, Message::AppendAccepted { match_index: index(number) });
        assert_eq!(solo.misbehaviour(), what);
    }
    assert!(!Misbehaviour::NumberTooLarge.is_proof_of_lost_safety());
}

#[test]
fn a_membership_may_have_the_maximum_size() {
    let mut solo = Solo::new(disk(members(3, &[]), 0)).elected().replicated();
    let mut change = |voters: usize, all: usize| {
        let ids: Vec<u64> = (1..).take(all).collect();
        let target = target(&ids[..voters], &ids[voters..]);
        solo.act(|raft, now| raft.change_membership(now, &target)).err()
    };
    assert_eq!(change(VOTERS_MAX, VOTERS_MAX), Some(ChangeError::NotALearner { member: node(4) }));
    let count = MEMBERS_MAX + 1;
    assert_eq!(change(3, count), Some(ChangeError::TooManyMembers { count }));
    assert_eq!(change(3, MEMBERS_MAX), None);
}

#[test]
fn a_learner_that_lacks_4096_entries_is_promoted() {
    let lagging = ChangeError::Lagging { member: node(4), missing: 4097 };
    for (missing, error) in [(4096, None), (4097, Some(lagging))] {
        let mut solo = Solo::new(disk(members(3, &[4]), 0)).elected().replicated();
        solo.propose(missing);
        solo.replicate(2);
        let target = target(&[1, 2, 3, 4], &[]);
        assert_eq!(solo.act(|raft, now| raft.change_membership(now, &target)).err(), error);
    }
}

#[test]
fn a_probe_carries_at_most_4_kib() {
    for (bytes, last) in [(4096, 1), (4097, 0)] {
        let mut solo = Solo::new(disk(members(3, &[]), 0)).elected();
        assert_eq!(solo.pull(2, bytes).map(|append| append.last()), Some(index(last)));
    }
}

#[test]
fn appends_may_fill_the_window_exactly() {
    let mut solo = Solo::new(disk(members(3, &[]), 0)).elected().replicated();
    solo.propose(3);
    assert_eq!([(); 3].map(|()| solo.pull(2, 1000).is_some()), [true, true, false]);
}

#[test]
fn a_pre_vote_raises_the_term_only_after_more_than_half_of_the_largest_jump() {
    let half = 1 << 31;
    for (of, expected) in [(1 + half, 1), (2 + half, 2 + half)] {
        let mut solo = Solo::new(disk(members(3, &[]), 0));
        solo.hear(2, of, Message::PreVote { last: EntryId::ZERO });
        assert_eq!(solo.raft.term(), term(expected));
    }
}

#[test]
fn the_terms_of_the_voters_are_queried_once_per_heartbeat_interval() {
    let mut solo = Solo::new(disk(members(3, &[]), 0));
    for (pause, receivers) in [(0, &[2, 3][..]), (99, &[]), (1, &[2, 3])] {
        solo.pass(pause);
        solo.hear(2, 1 << 40, Message::HigherTerm);
        assert_eq!(solo.receivers(), receivers);
    }
}

#[test]
fn a_pre_vote_expires_after_exactly_an_election_timeout() {
    for (pause, expected) in [(999, 2), (1000, 1)] {
        let mut solo = Solo::new(disk(members(5, &[]), 0));
        solo.start_pre_vote();
        for from in [2, 3] {
            let granted = VoteResult::Granted;
            solo.hear(from, 1, Message::PreVoteReply { next_term: term(2), granted });
            solo.pass(pause);
        }
        assert_eq!(solo.raft.term(), term(expected));
    }
}

#[test]
fn a_pre_vote_expires_once_its_voter_becomes_a_rival() {
    for (rival, expected) in [(2, 1), (4, 2)] {
        let mut solo = Solo::new(disk(members(5, &[]), 0));
        solo.start_pre_vote();
        let grant = || Message::PreVoteReply { next_term: term(2), granted: VoteResult::Granted };
        solo.hear(2, 1, grant());
        solo.hear(rival, 1, Message::PreVote { last: solo.raft.last() });
        solo.hear(3, 1, grant());
        assert_eq!(solo.raft.term(), term(expected));
    }
}

#[test]
fn a_peer_that_was_silent_for_an_election_timeout_is_no_successor() {
    for (pause, expected) in [(999, Some(node(2))), (1000, None)] {
        let mut solo = Solo::new(disk(members(2, &[]), 0)).elected().replicated();
        solo.pass(pause);
        assert_eq!(solo.act(|raft, now| raft.transfer(now, None)).ok(), expected);
        assert_eq!(solo.raft.transferring(), expected);
    }
}

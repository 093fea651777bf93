//! Each limit accepts its own value and rejects the next one.

use quorate_raft::{
    ChangeError, ConfigError, LeaseConfig, MEMBERS_MAX, Misbehaviour, NUMBER_MAX, RestoreError,
    VOTERS_MAX,
};

use super::*;
use crate::rig::{entry, target};

#[test]
fn the_election_timeout_may_be_an_hour() {
    let hour = Duration::from_hours(1);
    let longest =
        Config { election_timeout_min: hour, election_timeout_max: hour, ..default_config() };

    assert_eq!(longest.check(), Ok(()));
}

#[test]
fn the_clock_drift_may_be_1000_thousandths() {
    let check = |clock_drift_max| {
        let lease = Some(LeaseConfig { duration: ms(200), clock_drift_max });
        Config { lease, ..default_config() }.check()
    };

    assert_eq!(check(1000), Ok(()));
    assert_eq!(check(1001), Err(ConfigError::ClockDriftTooLarge { clock_drift_max: 1001 }));
}

/// Starts a member in the highest term with this log, and returns the error, if there is one.
fn start_error(base: EntryId, runs: &[Run], commit_index: Index) -> Option<RestoreError> {
    let hard_state = HardState { term: term(NUMBER_MAX), voted_for: None };
    let runs = runs.to_vec();
    let restored = Restored { hard_state, base, runs, commit_index, ..empty_log(voters(3)) };
    Raft::new(default_config(), restored, Instant::default()).err()
}

#[test]
fn restored_numbers_may_equal_the_maximum() {
    let cases = [(NUMBER_MAX, None), (NUMBER_MAX + 1, Some(RestoreError::NumberTooLarge))];
    for (number, error) in cases {
        // The number is the index or the term of the base.
        for base in [entry(number, 1), entry(1, number)] {
            assert_eq!(start_error(base, &[], base.index), error, "{base}");
        }

        // The number is the term or the length of a run.
        for run in [Run { term: term(number), count: 1 }, Run { term: term(1), count: number }] {
            assert_eq!(start_error(EntryId::ZERO, &[run], Index::ZERO), error, "{run:?}");
        }
    }
}

#[test]
fn a_restored_commit_index_must_be_in_the_log() {
    let base = entry(5, 1);

    for at in [base.index.previous(), base.index.next()] {
        assert_eq!(start_error(base, &[], at), Some(RestoreError::CommitMisplaced { at }));
    }
}

#[test]
fn received_numbers_may_equal_the_maximum() {
    let mut solo = Solo::new(empty_log(voters(3)));

    for (number, what) in [(NUMBER_MAX, None), (NUMBER_MAX + 1, Some(Misbehaviour::NumberTooLarge))]
    {
        // The number is a term.
        solo.receive(node(2), term(number), Message::HigherTerm);
        assert_eq!(solo.misbehaviour(), what);

        // The number is an index.
        solo.receive(node(2), term(1), Message::AppendAccepted { match_index: index(number) });
        assert_eq!(solo.misbehaviour(), what);
    }
}

#[test]
fn an_oversized_number_does_not_count_as_a_safety_violation() {
    assert!(!Misbehaviour::NumberTooLarge.is_proof_of_lost_safety());
}

#[test]
fn a_membership_may_have_the_maximum_size() {
    let mut solo = Solo::new(empty_log(voters(3))).elected().replicated();
    let mut change_error = |voter_count: usize, member_count: usize| {
        let ids: Vec<u64> = (1..).take(member_count).collect();
        let target = target(&ids[..voter_count], &ids[voter_count..]);
        solo.act(|raft, now| raft.change_membership(now, &target)).err()
    };

    // Exactly `VOTERS_MAX` voters are within the limit. The change fails only because the new
    // voters, starting with member 4, are not learners yet.
    let error = change_error(VOTERS_MAX, VOTERS_MAX);
    assert_eq!(error, Some(ChangeError::NotALearner { member: node(4) }));

    let count = MEMBERS_MAX + 1;
    assert_eq!(change_error(3, count), Some(ChangeError::TooManyMembers { count }));
    assert_eq!(change_error(3, MEMBERS_MAX), None);
}

#[test]
fn a_learner_that_lacks_4096_entries_is_promoted() {
    let lagging = ChangeError::Lagging { member: node(4), missing: 4097 };
    for (missing, error) in [(4096, None), (4097, Some(lagging))] {
        let mut solo = Solo::new(empty_log(voters_and_learners(3, &[4]))).elected().replicated();

        // Commit the entries without sending them to learner 4.
        solo.propose(missing);
        solo.replicate(node(2));

        let target = target(&[1, 2, 3, 4], &[]);
        let result = solo.act(|raft, now| raft.change_membership(now, &target));

        assert_eq!(result.err(), error);
    }
}

#[test]
fn a_probe_carries_at_most_4_kib() {
    // The log has one entry. If that entry is too large, the probe is empty.
    for (entry_bytes, last) in [(4096, index(1)), (4097, index(0))] {
        let mut solo = Solo::new(empty_log(voters(3))).elected();

        let probe = solo.pull_sized(node(2), entry_bytes).expect("a new leader probes");

        assert_eq!(probe.last(), last);
    }
}

#[test]
fn appends_may_fill_the_window_exactly() {
    let mut solo = Solo::new(empty_log(voters(3))).elected().replicated();
    solo.propose(3);
    let half_window_bytes = default_config().inflight_bytes_max / 2;

    let first = solo.pull_sized(node(2), half_window_bytes);
    let second = solo.pull_sized(node(2), half_window_bytes);
    let third = solo.pull_sized(node(2), half_window_bytes);

    assert!(first.is_some());
    assert!(second.is_some());
    assert_eq!(third, None);
}

#[test]
fn a_pre_vote_raises_the_term_only_after_more_than_half_of_the_largest_jump() {
    let half_jump = 1 << 31;

    // The member starts in term 1. The largest allowed jump is 2^32. Each case has the term of the
    // pre-vote request, and the member's term afterwards.
    for (candidate_term, expected) in [(1 + half_jump, 1), (2 + half_jump, 2 + half_jump)] {
        let mut solo = Solo::new(empty_log(voters(3)));

        solo.receive(node(2), term(candidate_term), Message::PreVote { last: EntryId::ZERO });

        assert_eq!(solo.raft.term(), term(expected));
    }
}

#[test]
fn the_terms_of_the_voters_are_queried_once_per_heartbeat_interval() {
    let mut solo = Solo::new(empty_log(voters(3)));
    let implausible_term = 1 << 40;

    // The first message triggers a query to voters 2 and 3. A message 99 ms later does not, but a
    // message after the full heartbeat interval of 100 ms does.
    for (pause, receivers) in [(0, &[2, 3][..]), (99, &[]), (1, &[2, 3])] {
        solo.pass(ms(pause));
        solo.receive(node(2), term(implausible_term), Message::HigherTerm);

        assert_eq!(solo.receivers(), receivers);
    }
}

#[test]
fn a_pre_vote_expires_after_exactly_an_election_timeout() {
    // The member needs two grants. It campaigns in term 2 only if the first one is still valid when
    // the second one arrives.
    for (pause, expected) in [(999, 2), (1000, 1)] {
        let mut solo = Solo::new(empty_log(voters(5)));
        solo.start_pre_vote();

        for from in [2, 3] {
            let granted = VoteResult::Granted;
            let reply = Message::PreVoteReply { next_term: term(2), granted };
            solo.receive(node(from), term(1), reply);
            solo.pass(ms(pause));
        }

        assert_eq!(solo.raft.term(), term(expected));
    }
}

#[test]
fn a_pre_vote_expires_once_its_voter_becomes_a_rival() {
    // The member needs the grants of members 2 and 3 to campaign in term 2. A pre-vote request from
    // member 2 cancels the grant of that member. A request from member 4 cancels nothing.
    for (rival, expected) in [(2, 1), (4, 2)] {
        let mut solo = Solo::new(empty_log(voters(5)));
        solo.start_pre_vote();
        let grant = || Message::PreVoteReply { next_term: term(2), granted: VoteResult::Granted };

        solo.receive(node(2), term(1), grant());
        solo.receive(node(rival), term(1), Message::PreVote { last: solo.raft.last() });
        solo.receive(node(3), term(1), grant());

        assert_eq!(solo.raft.term(), term(expected));
    }
}

#[test]
fn a_peer_that_was_silent_for_an_election_timeout_is_not_chosen_as_successor() {
    // The minimum election timeout is 1000 ms.
    for (pause, expected) in [(999, Some(node(2))), (1000, None)] {
        let mut solo = Solo::new(empty_log(voters(2))).elected().replicated();

        solo.pass(ms(pause));
        let successor = solo.act(|raft, now| raft.transfer(now, None));

        assert_eq!(successor.ok(), expected);
        assert_eq!(solo.raft.transferring(), expected);
    }
}

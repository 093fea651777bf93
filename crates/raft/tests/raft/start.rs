//! Startup, invalid input and status. Invalid settings and restored states return errors, and
//! invalid messages emit events. Neither causes a panic.

use std::time::Duration;

use quorate_raft::{
    Append, Config, ConfigError, ElectionTimer, EntryId, Envelope, Event, HardState, Index, Input,
    Instant, LeaseConfig, Membership, Message, Misbehaviour, NodeId, Raft, ReadTicket,
    ReplicationState, RestoreError, Restored, RoleName, Run, Term, VoteResult,
};

use crate::rig::{self, SEED, config, entry, index, node, term};

fn valid_config() -> Config {
    config(node(1), 7)
}

/// Returns lease settings with a duration in milliseconds and a drift in thousandths.
fn lease(duration: u64, clock_drift_max: u32) -> Option<LeaseConfig> {
    Some(LeaseConfig { duration: Duration::from_millis(duration), clock_drift_max })
}

fn voters(ids: &[u64]) -> Membership {
    Membership::of_voters(ids.iter().copied().map(node))
}

/// Returns the state of one of three voters in the term `current`. Each run is a pair of a term and
/// a number of entries.
fn restored(current: u64, runs: &[(u64, u64)]) -> Restored {
    Restored {
        hard_state: HardState { term: term(current), ..HardState::default() },
        base: EntryId::ZERO,
        founders: Membership::default(),
        commit_index: Index::ZERO,
        runs: runs.iter().map(|&(of, count)| Run { term: term(of), count }).collect(),
        memberships: vec![(Index::ZERO, voters(&[1, 2, 3]))],
    }
}

fn start(restored: Restored) -> Result<Raft, RestoreError> {
    Raft::new(valid_config(), restored, Instant::default())
}

/// Delivers a message that member 2 has sent in `term`.
fn receive(raft: &mut Raft, now: Instant, term: Term, message: Message) {
    let envelope = Envelope { from: node(2), to: node(1), term, message };
    raft.step(now, Input::Receive(envelope));
}

#[test]
fn invalid_settings_return_specific_errors() {
    type Change = fn(&mut Config);
    let second = Duration::from_secs(1);
    let cases: [(Change, ConfigError); 9] = [
        (|config| config.heartbeat_interval = Duration::ZERO, ConfigError::HeartbeatZero),
        (
            |config| config.heartbeat_interval = config.election_timeout_min,
            ConfigError::HeartbeatTooLong {
                heartbeat_interval: second,
                election_timeout_min: second,
            },
        ),
        (
            |config| config.election_timeout_max = Duration::from_millis(999),
            ConfigError::ElectionTimeoutsSwapped {
                election_timeout_min: second,
                election_timeout_max: Duration::from_millis(999),
            },
        ),
        (
            |config| config.election_timeout_max = Duration::from_secs(4000),
            ConfigError::ElectionTimeoutTooLong { election_timeout_max: 4000 * second },
        ),
        (
            |config| config.inflight_bytes_max = 0,
            ConfigError::LimitZero { setting: "inflight_bytes_max" },
        ),
        (
            |config| config.append_entries_max = 0,
            ConfigError::LimitZero { setting: "append_entries_max" },
        ),
        (
            |config| config.lease = lease(100, 100),
            ConfigError::LeaseTooShort {
                duration: valid_config().heartbeat_interval,
                heartbeat_interval: valid_config().heartbeat_interval,
            },
        ),
        (
            // 800 ms plus 25 % drift equals the election timeout, but the promise must be shorter.
            |config| config.lease = lease(800, 250),
            ConfigError::LeaseTooLong { support: second, election_timeout_min: second },
        ),
        (
            |config| config.lease = lease(200, 1001),
            ConfigError::ClockDriftTooLarge { clock_drift_max: 1001 },
        ),
    ];

    assert_eq!(valid_config().check(), Ok(()));

    for (change, error) in cases {
        let mut config = valid_config();
        change(&mut config);

        assert_eq!(config.check(), Err(error));
        let raft = Raft::new(config, restored(0, &[]), Instant::default());
        assert_eq!(raft.map(|_| ()), Err(RestoreError::Config(error)));
    }
}

#[test]
fn the_error_of_a_setting_names_the_setting_and_the_fix() {
    let text = ConfigError::LimitZero { setting: "append_bytes_max" }.to_string();

    assert_eq!(
        text,
        "append_bytes_max is zero, so nothing could be replicated; set it to 1 or more"
    );
}

#[test]
fn invalid_restored_terms_return_specific_errors() {
    let at = Index::new;

    // Each state has a durable term, and runs of (term, number of entries).
    let cases = [
        (restored(3, &[(1, 2), (2, 0)]), RestoreError::RunEmpty { at: at(3) }),
        (restored(3, &[(2, 2), (1, 1)]), RestoreError::TermsDecrease { at: at(3), term: term(1) }),
        (restored(3, &[(0, 1)]), RestoreError::TermsDecrease { at: at(1), term: Term::ZERO }),
        (restored(3, &[(1, u64::MAX)]), RestoreError::NumberTooLarge),
        (restored(u64::MAX, &[]), RestoreError::NumberTooLarge),
        (
            restored(1, &[(1, 1), (2, 1)]),
            RestoreError::TermMissing { term: term(1), last: term(2) },
        ),
    ];

    for (restored, error) in cases {
        assert_eq!(start(restored).map(|_| ()), Err(error));
    }
}

#[test]
fn invalid_restored_memberships_return_specific_errors() {
    let at = Index::new;
    // Each case lists the memberships of a log with two entries, by their indexes.
    let two_roles = Membership { learners: [node(2)].into(), ..voters(&[1, 2]) };
    let cases = [
        (vec![], RestoreError::MembershipMissing),
        (vec![(at(1), voters(&[1]))], RestoreError::MembershipMissing),
        (
            vec![(at(0), voters(&[1])), (at(2), voters(&[]))],
            RestoreError::MembershipInvalid { at: at(2) },
        ),
        (vec![(at(0), two_roles)], RestoreError::MembershipInvalid { at: at(0) }),
        (
            vec![(at(0), voters(&[1])), (at(3), voters(&[1, 2]))],
            RestoreError::MembershipMisplaced { at: at(3) },
        ),
        (
            vec![(at(0), voters(&[1])), (at(2), voters(&[1, 2])), (at(1), voters(&[1]))],
            RestoreError::MembershipMisplaced { at: at(1) },
        ),
    ];

    for (memberships, error) in cases {
        let restored = Restored { memberships, ..restored(1, &[(1, 2)]) };
        assert_eq!(start(restored).map(|_| ()), Err(error));
        assert!(!error.to_string().is_empty());
    }
}

#[test]
fn the_membership_of_a_removed_entry_is_rolled_back() {
    let mut restored = restored(2, &[(1, 2), (2, 1)]);
    restored.memberships.push((index(3), voters(&[1, 2, 3, 4])));
    let mut raft = start(restored).expect("a valid disk");
    assert_eq!(raft.membership(), &voters(&[1, 2, 3, 4]));
    assert_eq!(raft.peers().count(), 3);

    // An append overwrites the membership entry at index 3, which restores the initial voters.
    let overwriting = Append {
        previous: entry(2, 1),
        runs: vec![Run { term: term(3), count: 1 }],
        memberships: Vec::new(),
        commit_index: Index::ZERO,
    };
    receive(&mut raft, at(0), term(3), Message::Append(overwriting.clone()));
    assert_eq!(raft.membership(), &voters(&[1, 2, 3]));

    // A longer append adds a new membership, which is in effect immediately.
    let longer = Append {
        runs: vec![Run { term: term(3), count: 2 }],
        memberships: vec![(index(4), voters(&[1, 2, 3, 5]))],
        ..overwriting
    };
    receive(&mut raft, at(0), term(3), Message::Append(longer));
    assert_eq!(raft.membership(), &voters(&[1, 2, 3, 5]));
}

/// A learner starts its election timer as soon as an append promotes it. Otherwise it would never
/// campaign if the leader crashed right after that append.
#[test]
fn a_learner_promoted_by_an_append_has_a_timer_at_once() {
    let mut learner = voters(&[2, 3]);
    learner.learners = [node(1)].into();
    let restored = Restored { memberships: vec![(Index::ZERO, learner)], ..restored(1, &[]) };
    let mut raft = start(restored).expect("a valid disk");
    assert_eq!(raft.deadline(), Instant::NEVER);

    let append = Append {
        previous: EntryId::ZERO,
        runs: vec![Run { term: term(1), count: 1 }],
        memberships: vec![(index(1), voters(&[1, 2, 3]))],
        commit_index: Index::ZERO,
    };
    receive(&mut raft, at(0), term(1), Message::Append(append));

    let timeouts = valid_config().election_timeout_min..=valid_config().election_timeout_max;
    assert!(timeouts.contains(&raft.deadline().since_epoch()), "{:?}", raft.deadline());
}

/// An election in a joint membership needs both majorities. The winner completes the change.
#[test]
fn a_joint_membership_elects_with_both_halves() {
    let joint = Membership {
        incoming: [node(1), node(2), node(3)].into(),
        outgoing: [node(1), node(4), node(5)].into(),
        ..Membership::default()
    };
    let mut cluster = rig::Cluster::with_membership(&joint, SEED);

    // Start all incoming voters, which include only one of the three outgoing voters.
    for id in [1, 2, 3] {
        cluster.start(node(id));
    }
    for _ in 0..5 {
        cluster.time_out(node(1));
        cluster.settle();
        assert_eq!(cluster.leader(), None);
    }

    // A second outgoing voter completes both majorities.
    cluster.start(node(4));
    cluster.elect(1);
    assert_eq!(cluster.raft(node(1)).membership(), &voters(&[1, 2, 3]));
    assert_eq!(cluster.raft(node(1)).membership_index(), index(2), "after the term's first entry");
    assert!(!cluster.raft(node(1)).is_change_pending());
}

/// No sequence of messages makes a member panic.
#[test]
fn random_messages_never_stop_a_member() {
    const NUMBERS: [u64; 8] = [0, 1, 2, 3, 5, 8, 1 << 62, u64::MAX];

    for seed in 0..200 {
        let mut state: u64 = seed;
        let mut below = |sides: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888);
            (state >> 33) % sides
        };
        let mut raft = start(restored(3, &[(1, 2), (3, 3)])).expect("a valid disk");

        for step in 1..200_u64 {
            // Fill a random kind of message with small numbers and extreme ones.
            let numbers = std::array::from_fn(|_| NUMBERS[usize_of(below(8))]);
            let message = message(below(MESSAGE_KINDS), numbers);

            // Use a single sender per term.
            let of = 3 + below(3);
            let envelope =
                Envelope { from: node(2 + of % 2), to: node(1), term: term(of), message };
            let now = Instant::new(Duration::from_millis(step));
            raft.step(now, Input::Receive(envelope));
            quorate_raft::invariants::check_state(&raft);

            // Only about half of the writes are reported as durable.
            while raft.has_ready() {
                let ready = raft.ready();
                if let Some(write) = ready.write
                    && below(2) == 0
                {
                    raft.step(now, Input::Persisted(write.receipt));
                }
            }
        }
    }
}

fn usize_of(number: u64) -> usize {
    usize::try_from(number).expect("small")
}

const MESSAGE_KINDS: u64 = 14;

/// Returns a message of this kind, whose fields are taken from four arbitrary numbers.
fn message(kind: u64, [a, b, c, d]: [u64; 4]) -> Message {
    let granted = if d < 3 { VoteResult::Granted } else { VoteResult::Refused };
    let position = EntryId::new(term(b), index(a));
    match kind {
        // These appends never contradict each other; they only exercise validation.
        0 | 1 => Message::Append(Append {
            previous: position,
            runs: if c == 1 || c == 0 { vec![Run { term: term(c), count: d }] } else { Vec::new() },
            memberships: vec![(index(c), voters(&[1, 2]))],
            commit_index: Index::ZERO,
        }),
        2 => Message::AppendAccepted { match_index: index(a) },
        3 => Message::AppendRejected { rejected: index(c), hint: position },
        4 => Message::Heartbeat {
            commit_index: Index::ZERO,
            acknowledged: EntryId::ZERO,
            round: c,
            sent_at: Instant::default(),
        },
        5 => Message::HeartbeatReply {
            round: a,
            sent_at: Instant::new(Duration::from_millis(b)),
            support: Duration::from_secs(d),
        },
        6 => Message::PreVote { last: position },
        7 => Message::PreVoteReply { next_term: term(a), granted },
        8 => Message::Vote { last: position, by_transfer: false },
        9 => Message::VoteReply { granted },
        11 => Message::Vote { last: position, by_transfer: true },
        12 => Message::TimeoutNow,
        10 => Message::ReadIndex { ticket: ReadTicket(a) },
        _ => Message::ReadIndexReply { ticket: ReadTicket(a), index: index(b) },
    }
}

/// The peers are all other members, without duplicates.
#[test]
fn the_peers_are_all_other_members() {
    let raft = start(restored(0, &[])).expect("a valid disk");

    assert_eq!(raft.peers().collect::<Vec<NodeId>>(), [node(2), node(3)]);
}

/// Returns one of three members, with three committed entries of term 1.
fn survivor() -> Raft {
    start(Restored { commit_index: index(3), ..restored(1, &[(1, 3)]) }).expect("a valid disk")
}

/// Sends `append` in term 2 to the member from `survivor()`, and returns the violation that it
/// reports. Checks that the append changes nothing.
fn violation(append: Append) -> Misbehaviour {
    let mut survivor = survivor();
    receive(&mut survivor, at(0), term(2), Message::Append(append));

    let ready = survivor.ready();
    assert!(ready.write.is_none(), "{ready:?}");
    assert_eq!(ready.messages, []);
    assert_eq!(survivor.term(), term(1));
    assert_eq!(survivor.leader(), None);
    assert_eq!(survivor.last(), entry(3, 1));

    let [Event::PeerMisbehaved { peer, what }] = ready.events[..] else {
        panic!("one complaint is expected: {:?}", ready.events);
    };
    assert_eq!(peer, node(2));
    assert!(what.is_proof_of_lost_safety());
    what
}

/// The other two members lost their disks and started a new history. The survivor keeps its
/// committed entries.
#[test]
fn a_leader_with_a_diverged_history_is_ignored() {
    // This append would replace the committed entry 1.
    let runs = vec![Run { term: term(2), count: 1 }];
    let memberships = vec![];
    let first = Append { previous: EntryId::ZERO, runs, memberships, commit_index: index(0) };
    assert_eq!(violation(first), Misbehaviour::CommittedContradicted { index: index(1) });

    // This append follows an entry 2 whose term differs from that of the committed one.
    let runs = vec![];
    let memberships = vec![];
    let later = Append { previous: entry(2, 2), runs, memberships, commit_index: index(2) };
    assert_eq!(violation(later), Misbehaviour::CommittedContradicted { index: index(2) });
}

/// The leader's log conflicts with the survivor's committed entries. The survivor must ignore that
/// leader's read index, or it would serve the read from a different history.
#[test]
fn a_leader_with_a_diverged_history_confirms_no_read() {
    let mut survivor = survivor();
    let now = Instant::default();
    let ticket = survivor.read(now);

    // Delivers a message from the leader of term 2, and checks that it confirms no read.
    let mut hear = |message| {
        receive(&mut survivor, now, term(2), message);
        let ready = survivor.ready();
        assert!(ready.reads.is_empty(), "{ready:?}");
        if let Some(write) = ready.write {
            survivor.step(now, Input::Persisted(write.receipt));
        }
    };
    let heartbeat = Message::Heartbeat {
        commit_index: index(0),
        acknowledged: EntryId::ZERO,
        round: 0,
        sent_at: now,
    };

    // The survivor follows the leader, until an append contradicts the committed entry 1.
    hear(heartbeat.clone());
    let runs = vec![Run { term: term(2), count: 1 }];
    let memberships = vec![];
    let append = Append { previous: EntryId::ZERO, runs, memberships, commit_index: index(1) };
    hear(Message::Append(append));

    // A heartbeat without a commit index does not restore the trust.
    hear(heartbeat);
    hear(Message::ReadIndexReply { ticket, index: index(1) });
}

/// An append can conflict with committed entries indirectly: through a lower term at a later index,
/// or through a different term at the base.
#[test]
fn a_message_that_indirectly_contradicts_a_committed_entry_is_rejected() {
    // Entry 10 of term 4 is the base, and entry 11 of term 5 is committed.
    let restored = Restored {
        hard_state: HardState { term: term(5), ..HardState::default() },
        base: entry(10, 4),
        runs: vec![Run { term: term(5), count: 2 }],
        memberships: vec![(Index::ZERO, Membership::of_voters([1, 2, 3].map(node)))],
        founders: Membership::default(),
        commit_index: index(11),
    };
    let append = |previous, runs: &[(u64, u64)]| {
        let runs = runs.iter().map(|&(of, count)| Run { term: term(of), count }).collect();
        Message::Append(Append { previous, runs, memberships: vec![], commit_index: index(0) })
    };

    // Each case has the index of the contradicted entry. Runs are (term, number of entries).
    let cases = [
        (append(entry(20, 3), &[]), 11),
        (append(entry(8, 1), &[(1, 5)]), 10),
        (append(entry(8, 1), &[(4, 2), (6, 1)]), 11),
        (Message::InstallSnapshot { last: entry(20, 3) }, 11),
        (Message::InstallSnapshot { last: entry(11, 6) }, 11),
    ];
    for (message, at) in cases {
        let now = Instant::default();
        let mut raft = Raft::new(config(node(1), 7), restored.clone(), now).expect("it is valid");

        receive(&mut raft, now, term(6), message);

        let what = Misbehaviour::CommittedContradicted { index: index(at) };
        assert_eq!(raft.ready().events, [Event::PeerMisbehaved { peer: node(2), what }]);
    }
}

fn at(milliseconds: u64) -> Instant {
    Instant::new(Duration::from_millis(milliseconds))
}

/// Returns one of three members, which started with an empty log at 1000 ms.
fn member() -> Raft {
    Raft::new(valid_config(), restored(1, &[]), at(1000)).expect("a valid disk")
}

fn timer(raft: &Raft) -> ElectionTimer {
    raft.election_timer().expect("a member that does not lead has a timer")
}

/// Confirms all pending writes.
fn persist(raft: &mut Raft, now: Instant) {
    while let Some(write) = raft.ready().write {
        raft.step(now, Input::Persisted(write.receipt));
    }
}

#[test]
fn a_heartbeat_resets_the_election_timer() {
    let mut raft = member();
    assert_eq!(timer(&raft).set_at, at(1000));
    let first = timer(&raft).due_at;
    assert!(at(1000) < first, "{first:?}");

    let heartbeat = Message::Heartbeat {
        commit_index: Index::ZERO,
        acknowledged: EntryId::ZERO,
        round: 1,
        sent_at: at(0),
    };
    receive(&mut raft, at(1010), term(1), heartbeat);
    assert_eq!(timer(&raft).set_at, at(1010));
    assert!(first < timer(&raft).due_at);

    // The timer expires, and is set again for the next round of pre-votes.
    let due = timer(&raft).due_at;
    raft.step(due, Input::Timeout);
    assert_eq!(raft.role(), RoleName::PreCandidate);
    assert_eq!(timer(&raft).set_at, due);
    assert!(due < timer(&raft).due_at);
    assert_eq!(raft.peer_views(), []);
}

#[test]
fn a_leader_has_no_timer_and_a_view_of_its_peers() {
    let mut raft = member();
    let now = timer(&raft).due_at;
    raft.step(now, Input::Timeout);

    // The pre-vote and the vote of member 2 elect member 1.
    let granted = VoteResult::Granted;
    receive(&mut raft, now, term(1), Message::PreVoteReply { next_term: term(2), granted });
    persist(&mut raft, now);
    receive(&mut raft, now, term(2), Message::VoteReply { granted });
    persist(&mut raft, now);

    assert_eq!(raft.role(), RoleName::Leader);
    assert_eq!(raft.election_timer(), None);

    let views = raft.peer_views();
    let ids: Vec<NodeId> = views.iter().map(|view| view.id).collect();
    assert_eq!(ids, [node(2), node(3)]);
    for view in views {
        assert_eq!(view.match_index, Index::ZERO);
        assert_eq!(view.state, ReplicationState::Probing);
    }
}

//! What displays show of a member.

mod rig;

use std::time::Duration;

use quorate_raft::{
    ElectionTimer, Envelope, HardState, Index, Input, Instant, Membership, Message, Raft,
    ReplicationState, Restored, RoleName, VoteResult,
};
use rig::{config, entry, node, term};

fn at(milliseconds: u64) -> Instant {
    Instant::new(Duration::from_millis(milliseconds))
}

/// Returns one of three members, with an empty log.
fn member() -> Raft {
    let restored = Restored {
        hard_state: HardState { term: term(1), ..HardState::default() },
        base: entry(0, 0),
        founders: Membership::default(),
        commit_index: Index::ZERO,
        runs: Vec::new(),
        memberships: vec![(Index::ZERO, Membership::of_voters([1, 2, 3].map(node)))],
    };
    Raft::new(config(node(1), 7), restored, at(1000)).expect("it is valid")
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
    let heartbeat = Message::Heartbeat { commit_index: Index::ZERO, round: 1, sent_at: at(0) };
    let envelope = Envelope { from: node(2), to: node(1), term: term(1), message: heartbeat };
    raft.step(at(1010), Input::Receive(envelope));
    assert_eq!(timer(&raft).set_at, at(1010));
    assert!(first < timer(&raft).due_at);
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
    let grants = [
        Message::PreVoteReply { next_term: term(2), granted: VoteResult::Granted },
        Message::VoteReply { granted: VoteResult::Granted },
    ];
    for (message, of) in grants.into_iter().zip([1, 2]) {
        let envelope = Envelope { from: node(2), to: node(1), term: term(of), message };
        raft.step(now, Input::Receive(envelope));
        persist(&mut raft, now);
    }
    assert_eq!(raft.role(), RoleName::Leader);
    assert_eq!(raft.election_timer(), None);
    let views = raft.peer_views();
    let seen: Vec<_> = views.iter().map(|view| (view.id, view.match_index, view.state)).collect();
    let probing = ReplicationState::Probing;
    assert_eq!(seen, [(node(2), Index::ZERO, probing), (node(3), Index::ZERO, probing)]);
}

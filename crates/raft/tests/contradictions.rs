//! Messages of a history that contradicts what a member knows to be committed.

mod rig;

use quorate_raft::{
    Append, EntryId, Envelope, Event, HardState, Index, Input, Instant, Membership, Message,
    Misbehaviour, Raft, Restored, Run,
};

use rig::{config, entry, index, node, term};

/// Returns one of three members, with three committed entries of term 1.
fn survivor() -> Raft {
    let restored = Restored {
        hard_state: HardState { term: term(1), ..HardState::default() },
        base: EntryId::ZERO,
        runs: vec![Run { term: term(1), count: 3 }],
        memberships: vec![(Index::ZERO, Membership::of_voters([1, 2, 3].map(node)))],
        founders: Membership::default(),
        commit_index: index(3),
    };
    Raft::new(config(node(1), 7), restored, Instant::default()).expect("the state is valid")
}

/// Returns the violation that the survivor reports for an append of term 2. Checks that the append
/// changes nothing.
fn violation(append: Append) -> Misbehaviour {
    let message = Message::Append(append);
    let envelope = Envelope { from: node(2), to: node(1), term: term(2), message };
    let mut survivor = survivor();
    survivor.step(Instant::default(), Input::Receive(envelope));
    let ready = survivor.ready();
    assert!(ready.write.is_none() && ready.messages.is_empty(), "{ready:?}");
    assert_eq!((survivor.term(), survivor.leader(), survivor.last()), (term(1), None, entry(3, 1)));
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
    let (runs, memberships) = (vec![Run { term: term(2), count: 1 }], vec![]);
    let first = Append { previous: EntryId::ZERO, runs, memberships, commit_index: index(0) };
    assert_eq!(violation(first), Misbehaviour::CommittedContradicted { index: index(1) });
    let (runs, memberships) = (vec![], vec![]);
    let later = Append { previous: entry(2, 2), runs, memberships, commit_index: index(2) };
    assert_eq!(violation(later), Misbehaviour::CommittedContradicted { index: index(2) });
}

/// A member with a new history leads, and the survivor receives its heartbeats. A read that this
/// leader confirms would return the old history.
#[test]
fn a_leader_with_a_diverged_history_confirms_no_read() {
    let (mut survivor, now) = (survivor(), Instant::default());
    let ticket = survivor.read(now);
    let mut hear = |message| {
        let envelope = Envelope { from: node(2), to: node(1), term: term(2), message };
        survivor.step(now, Input::Receive(envelope));
        let ready = survivor.ready();
        assert!(ready.reads.is_empty(), "{ready:?}");
        if let Some(write) = ready.write {
            survivor.step(now, Input::Persisted(write.receipt));
        }
    };
    let heartbeat = Message::Heartbeat { commit_index: index(0), round: 0, sent_at: now };
    hear(heartbeat.clone());
    let (runs, memberships) = (vec![Run { term: term(2), count: 1 }], vec![]);
    let append = Append { previous: EntryId::ZERO, runs, memberships, commit_index: index(1) };
    hear(Message::Append(append));
    hear(heartbeat);
    hear(Message::ReadIndexReply { ticket, index: index(1) });
}

/// An append can conflict with committed entries indirectly: through a lower term at a later index,
/// or through a different term at the base.
#[test]
fn a_log_that_cannot_have_the_committed_entries_is_refused() {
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
    for (message, at) in [
        (append(entry(20, 3), &[]), 11),
        (append(entry(8, 1), &[(1, 5)]), 10),
        (append(entry(8, 1), &[(4, 2), (6, 1)]), 11),
        (Message::InstallSnapshot { last: entry(20, 3) }, 11),
        (Message::InstallSnapshot { last: entry(11, 6) }, 11),
    ] {
        let now = Instant::default();
        let mut raft = Raft::new(config(node(1), 7), restored.clone(), now).expect("it is valid");
        let envelope = Envelope { from: node(2), to: node(1), term: term(6), message };
        raft.step(now, Input::Receive(envelope));
        let what = Misbehaviour::CommittedContradicted { index: index(at) };
        assert_eq!(raft.ready().events, [Event::PeerMisbehaved { peer: node(2), what }]);
    }
}

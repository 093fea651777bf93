//! Tests of the appends that a leader reads and a follower stores.

use quorate_log::{EntryKind, Fault, MemDisk, OperationKind, Options};
use quorate_raft::{EntryId, Index, Message, Term};
use quorate_replica::{
    Append, AppendJob, Body, ConnectionClass, Fatal, HistoryId, PeerMessage, Pulled, Setup,
    SnapshotPolicy,
};

use super::{FULL, Member, PEER_INCARNATION, batch, commands, internal, node, three};

/// Returns a leader without a cache, and its read of entry 2 for member 3.
fn reading() -> (Member, AppendJob<MemDisk>) {
    let setup = three();
    let snapshots = SnapshotPolicy { trailing_bytes: 0, ..setup.snapshots };
    let log = Options { cache_bytes: 0, ..setup.log };
    let mut member = Member::leader(Setup { log, snapshots, ..setup });
    member.write("a", &[2]);
    let Ok(Some(Pulled::Read(job))) = member.replica.pull(member.now, node(3)) else {
        panic!("the entry is not read from the disk")
    };
    (member, job)
}

#[test]
fn a_peer_receives_no_later_append_while_its_read_runs() {
    let (mut member, job) = reading();
    member.write("b", &[2]);
    assert!(member.replica.pull(member.now, node(3)).unwrap().is_none());
    assert_eq!(member.backlog(), [("log reads", 1)]);
    let first = member.replica.append_read(job.run()).unwrap();
    let second = member.replica.pull_blocking(member.now, node(3)).unwrap();
    for (message, expected) in [(first, "a"), (second, "b")] {
        let Some(PeerMessage { body: Body::Append(append), .. }) = message else { panic!() };
        let bodies = append.blocks.iter().flat_map(|block| block.entries().map(|entry| entry.body));
        assert_eq!(Vec::from_iter(bodies), [expected]);
    }
}

#[test]
fn a_failed_read_is_fatal_unless_the_entries_were_compacted() {
    for (is_compacted, fails) in [(false, true), (true, true), (true, false)] {
        let (mut member, job) = reading();
        if fails {
            member.disk.fail(OperationKind::Read, 0, Fault::Io);
        }
        let read = job.run();
        for _ in 0..if is_compacted { 4 } else { 0 } {
            member.write(&"x".repeat(4000), &[2]);
            member.snapshot();
        }
        assert_eq!(1 < member.replica.log().base().index.value(), is_compacted);
        match member.replica.append_read(read) {
            Ok(message) => assert!(is_compacted && message.is_none() == fails),
            Err(fatal) => assert!(!is_compacted && matches!(fatal, Fatal::Read(_))),
        }
    }
}

#[test]
fn a_malformed_append_is_dropped_without_a_response() {
    let mut member = Member::follower(three());
    let valid = member.append_of(&commands(PEER_INCARNATION, 1, &["a"]));
    let empty_after = |index| {
        let previous = EntryId::new(Term::new(1), Index::new(index));
        Append { previous, blocks: Vec::new(), ..valid.clone() }
    };
    for (append, is_answered) in [
        (Append { previous: EntryId::ZERO, ..valid.clone() }, false),
        (member.append_of(&internal(EntryKind::Membership, b"?")), false),
        (empty_after((1 << 60) + 1), false),
        (empty_after(1 << 60), true),
    ] {
        member.receive(2, Body::Append(append));
        assert_eq!((member.last(), !member.sent(Some).is_empty()), (1, is_answered));
    }
}

#[test]
fn a_follower_stores_only_the_new_part_of_an_append() {
    for known in 1..=4 {
        let mut member = Member::follower(three());
        let mut append = member.append_of(&commands(PEER_INCARNATION, 1, &["a", "b"]));
        for (index, term) in [(4, 1), (6, 2)] {
            let block = commands(PEER_INCARNATION, index - 1, &["c", "d"]);
            append.blocks.push(block.at(Index::new(index), Term::new(term)));
        }
        append.commit_index = Index::new(7);
        member.append(&commands(PEER_INCARNATION, 1, &["a", "b", "c", "d"][..known]));
        member.follow(3, 2);
        member.receive(3, Body::Append(append));
        let expected = EntryId::new(Term::new(2), Index::new(7));
        assert_eq!((member.replica.applied(), member.journal().revision), (expected, 6));
        assert_eq!(member.replica.raft().term_at(Index::new(5)), Some(Term::new(1)));
    }
}

#[test]
fn a_write_is_acknowledged_only_after_its_own_sync() {
    let mut member = Member::follower(three());
    member.is_stalled = true;
    member.commit("a");
    member.commit("b");
    assert_eq!(member.backlog(), [("pending writes", 2)]);
    for expected in [2, 3] {
        member.sync();
        let accepted = member.sent(|body| {
            let Body::Raft(Message::AppendAccepted { match_index }) = body else { return None };
            Some(match_index.value())
        });
        assert_eq!(accepted, [(2, expected)]);
    }
}

#[test]
fn a_follower_campaigns_sooner_if_the_connection_to_its_leader_breaks() {
    let mut member = Member::follower(three());
    let before = member.replica.deadline();
    member.replica.disconnected(member.now, node(2));
    assert!(member.replica.deadline() < before);
}

#[test]
fn only_messages_with_a_payload_use_the_data_connection() {
    let class = |body| {
        PeerMessage {
            from: node(1),
            to: node(2),
            term: Term::ZERO,
            history: HistoryId::EMPTY,
            body,
        }
        .connection_class()
    };
    assert_eq!(class(Body::Proposals(batch(0, &["a"]))), ConnectionClass::Data);
    assert_eq!(class(FULL), ConnectionClass::Control);
}

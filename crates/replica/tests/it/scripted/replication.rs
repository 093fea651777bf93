//! Tests of the appends that a leader reads and a follower stores.

use quorate_log::{EntryKind, Fault, MemDisk, OperationKind, Options};
use quorate_raft::{EntryId, Index, Message, Term};
use quorate_replica::{
    Append, AppendJob, Body, ConnectionClass, Fatal, HistoryId, PeerMessage, Pulled, Setup,
    SnapshotPolicy,
};

use super::{DISK_FULL, Member, PEER_INCARNATION, batch, commands, internal, node, three_voters};

/// Returns a leader without a log cache, and the job that reads entry 2 from disk for member 3.
fn leader_with_pending_read() -> (Member, AppendJob<MemDisk>) {
    let setup = three_voters();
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
    let (mut member, job) = leader_with_pending_read();
    member.write("b", &[2]);

    let pulled = member.replica.pull(member.now, node(3)).unwrap();
    assert!(pulled.is_none());
    assert_eq!(member.backlog(), [("log reads", 1)]);

    // Once the read has finished, both entries are sent in order.
    let first = member.replica.append_read(job.run()).unwrap();
    let second = member.replica.pull_blocking(member.now, node(3)).unwrap();
    for (message, expected) in [(first, "a"), (second, "b")] {
        let Some(PeerMessage { body: Body::Append(append), .. }) = message else {
            panic!("no append")
        };
        let bodies = append.blocks.iter().flat_map(|block| block.entries().map(|entry| entry.body));
        assert_eq!(Vec::from_iter(bodies), [expected]);
    }
}

#[test]
fn a_failed_read_is_fatal() {
    let (mut member, job) = leader_with_pending_read();
    member.disk.fail(OperationKind::Read, 0, Fault::Io);

    let result = member.replica.append_read(job.run());

    assert!(member.replica.log().base().index < Index::new(2), "the log still has the entry");
    assert!(matches!(result, Err(Fatal::Read(_))), "{result:?}");
}

/// The compaction may have removed the file during the read, so a failure proves no damage.
#[test]
fn a_failed_read_is_ignored_if_the_entries_were_compacted() {
    let (mut member, job) = leader_with_pending_read();
    member.disk.fail(OperationKind::Read, 0, Fault::Io);
    let read = job.run();
    compact_second_entry(&mut member);

    let message = member.replica.append_read(read).expect("the member continues");
    assert!(message.is_none());
}

#[test]
fn a_successful_read_is_sent_even_if_the_entries_were_compacted() {
    let (mut member, job) = leader_with_pending_read();
    let read = job.run();
    compact_second_entry(&mut member);

    let message = member.replica.append_read(read).expect("the member continues");
    assert!(message.is_some());
}

/// Writes commands and takes snapshots, so that the leader's log no longer has entry 2.
fn compact_second_entry(leader: &mut Member) {
    // Each of these commands fills a segment of the log.
    for _ in 0..4 {
        leader.write(&"x".repeat(4000), &[2]);
        leader.snapshot();
    }
    assert!(Index::new(2) <= leader.replica.log().base().index, "the entry is compacted");
}

#[test]
fn a_malformed_append_is_dropped_without_a_response() {
    const INDEX_MAX: u64 = 1 << 60;
    let mut member = Member::follower(three_voters());
    let valid = member.append_of(&commands(PEER_INCARNATION, 1, &["a"]));
    let empty_after = |index| {
        let previous = EntryId::new(Term::new(1), Index::new(index));
        Append { previous, blocks: Vec::new(), ..valid.clone() }
    };
    let cases = [
        // The block does not follow `previous`.
        (Append { previous: EntryId::ZERO, ..valid.clone() }, false),
        // The membership cannot be decoded.
        (member.append_of(&internal(EntryKind::Membership, b"?")), false),
        (empty_after(INDEX_MAX + 1), false),
        // This append is well-formed, so it gets an ordinary rejection.
        (empty_after(INDEX_MAX), true),
    ];

    for (append, is_answered) in cases {
        member.receive(2, Body::Append(append));

        let responses = member.sent(Some);
        assert_eq!(!responses.is_empty(), is_answered);
        assert_eq!(member.last(), 1, "nothing is stored");
    }
}

#[test]
fn a_follower_stores_only_the_new_part_of_an_append() {
    for known in 1..=4 {
        let mut member = Member::follower(three_voters());

        // The append has three blocks: the entries 2 to 5 of term 1, and 6 and 7 of term 2.
        let mut append = member.append_of(&commands(PEER_INCARNATION, 1, &["a", "b"]));
        for (index, term) in [(4, 1), (6, 2)] {
            let block = commands(PEER_INCARNATION, index - 1, &["c", "d"]);
            append.blocks.push(block.at(Index::new(index), Term::new(term)));
        }
        append.commit_index = Index::new(7);

        // The follower already has the first `known` of these entries.
        member.append(&commands(PEER_INCARNATION, 1, &["a", "b", "c", "d"][..known]));
        member.follow(3, 2);
        member.receive(3, Body::Append(append));

        let expected = EntryId::new(Term::new(2), Index::new(7));
        assert_eq!(member.replica.applied(), expected);
        assert_eq!(member.journal().revision, 6);
        assert_eq!(member.replica.raft().term_at(Index::new(5)), Some(Term::new(1)));
    }
}

#[test]
fn a_write_is_acknowledged_only_after_its_own_sync() {
    let mut member = Member::follower(three_voters());
    member.is_stalled = true;
    member.commit("a");
    member.commit("b");
    assert_eq!(member.backlog(), [("pending writes", 2)]);

    // Each sync completes one write, so it acknowledges only one more entry.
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
    let mut member = Member::follower(three_voters());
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
    assert_eq!(class(DISK_FULL), ConnectionClass::Control);
}

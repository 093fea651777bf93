//! Tests of consistency checks on a single follower.

use std::io::{self, Read};

use quorate_log::{BlockBuilder, Disk, EntryKind, Log, MemDisk};
use quorate_raft::{EntryId, HardState, Index, Instant, Message, NodeId, Term};
use quorate_replica::{
    Append, Body, Command, HistoryId, PeerMessage, RawStateMachine, Replica, WriteSnapshot,
};

use crate::{IDENTITY, options, setup};

/// The body of a check entry that requests the digests: the format version and the tag.
const REQUEST: &[u8] = &[1, 0];

/// The start of a check entry that reports a digest.
const REPORT_PREFIX: &[u8] = &[1, 2];

/// The incarnation that has proposed the commands.
const PROPOSER: u64 = 9;

/// A state machine whose digest is the number of applied commands.
#[derive(Debug)]
struct Count(u64);

impl RawStateMachine for Count {
    type Reply = ();

    fn apply(&mut self, commands: &[Command], _: &mut Vec<()>) {
        self.0 += commands.len() as u64;
    }

    fn snapshot(&self) -> WriteSnapshot {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }

    fn digest(&self) -> u64 {
        self.0
    }
}

/// Sends a follower one block with entries of these kinds. Returns the index of each request that
/// it answers, with the digest that it reports.
fn reports(kinds: &[EntryKind]) -> Vec<(Index, u64)> {
    let now = Instant::default();
    let (mut replica, _) =
        Replica::open(setup([1, 2, 3]), MemDisk::new(), Count(0), now).expect("a new log");

    let mut builder = BlockBuilder::new();
    for (sequence, kind) in (1..).zip(kinds) {
        let body: &[u8] = if *kind == EntryKind::Check { REQUEST } else { b"x" };
        builder.push(*kind, PROPOSER, sequence, body);
    }
    let term = Term::new(1);
    let block = builder.finish(Index::new(1), term);
    let commit_index = block.last().index;
    let append = Append { previous: EntryId::ZERO, blocks: vec![block], commit_index };

    let from = NodeId::new(2);
    let to = NodeId::new(1);
    // The follower first votes for member 2, and then receives its append.
    let vote = Body::Raft(Message::Vote { last: EntryId::ZERO, by_transfer: false });
    for body in [vote, Body::Append(append)] {
        replica.receive(now, PeerMessage { from, to, term, history: HistoryId::EMPTY, body });
    }

    let mut reports = Vec::new();
    loop {
        let effects = replica.poll_blocking(now).expect("the log can be read");
        for message in effects.messages {
            if let Body::Digest { index, digest } = message.body {
                assert_eq!(message.to, from, "reports go to the leader");
                reports.push((index, digest));
            }
        }
        let Some(job) = effects.job else { break };
        replica.synced(now, job.run().expect("the disk works"));
    }

    assert_eq!(replica.applied().index, commit_index);
    reports
}

#[test]
fn the_digest_covers_the_state_just_before_the_request() {
    use EntryKind::{Check, Command};

    // The digest is the number of commands before the request.
    assert_eq!(reports(&[Command, Command, Check, Command]), [(Index::new(3), 2)]);
    assert_eq!(reports(&[Command, Check]), [(Index::new(2), 1)]);

    let last = reports(&[Command, Check, Command, Command, Check, Command]);
    assert_eq!(last, [(Index::new(5), 3)], "only the last request gets a report");

    assert_eq!(reports(&[Check, Command]), [], "a state without a digest is not compared");
}

/// Returns a disk whose log shows that two of three voters have a different digest than this
/// member.
fn diverged_disk() -> MemDisk {
    let disk = MemDisk::new();
    let (mut log, _) = Log::open(disk.clone(), IDENTITY, options()).expect("a log");
    let mut builder = BlockBuilder::new();
    builder.push(EntryKind::Command, PROPOSER, 1, b"x");
    builder.push(EntryKind::Check, 0, 0, REQUEST);

    // A report has the member's number, its directory, the request's index and the digest.
    for voter in [2_u64, 3] {
        let numbers = [voter, 0, 2, 0x1234].map(u64::to_le_bytes);
        builder.push(EntryKind::Check, 0, 0, &[REPORT_PREFIX, numbers.as_flattened()].concat());
    }

    let hard_state = HardState { term: Term::new(1), ..HardState::default() };
    log.append(Some(hard_state), [&builder.finish(Index::new(1), Term::new(1))]);
    let job = log.begin_sync().expect("entries wait");
    log.finish_sync(job.run().expect("the disk works"));
    log.close().expect("the disk works");
    disk
}

/// Opens the log and applies all entries. Returns the applied index or the error message.
fn replay(disk: &MemDisk) -> Result<Index, String> {
    let now = Instant::default();
    let opened = Replica::open(setup([1, 2, 3]), disk.clone(), Count(0), now);
    let (mut replica, _) = opened.map_err(|error| error.to_string())?;

    let last = replica.status().last;
    let body = Body::Append(Append { previous: last, blocks: vec![], commit_index: last.index });
    let from = NodeId::new(2);
    let to = NodeId::new(1);
    replica
        .receive(now, PeerMessage { from, to, term: last.term, history: HistoryId::EMPTY, body });

    replica.poll_blocking(now).map_err(|fatal| fatal.to_string())?;
    Ok(replica.applied().index)
}

/// After an operator clears the `diverged` marker, the member replays the failed check without
/// stopping. This is needed if a majority is marked, because no quorum then remains to restore
/// those members.
#[test]
fn a_cleared_marker_disables_old_checks() {
    let disk = diverged_disk();

    let stopped = replay(&disk).expect_err("the majority has another state");
    assert!(stopped.contains("differs from that of a majority"), "{stopped}");

    let rejected = replay(&disk).expect_err("it is marked");
    assert!(rejected.contains("differed from that of a majority"), "{rejected}");

    // Once the marker is cleared, every later start applies all four entries.
    disk.rename("diverged", "diverged-cleared").expect("the disk works");
    for _ in 0..2 {
        let applied = replay(&disk);
        assert_eq!(applied, Ok(Index::new(4)));
    }
}

//! Tests of snapshot transfer and installation.

use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use quorate_log::{Identity, MemDisk, Options};
use quorate_raft::{Config, Membership, Message, Term};

use super::*;
use crate::decided::Decided;
use crate::effects::Setup;
use crate::job::{SnapshotDone, write};
use crate::machine::{Command, Wants, WriteOut};
use crate::snapshots::SnapshotPolicy;
use crate::{CheckPolicy, Members};

const IDENTITY: Identity = Identity { cluster: 7, member: 1, directory: 0 };

const PART_BYTES: usize = 1 << 18;

/// A state machine without state.
#[derive(Debug)]
struct Nothing;

impl StateMachine for Nothing {
    type Reply = ();

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<()>) {
        let waiting = commands.iter().filter(|command| command.wants == Wants::Reply);
        replies.extend(waiting.map(|_| ()));
    }

    fn snapshot(&self) -> WriteOut {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

fn members(ids: &[u64]) -> Members {
    Membership::of_voters(ids.iter().copied().map(NodeId::new)).into()
}

fn setup(bootstrap: Members) -> Setup {
    Setup {
        identity: IDENTITY,
        raft: Config {
            id: NodeId::new(1),
            election_timeout_min: Duration::from_millis(100),
            election_timeout_max: Duration::from_millis(200),
            heartbeat_interval: Duration::from_millis(20),
            append_bytes_max: 1 << 20,
            append_entries_max: 1024,
            inflight_appends_max: 4,
            inflight_bytes_max: 1 << 20,
            lease: None,
            seed: 1,
        },
        log: Options { segment_bytes: 4096, ..Options::default() },
        snapshots: SnapshotPolicy::default(),
        checks: CheckPolicy::default(),
        founders: Members::default(),
        bootstrap,
        force_new_cluster: false,
        origin: 1,
        proposals_max: 10,
        proposal_bytes_max: 1 << 20,
    }
}

/// Runs all pending log writes.
fn settle(replica: &mut Replica<MemDisk, Nothing>, now: Instant) {
    while let Some(job) = replica.effects(now).expect("the log can be read").job {
        replica.synced(now, job.run().expect("the disk works"));
    }
}

/// This member's next snapshot must carry the metadata forward. Otherwise a member that installs it
/// would resend applied proposals.
#[test]
fn a_snapshot_taken_in_brings_all_that_stands_beside_the_state() {
    let now = Instant::default();
    let opened = Replica::open(setup(members(&[1, 2])), MemDisk::new(), Nothing, now);
    let (mut replica, _) = opened.expect("a new member");
    let heartbeat = Message::Heartbeat { commit: Index::ZERO, round: 0, sent_at: now };
    let (from, to) = (NodeId::new(2), NodeId::new(1));
    let body = Body::Raft(heartbeat);
    replica.receive(now, PeerMessage { from, to, term: Term::new(5), body });
    settle(&mut replica, now);
    replica.decided.note(8, 1, Index::new(1));

    let mut decided = Decided { forgotten: Index::new(2), ..Decided::default() };
    decided.note(9, 4, Index::new(7));
    let meta = Meta { membership: (Index::new(6), members(&[1, 2, 3])), decided };
    let point = EntryId::new(Term::new(5), Index::new(10));
    let body: WriteOut = Box::new(|_| Ok(()));
    let file = write(&MemDisk::new(), IDENTITY, point, &meta.encode(), body);
    replica.on_received(now, Ok(file.expect("the disk works")));

    assert_eq!(replica.applied, point);
    assert_eq!(replica.decided, meta.decided);
    assert_eq!(replica.membership, meta.membership);
    assert_eq!(replica.raft.membership(), &meta.membership.1.membership);
    assert_eq!(replica.raft.last(), point);
}

/// Returns a follower in term 5 that needs a snapshot.
fn wanting(now: Instant) -> Replica<MemDisk, Nothing> {
    one_wanting(&[1, 2], now)
}

fn one_wanting(all: &[u64], now: Instant) -> Replica<MemDisk, Nothing> {
    let opened = Replica::open(setup(members(all)), MemDisk::new(), Nothing, now);
    let (mut replica, _) = opened.expect("a new member");
    let last = EntryId::new(Term::new(5), Index::new(10));
    let (from, to, term) = (NodeId::new(2), NodeId::new(1), Term::new(5));
    let vote = Message::Vote { last: EntryId::ZERO, by_transfer: false };
    let install = Message::InstallSnapshot { last };
    // A new member immediately acknowledges only a leader that it voted for. The new term must be
    // durable before the fetch starts.
    for message in [vote, install.clone(), install] {
        let body = Body::Raft(message);
        replica.receive(now, PeerMessage { from, to, term, body });
        settle(&mut replica, now);
    }
    assert!(replica.snapshots.fetch.is_some(), "a fetch has started");
    replica
}

/// Returns a snapshot that is slightly larger than three parts.
fn large(index: u64) -> SnapshotFile<MemDisk> {
    let meta = Meta { membership: (Index::ZERO, members(&[1, 2])), decided: Decided::default() };
    let point = EntryId::new(Term::new(5), Index::new(index));
    let body: WriteOut = Box::new(move |out| out.write_all(&vec![0; 3 * PART_BYTES + 7]));
    write(&MemDisk::new(), IDENTITY, point, &meta.encode(), body).expect("the disk works")
}

/// Delivers a part, runs the resulting jobs, and returns any warnings.
fn bring(
    replica: &mut Replica<MemDisk, Nothing>,
    now: Instant,
    file: &SnapshotFile<MemDisk>,
    offset: u64,
) -> Vec<Note> {
    let mut buffer = vec![0; PART_BYTES];
    let count = file.read_raw(offset, &mut buffer).expect("the disk works");
    let bytes = Bytes::copy_from_slice(&buffer[..count]);
    let (point, file_bytes) = (file.point(), file.file_bytes());
    let chunk = SnapshotChunk { point, file_bytes, offset, bytes };
    replica.on_snapshot_chunk(now, NodeId::new(2), chunk);
    let mut notes = Vec::new();
    loop {
        let effects = replica.effects(now).expect("the log can be read");
        notes.extend(effects.notes.into_iter().filter(Note::is_warning));
        if effects.snapshot_jobs.is_empty() {
            return notes;
        }
        for job in effects.snapshot_jobs {
            replica.snapshot_done(now, job.run());
        }
    }
}

fn received(replica: &Replica<MemDisk, Nothing>) -> Option<u64> {
    match replica.snapshots.fetch.as_ref()?.state {
        State::Receiving(ref transfer) => Some(transfer.parts.end()),
        State::Asking | State::Busy(_) => None,
    }
}

/// Duplicate, early and late parts are never written at the wrong offset.
#[test]
fn parts_are_put_together_in_order_whatever_comes() {
    let now = Instant::default();
    let (mut replica, file) = (wanting(now), large(10));
    let mut wrong = bring(&mut replica, now, &file, 0);
    let step = u64::try_from(PART_BYTES).expect("small");
    while let Some(next) = received(&replica) {
        wrong.extend(bring(&mut replica, now, &file, next + step));
        wrong.extend(bring(&mut replica, now, &file, next));
        if received(&replica).is_some() {
            wrong.extend(bring(&mut replica, now, &file, next));
        }
    }
    assert!(wrong.is_empty(), "{wrong:?}");
    assert_eq!(replica.applied, file.point());
}

/// The sender now has a newer snapshot of the same size. The transfer restarts once the sender has
/// offered it twice.
#[test]
fn parts_of_two_snapshots_are_not_put_together() {
    let mut now = Instant::default();
    let (mut replica, before, file) = (wanting(now), large(10), large(11));
    let mut wrong = bring(&mut replica, now, &before, 0);
    wrong.extend(bring(&mut replica, now, &before, 0));
    let mut next = received(&replica).expect("the transfer is incomplete");
    assert!(0 < next, "some of it is here");
    wrong.extend(bring(&mut replica, now, &file, next));
    assert_eq!(received(&replica), Some(next), "it may be a late answer to an earlier request");
    assert!(wrong.is_empty(), "{wrong:?}");
    now = now.after(replica.patience);
    assert_eq!(requested(&mut replica, now), [(before.point(), next)]);
    let over = bring(&mut replica, now, &file, 0);
    assert!(matches!(over[..], [Note::StartedOver { .. }]), "{over:?}");
    for _ in 0..10 {
        wrong.extend(bring(&mut replica, now, &file, next));
        let Some(wanted) = received(&replica) else { break };
        next = wanted;
    }
    assert!(wrong.is_empty(), "{wrong:?}");
    assert_eq!(replica.applied, file.point());
}

/// Returns the snapshot and offset of each request that the replica sends now.
fn requested(replica: &mut Replica<MemDisk, Nothing>, now: Instant) -> Vec<(EntryId, u64)> {
    let messages = replica.effects(now).expect("the log can be read").messages;
    let requests = messages.into_iter().filter_map(|message| {
        let Body::SnapshotRequest { point, offset } = message.body else { return None };
        Some((point, offset))
    });
    requests.collect()
}

/// The part that was received before is on the disk. The sender may still have the rest.
#[test]
fn after_a_restart_the_snapshot_is_requested_of_which_a_part_is_here() {
    let now = Instant::default();
    let (mut replica, file) = (wanting(now), large(10));
    for _ in 0..2 {
        let wrong = bring(&mut replica, now, &file, 0);
        assert!(wrong.is_empty(), "{wrong:?}");
    }
    let disk = replica.snapshots.disk.clone();
    drop(replica);
    let opened = Replica::open(setup(members(&[1, 2])), disk, Nothing, now);
    let (mut replica, _) = opened.expect("the data is intact");
    replica.want_snapshot(now, NodeId::new(2), Index::new(10));
    assert_eq!(requested(&mut replica, now), [(file.point(), 0)]);
    let wrong = bring(&mut replica, now, &file, 0);
    assert!(wrong.is_empty(), "{wrong:?}");
    assert!(received(&replica) > Some(1 << 17), "all complete chunks are kept");
}

/// A restart of the sender or a broken link only delays the transfer.
#[test]
fn a_silent_sender_is_asked_again_before_the_transfer_is_given_up() {
    let mut now = Instant::default();
    let (mut replica, file) = (wanting(now), large(10));
    bring(&mut replica, now, &file, 0);
    bring(&mut replica, now, &file, 0);
    let next = received(&replica).expect("the transfer is incomplete");
    let mut patience = replica.patience;
    for _ in 1..REQUESTS_MAX {
        now = now.after(patience);
        assert_eq!(requested(&mut replica, now), [(file.point(), next)]);
        patience *= 2;
    }
    now = now.after(patience);
    assert_eq!(requested(&mut replica, now), [(file.point(), 0)], "the fetch restarts");
}

/// A leader may be unaware that its snapshot is damaged.
#[test]
fn after_a_damaged_snapshot_another_member_is_asked() {
    let now = Instant::default();
    let mut replica = one_wanting(&[1, 2, 3], now);
    let third = NodeId::new(3);
    let error = SnapshotError::TooLarge { file: "a part".to_owned(), bytes: 2, bytes_max: 1 };
    replica.give_up_fetch(now, error);
    let now = now.after(replica.patience);
    replica.want_snapshot(now, NodeId::new(2), Index::new(10));
    let fetch = replica.snapshots.fetch.as_ref().expect("a fetch has started");
    assert_eq!(fetch.from, third);
}

/// Snapshots use the applied membership. The core uses the latest one in the log, also after a
/// restart.
#[test]
fn a_membership_outlives_a_restart_and_is_in_the_next_snapshot() {
    let disk = MemDisk::new();
    let opened = Replica::open(setup(members(&[1])), disk.clone(), Nothing, Instant::default());
    let (mut replica, _) = opened.expect("a new member");
    let now = Instant::default().after(Duration::from_secs(1));
    replica.timeout(now);
    settle(&mut replica, now);
    let target = quorate_raft::Target {
        voters: [NodeId::new(1)].into(),
        learners: [NodeId::new(2)].into(),
        expected: None,
    };
    let proposed = replica.raft.change_membership(now, &target).expect("it leads");
    replica.drain();
    assert_eq!(replica.membership, (Index::ZERO, members(&[1])), "it is not committed");
    settle(&mut replica, now);
    let expected = Membership { learners: target.learners, ..members(&[1]).membership };
    assert_eq!(replica.membership, (proposed.first.index, expected.clone().into()));
    replica.into_log().close().expect("the disk works");
    let opened = Replica::open(setup(members(&[1])), disk, Nothing, now);
    let (replica, _) = opened.expect("the log reopens");
    assert_eq!(replica.raft.commit(), Index::ZERO, "it does not know that it is committed");
    assert_eq!(replica.raft.membership(), &expected);
}

/// The log caught up while the snapshot was in transit.
#[test]
fn an_older_snapshot_that_arrives_late_changes_nothing() {
    let opened = Replica::open(setup(members(&[1])), MemDisk::new(), Nothing, Instant::default());
    let (mut replica, _) = opened.expect("a new member");
    let now = Instant::default().after(Duration::from_secs(1));
    replica.timeout(now);
    settle(&mut replica, now);
    replica.propose(now, [Bytes::from("a"), Bytes::from("b"), Bytes::from("c")]).expect("accepted");
    settle(&mut replica, now);
    let applied = replica.applied;
    assert_eq!(applied.index, Index::new(4));

    let meta = Meta { membership: (Index::ZERO, members(&[1, 2])), decided: Decided::default() };
    let point = EntryId::new(applied.term, Index::new(2));
    let body: WriteOut = Box::new(|_| Ok(()));
    let file = write(&MemDisk::new(), IDENTITY, point, &meta.encode(), body);
    replica.on_received(now, Ok(file.expect("the disk works")));
    assert_eq!(replica.applied, applied);
    assert_eq!(replica.membership, (Index::ZERO, members(&[1])));
    assert_eq!(replica.snapshots.point(), EntryId::ZERO, "the snapshot is not kept");
}

#[test]
fn nothing_is_forgotten_before_the_new_beginning_is_durable() {
    let now = Instant::default();
    let (mut replica, file) = (wanting(now), large(10));
    let point = file.point();
    replica.on_received(now, Ok(file));
    assert_eq!(replica.raft.last(), point);
    // Simulate a local snapshot that completes at this moment.
    replica.compact(point.index);
    settle(&mut replica, now);
    assert!(replica.reset.is_none(), "it is durable now");
    assert_eq!(replica.log.base(), point);
    settle(&mut replica, now);
    assert!(!replica.log.has_leftovers(), "the old segments are removed");
}

/// A newer snapshot is installed while a local one is being written.
#[test]
fn an_own_snapshot_that_is_done_late_takes_no_place() {
    let now = Instant::default();
    let (mut replica, newer) = (wanting(now), large(10));
    let point = newer.point();
    replica.snapshots.writing = Some(Index::new(4));
    replica.on_received(now, Ok(newer));
    settle(&mut replica, now);
    replica.snapshot_done(now, SnapshotDone::Written(Ok(large(4))));
    assert_eq!(replica.snapshot_point(), point);
    assert!(replica.snapshots.writing.is_none(), "the next may be taken");
}

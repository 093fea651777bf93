//! Tests of snapshot transfer and installation.

mod background;

use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use quorate_log::{Identity, MemDisk, Options, SnapshotError, SnapshotFile};
use quorate_raft::{Config, Index, Membership, Message, Term};

use super::*;
use crate::checkpoint::fetch::REQUESTS_MAX;
use crate::checkpoint::job::{CheckpointDone, write};
use crate::checkpoint::meta::Meta;
use crate::checkpoint::write::Written;
use crate::history::HistoryId;
use crate::proposals::dedup::AppliedProposals;
use crate::state_machine::{Command, ReplyMode, WriteSnapshot};
use crate::{
    Body, CheckPolicy, Fetched, Members, Notice, PeerMessage, Setup, SnapshotChunk, SnapshotPolicy,
};

const IDENTITY: Identity = Identity { cluster: 7, member: 1, directory: 0 };

const PART_BYTES: usize = 1 << 18;

/// A state machine without state.
#[derive(Debug)]
struct Stateless;

impl RawStateMachine for Stateless {
    type Reply = ();

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<()>) {
        let waiting = commands.iter().filter(|command| command.reply_mode == ReplyMode::Reply);
        replies.extend(waiting.map(|_| ()));
    }

    fn snapshot(&self) -> WriteSnapshot {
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
            linger: Duration::ZERO,
            inflight_appends_max: 4,
            inflight_bytes_max: 1 << 20,
            lease: None,
            seed: 1,
        },
        log: Options { segment_bytes: 4096, ..Options::default() },
        snapshots: SnapshotPolicy::default(),
        checks: CheckPolicy::default(),
        upgrades: crate::UpgradePolicy::default(),
        leader_priority: 0,
        founders: Members::default(),
        bootstrap,
        force_new_cluster: false,
        incarnation: 1,
        proposals_max: 10,
        proposal_bytes_max: 1 << 20,
        authenticates_peers: true,
        limits: Limits::default(),
    }
}

/// Delivers a message of member 2.
fn receive(replica: &mut Replica<MemDisk, Stateless>, now: Instant, term: Term, body: Body) {
    let from = NodeId::new(2);
    let to = NodeId::new(1);
    replica.receive(now, PeerMessage { from, to, term, history: HistoryId::EMPTY, body });
}

/// Runs all pending log writes.
fn settle(replica: &mut Replica<MemDisk, Stateless>, now: Instant) {
    while let Some(job) = replica.poll_blocking(now).expect("the log can be read").job {
        replica.synced(now, job.run().expect("the disk works"));
    }
}

/// Installing a snapshot adopts its membership and its table of applied proposals. This member's
/// next snapshot must include that table, or a peer that installs it would resend applied
/// proposals.
#[test]
fn installing_a_snapshot_restores_its_metadata() {
    let now = Instant::default();
    let opened = Replica::open(setup(members(&[1, 2])), MemDisk::new(), Stateless, now);
    let (mut replica, _) = opened.expect("a new member");

    // The term of a snapshot must be durable before the snapshot can be installed.
    let heartbeat = Message::Heartbeat {
        commit_index: Index::ZERO,
        acknowledged: EntryId::ZERO,
        round: 0,
        sent_at: now,
    };
    receive(&mut replica, now, Term::new(5), Body::Raft(heartbeat));
    settle(&mut replica, now);

    let mut applied_proposals =
        AppliedProposals { evicted_through: Index::new(2), ..AppliedProposals::default() };
    let incarnation = 9;
    let sequence = 4;
    applied_proposals.record(incarnation, sequence, Index::new(7));
    let meta = Meta {
        deltas: Vec::new(),
        is_local: false,
        membership: (Index::new(6), members(&[1, 2, 3])),
        applied_proposals,
    };
    let last_included = EntryId::new(Term::new(5), Index::new(10));
    let body: WriteSnapshot = Box::new(|_| Ok(()));
    let file = write(&MemDisk::new(), IDENTITY, last_included, &meta.encode(), body);
    install(&mut replica, now, file.expect("the disk works"));

    assert_eq!(replica.applied(), last_included);
    assert_eq!(replica.machine.meta().applied_proposals, meta.applied_proposals);
    assert_eq!(replica.machine.meta().membership, meta.membership);
    assert_eq!(replica.consensus.raft.membership(), &meta.membership.1.membership);
    assert_eq!(replica.consensus.raft.last(), last_included);
}

/// Reports that `file` has been fetched, and runs its restore.
fn install(replica: &mut Replica<MemDisk, Stateless>, now: Instant, file: SnapshotFile<MemDisk>) {
    replica.checkpoint_done(now, fetched(file));
    replica.poll_machine(now, true).expect("the log is readable");
}

#[test]
fn the_log_is_kept_and_no_fetch_starts_until_the_restore_has_finished() {
    let now = Instant::default();
    let mut replica = fetching_follower(now);
    let file = large(10);
    let last_included = file.last_included();

    // While the restore waits in `job`, the leader requires the same snapshot again.
    replica.checkpoint_done(now, fetched(file));
    let job = replica.poll(now).unwrap().apply.expect("the restore runs in the background");
    want_snapshot(&mut replica, now, last_included.index);
    assert!(!replica.checkpoints.is_fetching());
    assert!(replica.consensus.raft.last() < last_included);

    replica.apply_done(now, job.run()).unwrap();
    assert_eq!(replica.applied(), last_included);
    assert_eq!(replica.consensus.raft.last(), last_included);
}

/// Returns a follower in term 5 that needs a snapshot.
fn fetching_follower(now: Instant) -> Replica<MemDisk, Stateless> {
    fetching_follower_of(&[1, 2], now)
}

fn fetching_follower_of(all: &[u64], now: Instant) -> Replica<MemDisk, Stateless> {
    let opened = Replica::open(setup(members(all)), MemDisk::new(), Stateless, now);
    let (mut replica, _) = opened.expect("a new member");

    let last = EntryId::new(Term::new(5), Index::new(10));
    let term = Term::new(5);
    let vote = Message::Vote { last: EntryId::ZERO, by_transfer: false };
    let install = Message::InstallSnapshot { last };
    // The vote request moves the follower to term 5, which must be durable before the fetch starts.
    for message in [vote, install.clone(), install] {
        receive(&mut replica, now, term, Body::Raft(message));
        settle(&mut replica, now);
    }

    assert!(replica.checkpoints.is_fetching(), "a fetch has started");
    replica
}

/// Returns a snapshot that ends at `index` in term 5. It is slightly larger than three parts.
fn large(index: u64) -> SnapshotFile<MemDisk> {
    let meta = Meta {
        deltas: Vec::new(),
        is_local: false,
        membership: (Index::ZERO, members(&[1, 2])),
        applied_proposals: AppliedProposals::default(),
    };
    let last_included = EntryId::new(Term::new(5), Index::new(index));
    let body: WriteSnapshot = Box::new(move |out| out.write_all(&vec![0; 3 * PART_BYTES + 7]));
    write(&MemDisk::new(), IDENTITY, last_included, &meta.encode(), body).expect("the disk works")
}

/// Delivers a part, runs the resulting jobs, and returns any warnings.
fn deliver(
    replica: &mut Replica<MemDisk, Stateless>,
    now: Instant,
    file: &SnapshotFile<MemDisk>,
    offset: u64,
) -> Vec<Notice> {
    let mut buffer = vec![0; PART_BYTES];
    let count = file.read_raw(offset, &mut buffer).expect("the disk works");
    let bytes = Bytes::copy_from_slice(&buffer[..count]);
    let last_included = file.last_included();
    let file_bytes = file.file_bytes();
    let chunk = SnapshotChunk { delta: 0, last_included, file_bytes, offset, bytes };
    let context = context(now, &replica.consensus, &replica.machine);
    replica.checkpoints.on_chunk(&context, NodeId::new(2), chunk, &mut replica.outbox);

    let mut notices = Vec::new();
    loop {
        let effects = replica.poll_blocking(now).expect("the log can be read");
        notices.extend(effects.notices.into_iter().filter(Notice::is_warning));
        if effects.checkpoint_jobs.is_empty() {
            return notices;
        }
        for job in effects.checkpoint_jobs {
            replica.checkpoint_done(now, job.run());
        }
    }
}

/// Returns the offset that the running transfer needs next, or `None` if no transfer is running.
fn received(replica: &Replica<MemDisk, Stateless>) -> Option<u64> {
    replica.checkpoints.received_bytes()
}

/// Returns the result of the last job of a transfer.
fn fetched(file: SnapshotFile<MemDisk>) -> CheckpointDone<MemDisk> {
    CheckpointDone::Finished(Ok(Fetched::Complete(file.into())))
}

/// Tells the replica to fetch a snapshot from member 2 that reaches at least `index_min`.
fn want_snapshot(replica: &mut Replica<MemDisk, Stateless>, now: Instant, index_min: Index) {
    let context = context(now, &replica.consensus, &replica.machine);
    replica.checkpoints.want_snapshot(&context, NodeId::new(2), index_min, &mut replica.outbox);
}

/// Duplicate, early and late parts are never written at the wrong offset.
#[test]
fn parts_are_assembled_in_order() {
    let now = Instant::default();
    let mut replica = fetching_follower(now);
    let file = large(10);
    let mut warnings = deliver(&mut replica, now, &file, 0);
    let step = u64::try_from(PART_BYTES).expect("small");

    // Deliver each part three times: too early, in its turn, and as a duplicate.
    while let Some(next) = received(&replica) {
        warnings.extend(deliver(&mut replica, now, &file, next + step));
        warnings.extend(deliver(&mut replica, now, &file, next));
        if received(&replica).is_some() {
            warnings.extend(deliver(&mut replica, now, &file, next));
        }
    }

    assert!(warnings.is_empty(), "{warnings:?}");
    assert_eq!(replica.applied(), file.last_included());
}

/// During a transfer, the sender switches to a newer snapshot of the same size. The receiver
/// ignores the first part from the newer snapshot, and starts over if another arrives after a
/// timeout.
#[test]
fn parts_of_two_snapshots_are_not_put_together() {
    let mut now = Instant::default();
    let mut replica = fetching_follower(now);
    let older = large(10);
    let newer = large(11);
    let mut warnings = deliver(&mut replica, now, &older, 0);
    warnings.extend(deliver(&mut replica, now, &older, 0));

    let mut next = received(&replica).expect("the transfer is incomplete");
    assert!(0 < next, "the first part has been written");

    warnings.extend(deliver(&mut replica, now, &newer, next));
    assert_eq!(received(&replica), Some(next), "the part may be a late response");
    assert!(warnings.is_empty(), "{warnings:?}");

    // After a timeout, the receiver asks again, and the sender responds with the newer snapshot.
    now = now.after(replica.consensus.setup.election_timeout);
    let requests = requested(&mut replica, now);
    assert_eq!(requests, [(older.last_included(), next)]);
    let notices = deliver(&mut replica, now, &newer, 0);
    assert!(matches!(notices[..], [Notice::StartedOver { .. }]), "{notices:?}");

    for _ in 0..10 {
        warnings.extend(deliver(&mut replica, now, &newer, next));
        let Some(wanted) = received(&replica) else { break };
        next = wanted;
    }

    assert!(warnings.is_empty(), "{warnings:?}");
    assert_eq!(replica.applied(), newer.last_included());
}

/// Returns the snapshot and offset of each request that the replica sends now.
fn requested(replica: &mut Replica<MemDisk, Stateless>, now: Instant) -> Vec<(EntryId, u64)> {
    let messages = replica.poll_blocking(now).expect("the log can be read").messages;
    let requests = messages.into_iter().filter_map(|message| {
        let Body::SnapshotRequest { last_included, offset, .. } = message.body else { return None };
        Some((last_included, offset))
    });
    requests.collect()
}

/// The receiver restarts after writing one part to disk. It requests the same snapshot again and
/// keeps the data already written.
#[test]
fn a_partial_transfer_resumes_after_a_restart() {
    let now = Instant::default();
    let mut replica = fetching_follower(now);
    let file = large(10);

    // The first delivery only begins the transfer, and the second one is written.
    for _ in 0..2 {
        let warnings = deliver(&mut replica, now, &file, 0);
        assert!(warnings.is_empty(), "{warnings:?}");
    }

    let disk = replica.consensus.setup.disk.clone();
    drop(replica);
    let opened = Replica::open(setup(members(&[1, 2])), disk, Stateless, now);
    let (mut replica, _) = opened.expect("the data is intact");

    want_snapshot(&mut replica, now, Index::new(10));
    let requests = requested(&mut replica, now);
    assert_eq!(requests, [(file.last_included(), 0)]);
    let warnings = deliver(&mut replica, now, &file, 0);
    assert!(warnings.is_empty(), "{warnings:?}");
    assert!(received(&replica) > Some(PART_BYTES as u64 / 2), "all complete chunks are kept");
}

/// A restart of the sender or a broken link only delays the transfer.
#[test]
fn requests_to_a_silent_sender_are_retried_with_backoff() {
    let mut now = Instant::default();
    let mut replica = fetching_follower(now);
    let file = large(10);
    deliver(&mut replica, now, &file, 0);
    deliver(&mut replica, now, &file, 0);
    let next = received(&replica).expect("the transfer is incomplete");

    // The receiver requests the missing part again after each timeout, which doubles.
    let mut timeout = replica.consensus.setup.election_timeout;
    for _ in 1..REQUESTS_MAX {
        now = now.after(timeout);
        let requests = requested(&mut replica, now);
        assert_eq!(requests, [(file.last_included(), next)]);
        timeout *= 2;
    }

    now = now.after(timeout);
    let requests = requested(&mut replica, now);
    assert_eq!(requests, [(file.last_included(), 0)], "the fetch restarts");
}

/// The leader may be unaware that its snapshot is damaged, so the next fetch must use another peer.
#[test]
fn another_peer_is_tried_after_a_damaged_snapshot() {
    let now = Instant::default();
    let mut replica = fetching_follower_of(&[1, 2, 3], now);
    let third = NodeId::new(3);

    // The transfer from member 2 ends with an invalid file.
    let error = SnapshotError::TooLarge { file: "a part".to_owned(), bytes: 2, bytes_max: 1 };
    replica.checkpoint_done(now, CheckpointDone::Finished(Err(error)));

    let now = now.after(replica.consensus.setup.election_timeout);
    want_snapshot(&mut replica, now, Index::new(10));
    let request = replica.outbox.messages.pop().expect("a fetch has started");
    assert_eq!(request.to, third);
}

/// The membership recorded for snapshots changes only once its entry is applied. The core uses the
/// latest membership in the log, also after a restart.
#[test]
fn a_membership_outlives_a_restart_and_is_in_the_next_snapshot() {
    let disk = MemDisk::new();
    let opened = Replica::open(setup(members(&[1])), disk.clone(), Stateless, Instant::default());
    let (mut replica, _) = opened.expect("a new member");
    let now = Instant::default().after(Duration::from_secs(1));
    replica.timeout(now);
    settle(&mut replica, now);

    let target = quorate_raft::MembershipChange {
        voters: [NodeId::new(1)].into(),
        learners: [NodeId::new(2)].into(),
        expected: None,
    };
    let proposed = replica.consensus.raft.change_membership(now, &target).expect("it leads");
    replica.process_ready();
    assert_eq!(
        replica.machine.meta().membership,
        (Index::ZERO, members(&[1])),
        "the change is not committed"
    );

    settle(&mut replica, now);

    let expected = Membership { learners: target.learners, ..members(&[1]).membership };
    assert_eq!(replica.machine.meta().membership, (proposed.first.index, expected.clone().into()));

    replica.into_log().close().expect("the disk works");
    let opened = Replica::open(setup(members(&[1])), disk, Stateless, now);
    let (replica, _) = opened.expect("the log reopens");
    assert_eq!(
        replica.consensus.raft.commit_index(),
        Index::ZERO,
        "a restart forgets the commit index"
    );
    assert_eq!(replica.consensus.raft.membership(), &expected);
}

/// The member applied later entries while the snapshot was in transit, so the snapshot is ignored.
#[test]
fn an_older_snapshot_that_arrives_late_changes_nothing() {
    let opened = Replica::open(setup(members(&[1])), MemDisk::new(), Stateless, Instant::default());
    let (mut replica, _) = opened.expect("a new member");
    let now = Instant::default().after(Duration::from_secs(1));
    replica.timeout(now);
    settle(&mut replica, now);

    replica.enqueue(now, [Bytes::from("a"), Bytes::from("b"), Bytes::from("c")]).expect("accepted");
    settle(&mut replica, now);
    let applied = replica.applied();
    assert_eq!(applied.index, Index::new(4));

    // The snapshot ends at entry 2, and has another membership.
    let meta = Meta {
        deltas: Vec::new(),
        is_local: false,
        membership: (Index::ZERO, members(&[1, 2])),
        applied_proposals: AppliedProposals::default(),
    };
    let last_included = EntryId::new(applied.term, Index::new(2));
    let body: WriteSnapshot = Box::new(|_| Ok(()));
    let file = write(&MemDisk::new(), IDENTITY, last_included, &meta.encode(), body);

    install(&mut replica, now, file.expect("the disk works"));
    assert_eq!(replica.applied(), applied);
    assert_eq!(replica.machine.meta().membership, (Index::ZERO, members(&[1])));
    assert_eq!(replica.checkpoints.last_included(), EntryId::ZERO, "the snapshot is not kept");
}

#[test]
fn compaction_waits_until_the_log_reset_is_durable() {
    let now = Instant::default();
    let mut replica = fetching_follower(now);
    let file = large(10);
    let last_included = file.last_included();
    install(&mut replica, now, file);
    assert_eq!(replica.consensus.raft.last(), last_included);

    // A local snapshot completes and compacts the log, while the reset is not yet durable.
    replica.consensus.compact(last_included.index);
    settle(&mut replica, now);
    assert!(!replica.consensus.has_pending_reset(), "the reset is durable now");
    assert_eq!(replica.consensus.log.base(), last_included);

    settle(&mut replica, now);
    assert!(!replica.consensus.log.has_leftovers(), "the old deltas are removed");
}

/// A newer snapshot is installed while a local one is being written.
#[test]
fn a_late_local_snapshot_does_not_replace_a_newer_one() {
    let now = Instant::default();
    let mut replica = fetching_follower(now);
    let newer = large(10);
    let last_included = newer.last_included();
    replica.checkpoints.set_writing(Some(Index::new(4)));
    install(&mut replica, now, newer);
    settle(&mut replica, now);

    replica.checkpoint_done(
        now,
        CheckpointDone::Written(Ok(Written {
            checkpoint: large(4).into(),
            damage: None,
            rewrite_error: None,
        })),
    );
    assert_eq!(replica.last_included(), last_included);
    assert!(!replica.checkpoints.is_writing(), "the next may be taken");
}

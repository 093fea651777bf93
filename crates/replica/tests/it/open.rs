//! Tests of startup and recovery.

use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use quorate_log::{BlockBuilder, Disk, EntryKind, Identity, Log, MemDisk, identity};
use quorate_raft::{
    EntryId, HardState, Index, Instant, MemberKind, Membership, Message, NodeId, Term,
};
use quorate_replica::{
    Body, Command, HistoryId, Members, Notice, OpenError, PeerMessage, RawStateMachine, Release,
    Replica, Setup, SnapshotChunk, SnapshotPolicy, StoppedMember, Survivor, Version, WriteSnapshot,
    bootstrap, marker, start,
};

use crate::{IDENTITY, Stateless, options};

/// The member after it has lost its first data directory.
const NEXT: NodeId = NodeId::new(1).in_directory(7);

fn setup() -> Setup {
    crate::setup([1])
}

/// Returns a disk with a log of several segments.
fn written() -> MemDisk {
    let disk = MemDisk::new();
    let (mut log, _) = Log::open(disk.clone(), IDENTITY, options()).expect("a new log");
    for index in 1..=20 {
        let mut builder = BlockBuilder::new();
        builder.push(EntryKind::Command, 1, index, &Bytes::from(vec![7; 1000]));
        let block = builder.finish(Index::new(index), Term::new(1));
        let hard_state = HardState { term: Term::new(1), ..HardState::default() };
        log.append((index == 1).then_some(hard_state), [&block]);
    }
    let job = log.begin_sync().expect("entries wait");
    log.finish_sync(job.run().expect("the disk works"));
    log.close().expect("the disk works");
    disk
}

/// Startup fails if the first log segment is missing. Otherwise the member would apply the
/// remaining entries to an empty state.
#[test]
fn a_log_without_its_first_segment_is_rejected() {
    let disk = written();
    let segments: Vec<String> =
        disk.list().expect("a list").into_iter().filter(|name| name.ends_with(".seg")).collect();
    assert!(3 <= segments.len(), "{segments:?}");
    let whole = Replica::open(setup(), disk.clone(), Stateless, Instant::default());
    drop(whole.expect("the log is whole"));
    let first = segments.iter().min().expect("there are some");
    disk.remove(first).expect("the disk works");
    let rejected = Replica::open(setup(), disk, Stateless, Instant::default());
    let error = rejected.expect_err("entries are missing");
    assert!(matches!(error, OpenError::MissingSnapshot { .. }), "{error}");
    let text = error.to_string();
    assert!(text.contains("files are missing"), "{text}");
}

#[test]
fn a_snapshot_that_ends_before_the_log_is_not_restored() {
    let disk = written();
    disk.remove("log-0000000000000001.seg").expect("the disk works");
    let old = snapshotted(EntryId::new(Term::new(1), Index::new(1)), sole_voter());
    for (name, _) in old.files().iter().filter(|(name, _)| name.starts_with("snapshot-")) {
        disk.set_content(name, old.content(name).expect("the file is listed"));
    }
    let opened = Replica::open(setup(), disk, Stateless, Instant::default());
    assert!(matches!(opened, Err(OpenError::MissingSnapshot { .. })), "{opened:?}");
}

/// A log with a missing segment is not quarantined, because the operator may still be able to
/// restore that file.
#[test]
fn a_log_whose_beginning_is_missing_is_not_replaced() {
    let disk = written();
    disk.remove("log-0000000000000001.seg").expect("the disk works");
    let mut may_rejoin = |_: u64, reason: &str| panic!("nothing is damaged: {reason}");
    let opened =
        Replica::open_or_replace(setup(), disk, Stateless, Instant::default(), &mut may_rejoin);
    assert!(matches!(opened, Err(OpenError::MissingSnapshot { .. })), "{opened:?}");
}

/// The peers decide whether the log is replaced. The snapshot and the quarantined files are kept.
#[test]
fn a_damaged_log_is_replaced_if_the_member_may_rejoin() {
    let last_included = EntryId::new(Term::new(3), Index::new(40));
    let disk = snapshotted(last_included, Membership::of_voters([1, 2, 3].map(NodeId::new)));
    let log = disk.list().expect("a list").into_iter().find(|name| name.ends_with(".seg"));
    assert!(disk.rot(&log.expect("there is one"), 300, 1));
    let mut next = None;
    let mut open = || {
        let mut may_rejoin = |_: u64, reason: &str| {
            assert!(reason.contains(" is damaged at offset "), "{reason}");
            next.replace(7)
        };
        let mut setup = setup();
        let now = Instant::default();
        setup.identity = identity(&disk).expect("the data is intact").expect("there is one");
        setup.raft.id = setup.identity.node();
        Replica::open_or_replace(setup, disk.clone(), Stateless, now, &mut may_rejoin)
    };
    let rejected = open();
    assert!(matches!(rejected, Err(OpenError::Log(_))), "{rejected:?}");
    let (replica, notices) = open().expect("the member may rejoin");
    assert!(matches!(notices[..], [Notice::Quarantined { .. }]), "{notices:?}");
    assert_eq!((replica.raft().last(), replica.raft().id()), (last_included, NEXT));
    drop(replica);
    let (replica, notices) = open().expect("the data is intact");
    assert_eq!((replica.raft().last(), replica.raft().id()), (last_included, NEXT));
    assert!(notices.is_empty(), "{notices:?}");
    assert!(disk.list().expect("a list").iter().any(|name| name.contains(".damaged-")));
}

/// A compacted log needs its snapshot. If the snapshot's header is damaged, both are replaced.
#[test]
fn a_log_behind_a_damaged_snapshot_is_replaced() {
    let last_included = EntryId::new(Term::new(3), Index::new(40));
    let disk = snapshotted(last_included, Membership::of_voters([1, 2, 3].map(NodeId::new)));
    let opened = Replica::open(setup(), disk.clone(), Stateless, Instant::default());
    drop(opened.expect("the data is intact"));
    let snapshot = disk.list().expect("a list").into_iter().find(|name| name.contains("snap"));
    assert!(disk.rot(&snapshot.expect("there is one"), 20, 1));
    let rejected = Replica::open(setup(), disk.clone(), Stateless, Instant::default());
    assert!(matches!(rejected, Err(OpenError::MissingSnapshot { .. })), "{rejected:?}");
    let mut may_rejoin = |_: u64, _: &str| Some(7);
    let opened =
        Replica::open_or_replace(setup(), disk, Stateless, Instant::default(), &mut may_rejoin);
    let (replica, _) = opened.expect("the member may rejoin");
    assert_eq!((replica.raft().last(), replica.raft().id()), (EntryId::ZERO, NEXT));
}

/// Returns a disk that was bootstrapped from a snapshot.
fn snapshotted(last_included: EntryId, membership: Membership) -> MemDisk {
    let disk = MemDisk::new();
    let body: WriteSnapshot = Box::new(|_| Ok(()));
    bootstrap(&disk, IDENTITY, options(), membership.into(), last_included, body)
        .expect("the disk works");
    disk
}

fn sole_voter() -> Membership {
    Membership::of_voters([NodeId::new(1)])
}

#[test]
fn a_salvage_reports_a_log_that_ends_before_its_checkpoint() {
    for (index, is_complete) in [(10, true), (20, true), (21, false)] {
        let disk = written();
        let from = snapshotted(EntryId::new(Term::new(1), Index::new(index)), sole_voter());
        let (name, _) = from.files().into_iter().find(|(name, _)| name.ends_with(".snap")).unwrap();
        disk.set_content(&name, from.content(&name).expect("it is there"));

        let supported = Version { release: Release::CURRENT, machine: 0 };
        let member = StoppedMember::open(disk, supported).expect("nothing is damaged");
        assert_eq!(member.last_index(), Index::new(index.max(20)));
        assert_eq!(member.may_lack_end(), !is_complete);
    }
}

#[test]
fn a_salvage_takes_no_members_from_a_checkpoint_after_its_last_entry() {
    let checkpoint = EntryId::new(Term::new(1), Index::new(10));
    let disk = snapshotted(checkpoint, sole_voter());
    let supported = Version { release: Release::CURRENT, machine: 0 };
    let member = StoppedMember::open(disk, supported).expect("nothing is damaged");

    for (last, expected) in [(9, None), (10, Some(sole_voter())), (11, Some(sole_voter()))] {
        let members = member.members(Index::new(last));
        assert_eq!(members.map(|members| members.membership), expected, "up to entry {last}");
    }
}

/// The survivors compare these entries, so a wrong one could select a log that lacks writes.
#[test]
fn a_survivor_reports_the_end_of_its_log_unless_a_snapshot_replaces_that_log() {
    let entry = |term, index| EntryId::new(Term::new(term), Index::new(index));
    let log_end = entry(1, 20);
    let in_log = entry(1, 10);
    let after_log = entry(1, 30);
    let conflicting = entry(2, 10);

    for (snapshot, last) in [(in_log, log_end), (after_log, after_log), (conflicting, conflicting)]
    {
        let disk = written();
        let from = snapshotted(snapshot, sole_voter());
        let (name, _) = from.files().into_iter().find(|(name, _)| name.ends_with(".snap")).unwrap();
        disk.set_content(&name, from.content(&name).expect("it is there"));

        let survivor = Survivor::read(&disk, IDENTITY, options(), &mut Vec::new());

        let survivor = survivor.expect("the disk works").expect("the snapshot has members");
        assert_eq!(survivor.last, last, "with a snapshot at {snapshot}");
    }
}

/// Such a directory may have only a part of a log.
#[test]
fn a_directory_is_empty_during_an_unfinished_restore_or_discard() {
    for name in ["restoring", "discarding"] {
        let disk = written();
        assert!(!start::is_empty(&disk));

        marker::write(&disk, name, "").expect("the disk works");

        assert!(start::is_empty(&disk), "{name}");
    }
}

/// The member stopped after receiving a snapshot but before resetting its log. The log either ends
/// before the snapshot or conflicts with it.
#[test]
fn a_log_that_does_not_match_the_snapshot_is_reset() {
    for (term, index) in [(1, 30), (2, 30), (2, 20), (2, 10)] {
        let last_included = EntryId::new(Term::new(term), Index::new(index));
        let disk = written();
        let from = snapshotted(last_included, sole_voter());
        let (name, _) = from.files().into_iter().find(|(name, _)| name.ends_with(".snap")).unwrap();
        disk.set_content(&name, from.content(&name).expect("it is there"));
        for round in 0..2 {
            let opened = Replica::open(setup(), disk.clone(), Stateless, Instant::default());
            let (replica, _) = opened.expect("the snapshot is intact");
            let status = replica.status();
            let expected = (last_included, last_included, last_included.index, last_included.term);
            let found = (status.base, status.last, status.commit_index, status.term);
            assert_eq!(found, expected, "start {round} with {last_included}");
            assert_eq!(replica.applied(), last_included);
            assert_eq!(replica.log().base(), last_included);
            replica.into_log().close().expect("the disk works");
        }
    }
}

/// A log that contains the snapshot's last entry keeps the later entries.
#[test]
fn a_log_that_extends_past_the_snapshot_is_kept() {
    let last_included = EntryId::new(Term::new(1), Index::new(10));
    let disk = written();
    let from = snapshotted(last_included, sole_voter());
    let (name, _) = from.files().into_iter().find(|(name, _)| name.ends_with(".snap")).unwrap();
    disk.set_content(&name, from.content(&name).expect("it is there"));
    let opened = Replica::open(setup(), disk, Stateless, Instant::default());
    let (replica, _) = opened.expect("the snapshot is intact");
    let status = replica.status();
    assert_eq!((status.last.index, status.commit_index), (Index::new(20), last_included.index));
    assert_eq!(replica.applied(), last_included);
}

/// The snapshot's membership overrides the initial settings.
#[test]
fn the_members_are_those_of_the_snapshot() {
    let last_included = EntryId::new(Term::new(1), Index::new(10));
    let mut others = sole_voter();
    others.incoming.insert(NodeId::new(2));
    let opened = Replica::open(
        setup(),
        snapshotted(last_included, others.clone()),
        Stateless,
        Instant::default(),
    );
    let (replica, _) = opened.expect("the snapshot is intact");
    assert_eq!(replica.raft().membership(), &others);
    assert_eq!(replica.status().member_kind, MemberKind::Voter);
}

/// A state machine that fails to restore, and panics if it is used anyway.
#[derive(Debug)]
struct Lost;

impl RawStateMachine for Lost {
    type Reply = ();

    fn apply(&mut self, commands: &[Command], _: &mut Vec<()>) {
        panic!("{} commands for a state that is not there", commands.len());
    }

    fn snapshot(&self) -> WriteSnapshot {
        panic!("a snapshot of a state that is not there")
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Err(io::Error::new(io::ErrorKind::InvalidData, "damaged"))
    }
}

/// The snapshot is damaged and the log is compacted. The member still votes, leads and commits, but
/// it neither applies entries nor writes snapshots.
#[test]
fn a_missing_state_is_never_used() {
    let last_included = EntryId::new(Term::new(1), Index::new(10));
    // Add a peer from which the state could be fetched. Without a peer, startup would fail.
    let mut members = sole_voter();
    members.learners.insert(NodeId::new(2));
    let disk = snapshotted(last_included, members);
    let snapshots = SnapshotPolicy { log_bytes: 0, trailing_bytes: 0, ..Default::default() };
    let setup = Setup { snapshots, ..setup() };
    let opened = Replica::open(setup, disk, Lost, Instant::default());
    let (mut replica, notices) = opened.expect("the log is intact");
    let is_missing =
        |notice: &Notice| matches!(notice, Notice::StateMissing { base } if *base == last_included);
    assert!(notices.iter().any(is_missing), "{notices:?}");
    let now = Instant::default().after(Duration::from_secs(1));
    replica.timeout(now);
    for _ in 0..10 {
        let effects = replica.poll_blocking(now).expect("the log can be read");
        assert!(effects.checkpoint_jobs.is_empty(), "{:?}", effects.checkpoint_jobs);
        replica.take_snapshot();
        if let Some(job) = effects.job {
            replica.synced(now, job.run().expect("the disk works"));
        }
        assert!(now < replica.deadline(), "it would never sleep");
    }
    let status = replica.status();
    assert!(last_included.index < status.commit_index, "it leads: {status:?}");
    assert_eq!(replica.applied(), EntryId::ZERO);
}

/// A state machine whose first restore fails.
struct Damaged {
    is_damaged: bool,
}

impl RawStateMachine for Damaged {
    type Reply = ();

    fn apply(&mut self, _: &[Command], _: &mut Vec<()>) {}

    fn snapshot(&self) -> WriteSnapshot {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        match std::mem::take(&mut self.is_damaged) {
            true => Err(io::Error::new(io::ErrorKind::InvalidData, "damaged")),
            false => Ok(()),
        }
    }
}

/// A peer sends a snapshot from a term that this member does not know yet. It is installed only
/// after that term is durable.
#[test]
fn a_snapshot_of_an_unknown_term_is_not_installed() {
    let three = Membership::of_voters([1, 2, 3].map(NodeId::new));
    let old = EntryId::new(Term::new(1), Index::new(10));
    let new = EntryId::new(Term::new(7), Index::new(200));
    let other = snapshotted(new, three.clone());
    let (name, _) = other.files().into_iter().find(|(name, _)| name.ends_with(".snap")).unwrap();
    let bytes = Bytes::from(other.content(&name).expect("it is there"));
    let setup = Setup { bootstrap: three.clone().into(), ..setup() };
    let machine = Damaged { is_damaged: true };
    let opened = Replica::open(setup, snapshotted(old, three), machine, Instant::default());
    let (mut replica, _) = opened.expect("the log is intact");
    let mut now = Instant::default();
    let mut installed = [false; 2];
    for installed in &mut installed {
        // Run long enough for the fetch to be retried. No election starts, because `timeout` is
        // never called.
        for _ in 0..30 {
            now = now.after(Duration::from_millis(10));
            let effects = replica.poll_blocking(now).expect("the log can be read");
            for message in effects.messages {
                let Body::SnapshotRequest { offset, .. } = message.body else { continue };
                let rest = bytes.slice(usize::try_from(offset).expect("small")..);
                let file_bytes = bytes.len() as u64;
                let chunk =
                    SnapshotChunk { delta: 0, last_included: new, file_bytes, offset, bytes: rest };
                let from = message.to;
                let to = message.from;
                let term = Term::new(1);
                let body = Body::SnapshotChunk(chunk);
                replica
                    .receive(now, PeerMessage { from, to, term, history: HistoryId::EMPTY, body });
            }
            for job in effects.checkpoint_jobs {
                replica.checkpoint_done(now, job.run());
            }
            if let Some(job) = effects.job {
                replica.synced(now, job.run().expect("the disk works"));
            }
        }
        *installed = replica.applied() == new;
        let commit = Index::ZERO;
        let sent_at = Instant::default();
        let body = Body::Raft(Message::Heartbeat {
            commit_index: commit,
            acknowledged: EntryId::ZERO,
            round: 0,
            sent_at,
        });
        let from = NodeId::new(2);
        let to = NodeId::new(1);
        replica.receive(
            now,
            PeerMessage { from, to, term: Term::new(7), history: HistoryId::EMPTY, body },
        );
    }
    assert_eq!(installed, [false, true]);
}

/// Polls the replica several times and runs its log writes.
fn settle(replica: &mut Replica<MemDisk, Stateless>, now: Instant) {
    for _ in 0..10 {
        let effects = replica.poll_blocking(now).expect("the log can be read");
        if let Some(job) = effects.job {
            replica.synced(now, job.run().expect("the disk works"));
        }
    }
}

/// Opens the only founder of a cluster.
fn founder(disk: &MemDisk, context: &'static str) -> Replica<MemDisk, Stateless> {
    let number = NodeId::new(1);
    let contexts = [(number, Bytes::from(context))].into();
    let founders = Members { contexts, ..sole_voter().into() };
    let identity = Identity { directory: 7, ..IDENTITY };
    let mut setup = Setup { founders, bootstrap: Members::default(), identity, ..setup() };
    setup.raft.id = identity.node();
    let opened = Replica::open(setup, disk.clone(), Stateless, Instant::default());
    opened.expect("the directory is intact").0
}

/// The log records the founders, so later changes to the settings have no effect.
#[test]
fn a_founding_entry_records_the_data_directory_and_context() {
    let disk = MemDisk::new();
    for context in ["first", "later"] {
        let mut replica = founder(&disk, context);
        let now = Instant::default().after(Duration::from_secs(1));
        replica.timeout(now);
        settle(&mut replica, now);
        assert!(replica.raft().is_leader());
        let members = replica.members_applied();
        assert_eq!(members.membership, Membership::of_voters([NEXT]));
        assert_eq!(members.contexts, [(NEXT, Bytes::from("first"))].into());
    }
}

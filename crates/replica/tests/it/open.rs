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

/// The data directory that the member gets when it has lost its first one.
const NEXT_DIRECTORY: u64 = 7;

/// The id of the member with that directory.
const NEXT: NodeId = NodeId::new(1).in_directory(NEXT_DIRECTORY);

const FIRST_SEGMENT: &str = "log-0000000000000001.seg";

fn setup() -> Setup {
    crate::setup([1])
}

/// Returns a disk whose log has the entries 1 to 20 of term 1, in several segments.
pub(crate) fn disk_with_log() -> MemDisk {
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
    let disk = disk_with_log();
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

/// The snapshot ends at entry 1, but the removed segment also had later entries. That leaves a gap
/// between the snapshot and the log.
#[test]
fn a_snapshot_that_ends_before_the_log_is_not_restored() {
    let disk = disk_with_log_and_snapshot(entry(1, 1));
    disk.remove(FIRST_SEGMENT).expect("the disk works");

    let opened = Replica::open(setup(), disk, Stateless, Instant::default());

    assert!(matches!(opened, Err(OpenError::MissingSnapshot { .. })), "{opened:?}");
}

/// A log with a missing segment is not quarantined, because the operator may still be able to
/// restore that file.
#[test]
fn a_log_whose_beginning_is_missing_is_not_replaced() {
    let disk = disk_with_log();
    disk.remove(FIRST_SEGMENT).expect("the disk works");

    let mut may_rejoin = |_: u64, reason: &str| panic!("nothing is damaged: {reason}");
    let opened =
        Replica::open_or_replace(setup(), disk, Stateless, Instant::default(), &mut may_rejoin);

    assert!(matches!(opened, Err(OpenError::MissingSnapshot { .. })), "{opened:?}");
}

/// The peers decide whether the log is replaced. The snapshot and the quarantined files are kept.
#[test]
fn a_damaged_log_is_replaced_if_the_member_may_rejoin() {
    let last_included = entry(3, 40);
    let disk = disk_with_snapshot(last_included, three_voters());
    let offset_in_log = 300;
    let is_damaged = disk.rot(&file_with_suffix(&disk, ".seg"), offset_in_log, 1);
    assert!(is_damaged);

    // The peers' answer is the new data directory, or `None` if the member may not rejoin.
    let open = |answer: Option<u64>| {
        let mut may_rejoin = |_: u64, reason: &str| {
            assert!(reason.contains(" is damaged at offset "), "{reason}");
            answer
        };
        let mut setup = setup();
        setup.identity = identity(&disk).expect("the data is intact").expect("there is one");
        setup.raft.id = setup.identity.node();
        Replica::open_or_replace(
            setup,
            disk.clone(),
            Stateless,
            Instant::default(),
            &mut may_rejoin,
        )
    };

    let rejected = open(None);
    assert!(matches!(rejected, Err(OpenError::Log(_))), "{rejected:?}");

    let (replica, notices) = open(Some(NEXT_DIRECTORY)).expect("the member may rejoin");
    assert!(matches!(notices[..], [Notice::Quarantined { .. }]), "{notices:?}");
    assert_eq!(replica.raft().last(), last_included);
    assert_eq!(replica.raft().id(), NEXT);

    // The next start finds an intact log, and leaves the quarantined files alone.
    drop(replica);
    let (replica, notices) = open(Some(NEXT_DIRECTORY)).expect("the data is intact");
    assert_eq!(replica.raft().last(), last_included);
    assert_eq!(replica.raft().id(), NEXT);
    assert!(notices.is_empty(), "{notices:?}");
    assert!(disk.list().expect("a list").iter().any(|name| name.contains(".damaged-")));
}

/// A compacted log needs its snapshot. If the snapshot's header is damaged, both are replaced.
#[test]
fn a_compacted_log_is_replaced_if_its_snapshot_is_damaged() {
    let last_included = entry(3, 40);
    let disk = disk_with_snapshot(last_included, three_voters());
    let opened = Replica::open(setup(), disk.clone(), Stateless, Instant::default());
    drop(opened.expect("the data is intact"));

    let offset_in_header = 20;
    let is_damaged = disk.rot(&file_with_suffix(&disk, ".snap"), offset_in_header, 1);
    assert!(is_damaged);

    let rejected = Replica::open(setup(), disk.clone(), Stateless, Instant::default());
    assert!(matches!(rejected, Err(OpenError::MissingSnapshot { .. })), "{rejected:?}");

    let mut may_rejoin = |_: u64, _: &str| Some(NEXT_DIRECTORY);
    let opened =
        Replica::open_or_replace(setup(), disk, Stateless, Instant::default(), &mut may_rejoin);
    let (replica, _) = opened.expect("the member may rejoin");
    assert_eq!(replica.raft().last(), EntryId::ZERO);
    assert_eq!(replica.raft().id(), NEXT);
}

/// Returns a disk that was bootstrapped from a snapshot.
fn disk_with_snapshot(last_included: EntryId, membership: Membership) -> MemDisk {
    let disk = MemDisk::new();
    let body: WriteSnapshot = Box::new(|_| Ok(()));
    bootstrap(&disk, IDENTITY, options(), membership.into(), last_included, body)
        .expect("the disk works");
    disk
}

/// Returns [`disk_with_log`], with an additional snapshot that ends at `last_included`.
fn disk_with_log_and_snapshot(last_included: EntryId) -> MemDisk {
    let source = disk_with_snapshot(last_included, sole_voter());
    let name = file_with_suffix(&source, ".snap");

    let disk = disk_with_log();
    disk.set_content(&name, source.content(&name).expect("the file is listed"));
    disk
}

fn file_with_suffix(disk: &MemDisk, suffix: &str) -> String {
    let names = disk.list().expect("the disk works");
    names.into_iter().find(|name| name.ends_with(suffix)).expect("there is such a file")
}

fn entry(term: u64, index: u64) -> EntryId {
    EntryId::new(Term::new(term), Index::new(index))
}

fn three_voters() -> Membership {
    Membership::of_voters([1, 2, 3].map(NodeId::new))
}

fn sole_voter() -> Membership {
    Membership::of_voters([NodeId::new(1)])
}

#[test]
fn a_salvage_reports_a_log_that_ends_before_its_checkpoint() {
    // The log ends at entry 20, and the checkpoint at `index`.
    for (index, is_complete) in [(10, true), (20, true), (21, false)] {
        let disk = disk_with_log_and_snapshot(entry(1, index));

        let supported = Version { release: Release::CURRENT, machine: 0 };
        let member = StoppedMember::open(disk, supported).expect("nothing is damaged");
        assert_eq!(member.last_index(), Index::new(index.max(20)));
        assert_eq!(member.may_lack_end(), !is_complete);
    }
}

#[test]
fn a_salvage_takes_no_members_from_a_checkpoint_after_its_last_entry() {
    let checkpoint = entry(1, 10);
    let disk = disk_with_snapshot(checkpoint, sole_voter());
    let supported = Version { release: Release::CURRENT, machine: 0 };
    let member = StoppedMember::open(disk, supported).expect("nothing is damaged");

    for (last, expected) in [(9, None), (10, Some(sole_voter())), (11, Some(sole_voter()))] {
        let members = member.members(Index::new(last));
        assert_eq!(members.map(|members| members.membership), expected, "up to entry {last}");
    }
}

/// Recovery selects the survivor with the latest last entry. If a survivor reported a wrong one,
/// the selected log could lack acknowledged writes.
#[test]
fn a_survivor_reports_the_end_of_its_log_unless_a_snapshot_replaces_that_log() {
    let log_end = entry(1, 20);
    let in_log = entry(1, 10);
    let after_log = entry(1, 30);
    let conflicting = entry(2, 10);

    for (snapshot, last) in [(in_log, log_end), (after_log, after_log), (conflicting, conflicting)]
    {
        let disk = disk_with_log_and_snapshot(snapshot);

        let survivor = Survivor::read(&disk, IDENTITY, options(), &mut Vec::new());

        let survivor = survivor.expect("the disk works").expect("the snapshot has members");
        assert_eq!(survivor.last, last, "with a snapshot at {snapshot}");
    }
}

/// After an interrupted restore or discard, a directory may contain only a part of a log, so a
/// member must not start from it.
#[test]
fn a_directory_is_empty_during_an_unfinished_restore_or_discard() {
    for name in ["restoring", "discarding"] {
        let disk = disk_with_log();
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
        let last_included = entry(term, index);
        let disk = disk_with_log_and_snapshot(last_included);

        // The first start resets the log, and the second finds the same state.
        for round in 0..2 {
            let opened = Replica::open(setup(), disk.clone(), Stateless, Instant::default());
            let (replica, _) = opened.expect("the snapshot is intact");

            let status = replica.status();
            let case = format!("start {round} with {last_included}");
            assert_eq!(status.base, last_included, "{case}");
            assert_eq!(status.last, last_included, "{case}");
            assert_eq!(status.commit_index, last_included.index, "{case}");
            assert_eq!(status.term, last_included.term, "{case}");
            assert_eq!(replica.applied(), last_included);
            assert_eq!(replica.log().base(), last_included);

            replica.into_log().close().expect("the disk works");
        }
    }
}

/// A log that contains the snapshot's last entry keeps the later entries.
#[test]
fn a_log_that_extends_past_the_snapshot_is_kept() {
    let last_included = entry(1, 10);
    let disk = disk_with_log_and_snapshot(last_included);

    let opened = Replica::open(setup(), disk, Stateless, Instant::default());
    let (replica, _) = opened.expect("the snapshot is intact");

    let status = replica.status();
    assert_eq!(status.last.index, Index::new(20));
    assert_eq!(status.commit_index, last_included.index);
    assert_eq!(replica.applied(), last_included);
}

/// The snapshot's membership overrides the initial settings.
#[test]
fn the_members_are_those_of_the_snapshot() {
    let last_included = entry(1, 10);
    let mut others = sole_voter();
    others.incoming.insert(NodeId::new(2));
    let disk = disk_with_snapshot(last_included, others.clone());

    let opened = Replica::open(setup(), disk, Stateless, Instant::default());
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
    let last_included = entry(1, 10);
    // Add a peer from which the state could be fetched. Without a peer, startup would fail.
    let mut members = sole_voter();
    members.learners.insert(NodeId::new(2));
    let disk = disk_with_snapshot(last_included, members);
    let snapshots = SnapshotPolicy { log_bytes: 0, trailing_bytes: 0, ..Default::default() };
    let setup = Setup { snapshots, ..setup() };

    let opened = Replica::open(setup, disk, Lost, Instant::default());
    let (mut replica, notices) = opened.expect("the log is intact");
    let is_missing =
        |notice: &Notice| matches!(notice, Notice::StateMissing { base } if *base == last_included);
    assert!(notices.iter().any(is_missing), "{notices:?}");

    // Let the member elect itself, and keep asking it for a snapshot.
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

/// Delivers a message from another member to member 1.
fn receive(
    replica: &mut Replica<MemDisk, Damaged>,
    now: Instant,
    from: NodeId,
    term: Term,
    body: Body,
) {
    let to = NodeId::new(1);
    replica.receive(now, PeerMessage { from, to, term, history: HistoryId::EMPTY, body });
}

/// Runs the replica for 300 ms, which is long enough for a retry of its fetch. Each request gets
/// the rest of the snapshot on `source`, in a message of term 1. No election starts, because
/// `timeout` is never called.
fn serve_snapshot(
    replica: &mut Replica<MemDisk, Damaged>,
    now: &mut Instant,
    source: &MemDisk,
    last_included: EntryId,
) {
    let name = file_with_suffix(source, ".snap");
    let file = Bytes::from(source.content(&name).expect("the file is listed"));
    let file_bytes = file.len() as u64;

    for _ in 0..30 {
        *now = now.after(Duration::from_millis(10));
        let effects = replica.poll_blocking(*now).expect("the log can be read");

        for message in effects.messages {
            let Body::SnapshotRequest { offset, .. } = message.body else { continue };
            let bytes = file.slice(usize::try_from(offset).expect("the file is small")..);
            let chunk = SnapshotChunk { delta: 0, last_included, file_bytes, offset, bytes };
            receive(replica, *now, message.to, Term::new(1), Body::SnapshotChunk(chunk));
        }

        for job in effects.checkpoint_jobs {
            replica.checkpoint_done(*now, job.run());
        }
        if let Some(job) = effects.job {
            replica.synced(*now, job.run().expect("the disk works"));
        }
    }
}

/// A peer sends a snapshot from a term that this member does not know yet. It is installed only
/// after that term is durable.
#[test]
fn a_snapshot_of_an_unknown_term_is_not_installed() {
    // The member cannot restore its own snapshot of term 1, so it fetches another.
    let disk = disk_with_snapshot(entry(1, 10), three_voters());
    let setup = Setup { bootstrap: three_voters().into(), ..setup() };
    let mut now = Instant::default();
    let opened = Replica::open(setup, disk, Damaged { is_damaged: true }, now);
    let (mut replica, _) = opened.expect("the log is intact");

    let newer = entry(7, 200);
    let source = disk_with_snapshot(newer, three_voters());
    serve_snapshot(&mut replica, &mut now, &source, newer);
    assert_ne!(replica.applied(), newer);

    // A heartbeat moves the member to the snapshot's term.
    let heartbeat = Message::Heartbeat {
        commit_index: Index::ZERO,
        acknowledged: EntryId::ZERO,
        round: 0,
        sent_at: Instant::default(),
    };
    receive(&mut replica, now, NodeId::new(2), newer.term, Body::Raft(heartbeat));
    serve_snapshot(&mut replica, &mut now, &source, newer);
    assert_eq!(replica.applied(), newer);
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
    let identity = Identity { directory: NEXT_DIRECTORY, ..IDENTITY };
    let mut setup = Setup { founders, bootstrap: Members::default(), identity, ..setup() };
    setup.raft.id = identity.node();
    let opened = Replica::open(setup, disk.clone(), Stateless, Instant::default());
    opened.expect("the directory is intact").0
}

/// The log records the founders, so later changes to the settings have no effect.
#[test]
fn a_founding_entry_records_the_data_directory_and_context() {
    let disk = MemDisk::new();

    // The second start has another context in its settings.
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

//! The limits on the memory and the files of an idle member, and on the frequency of snapshots.

use std::time::Duration;

use quorate_log::{Block, Log, MemDisk};
use quorate_raft::{EntryId, Index, Instant, Term};
use quorate_replica::Body;

use crate::checkers::{Checker, ensure, violated};
use crate::runner::Mark;
use crate::workload::Workload;
use crate::world::{Health, World, has_timed_snapshots, intact_checkpoints, setup};

/// The number of snapshot intervals by which a member may postpone a snapshot for a peer.
const HELD_INTERVALS: u64 = 6;

/// The number of election timeouts for which a member keeps a snapshot after a peer's last request
/// for it, and a margin until the member's next event.
const HELD_TIMEOUTS: u64 = 30 + 5;

/// The snapshots of one incarnation.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SnapshotRecord {
    /// The last indexes of the two newest snapshots, if both were written without a disturbance.
    regular: [Option<Index>; 2],
    /// The index of the state from which the incarnation started.
    pub(crate) start: Index,
    /// True if the last attempt failed, so that the next one waits for another interval.
    pub(crate) has_failed: bool,
    /// The time at which a peer last requested a snapshot, which postpones the next one. It is read
    /// from the member's own clock, which may stop while the world's time passes.
    pub(crate) served_at: Option<Instant>,
    /// True if a snapshot was requested before it was due.
    pub(crate) was_requested: bool,
}

impl SnapshotRecord {
    /// Records a failure or a transfer, either of which may leave files behind.
    pub(crate) fn on_disturbed(&mut self) {
        self.regular = [None; 2];
    }

    /// Records a peer's request for any snapshot after the `newest` one. A peer that has lost a
    /// value sends it, and the member then writes a snapshot before it is due.
    pub(crate) fn on_received(&mut self, body: &Body, newest: Index) {
        if let Body::SnapshotRequest { last_included: wanted, .. } = body {
            self.was_requested |= wanted.term == Term::ZERO && newest < wanted.index;
        }
    }
}

impl<W: Workload> World<W> {
    /// Records a new snapshot, and checks that it was due.
    pub(crate) fn on_snapshot_taken(&mut self, member: usize, last_included: EntryId) {
        let here = &mut self.members[member];
        let Some(replica) = &here.replica else { return };
        let record = &mut here.snapshots;
        record.has_failed = false;

        // A leader compacts only the entries that it has stored.
        if replica.last_included() != last_included
            || replica.raft().durable_index() < last_included.index
        {
            return record.on_disturbed();
        }

        let [previous, _] = record.regular;
        if previous == Some(last_included.index) {
            // A repair has written the same snapshot again.
            return record.on_disturbed();
        }
        record.regular = [Some(last_included.index), previous];

        // A flush of values, or a peer's repair, may also make a snapshot due.
        let settings = &self.schedule.settings;
        let is_early =
            has_timed_snapshots(settings, self.schedule.seed) || settings.inline_bytes.is_some();
        let Some(previous) = previous.filter(|_| !record.was_requested && !is_early) else {
            return;
        };

        let bytes = bytes_between(replica.log(), previous, last_included.index);
        let interval = self.schedule.settings.snapshot_bytes;
        // The size of entries on disk is only an estimate.
        let read = || replica.log().read(previous.next(), last_included.index.next(), u64::MAX);
        let exact = |blocks: Vec<Block>| blocks.iter().map(Block::bytes_len).sum::<u64>();
        ensure!(
            interval / 4 * 3 <= bytes || read().map_or(interval, exact) >= interval,
            SteadyState,
            "member {} writes a snapshot at {last_included}, only {bytes} bytes after the one at \
             {previous}; the interval is {interval} bytes",
            member + 1
        );
    }

    /// Checks that the idle members hold no more memory and files than they need.
    pub(super) fn check_resources(&mut self) {
        let steady = self.steady();
        let members = steady.members.clone();
        let sample = members[steady.random.index(members.len())];

        for member in members {
            self.check_queues(member);
            self.check_cache(member);
            if self.members[member].health == Health::Healthy {
                self.check_log_size(member);
                self.check_files(member);
            }
        }

        let Some(machine) = self.members[sample].machine() else { return };
        if let Err(reason) = self.clients.workload().check_idle(machine.inner()) {
            violated(Checker::Memory, format!("member {} is idle, but {reason}", sample + 1));
        }
    }

    /// Returns whether a member may still keep old snapshots and their log for a peer. It does so
    /// only with value files, because it otherwise postpones the next snapshot.
    fn may_hold_snapshots(&self, member: usize) -> bool {
        let here = &self.members[member];
        let election_timeout = self.schedule.settings.election_timeout;
        let held_time = Duration::from_micros(HELD_TIMEOUTS * election_timeout);

        let now = self.local(member);
        let is_recent = here.snapshots.served_at.is_some_and(|at| now < at.after(held_time));
        is_recent && here.disk.files().iter().any(|(name, _)| name.starts_with("values-"))
    }

    fn check_queues(&self, member: usize) {
        let Some(replica) = &self.members[member].replica else { return };
        let raft = replica.raft();
        let others = raft.membership().members().count() - 1;
        let compacted = replica.log().base().index.since(raft.base().index);
        let core = [
            ("peers", raft.peers().count(), others),
            ("compacted entries in the core", usize::try_from(compacted).unwrap_or(usize::MAX), 0),
        ];

        for (name, length, length_max) in replica.idle_lengths().into_iter().chain(core) {
            ensure!(
                length <= length_max,
                Memory,
                "member {} is idle, but has {length} {name} instead of at most {length_max}",
                member + 1
            );
        }
    }

    fn check_cache(&self, member: usize) {
        let Some(replica) = &self.members[member].replica else { return };
        let log = replica.log();
        let limit = self.schedule.settings.cache_bytes;
        let base = log.base().index;
        let last = log.last().index;
        let is_cached = |index: Index| {
            log.begin_read(index, index.next(), 1).is_ok_and(|read| read.is_cached())
        };

        // The cache holds the end of the log, so a binary search finds its start.
        let mut uncached = base;
        let mut cached = last.next();
        while uncached.next() < cached {
            let middle = uncached.plus(cached.since(uncached) / 2);
            *(if is_cached(middle) { &mut cached } else { &mut uncached }) = middle;
        }

        let bytes = bytes_between(log, uncached, last);
        ensure!(
            bytes <= limit,
            Memory,
            "member {} is idle, but caches {bytes} bytes of entries; the limit is {limit}",
            member + 1
        );
    }

    /// Checks that no snapshot is overdue, and that the log was compacted.
    fn check_log_size(&self, member: usize) {
        let here = &self.members[member];
        let settings = &self.schedule.settings;
        let Some(replica) = here.replica.as_ref().filter(|_| settings.snapshot_bytes > 0) else {
            return;
        };

        let files = here.disk.files();
        let sizes = |prefix: &'static str| {
            files.iter().filter(move |(name, _)| name.starts_with(prefix)).map(|(_, bytes)| *bytes)
        };

        let log = replica.log();
        let last_included = replica.last_included().index;
        let head = sizes("snapshot-").max().unwrap_or(0);
        let uncompressed = replica.deltas().bytes();
        let mut limit = settings.snapshot_bytes.max(head / 2).max(uncompressed / 16);
        if here.snapshots.served_at.is_some() {
            let chains = replica.chains().iter().map(quorate_replica::Deltas::bytes).sum::<u64>();
            let whole = head + sizes("delta-").sum::<u64>().max(chains);
            limit += HELD_INTERVALS * settings.snapshot_bytes.max(whole / 2);
        }

        let bytes = bytes_between(log, last_included, log.last().index);
        ensure!(
            bytes <= limit + limit / 4 || here.snapshots.has_failed,
            Memory,
            "member {} has applied {bytes} bytes since its snapshot at {last_included}; the next \
             one was due after {limit}",
            member + 1
        );

        let [Some(newest), Some(older)] = here.snapshots.regular else { return };
        if self.may_hold_snapshots(member) {
            return;
        }

        // Compaction removes whole segments, and the trailing bytes end at a whole block.
        let trailing = settings.trailing_bytes / 4 * 5;
        let start = here.snapshots.start;
        // The trailing bytes include only entries that this incarnation has applied.
        if log.base().index < start && bytes_between(log, start, newest) <= trailing {
            return;
        }

        let needed = bytes_between(log, older, newest).max(trailing);
        let limit = needed + 3 * sizes("log-").max().unwrap_or(0);
        let bytes = bytes_between(log, log.base().index, newest);
        ensure!(
            bytes <= limit,
            Memory,
            "member {} keeps {bytes} bytes of entries before its snapshot at {newest}; {limit} \
             suffice",
            member + 1
        );
    }

    /// Checks that obsolete snapshots and log segments were removed.
    fn check_files(&mut self, member: usize) {
        let here = &self.members[member];
        let (Some(replica), [Some(_), Some(older)]) = (&here.replica, here.snapshots.regular)
        else {
            return;
        };
        if here.broken_checkpoints.iter().any(|broken| older <= broken.index) {
            // Only the checkpoints before `older` are removed, even if a later one is unusable.
            return;
        }
        if self.may_hold_snapshots(member) {
            self.marks.hit(Mark::SnapshotHeld);
            return;
        }

        self.marks.hit(Mark::SteadyFiles);
        let disk = here.disk.fork();
        let setup = setup(&self.schedule.settings, 0, here.id, 0);
        let kept: Vec<_> = intact_checkpoints(&disk, setup.identity)
            .filter(|checkpoint| older <= checkpoint.last_included().index)
            .collect();
        let is_kept = |name: &str| kept.iter().any(|one| one.files().any(|it| it.name() == name));
        let mut files = disk.files().into_iter().filter(|(name, _)| name.ends_with(".snap"));
        let obsolete = files.find(|(name, _)| !is_kept(name));
        ensure!(
            obsolete.is_none(),
            Memory,
            "member {} is idle, but has not removed the obsolete file {obsolete:?}",
            member + 1
        );

        let base = replica.log().base().index;
        let found = Log::open(disk.clone(), setup.identity, setup.log).map(|(log, _)| log.base());
        ensure!(
            found.as_ref().is_ok_and(|found| found.index == base),
            Memory,
            "member {} has compacted its log up to {base}, but its files begin after {found:?}",
            member + 1
        );
    }
}

/// Returns the approximate size of the entries after `after`, up to `last`.
fn bytes_between(log: &Log<MemDisk>, after: Index, last: Index) -> u64 {
    match last.since(after) {
        0 => 0,
        count => log.fit(after.next(), count, u64::MAX).1,
    }
}

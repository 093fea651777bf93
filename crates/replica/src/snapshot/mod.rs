//! Schedules snapshots, compacts the log, and prunes old snapshots (§7).
//!
//! **Invariants.** The last two snapshots are kept, together with all entries after the older one.
//! If a file that only the newer one uses is damaged, recovery replays the log from the older one.
//! The next snapshot is postponed while a peer needs the older snapshot or the entries after it. A
//! limit on the log size bounds this delay. A snapshot that flushes values cannot wait, so the
//! older ones are *held* for the peer instead, within the same limit.

pub(crate) mod fetch;
pub(crate) mod give_way;
pub(crate) mod install;
pub(crate) mod job;
pub(crate) mod meta;
pub(crate) mod repair;
pub(crate) mod serve;
pub(crate) mod stored;
pub(crate) mod values;
pub(crate) mod verify;
pub(crate) mod write;

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use quorate_codec::ValueFileBody;
use quorate_log::{Disk, FileId, Identity, is_full};
use quorate_raft::{EntryId, Index, Instant, NodeId, PeerView, ReplicationState};

use crate::effects::Notice;
use crate::machine::apply_job::Task;
use crate::message::{Body, SnapshotChunk};
use crate::replica::Replica;
use crate::retry::Retry;
use crate::snapshot::fetch::Fetch;
use crate::snapshot::job::{SnapshotDone, SnapshotJob};
use crate::snapshot::meta::Meta;
use crate::snapshot::repair::ValueRepair;
use crate::snapshot::stored::{Chains, Deltas, StoredCheckpoint};
use crate::snapshot::values::{ValueFiles, handles};
use crate::snapshot::verify::Verification;
use crate::snapshot::write::{CheckpointWrite, Destination, Written};
use crate::state_machine::{Checkpoint, RawStateMachine};

/// The number of election timeouts after which a peer that makes no progress no longer delays a
/// snapshot. The value is high because a peer may need a long time to restore a large state.
const SILENCE_MAX: u32 = 30;

/// The maximum log size while snapshots are postponed for a peer, in multiples of
/// [`Snapshots::long_interval`].
const HELD_INTERVALS: u64 = 6;

/// The fraction of an interval's bytes or work above which a clean stop takes a snapshot.
const STOP_DIVISOR: u32 = 32;

/// The divisor of [`SnapshotPolicy::entry_age`] after a failed snapshot.
const RETRY_DIVISOR: u32 = 20;

/// The divisor of the first chain's size that yields the least bytes between two snapshots.
const HISTORY_DIVISOR: u64 = 16;

/// The divisor of [`SnapshotPolicy::log_bytes`] that yields the size of replaced files which
/// justifies a further snapshot.
const REPLACED_DIVISOR: u64 = 8;

/// The policy for snapshots and log compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotPolicy {
    /// The bytes of applied entries between two snapshots. The default is 64 MiB.
    ///
    /// The actual interval is at least half the size of the last snapshot without its deltas, and a
    /// 16th of the deltas in chain 0. The log holds up to two such intervals, or more while a peer
    /// catches up.
    pub log_bytes: u64,
    /// The time that the state machine's jobs may need between two snapshots, and thus again after
    /// a restart. The default is 5 seconds. It grows with the size of the snapshot file.
    pub apply_time: Duration,
    /// The time after which an applied entry is included in a snapshot. The default is 10 minutes.
    /// It grows like `apply_time`. After a failed snapshot, a 20th of it applies.
    pub entry_age: Duration,
    /// The minimum bytes of entries kept before a snapshot, so that a slightly lagging member needs
    /// no snapshot. The default is 16 MiB. Compaction removes whole deltas (32 MiB), so up to one
    /// more delta is kept.
    pub trailing_bytes: u64,
    /// The bytes of a snapshot file sent in one message. The default is 512 KiB.
    pub part_bytes: usize,
    /// The length of a chain at which the next checkpoint merges deltas. The default is 64.
    pub deltas_max: usize,
    /// The pause between two verifications of the newest checkpoint. The default is one hour. A
    /// verification reads at most 8 MiB per election timeout.
    pub verify_interval: Duration,
}

impl Default for SnapshotPolicy {
    fn default() -> Self {
        Self {
            log_bytes: 64 << 20,
            apply_time: Duration::from_secs(5),
            entry_age: Duration::from_mins(10),
            trailing_bytes: 16 << 20,
            part_bytes: 512 << 10,
            deltas_max: 64,
            verify_interval: Duration::from_hours(1),
        }
    }
}

/// A complete snapshot of this member.
#[derive(Debug)]
struct Retained<D: Disk> {
    checkpoint: StoredCheckpoint<D>,
    /// The value of [`Snapshots::applied_bytes`] when the snapshot was taken.
    taken_bytes: u64,
    /// The time at which a peer last requested a part.
    requested_at: Option<Instant>,
}

impl<D: Disk> Retained<D> {
    fn new(checkpoint: StoredCheckpoint<D>, taken_bytes: u64) -> Self {
        Self { checkpoint, taken_bytes, requested_at: None }
    }
}

/// The age of the oldest applied entry that no snapshot includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Age {
    NoEntry,
    YoungUntil(Instant),
    Old,
}

/// A member's snapshots.
#[derive(Debug)]
pub(crate) struct Snapshots<D: Disk> {
    pub(crate) disk: D,
    pub(crate) identity: Identity,
    policy: SnapshotPolicy,
    /// The newest complete snapshot.
    newest: Option<Retained<D>>,
    /// The previous snapshot. The log still has all entries after it.
    older: Option<Retained<D>>,
    /// The size of the deltas and value files that `older` lists, but `newest` does not.
    replaced_bytes: u64,
    /// Even older snapshots that a peer still needs, oldest first. The log continues them too.
    held: Vec<Retained<D>>,
    /// The index up to which the log may be compacted once no snapshot is held.
    held_cut: Index,
    /// True until the state machine has received the value files of the newest snapshot.
    needs_adoption: bool,
    repair: ValueRepair<D>,
    /// The bytes of entries applied by this incarnation.
    applied_bytes: u64,
    /// The value of `applied_bytes` when the latest snapshot was started.
    taken_bytes: u64,
    /// The time that applying entries has needed since the latest snapshot was started.
    pub(crate) apply_time: Duration,
    /// The start of the state machine's current job.
    pub(crate) job_began: Instant,
    age: Age,
    /// Samples of the applied index and `applied_bytes`, oldest first.
    samples: VecDeque<(Index, u64)>,
    /// The value of `applied_bytes` when the deltas were last verified.
    verified_bytes: u64,
    /// True from a failed checkpoint until the next one begins.
    has_failed: bool,
    pub(crate) verification: Verification<D>,
    /// False after a failure that a local delta may have caused. The next checkpoint or transfer
    /// then uses no existing delta.
    reuses: bool,
    /// True if the state machine's next job captures a snapshot.
    pub(crate) is_requested: bool,
    /// Set while a snapshot is being written. The log may be compacted up to this index afterwards.
    pub(crate) writing: Option<Index>,
    /// Snapshots before this entry are removed once the log no longer needs them.
    prune_before: Option<EntryId>,
    /// True while a job removes unlisted deltas, which would include that of a new checkpoint.
    is_pruning: bool,
    /// The queue of short jobs, which run one at a time.
    pub(crate) jobs: VecDeque<SnapshotJob<D>>,
    is_job_running: bool,
    /// The snapshot that is being received.
    pub(crate) fetch: Option<Fetch<D>>,
    /// The committed index of a snapshot for which the own state must give way. Until it has, no
    /// fetch begins.
    gives_way_to: Option<Index>,
    /// The delay between a failed fetch and the next one.
    pub(crate) fetch_retry: Retry,
    /// The partly received snapshot on disk, whose transfer can be resumed.
    pub(crate) begun: Option<EntryId>,
    /// The peer that sent an unusable snapshot. The next fetch tries another peer.
    pub(crate) failed: Option<NodeId>,
}

impl<D: Disk> Snapshots<D> {
    pub(crate) fn new(
        disk: D,
        identity: Identity,
        policy: SnapshotPolicy,
        [newest, older]: [Option<StoredCheckpoint<D>>; 2],
        election_timeout: Duration,
    ) -> Self {
        let has_value_files = newest.as_ref().is_some_and(|newest| !newest.values.is_empty());
        let both = older.as_ref().zip(newest.as_ref());
        let replaced_bytes = both.map_or(0, |(older, newest)| older.bytes_not_in(newest));

        Self {
            disk,
            identity,
            policy,
            newest: newest.map(|one| Retained::new(one, 0)),
            older: older.map(|one| Retained::new(one, 0)),
            replaced_bytes,
            held: Vec::new(),
            held_cut: Index::ZERO,
            needs_adoption: false,
            repair: ValueRepair::new(election_timeout),
            applied_bytes: 0,
            taken_bytes: 0,
            apply_time: Duration::ZERO,
            job_began: Instant::default(),
            age: Age::NoEntry,
            samples: VecDeque::new(),
            verified_bytes: 0,
            has_failed: false,
            verification: Verification::new(election_timeout, has_value_files),
            is_pruning: false,
            reuses: true,
            is_requested: false,
            writing: None,
            prune_before: None,
            jobs: VecDeque::new(),
            is_job_running: false,
            fetch: None,
            gives_way_to: None,
            fetch_retry: Retry::new(election_timeout),
            begun: None,
            failed: None,
        }
    }

    /// Returns the last entry of the newest snapshot.
    pub(crate) fn last_included(&self) -> EntryId {
        self.newest.as_ref().map_or(EntryId::ZERO, |kept| kept.checkpoint.last_included())
    }

    /// Returns whether a peer's snapshot is being fetched, to replace this member's state.
    pub(crate) fn is_fetching_state(&self) -> bool {
        self.fetch.as_ref().is_some_and(|fetch| !fetch.is_repair())
    }

    /// Returns whether the newest snapshot has any value file.
    pub(crate) fn has_value_files(&self) -> bool {
        self.newest.as_ref().is_some_and(|kept| !kept.checkpoint.values.is_empty())
    }

    /// Returns all snapshots, oldest first.
    fn retained(&self) -> impl Iterator<Item = &Retained<D>> {
        self.held.iter().chain(&self.older).chain(&self.newest)
    }

    /// Returns the value files of the newest snapshot that are known to be damaged.
    fn damaged_value_files(&self) -> ValueFiles<D> {
        let files = self.newest.iter().flat_map(|kept| &kept.checkpoint.values);
        files.filter(|file| file.is_damaged()).cloned().collect()
    }

    /// Returns the value files of all snapshots that are known to be damaged.
    fn retained_damage(&self) -> Vec<FileId> {
        let files = self.retained().flat_map(|kept| &kept.checkpoint.values);
        files.filter(|file| file.is_damaged()).map(|file| file.info.id()).collect()
    }

    /// Records that `bytes` of entries were applied, up to `index`.
    pub(crate) fn on_applied(&mut self, index: Index, bytes: u64) {
        self.applied_bytes += bytes;
        let step = (self.policy.trailing_bytes / 8).max(1);
        let last = self.samples.back().map_or(0, |(_, bytes)| *bytes);
        if last + step <= self.applied_bytes {
            self.samples.push_back((index, self.applied_bytes));
        }
    }

    /// Returns the bytes of entries between two snapshots.
    fn interval(&self) -> u64 {
        let last = self.newest.as_ref().map_or(0, |kept| kept.checkpoint.file.file_bytes());
        self.policy.log_bytes.max(last / 2)
    }

    /// Returns an interval that grows with the whole state, for work that reads all deltas.
    fn long_interval(&self) -> u64 {
        let bytes =
            |it: &StoredCheckpoint<D>| it.chains.bytes().saturating_add(it.file.file_bytes());
        let last = self.newest.as_ref().map_or(0, |kept| bytes(&kept.checkpoint));
        self.policy.log_bytes.max(last / 2)
    }

    /// Lengthens a time of the policy like the interval, because a large snapshot file is costly.
    fn scaled(&self, time: Duration) -> Duration {
        let factor = self.interval().checked_div(self.policy.log_bytes).unwrap_or(1);
        time.saturating_mul(factor.try_into().unwrap_or(u32::MAX))
    }

    /// Returns whether the bytes or the work since the latest snapshot reach this fraction of an
    /// interval.
    fn has_reached(&self, divisor: u32) -> bool {
        // Larger deltas for a long history keep their number low, so they need no merges. The
        // other chains do not count, so that their size never lengthens the replay after a crash.
        let deltas = self.newest.as_ref().map_or(0, |kept| kept.checkpoint.chains.get(0).bytes());
        self.interval().max(deltas / HISTORY_DIVISOR) / u64::from(divisor)
            <= self.applied_bytes - self.taken_bytes
            || self.scaled(self.policy.apply_time) / divisor <= self.apply_time
    }

    fn is_due(&self) -> bool {
        self.writing.is_none() && (self.has_reached(1) || self.age == Age::Old)
    }

    fn update_age(&mut self, now: Instant) {
        if self.age == Age::NoEntry && self.taken_bytes < self.applied_bytes {
            // On a full disk, the entry may be the delete after which a snapshot frees space.
            let divisor = if self.has_failed { RETRY_DIVISOR } else { 1 };
            self.age = Age::YoungUntil(now.after(self.scaled(self.policy.entry_age) / divisor));
        }
        if self.deadline().is_some_and(|deadline| deadline <= now) {
            self.age = Age::Old;
        }
    }

    /// Returns the time at which a snapshot becomes due without further entries.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        match self.age {
            Age::YoungUntil(deadline) => Some(deadline),
            Age::NoEntry | Age::Old => None,
        }
    }

    fn on_taken(&mut self) {
        self.taken_bytes = self.applied_bytes;
        self.apply_time = Duration::ZERO;
        self.age = Age::NoEntry;
    }

    /// Returns whether the log may grow further for a peer that needs it.
    fn may_grow_for_peers(&self) -> bool {
        let oldest = self.held.first().or(self.older.as_ref()).map_or(0, |kept| kept.taken_bytes);
        self.applied_bytes - oldest < self.long_interval().saturating_mul(HELD_INTERVALS)
    }

    /// Returns whether a peer has recently requested a part of an older snapshot, which the next
    /// snapshot would remove.
    fn is_older_fetched(&self, now: Instant, silence_max: Duration) -> bool {
        let older = self.held.iter().chain(&self.older);
        let requested_at = older.filter_map(|kept| kept.requested_at).max();
        requested_at.is_some_and(|requested_at| now < requested_at.after(silence_max))
    }

    /// Returns the index up to which the log may be compacted after a snapshot at `applied`. Drops
    /// older samples.
    fn cut(&mut self, applied: Index) -> Index {
        let enough = self.applied_bytes.saturating_sub(self.policy.trailing_bytes);
        if self.policy.trailing_bytes == 0 {
            self.samples.clear();
            return applied;
        }

        let old = self.samples.partition_point(|(_, bytes)| *bytes <= enough);
        // Keep the result's sample. This snapshot may be unable to use it, and the next one may
        // follow before another sample is old enough.
        let Some(last) = old.checked_sub(1) else { return Index::ZERO };
        self.samples.drain(..last);
        self.samples[0].0
    }

    /// Makes `checkpoint` the newest snapshot.
    pub(crate) fn set_newest(&mut self, checkpoint: StoredCheckpoint<D>) {
        self.held.clear();
        self.older = self.newest.take();
        self.replace_newest(checkpoint);
    }

    /// Works like [`Self::set_newest`], but keeps all earlier snapshots.
    fn push_newest(&mut self, checkpoint: StoredCheckpoint<D>) {
        self.held.extend(std::mem::replace(&mut self.older, self.newest.take()));
        self.replace_newest(checkpoint);
    }

    /// Exchanges the newest snapshot for one at the same entry, whose file has replaced its file.
    fn replace_newest(&mut self, checkpoint: StoredCheckpoint<D>) {
        let older = self.older.as_ref();
        self.replaced_bytes = older.map_or(0, |kept| kept.checkpoint.bytes_not_in(&checkpoint));
        self.needs_adoption |= !checkpoint.values.is_empty();
        self.newest = Some(Retained::new(checkpoint, self.taken_bytes));
        self.prune();
    }

    /// Schedules the removal of all snapshots that are not retained, and of unused deltas.
    pub(crate) fn prune(&mut self) {
        let oldest = self.held.first().or(self.older.as_ref());
        let keep = oldest.map_or(EntryId::ZERO, |kept| kept.checkpoint.last_included());
        self.prune_before = Some(keep);
    }

    /// Restarts the snapshot interval after a received snapshot was installed.
    pub(crate) fn restart_interval(&mut self) {
        self.on_taken();
        self.samples.clear();
    }
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Requests a snapshot. The request is ignored if a snapshot is being written or no entry was
    /// applied since the last one.
    pub fn take_snapshot(&mut self) {
        self.snapshots.is_requested = true;
    }

    /// Requests a snapshot if a restart would otherwise replay a long log. Call this before a clean
    /// stop, and then wait for a limited time while [`Self::is_taking_snapshot`].
    pub fn prepare_stop(&mut self) {
        self.snapshots.is_requested |= self.snapshots.has_reached(STOP_DIVISOR);
    }

    /// Returns whether a snapshot is requested or being written.
    #[must_use]
    pub fn is_taking_snapshot(&self) -> bool {
        self.snapshots.is_requested || self.snapshots.writing.is_some()
    }

    /// Returns whether a further snapshot would free much space, and no peer would miss it.
    ///
    /// Deltas and value files that the newest snapshot has replaced still belong to the previous
    /// one. To remove them, apply any entry, and call [`Self::take_snapshot`].
    #[must_use]
    pub fn has_replaced_files(&self, now: Instant) -> bool {
        let bytes_max = self.snapshots.policy.log_bytes / REPLACED_DIVISOR;
        bytes_max < self.snapshots.replaced_bytes && !self.must_wait_for_peers(now)
    }

    /// Returns the deltas in chain 0 of the newest checkpoint.
    #[must_use]
    pub fn deltas(&self) -> Deltas<D> {
        let newest = self.snapshots.newest.as_ref();
        newest.map_or(Deltas(Vec::new()), |kept| kept.checkpoint.chains.get(0))
    }

    /// Returns the chains of the newest checkpoint by number, up to the last one that has deltas.
    #[must_use]
    pub fn chains(&self) -> Vec<Deltas<D>> {
        let newest = self.snapshots.newest.as_ref();
        newest.map(|kept| kept.checkpoint.chains.split()).unwrap_or_default()
    }

    /// Returns the task that captures the state for a requested snapshot.
    pub(crate) fn begin_capture(&mut self) -> Option<Task<D>> {
        if self.snapshots.is_pruning
            || !std::mem::take(&mut self.snapshots.is_requested)
            || self.lacks_state()
        {
            return None;
        }

        let applied = self.applied;
        let snapshots = &mut self.snapshots;
        let needs_repair = snapshots.needs_repair() || snapshots.repair.needs_checkpoint;
        let is_current = applied.index <= snapshots.last_included().index && !needs_repair;
        if snapshots.writing.is_some() || is_current {
            return None;
        }

        snapshots.writing = Some(snapshots.cut(applied.index));
        snapshots.repair.needs_checkpoint = false;
        snapshots.on_taken();
        Some(Task::Capture(self.chains().iter().map(Deltas::revision).collect()))
    }

    /// Returns whether the state machine lacks the value files of the newest checkpoint.
    pub(crate) fn can_adopt(&self) -> bool {
        // A running checkpoint has planned its rewrites for the files that the state machine has.
        self.snapshots.needs_adoption && self.snapshots.writing.is_none() && !self.lacks_state()
    }

    /// Returns the task that passes those files to the state machine.
    pub(crate) fn begin_adoption(&mut self) -> Option<Task<D>> {
        if !self.can_adopt() {
            return None;
        }

        // The new files may have the value that the next entry needs.
        self.awaits_values = false;

        let snapshots = &mut self.snapshots;
        snapshots.needs_adoption = false;
        let spares = handles(&std::mem::take(&mut snapshots.repair.spares));
        Some(Task::Adopt { files: handles(&snapshots.newest.as_ref()?.checkpoint.values), spares })
    }

    /// Starts to write a captured state.
    pub(crate) fn on_captured(&mut self, checkpoint: Checkpoint) {
        let snapshots = &mut self.snapshots;

        // Deltas can stay for a long time, and only the state in memory can repair them.
        // A failed checkpoint may have found damage without repairing it.
        let unverified_bytes = snapshots.applied_bytes - snapshots.verified_bytes;
        let verifies = snapshots.has_failed || snapshots.long_interval() <= unverified_bytes;
        if verifies {
            snapshots.verified_bytes = snapshots.applied_bytes;
        }
        snapshots.has_failed = false;

        let previous = snapshots.newest.as_ref().map(|kept| &kept.checkpoint);
        let reusable = previous.filter(|_| snapshots.reuses && !snapshots.needs_repair());
        let destination = Destination {
            disk: snapshots.disk.clone(),
            identity: snapshots.identity,
            policy: snapshots.policy,
            last_included: self.applied,
            meta: Meta {
                membership: self.membership.clone(),
                applied_proposals: self.applied_proposals.clone(),
                deltas: Vec::new(),
            },
            chains: reusable.map_or(Chains(Vec::new()), |previous| previous.chains.clone()),
            verifies,
            values: previous.map(|previous| previous.values.clone()).unwrap_or_default(),
        };

        let write = CheckpointWrite::new(checkpoint, destination);
        self.effects.snapshot_jobs.push(SnapshotJob::Write(Box::new(write)));
    }

    pub(crate) fn maybe_take_snapshot(&mut self, now: Instant) {
        self.maybe_release_held(now);
        self.snapshots.update_age(now);
        let snapshots = &self.snapshots;

        let has_new_entries = snapshots.last_included().index < self.applied.index;
        let is_urgent = self.wants_checkpoint && snapshots.writing.is_none() && has_new_entries;
        if is_urgent || (snapshots.is_due() && !self.must_wait_for_peers(now)) {
            self.take_snapshot();
        }
    }

    /// Removes the held snapshots and their log once no peer needs them. An idle member would
    /// otherwise keep both until its next snapshot.
    fn maybe_release_held(&mut self, now: Instant) {
        if self.snapshots.held.is_empty() || self.must_wait_for_peers(now) {
            return;
        }

        self.snapshots.held.clear();
        self.snapshots.prune();
        self.compact(self.snapshots.held_cut.min(self.raft.status().durable_index));
    }

    /// Returns whether the older snapshots and the log after them must stay for now.
    fn must_wait_for_peers(&self, now: Instant) -> bool {
        self.snapshots.may_grow_for_peers() && self.is_log_needed(now)
    }

    /// Returns whether a peer needs the older snapshot or the entries between the two snapshots.
    /// The next snapshot would remove both. No entries are kept for a peer with a full disk,
    /// because it cannot store them. If the local disk is full, returns false, because freeing
    /// space has priority.
    fn is_log_needed(&self, now: Instant) -> bool {
        let full: Vec<_> = self.members_with_full_disk(now).collect();
        if full.contains(&self.raft.id()) {
            return false;
        }

        let silence_max = self.election_timeout * SILENCE_MAX;
        let cut = self.snapshots.last_included().index;
        let catches_up = |peer: &PeerView| {
            peer.state != ReplicationState::Snapshot
                && !full.contains(&peer.id)
                && peer.match_index < cut
                && now < peer.heard_at.after(self.election_timeout)
                && now < peer.advanced_at.after(silence_max)
        };

        self.snapshots.is_older_fetched(now, silence_max)
            || self.raft.peer_views().iter().any(catches_up)
    }

    /// Passes the short jobs to the driver, one at a time.
    pub(crate) fn dispatch_snapshot_jobs(&mut self) {
        let snapshots = &mut self.snapshots;
        // No snapshot file lists the deltas of a transfer yet.
        let is_fetching = snapshots.fetch.as_ref().is_some_and(Fetch::has_begun);
        if snapshots.jobs.is_empty()
            && !self.log.has_leftovers()
            && !is_fetching
            && self.install.is_none()
            && !snapshots.is_pruning
            && let Some(keep) = snapshots.prune_before.take()
        {
            let listed = snapshots.retained().flat_map(|kept| kept.checkpoint.infos());
            let in_use = listed.map(|info| info.id()).collect();
            snapshots.is_pruning = true;
            snapshots.jobs.push_back(SnapshotJob::Prune {
                disk: snapshots.disk.clone(),
                keep,
                identity: snapshots.identity,
                before: snapshots.writing.map(|_| snapshots.last_included().index),
                in_use,
            });
        }

        if !snapshots.is_job_running
            && let Some(job) = snapshots.jobs.pop_front()
        {
            snapshots.is_job_running = true;
            self.effects.snapshot_jobs.push(job);
        }
    }

    /// Handles the result of a job from [`crate::Effects::snapshot_jobs`].
    pub fn snapshot_done(&mut self, now: Instant, done: SnapshotDone<D>) {
        match done {
            SnapshotDone::Written(written) => return self.on_written(now, written),
            SnapshotDone::Begun(part) => self.on_begun(now, part),
            SnapshotDone::PartWritten(part) => self.on_part_written(now, part),
            SnapshotDone::Finished(file) => self.on_received(now, file),
            SnapshotDone::Read { to, file, chunk } => {
                let chunk = chunk.map_err(|error| self.on_damage(&file, error));
                self.send(to, Body::SnapshotChunk(chunk.unwrap_or(SnapshotChunk::DAMAGED)));
            }
            SnapshotDone::Verified { file, result } => self.on_verified(now, &file, result),
            SnapshotDone::Pruned(result) => {
                self.snapshots.is_pruning = false;
                self.effects.notices.extend(result.err().map(|error| Notice::NotPruned { error }));
            }
        }

        self.snapshots.is_job_running = false;
    }

    fn on_written(&mut self, now: Instant, written: io::Result<Written<D>>) {
        let cut = self.snapshots.writing.take().expect("a snapshot is being written");
        let Written { checkpoint, damage, rewrite_error } = match written {
            Ok(written) => written,
            Err(error) => {
                // The snapshot is retried after another interval, or soon after another entry.
                // One may have arrived during the write.
                self.snapshots.age = Age::NoEntry;
                self.snapshots.reuses &= is_full(&error);
                self.snapshots.has_failed = true;
                self.snapshots.prune();
                self.effects.notices.push(Notice::NotTaken { error });
                return;
            }
        };

        self.snapshots.reuses = true;
        self.effects.notices.extend(damage.map(|error| Notice::DeltaReplaced { error }));
        self.effects.notices.extend(rewrite_error.map(|error| Notice::NotRewritten { error }));

        let last_included = checkpoint.last_included();
        let bytes = checkpoint.bytes();

        // Only the index identifies the new files, because a base has term 0.
        let listed = checkpoint.files().skip(1);
        let new = listed.filter(|file| file.last_included().index == last_included.index);
        let written = checkpoint.file.file_bytes() + new.map(|file| file.body_bytes()).sum::<u64>();
        self.effects.notices.push(Notice::Taken { last_included, bytes, written });

        if last_included == self.snapshots.last_included() {
            // This repair has replaced the snapshot file, so the older snapshot and the log stay.
            return self.snapshots.replace_newest(checkpoint);
        }
        if last_included.index < self.snapshots.last_included().index {
            // A newer snapshot was installed in the meantime.
            return;
        }

        // Keep the log back to the previous snapshot, in case the new one gets damaged.
        let cut = cut.min(self.snapshots.last_included().index);
        if !checkpoint.values.is_empty() && self.must_wait_for_peers(now) {
            self.snapshots.held_cut = cut;
            return self.snapshots.push_newest(checkpoint);
        }

        self.snapshots.set_newest(checkpoint);
        // A leader may have applied entries that it has not persisted yet.
        let cut = cut.min(self.raft.status().durable_index);
        self.compact(cut);
    }

    /// Compacts the log up to at most `through`.
    pub(crate) fn compact(&mut self, through: Index) {
        // The old entries are needed until a pending log reset is durable.
        let is_begun = self.reset.is_none();
        if is_begun && self.log.base().index <= through && Index::ZERO < through {
            self.log.compact(through);
            self.raft.compact(self.log.base());
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_log::MemDisk;

    use super::*;

    /// Returns the state after 100 entries of 10 bytes were applied.
    fn applied(trailing_bytes: u64) -> Snapshots<MemDisk> {
        let identity = Identity { cluster: 7, member: 1, directory: 0 };
        let policy = SnapshotPolicy { log_bytes: 1000, trailing_bytes, ..Default::default() };
        let mut snapshots =
            Snapshots::new(MemDisk::new(), identity, policy, [None, None], Duration::ZERO);

        for index in 1..=100 {
            assert!(!snapshots.is_due());
            snapshots.on_applied(Index::new(index), 10);
        }
        snapshots
    }

    #[test]
    fn compaction_keeps_the_trailing_bytes() {
        let cut = |trailing_bytes| applied(trailing_bytes).cut(Index::new(100)).value();
        assert_eq!(cut(0), 100);
        assert_eq!(cut(80), 92);
        assert_eq!(cut(500), 49, "at least the trailing bytes are kept");
        assert_eq!(cut(2000), 0, "nothing is compacted");
    }

    #[test]
    fn a_second_snapshot_compacts_as_far_as_the_first_could() {
        let mut snapshots = applied(500);
        assert_eq!([100, 101].map(|at| snapshots.cut(Index::new(at)).value()), [49, 49]);
    }

    #[test]
    fn a_snapshot_is_due_when_enough_is_applied() {
        let mut snapshots = applied(0);
        assert!(snapshots.is_due());

        snapshots.writing = Some(Index::new(100));
        assert!(!snapshots.is_due(), "one at a time");

        snapshots.writing = None;
        snapshots.taken_bytes = snapshots.applied_bytes;
        assert!(!snapshots.is_due(), "it was taken");
    }
}

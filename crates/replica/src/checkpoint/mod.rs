//! Schedules snapshots, compacts the log, and prunes old snapshots (§7).
//!
//! **Invariants.** The last two snapshots are kept, together with all entries after the older one.
//! If a file that only the newer one uses is damaged, recovery replays the log from the older one.
//! The next snapshot is postponed while a peer needs the older snapshot or the entries after it. A
//! limit on the log size bounds this delay. A snapshot that flushes values cannot wait, so the
//! older ones are *held* for the peer instead, within the same limit.
//!
//! A state on disk only syncs its own files, so its checkpoints are *local*. It writes a *complete*
//! one only if a peer needs that.

pub(crate) mod compression;
pub(crate) mod fetch;
mod give_way;
pub(crate) mod install;
pub(crate) mod job;
pub(crate) mod meta;
mod queue;
mod repair;
mod retained;
pub(crate) mod schedule;
pub(crate) mod serve;
pub(crate) mod stored;
pub(crate) mod values;
mod verify;
pub(crate) mod write;

use std::io;
use std::time::Duration;

use quorate_log::{Block, Disk, Identity, Log, is_full};
use quorate_raft::{EntryId, Index, Instant, PeerView, ReplicationState};

use crate::checkpoint::fetch::{Fetch, Incoming, NextFetch};
use crate::checkpoint::install::Install;
use crate::checkpoint::job::{CheckpointDone, CheckpointJob};
use crate::checkpoint::meta::Meta;
use crate::checkpoint::queue::JobQueue;
use crate::checkpoint::repair::ValueRepair;
use crate::checkpoint::retained::{Retained, Succession};
use crate::checkpoint::schedule::{Schedule, SnapshotPolicy};
use crate::checkpoint::serve::Receivers;
use crate::checkpoint::stored::{Chains, Deltas, StoredCheckpoint};
use crate::checkpoint::values::handles;
use crate::checkpoint::verify::Verification;
use crate::checkpoint::write::{CheckpointWrite, Destination, Written};
use crate::context::{Context, MachineStatus, Outbox};
use crate::message::{Body, SnapshotChunk};
use crate::notice::Notice;
use crate::proposals::admission::Admission;
use crate::state_machine::{Checkpoint, ValueFile};
use crate::version::Version;

/// The number of election timeouts after which a peer that makes no progress no longer delays a
/// snapshot. The value is high because a peer may need a long time to restore a large state.
const SILENCE_MAX: u32 = 30;

/// A further snapshot is worthwhile if it would free more than [`SnapshotPolicy::log_bytes`]
/// divided by this number.
const REPLACED_DIVISOR: u64 = 8;

/// A change that the checkpoints request from another part of the replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckpointEffect {
    /// The log may be compacted up to this index.
    Compact(Index),
    /// A peer's snapshot has this cluster version, which the program does not support.
    Unsupported(Version),
    /// No peer can repair a value file, so an entry must no longer wait for that.
    NoRepair,
}

/// The directory and the settings with which a member writes and accepts snapshots.
#[derive(Debug)]
pub(crate) struct CheckpointSetup<D> {
    pub(crate) disk: D,
    pub(crate) identity: Identity,
    pub(crate) policy: SnapshotPolicy,
    /// The highest cluster version that this program supports.
    pub(crate) supported: Version,
    /// The snapshot that was written when a backup was restored. No peer may receive it, because it
    /// predates the cluster's history id.
    pub(crate) restored: Option<EntryId>,
    /// True if the state has its own files.
    pub(crate) is_on_disk: bool,
}

/// The snapshots that a start has found in the directory.
#[derive(Debug)]
pub(crate) struct Existing<D: Disk> {
    pub(crate) newest: Option<StoredCheckpoint<D>>,
    pub(crate) older: Option<StoredCheckpoint<D>>,
    /// The last entry of a partly received snapshot.
    pub(crate) partial: Option<EntryId>,
    /// True if further snapshots exist.
    pub(crate) needs_pruning: bool,
}

/// The request to capture the state for a checkpoint.
#[derive(Debug)]
pub(crate) struct Capture {
    /// The revision at which each stored chain ends. The state machine must provide the changes
    /// after it.
    pub(crate) stored: Vec<u64>,
    /// True if a state on disk must write all its data, because a peer needs it.
    pub(crate) is_for_peers: bool,
}

/// The value files that the state machine must use from now on.
#[derive(Debug)]
pub(crate) struct Adoption {
    pub(crate) files: Vec<ValueFile>,
    pub(crate) spares: Vec<ValueFile>,
}

/// A checkpoint that is being captured or written.
#[derive(Clone, Copy, Debug)]
struct Writing {
    /// The index up to which the log may be compacted afterwards.
    cut: Index,
    /// True if peers wait for this checkpoint, so that a state on disk writes all its data.
    is_for_peers: bool,
}

/// The owner of a member's snapshots, and of all jobs on their files.
///
/// This file takes and prunes them. The other methods send them (`serve.rs`), receive them
/// (`fetch/mod.rs`, `give_way.rs`, `install.rs`) and keep them intact (`verify.rs`, `repair.rs`).
#[derive(Debug)]
pub(crate) struct Checkpoints<D: Disk> {
    setup: CheckpointSetup<D>,
    retained: Retained<D>,
    schedule: Schedule,
    /// True if the state machine's next job captures a snapshot.
    is_requested: bool,
    writing: Option<Writing>,
    /// True until the state machine has received the value files of the newest snapshot.
    needs_adoption: bool,
    /// False after a failure that a local delta may have caused. The next checkpoint or transfer
    /// then uses no existing delta.
    can_reuse_deltas: bool,

    /// Snapshots before this entry are removed once the log no longer needs them.
    prune_before: Option<EntryId>,
    jobs: JobQueue<D>,

    receivers: Receivers,

    incoming: Incoming<D>,
    next_fetch: NextFetch,
    /// The peer's checkpoint that is received, but not installed yet.
    install: Option<Install<D>>,

    verification: Verification<D>,
    repair: ValueRepair<D>,
}

impl<D: Disk> Checkpoints<D> {
    pub(crate) fn new(
        setup: CheckpointSetup<D>,
        existing: Existing<D>,
        election_timeout: Duration,
    ) -> Self {
        let retained = Retained::new(existing.newest, existing.older);
        let mut schedule = Schedule::new(setup.policy);
        schedule.set_newest(retained.newest(), setup.is_on_disk);

        let prune_before = existing.needs_pruning.then(|| retained.first_needed());
        let verification = Verification::new(election_timeout, retained.has_value_files());
        Self {
            setup,
            retained,
            schedule,
            is_requested: false,
            writing: None,
            needs_adoption: false,
            can_reuse_deltas: true,
            prune_before,
            jobs: JobQueue::new(),
            receivers: Receivers::new(election_timeout),
            incoming: Incoming::Idle,
            next_fetch: NextFetch::new(election_timeout, existing.partial),
            install: None,
            verification,
            repair: ValueRepair::new(election_timeout),
        }
    }

    pub(crate) fn newest(&self) -> Option<&StoredCheckpoint<D>> {
        self.retained.newest()
    }

    /// Returns the last entry of the newest snapshot, or zero without a snapshot.
    pub(crate) fn last_included(&self) -> EntryId {
        self.newest().map_or(EntryId::ZERO, StoredCheckpoint::last_included)
    }

    /// Returns the entry from which a start may have to replay the log.
    pub(crate) fn first_needed(&self) -> EntryId {
        self.retained.first_needed()
    }

    /// Returns the chains of the newest checkpoint by number, up to the last one that has deltas.
    pub(crate) fn chains(&self) -> Vec<Deltas<D>> {
        self.newest().map(|newest| newest.chains.split()).unwrap_or_default()
    }

    /// Returns whether the newest snapshot has any value file.
    pub(crate) fn has_value_files(&self) -> bool {
        self.retained.has_value_files()
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.is_requested
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    fn is_writing_for_peers(&self) -> bool {
        self.writing.is_some_and(|writing| writing.is_for_peers)
    }

    pub(crate) fn is_fetching(&self) -> bool {
        self.incoming.fetch().is_some()
    }

    pub(crate) fn is_installing(&self) -> bool {
        self.install.is_some()
    }

    /// Returns whether a peer's snapshot is on its way to replace this member's state.
    pub(crate) fn is_replacing_state(&self) -> bool {
        self.is_installing() || self.incoming.fetch().is_some_and(|fetch| !fetch.is_repair())
    }

    pub(crate) fn job_count(&self) -> usize {
        self.jobs.waiting().len()
    }

    /// Returns the time at which a request, a snapshot or a verification becomes due.
    pub(crate) fn deadline(&self, lacks_state: bool) -> Option<Instant> {
        let fetch = self.fetch_deadline(lacks_state);
        [fetch, self.schedule.deadline(), self.verification.deadline()].into_iter().flatten().min()
    }

    /// Records entries that a job has applied in `time`.
    pub(crate) fn on_applied(&mut self, blocks: &[Block], time: Duration) {
        // Count only the time of jobs that apply entries. The schedule uses the sum to estimate how
        // long a restart would replay the log, and a replay does not repeat the other jobs.
        if !blocks.is_empty() {
            self.schedule.add_apply_time(time);
        }
        for block in blocks {
            self.schedule.on_applied(block.last().index, block.bytes_len());
        }
    }

    /// Lets the state machine's next job capture a snapshot.
    pub(crate) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Requests a snapshot if a restart would otherwise replay a long log.
    pub(crate) fn prepare_stop(&mut self) {
        self.is_requested |= self.schedule.is_due_at_stop();
    }

    /// Requests a snapshot if one is due, and advances the verification and the repairs.
    pub(crate) fn poll(
        &mut self,
        context: &Context<'_>,
        admission: &Admission,
        outbox: &mut Outbox,
    ) -> Option<CheckpointEffect> {
        self.schedule.update_age(context.now);
        if self.is_due(context, admission) {
            self.request();
        }

        self.poll_verification(context.now);
        self.poll_repair(context, outbox)
    }

    fn is_due(&self, context: &Context<'_>, admission: &Admission) -> bool {
        if self.is_writing() {
            return false;
        }

        // If the state machine asks for a checkpoint, take it even while a peer needs the old log.
        // Nothing else frees the memory of new values.
        let has_new_entries = self.last_included().index < context.machine.applied.index;
        let is_urgent = context.machine.wants_checkpoint && has_new_entries;
        if is_urgent || self.receivers.are_waiting() {
            return true;
        }

        self.schedule.is_due() && !self.must_wait_for_peers(context, admission)
    }

    /// Begins a requested snapshot. Returns the request that the state machine must now fulfil.
    pub(crate) fn begin_capture(&mut self, machine: &MachineStatus<'_>) -> Option<Capture> {
        // Keep the request until a running prune has ended. That job removes all unlisted deltas,
        // and would remove those of the new checkpoint too.
        if !self.is_requested || self.jobs.is_pruning() {
            return None;
        }
        self.is_requested = false;

        let applied = machine.applied.index;
        let needs_repair = self.needs_repair() || self.repair.needs_checkpoint;
        let is_for_peers = self.receivers.are_waiting();
        let is_current = applied <= self.last_included().index && !needs_repair && !is_for_peers;
        if machine.lacks_state || machine.is_ahead || self.is_writing() || is_current {
            return None;
        }

        self.writing = Some(Writing { cut: self.schedule.cut(applied), is_for_peers });
        self.repair.needs_checkpoint = false;
        self.schedule.on_taken();

        let stored = self.chains().iter().map(Deltas::revision).collect();
        Some(Capture { stored, is_for_peers })
    }

    /// Returns the job that writes a captured state, which ends with the entry `last_included`.
    pub(crate) fn on_captured(
        &mut self,
        checkpoint: Checkpoint,
        last_included: EntryId,
        meta: Meta,
    ) -> CheckpointJob<D> {
        let verifies = self.schedule.begin_write();
        let is_local = self.setup.is_on_disk && !self.is_writing_for_peers();

        // Reuse the previous deltas unless they may be damaged; they are then written again from
        // memory. Always keep the value files, because their values are no longer in memory.
        let previous = self.newest();
        let reusable = previous.filter(|_| self.can_reuse_deltas && !self.needs_repair());
        let destination = Destination {
            disk: self.setup.disk.clone(),
            identity: self.setup.identity,
            policy: self.setup.policy,
            last_included,
            meta: Meta { is_local, ..meta },
            chains: reusable.map_or(Chains(Vec::new()), |previous| previous.chains.clone()),
            verifies,
            values: previous.map(|previous| previous.values.clone()).unwrap_or_default(),
        };

        let mut write = CheckpointWrite::new(checkpoint, destination);
        write.is_urgent = self.schedule.is_urgent();
        CheckpointJob::Write(Box::new(write))
    }

    /// Returns whether the state machine lacks the value files of the newest checkpoint.
    pub(crate) fn can_adopt(&self) -> bool {
        // Wait until a checkpoint that is being written has ended. It rewrites some of the state
        // machine's current value files, so that set of files must not change meanwhile.
        self.needs_adoption && !self.is_writing()
    }

    /// Returns the value files of the newest checkpoint, if the state machine must now receive
    /// them.
    pub(crate) fn begin_adoption(&mut self) -> Option<Adoption> {
        if !self.can_adopt() {
            return None;
        }

        self.needs_adoption = false;
        let spares = std::mem::take(&mut self.repair.spares);
        Some(Adoption { files: handles(&self.newest()?.values), spares: handles(&spares) })
    }

    /// Returns whether a further snapshot would free much space, and no peer needs the files that
    /// it would remove.
    pub(crate) fn has_replaced_files(&self, context: &Context<'_>, admission: &Admission) -> bool {
        let bytes_max = self.setup.policy.log_bytes / REPLACED_DIVISOR;
        bytes_max < self.retained.replaced_bytes() && !self.must_wait_for_peers(context, admission)
    }

    /// Removes the held snapshots and their log once no peer needs them. An idle member would
    /// otherwise keep both until its next snapshot.
    pub(crate) fn maybe_release_held(
        &mut self,
        context: &Context<'_>,
        admission: &Admission,
    ) -> Option<CheckpointEffect> {
        if !self.retained.has_held() || self.must_wait_for_peers(context, admission) {
            return None;
        }

        let cut = self.retained.release_held()?;
        self.prune();
        Some(CheckpointEffect::Compact(cut))
    }

    /// Returns whether the older snapshots and the log after them must stay for now.
    fn must_wait_for_peers(&self, context: &Context<'_>, admission: &Admission) -> bool {
        self.schedule.may_grow_for_peers(self.retained.oldest_taken_bytes())
            && self.is_log_needed(context, admission)
    }

    /// Returns whether a peer needs the older snapshot or the entries between the two snapshots.
    /// The next snapshot would remove both.
    fn is_log_needed(&self, context: &Context<'_>, admission: &Admission) -> bool {
        let Context { now, election_timeout, raft, .. } = *context;

        // If this member's disk is full, keep nothing for peers, because freeing space comes first.
        // A peer with a full disk is ignored below, because it could not store the entries.
        let full_members = admission.members_with_full_disk(context);
        if full_members.contains(&raft.id()) {
            return false;
        }

        let silence_max = election_timeout * SILENCE_MAX;
        let snapshot_index = self.last_included().index;
        let is_catching_up = |peer: &PeerView| {
            peer.state != ReplicationState::Snapshot
                && !full_members.contains(&peer.id)
                && peer.match_index < snapshot_index
                && now < peer.heard_at.after(election_timeout)
                && now < peer.advanced_at.after(silence_max)
        };

        self.retained.is_older_fetched(now, silence_max)
            || raft.peer_views().iter().any(is_catching_up)
    }

    /// Schedules the removal of all snapshots that are not retained, and of unused deltas.
    pub(crate) fn prune(&mut self) {
        self.prune_before = Some(self.retained.first_needed());
    }

    /// Returns the next short job, unless one is running.
    pub(crate) fn next_job(&mut self, log: &Log<D>) -> Option<CheckpointJob<D>> {
        // Prune only after the compacted log segments are deleted. Until then, a restart may find
        // the log in its earlier state, and would need the earlier snapshots.
        if !log.has_leftovers() {
            self.maybe_queue_prune();
        }
        self.jobs.start_next()
    }

    fn maybe_queue_prune(&mut self) {
        // Do not prune during a transfer. No snapshot file lists the received deltas yet, so the
        // job would remove them.
        let is_receiving =
            self.incoming.fetch().is_some_and(Fetch::has_begun) || self.is_installing();
        if is_receiving || self.jobs.is_pruning() || !self.jobs.waiting().is_empty() {
            return;
        }
        let Some(keep) = self.prune_before.take() else { return };

        let listed = self.retained.iter().flat_map(StoredCheckpoint::infos);
        let in_use = listed.map(|info| info.id()).collect();
        self.jobs.push(CheckpointJob::Prune {
            disk: self.setup.disk.clone(),
            keep,
            identity: self.setup.identity,
            before: self.is_writing().then(|| self.last_included().index),
            in_use,
        });
    }

    /// Handles the result of a job.
    pub(crate) fn on_done(
        &mut self,
        context: &Context<'_>,
        admission: &Admission,
        done: CheckpointDone<D>,
        outbox: &mut Outbox,
    ) -> Option<CheckpointEffect> {
        self.jobs.on_done(&done);

        match done {
            CheckpointDone::Written(written) => {
                let is_for_peers = self.is_writing_for_peers();
                let effect = self.on_written(context, admission, written, outbox);
                if is_for_peers {
                    self.send_complete(context, outbox);
                }
                return effect;
            }
            CheckpointDone::Finished(Ok(fetched)) => {
                return self.on_received(context, fetched, outbox);
            }
            CheckpointDone::Begun(Ok(file)) => self.on_begun(context, file, outbox),
            CheckpointDone::PartWritten(Ok(file)) => self.on_part_written(context, file, outbox),
            CheckpointDone::Begun(Err(error))
            | CheckpointDone::PartWritten(Err(error))
            | CheckpointDone::Finished(Err(error)) => self.abort_fetch(context, error, outbox),
            CheckpointDone::Read { to, chunk: Ok(chunk), .. } => {
                outbox.send(context, to, Body::SnapshotChunk(chunk));
            }
            CheckpointDone::Read { to, file, chunk: Err(error) } => {
                self.on_damage(&file, error, outbox);
                outbox.send(context, to, Body::SnapshotChunk(SnapshotChunk::DAMAGED));
            }
            CheckpointDone::Verified { file, result } => {
                self.on_verified(context, &file, result, outbox)
            }
            CheckpointDone::Pruned(Ok(())) => {}
            CheckpointDone::Pruned(Err(error)) => outbox.notify(Notice::NotPruned { error }),
        }
        None
    }

    fn on_written(
        &mut self,
        context: &Context<'_>,
        admission: &Admission,
        written: io::Result<Written<D>>,
        outbox: &mut Outbox,
    ) -> Option<CheckpointEffect> {
        let Writing { cut, .. } = self.writing.take().expect("a snapshot is being written");
        self.schedule.on_written();

        let checkpoint = match written {
            Ok(written) => written.report(outbox),
            Err(error) => {
                self.on_write_failed(error, outbox);
                return None;
            }
        };
        self.can_reuse_deltas = true;

        let previous = self.last_included();
        if checkpoint.last_included() == previous {
            // A checkpoint at the same entry is a repair, and has overwritten the previous snapshot
            // file. The older snapshot and the log stay as they are.
            self.retain(checkpoint, Succession::Replace);
            return None;
        }
        if checkpoint.last_included().index < previous.index {
            // A newer snapshot was installed in the meantime.
            return None;
        }

        // Keep the log back to the previous snapshot, in case the new one gets damaged.
        let cut = cut.min(previous.index);

        // If a peer still needs the older snapshots, keep them and postpone the compaction. A
        // checkpoint that flushes values cannot wait for that peer, so each flush would otherwise
        // restart its transfer.
        if !checkpoint.values.is_empty() && self.must_wait_for_peers(context, admission) {
            self.retain(checkpoint, Succession::Hold { cut });
            return None;
        }

        self.retain(checkpoint, Succession::Rotate);
        Some(CheckpointEffect::Compact(cut))
    }

    fn on_write_failed(&mut self, error: io::Error, outbox: &mut Outbox) {
        // Rewrite all deltas next time, because a damaged one may have caused the failure. If the
        // disk was full, keep reusing them, because a rewrite would only need more space.
        self.can_reuse_deltas &= is_full(&error);
        self.schedule.on_failed();
        self.prune();
        outbox.notify(Notice::NotTaken { error });
    }

    /// Makes `checkpoint` the newest snapshot.
    fn retain(&mut self, checkpoint: StoredCheckpoint<D>, succession: Succession) {
        self.needs_adoption |= !checkpoint.values.is_empty();
        self.schedule.set_newest(Some(&checkpoint), self.setup.is_on_disk);
        self.retained.push(checkpoint, self.schedule.taken_bytes(), succession);
        self.prune();
    }

    /// Pretends that a snapshot is being written, or no longer is.
    #[cfg(test)]
    pub(crate) fn set_writing(&mut self, cut: Option<Index>) {
        self.writing = cut.map(|cut| Writing { cut, is_for_peers: false });
    }
}

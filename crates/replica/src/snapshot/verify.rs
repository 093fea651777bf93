//! Finds damage in the retained checkpoints, and repairs it from the state in memory.
//!
//! A member verifies each part before it sends that part to a peer. It also verifies its newest
//! checkpoint on a timer, in paced steps.
//!
//! **Invariants**
//! - A checkpoint with known damage is never sent, and none of its deltas is reused. Damage in a
//!   value file concerns only that file (`repair.rs`).
//! - A repair needs no new entry, so it also works while nothing can be committed.

use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_codec::ValueFileBody;
use quorate_log::{Disk, SnapshotError, SnapshotFile};
use quorate_raft::Instant;

use crate::effects::Notice;
use crate::replica::Replica;
use crate::retry::Retry;
use crate::snapshot::Snapshots;
use crate::snapshot::job::SnapshotJob;
use crate::snapshot::stored::StoredCheckpoint;
use crate::state_machine::RawStateMachine;

/// The bytes that the timer verifies in one step. An election timeout separates two steps.
pub(crate) const STEP_BYTES: u64 = 8 << 20;

/// The minimum time between two attempts at a repair, in election timeouts.
const REPAIR_TIMEOUTS: u32 = 10;

/// The progress of the timed verification, and the known damage.
///
/// Its references to files are weak, because an open file keeps its disk space after pruning.
#[derive(Debug)]
pub(crate) struct Verification<D: Disk> {
    /// The time of the next step. It is `None` without a checkpoint, and [`Instant::NEVER`] while
    /// a step runs.
    due: Option<Instant>,
    /// The files that remain in this pass. The last one is being verified.
    files: Vec<Weak<SnapshotFile<D>>>,
    /// The offset of the next step in that file.
    offset: u64,
    damaged: Vec<Weak<SnapshotFile<D>>>,
    repair: Retry,
}

impl<D: Disk> Verification<D> {
    /// A start reads no value file, so with `has_value_files`, the first pass begins at once.
    pub(crate) fn new(election_timeout: Duration, has_value_files: bool) -> Self {
        let repair = Retry::new(election_timeout * REPAIR_TIMEOUTS);
        let due = has_value_files.then(Instant::default);
        Self { due, files: Vec::new(), offset: 0, damaged: Vec::new(), repair }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Returns whether a file of `checkpoint` is known to be damaged.
    pub(crate) fn is_damaged(&self, checkpoint: &StoredCheckpoint<D>) -> bool {
        self.damaged.iter().any(|file| checkpoint.has_file(file))
    }
}

impl<D: Disk> Snapshots<D> {
    /// Returns whether the newest checkpoint must be written again.
    pub(crate) fn needs_repair(&self) -> bool {
        self.newest.as_ref().is_some_and(|kept| self.verification.is_damaged(&kept.checkpoint))
    }
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Starts a repair or the next step of the verification, if one is due.
    pub(crate) fn poll_verification(&mut self, now: Instant) {
        let snapshots = &mut self.snapshots;
        let needs_repair = snapshots.needs_repair() && snapshots.writing.is_none();
        let verification = &mut snapshots.verification;
        let Some(newest) = &snapshots.newest else {
            // The state has given way to a peer's snapshot, so nothing can become due.
            verification.due = None;
            return;
        };

        if needs_repair && verification.repair.is_due(now) {
            verification.repair.start(now);
            snapshots.is_requested = true;
        }

        let next_pass = now.after(snapshots.policy.verify_interval);
        if now < *verification.due.get_or_insert(next_pass) {
            return;
        }

        let checkpoint = &newest.checkpoint;
        let files = &mut verification.files;
        if files.is_empty() {
            files.extend(checkpoint.files().map(Arc::downgrade));
        }
        // A later checkpoint may have replaced files since the pass began.
        while files.pop_if(|file| !checkpoint.has_file(file)).is_some() {
            verification.offset = 0;
        }

        let Some(file) = files.last().and_then(Weak::upgrade) else {
            verification.due = Some(next_pass);
            return;
        };

        verification.due = Some(Instant::NEVER);
        let disk = snapshots.disk.clone();
        let identity = snapshots.identity;
        let offset = verification.offset;
        snapshots.jobs.push_back(SnapshotJob::Verify { disk, identity, file, offset });
    }

    /// Handles the result of [`SnapshotJob::Verify`].
    pub(crate) fn on_verified(
        &mut self,
        now: Instant,
        file: &Arc<SnapshotFile<D>>,
        result: Result<(), SnapshotError>,
    ) {
        let Snapshots { verification, policy, .. } = &mut self.snapshots;
        verification.offset += STEP_BYTES;
        if result.is_err() || file.file_bytes() <= verification.offset {
            verification.files.pop();
            verification.offset = 0;
        }

        let is_complete = verification.files.is_empty();
        let pause = if is_complete { policy.verify_interval } else { self.election_timeout };
        verification.due = Some(now.after(pause));

        if let Err(error) = result {
            self.on_damage(file, error);
        }
    }

    /// Records that a file is damaged or unreadable, unless it is obsolete or already known.
    pub(crate) fn on_damage(&mut self, file: &Arc<SnapshotFile<D>>, error: SnapshotError) {
        let values = self.snapshots.retained().find_map(|kept| kept.checkpoint.value_file(file));
        if let Some(values) = values {
            return values.mark_damaged(&error.to_string());
        }

        let Snapshots { verification, newest, older, held, .. } = &mut self.snapshots;
        let is_retained = |file: &Weak<SnapshotFile<D>>| {
            let mut retained = held.iter().chain(older.iter()).chain(newest.iter());
            retained.any(|kept| kept.checkpoint.has_file(file))
        };

        let file = Arc::downgrade(file);
        let damaged = &mut verification.damaged;
        damaged.retain(is_retained);
        if is_retained(&file) && !damaged.iter().any(|known| known.ptr_eq(&file)) {
            damaged.push(file);
            self.effects.notices.push(Notice::SnapshotDamaged { error });
        }
    }
}

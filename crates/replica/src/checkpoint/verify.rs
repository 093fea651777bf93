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

use crate::checkpoint::Checkpoints;
use crate::checkpoint::job::CheckpointJob;
use crate::checkpoint::stored::StoredCheckpoint;
use crate::context::{Context, Outbox};
use crate::notice::Notice;
use crate::retry::Retry;

/// The bytes that the timer verifies in one step. An election timeout separates two steps.
pub(super) const STEP_BYTES: u64 = 8 << 20;

/// The minimum time between two attempts at a repair, in election timeouts.
const REPAIR_TIMEOUTS: u32 = 10;

/// The progress of the timed verification, and the known damage.
///
/// Its references to files are weak, because an open file keeps its disk space after pruning.
#[derive(Debug)]
pub(super) struct Verification<D: Disk> {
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
    /// Creates the state for a start. With `has_value_files`, the first pass begins at once,
    /// because the start itself reads no value file, and so notices no damage in them.
    pub(super) fn new(election_timeout: Duration, has_value_files: bool) -> Self {
        let repair = Retry::new(election_timeout * REPAIR_TIMEOUTS);
        let due = has_value_files.then(Instant::default);
        Self { due, files: Vec::new(), offset: 0, damaged: Vec::new(), repair }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Returns whether a file of `checkpoint` is known to be damaged.
    pub(super) fn is_damaged(&self, checkpoint: &StoredCheckpoint<D>) -> bool {
        self.damaged.iter().any(|file| checkpoint.has_file(file))
    }

    /// Returns the file of the next step, or `None` at the end of a pass over `newest`.
    fn next_file(&mut self, newest: &StoredCheckpoint<D>) -> Option<Arc<SnapshotFile<D>>> {
        if self.files.is_empty() {
            self.files.extend(newest.files().map(Arc::downgrade));
        }

        // A later checkpoint may have replaced files since the pass began.
        while self.files.last().is_some_and(|file| !newest.has_file(file)) {
            self.finish_file();
        }
        self.files.last()?.upgrade()
    }

    fn finish_file(&mut self) {
        self.files.pop();
        self.offset = 0;
    }
}

impl<D: Disk> Checkpoints<D> {
    /// Returns whether the newest checkpoint must be written again.
    pub(super) fn needs_repair(&self) -> bool {
        self.newest().is_some_and(|newest| self.verification.is_damaged(newest))
    }

    /// Starts a repair or the next step of the verification, if one is due.
    pub(super) fn poll_verification(&mut self, now: Instant) {
        // Rewrite a damaged checkpoint from memory, but limit the rate. On a failing disk, the
        // member would otherwise write its whole state again and again.
        if self.needs_repair() && !self.is_writing() && self.verification.repair.is_due(now) {
            self.verification.repair.start(now);
            self.request();
        }

        let Some(newest) = self.retained.newest() else {
            // Without a checkpoint, there is nothing to verify. Clear the deadline, which may
            // remain from a checkpoint that was removed (`give_way.rs`).
            self.verification.due = None;
            return;
        };

        let next_pass = now.after(self.setup.policy.verify_interval);
        let due = *self.verification.due.get_or_insert(next_pass);
        if now < due {
            return;
        }
        let Some(file) = self.verification.next_file(newest) else {
            self.verification.due = Some(next_pass);
            return;
        };

        // The result of this step sets the time of the next one.
        self.verification.due = Some(Instant::NEVER);
        self.jobs.push(CheckpointJob::Verify {
            disk: self.setup.disk.clone(),
            identity: self.setup.identity,
            file,
            offset: self.verification.offset,
        });
    }

    /// Handles the result of [`CheckpointJob::Verify`].
    pub(super) fn on_verified(
        &mut self,
        context: &Context<'_>,
        file: &Arc<SnapshotFile<D>>,
        result: Result<(), SnapshotError>,
        outbox: &mut Outbox,
    ) {
        let verification = &mut self.verification;
        verification.offset += STEP_BYTES;
        if result.is_err() || file.file_bytes() <= verification.offset {
            verification.finish_file();
        }

        let is_complete = verification.files.is_empty();
        let pause =
            if is_complete { self.setup.policy.verify_interval } else { context.election_timeout };
        verification.due = Some(context.now.after(pause));

        if let Err(error) = result {
            self.on_damage(file, error, outbox);
        }
    }

    /// Records that a file is damaged or unreadable, unless it is obsolete or already known.
    pub(super) fn on_damage(
        &mut self,
        file: &Arc<SnapshotFile<D>>,
        error: SnapshotError,
        outbox: &mut Outbox,
    ) {
        // If the file is a value file, only mark it as damaged. It has its own repair
        // (`repair.rs`), and its checkpoint remains usable.
        if let Some(values) = self.retained.iter().find_map(|kept| kept.value_file(file)) {
            values.mark_damaged(&error.to_string());
            return;
        }

        let is_retained = |file: &Weak<_>| self.retained.iter().any(|kept| kept.has_file(file));
        let damaged = &mut self.verification.damaged;
        damaged.retain(is_retained);

        let file = Arc::downgrade(file);
        if is_retained(&file) && !damaged.iter().any(|known| known.ptr_eq(&file)) {
            damaged.push(file);
            outbox.notify(Notice::SnapshotDamaged { error });
        }
    }
}

//! Installs a peer's checkpoint (§7). The member keeps voting and appending while a job restores
//! the state machine.
//!
//! **Invariants**
//! - The state machine reads a checkpoint only after all its files are verified and durable.
//! - The log is discarded only after the state was restored.
//! - A discarded state is never used. If its restore fails, the member fetches another snapshot.
//! - An older snapshot never replaces a newer state.
//! - Pending proposals that the snapshot may contain are reported as having an unknown outcome.

use std::io;

use quorate_log::Disk;
use quorate_raft::{Instant, Raft};

use crate::checkpoint::meta::Meta;
use crate::checkpoint::retained::Succession;
use crate::checkpoint::stored::StoredCheckpoint;
use crate::checkpoint::{CheckpointEffect, Checkpoints};
use crate::context::{Context, Outbox};
use crate::notice::Notice;

/// A received checkpoint that is not installed yet.
#[derive(Debug)]
pub(crate) struct Install<D: Disk> {
    pub(crate) checkpoint: StoredCheckpoint<D>,
    pub(crate) meta: Meta,
}

impl<D: Disk> Checkpoints<D> {
    /// Queues a completely received checkpoint for the state machine.
    pub(super) fn on_fetched(
        &mut self,
        now: Instant,
        checkpoint: StoredCheckpoint<D>,
        outbox: &mut Outbox,
    ) -> Option<CheckpointEffect> {
        // Check the version before decoding the rest. A later release's metadata may not decode,
        // and would then be reported as damage instead of as a version that is too new.
        if let Some(version) = Meta::version(checkpoint.file.meta())
            && !self.setup.supported.covers(version)
        {
            return Some(CheckpointEffect::Unsupported(version));
        }

        let Some(meta) = Meta::of(&checkpoint.file) else {
            self.next_fetch.delay(now);
            outbox.notify(Notice::NotUnderstood { last_included: checkpoint.last_included() });
            return None;
        };

        // If an earlier checkpoint is still queued, drop the new one. A job may be restoring the
        // earlier checkpoint, whose metadata is needed after that job.
        self.install.get_or_insert(Install { checkpoint, meta });
        None
    }

    /// Returns the queued checkpoint, which the state machine must now restore. Drops it instead if
    /// it is obsolete.
    pub(crate) fn begin_restore(&mut self, context: &Context<'_>) -> Option<&Install<D>> {
        let Context { raft, machine, .. } = context;
        let last_included = self.install.as_ref()?.checkpoint.last_included();

        // Restore the checkpoint if the core would install it, or if it replaces a lost state. In
        // the second case, the core has already committed its entries, and would not ask for it.
        let replacements = machine.replacement_index_min..=raft.commit_index();
        let repairs_state = machine.needs_peer() && replacements.contains(&last_included.index);
        if repairs_state || raft.would_install(last_included) {
            return self.install.as_ref();
        }

        // Drop the checkpoint: either the log has caught up during the transfer, or this member has
        // not stored the snapshot's term yet. The file is pruned after a later snapshot.
        if machine.lacks_state {
            self.next_fetch.delay(context.now);
        }
        self.install = None;
        None
    }

    /// Handles the end of the job that restores the queued checkpoint.
    pub(crate) fn on_restored(
        &mut self,
        now: Instant,
        result: io::Result<()>,
        outbox: &mut Outbox,
    ) {
        // A local delta may have caused the failure, so the next transfer fetches all deltas.
        self.can_reuse_deltas = result.is_ok();

        if let Err(error) = result {
            let install = self.install.take().expect("a checkpoint was being restored");
            let last_included = install.checkpoint.last_included();
            self.next_fetch.delay(now);
            outbox.notify(Notice::NotRestored { last_included, error });
        }
    }

    /// Returns the restored checkpoint once the core accepts it.
    ///
    /// During the restore, late votes may have made this member the leader of an outdated term. The
    /// core then rejects the snapshot, so the state machine waits until the member has stepped
    /// down.
    pub(crate) fn take_restored(&mut self, raft: &Raft) -> Option<Install<D>> {
        self.install.take_if(|install| {
            let last_included = install.checkpoint.last_included();
            last_included.index <= raft.commit_index() || raft.would_install(last_included)
        })
    }

    /// Retains a checkpoint that the state machine and the core have accepted.
    pub(crate) fn on_installed(&mut self, checkpoint: StoredCheckpoint<D>, outbox: &mut Outbox) {
        let last_included = checkpoint.last_included();
        self.schedule.on_installed();

        if self.last_included().index < last_included.index {
            self.retain(checkpoint, Succession::Rotate);
        } else if self.last_included() == last_included {
            self.retain(checkpoint, Succession::Replace);
        }
        outbox.notify(Notice::Installed { last_included });
    }
}

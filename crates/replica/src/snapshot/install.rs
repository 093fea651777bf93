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
use quorate_raft::{Installed, Instant};

use crate::effects::{Fatal, Notice};
use crate::machine::apply_job::Task;
use crate::membership::changes::MembershipHistory;
use crate::replica::Replica;
use crate::snapshot::meta::Meta;
use crate::snapshot::stored::StoredCheckpoint;
use crate::state_machine::RawStateMachine;

/// A received checkpoint that is not installed yet.
#[derive(Debug)]
pub(crate) struct Install<D: Disk, M> {
    checkpoint: StoredCheckpoint<D>,
    meta: Meta,
    /// The restored state machine, which waits here until the core accepts the snapshot.
    restored: Option<Box<M>>,
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Ends the transfer, and queues its checkpoint for the state machine.
    pub(crate) fn on_fetched(&mut self, now: Instant, checkpoint: StoredCheckpoint<D>) {
        self.snapshots.fetch = None;
        self.snapshots.begun = None;

        let last_included = checkpoint.last_included();
        if let Some(version) = Meta::version(checkpoint.file.meta())
            && !self.versions.supported().covers(version)
        {
            return self.versions.announce(version);
        }

        let meta = Meta::decode(checkpoint.file.meta());
        let Some(meta) = meta.filter(|meta| meta.is_valid_at(last_included)) else {
            self.snapshots.fetch_retry.start(now);
            self.effects.notices.push(Notice::NotUnderstood { last_included });
            return;
        };

        self.install.get_or_insert(Install { checkpoint, meta, restored: None });
    }

    /// Returns the task that restores the queued checkpoint, unless the checkpoint is obsolete.
    pub(crate) fn begin_restore(&mut self, now: Instant) -> Option<Task<D>> {
        let Install { checkpoint, meta, .. } = self.install.as_ref()?;
        let last_included = checkpoint.last_included();
        let lacks_state = self.lacks_state();
        let repairs_state = (lacks_state || self.has_failed())
            && (self.repair_index_min()..=self.raft.commit_index()).contains(&last_included.index);
        if !repairs_state && !self.raft.would_install(last_included) {
            // The log caught up first, or the snapshot's term is not yet durable here. The file is
            // pruned after a later snapshot.
            if lacks_state {
                self.snapshots.fetch_retry.start(now);
            }
            self.install = None;
            return None;
        }

        Some(Task::Restore(checkpoint.clone(), meta.membership.1.version))
    }

    pub(crate) fn on_restored(
        &mut self,
        now: Instant,
        result: io::Result<()>,
    ) -> Result<(), Fatal> {
        let install = self.install.take().expect("a checkpoint was being restored");
        // A local delta may have caused the failure, so the next transfer fetches all deltas.
        self.snapshots.reuses = result.is_ok();

        if let Err(error) = result {
            self.snapshots.fetch_retry.start(now);
            let last_included = install.checkpoint.last_included();
            self.effects.notices.push(Notice::NotRestored { last_included, error });
            return Ok(());
        }

        self.install = Some(Install { restored: self.machine.take(), ..install });
        self.maybe_install(now)
    }

    /// Passes a restored checkpoint to the core.
    ///
    /// During the restore, late votes may have made this member the leader of an outdated term. The
    /// core then rejects the snapshot, so the state machine waits until the member has stepped
    /// down.
    pub(crate) fn maybe_install(&mut self, now: Instant) -> Result<(), Fatal> {
        let raft = &self.raft;
        let is_ready = |install: &mut Install<D, M>| {
            let last_included = install.checkpoint.last_included();
            install.restored.is_some()
                && (last_included.index <= raft.commit_index() || raft.would_install(last_included))
        };
        let Some(Install { checkpoint, meta, restored }) = self.install.take_if(is_ready) else {
            return Ok(());
        };
        if !self.own.can_have_outcome(meta.applied_proposals.of(self.own.incarnation())) {
            return Err(Fatal::UnexpectedProposal { index: checkpoint.last_included().index });
        }

        self.machine = restored;
        let last_included = checkpoint.last_included();
        let (index, members) = &meta.membership;
        let installed = self.raft.install(now, last_included, (*index, members.membership.clone()));
        match installed {
            Installed::Reset => {
                self.membership_history = MembershipHistory::new([meta.membership.clone()])
            }
            // The log still has the membership entries.
            Installed::Kept | Installed::Nothing => {
                self.membership_history.compact(last_included.index)
            }
        }

        self.applied = last_included;
        self.awaits_values = false;
        self.membership = meta.membership;
        self.applied_proposals = meta.applied_proposals;

        let outcome = self.applied_proposals.of(self.own.incarnation());
        let unanswered = self.own.on_snapshot(outcome, last_included.term);
        self.effects.unanswered = self.effects.unanswered.max(unanswered);

        self.snapshots.restart_interval();
        self.checks.on_snapshot();
        if self.snapshots.last_included().index < last_included.index {
            self.snapshots.set_newest(checkpoint);
        } else if self.snapshots.last_included() == last_included {
            self.snapshots.replace_newest(checkpoint);
        }

        self.effects.notices.push(Notice::Installed { last_included });
        self.process_ready();
        Ok(())
    }
}

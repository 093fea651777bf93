//! Chooses the next job of the state machine, and passes its results to the other parts.

use std::ops::Range;
use std::vec;

use quorate_log::{Block, Disk, EntryKind, ReadError, ReadJob};
use quorate_raft::{EntryId, Index, Instant};

use crate::checkpoint::install::Install;
use crate::error::Fatal;
use crate::machine::RetainedCheckpoints;
use crate::machine::apply_job::{Applied, ApplyDone, ApplyJob, BackupRequest, Outcome, Task};
use crate::marker;
use crate::notice::Notice;
use crate::replica::{Replica, context};
use crate::state_machine::{Failure, RawStateMachine, WriteSnapshot};
use crate::version::Version;

/// The bytes of entries that [`Replica::read_applied`] reads at once.
const READ_BYTES_MAX: u64 = 4 << 20;

/// The bytes of entries that a search for lost values reads at once. If a read fails, the search
/// skips only these entries.
const SEARCH_BYTES_MAX: u64 = 256 << 10;

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Requests the whole state for a backup. An apply job passes the last applied entry, its
    /// cluster version and the captured state to `receive`.
    pub fn backup(
        &mut self,
        receive: impl FnOnce(EntryId, Version, WriteSnapshot) + Send + 'static,
    ) {
        self.machine.request_backup(BackupRequest(Box::new(receive)));
    }

    /// Requests a job that only [lends](crate::ApplyJob::is_loan) the state machine, so that the
    /// driver can run slow queries on another thread. Repeat the request until that job begins.
    ///
    /// Returns the job if the state machine is idle. Otherwise a later poll returns it.
    pub fn request_loan(&mut self, now: Instant) -> Option<ApplyJob<D, M>> {
        self.machine.request_loan();

        let can_begin = self.machine.is_idle() && !self.lacks_state();
        can_begin.then(|| self.begin_job(now, Task::Lend))
    }

    /// Prepares a read of the applied entries in `range`, for a continuous backup. The read ends
    /// after about four megabytes.
    ///
    /// # Errors
    /// Fails if the first entry is compacted, or if the range begins after the next one to apply.
    pub fn read_applied(&self, range: Range<Index>) -> Result<ReadJob<D>, ReadError> {
        let end = range.end.min(self.applied().index.next());
        self.log().begin_read(range.start, end, READ_BYTES_MAX)
    }

    /// Handles the result of [`crate::Effects::apply`].
    ///
    /// # Errors
    /// Fails if the log cannot be read or the state has diverged. The member must then stop.
    pub fn apply_done(&mut self, now: Instant, done: ApplyDone<M>) -> Result<(), Fatal> {
        match self.machine.finish_job(done) {
            Outcome::Applied(applied) => self.on_applied(now, applied)?,
            Outcome::Unreadable(error) => return Err(error.into()),
            Outcome::Captured(checkpoint) => {
                let last_included = self.applied();
                let job =
                    self.checkpoints.on_captured(checkpoint, last_included, self.machine.meta());
                self.effects.checkpoint_jobs.push(job);
            }
            Outcome::Restored(result) => {
                self.checkpoints.on_restored(now, result, &mut self.outbox);
                self.maybe_install(now)?;
            }
            Outcome::Discarded => {
                self.checkpoints.on_gave_way(self.machine.is_discarded(), &mut self.outbox)
            }
            Outcome::Failed(failure) => self.on_failed(failure)?,
        }
        Ok(())
    }

    /// Starts the next job if the state machine is idle. Runs the job immediately if it is short,
    /// or if `is_blocking` is set.
    pub(super) fn poll_machine(&mut self, now: Instant, is_blocking: bool) -> Result<(), Fatal> {
        if !self.machine.is_idle() {
            return Ok(());
        }
        let Some(task) = self.next_task(now)? else { return Ok(()) };

        let job = self.begin_job(now, task);
        if is_blocking || job.is_short() {
            return self.apply_done(now, job.run());
        }

        self.effects.apply = Some(job);
        Ok(())
    }

    fn begin_job(&mut self, now: Instant, task: Task<D>) -> ApplyJob<D, M> {
        self.machine.set_sole_member(!self.has_peers());
        let retained = RetainedCheckpoints {
            first_index: self.checkpoints.first_needed().index,
            has_value_files: self.checkpoints.has_value_files(),
        };
        self.machine.begin_job(now, task, self.proposer.own.awaited(), retained)
    }

    /// Returns whether the state machine is idle although it has work.
    pub(super) fn has_machine_work(&self) -> bool {
        let needs_state = self.machine.can_back_up()
            || self.machine.wants_loan()
            || self.checkpoints.can_adopt()
            || self.checkpoints.needs_search();
        let has_work = self.can_apply()
            || (needs_state && !self.lacks_state())
            || self.checkpoints.can_give_way()
            || self.machine.needs_maintenance();
        self.machine.is_idle() && has_work
    }

    /// Continues from a restored checkpoint, once the core accepts it.
    pub(super) fn maybe_install(&mut self, now: Instant) -> Result<(), Fatal> {
        if !self.machine.is_installing() {
            return Ok(());
        }
        let restored = self.checkpoints.take_restored(&self.consensus.raft);
        let Some(Install { checkpoint, meta }) = restored else { return Ok(()) };
        let last_included = checkpoint.last_included();

        // Give up on this member's proposals that the checkpoint already contains. Their replies
        // are lost, and without a session, a resend would apply them twice.
        let own_proposals = &self.proposer.own;
        let outcome = meta.applied_proposals.of(own_proposals.incarnation());
        if !own_proposals.can_have_outcome(outcome) {
            return Err(Fatal::UnexpectedProposal { index: last_included.index });
        }
        let unanswered = self.proposer.on_snapshot(outcome, last_included.term);
        self.effects.unanswered = self.effects.unanswered.max(unanswered);

        self.consensus.install(now, last_included, &meta.membership);
        self.machine.on_installed(last_included, meta);
        self.checks.on_snapshot();
        self.checkpoints.on_installed(checkpoint, &mut self.outbox);

        self.process_ready();
        Ok(())
    }

    fn has_peers(&self) -> bool {
        self.peers().next().is_some()
    }

    fn can_apply(&self) -> bool {
        let must_wait = self.lacks_state() || self.machine.must_wait(self.checkpoints.is_writing());
        self.applied().index < self.last_applicable() && !must_wait
    }

    /// Returns the index up to which entries may be applied.
    fn last_applicable(&self) -> Index {
        let commit_index = self.raft().commit_index();
        if !self.machine.is_on_disk() {
            return commit_index;
        }

        // A state on disk applies only entries that are durable in the local log. A crash could
        // otherwise leave the state ahead of the log, and a forced new cluster would then reuse the
        // indexes of commands that the state already includes.
        commit_index.min(self.raft().status().durable_index)
    }

    /// Returns the next task of the state machine. Applying entries has the lowest priority,
    /// because under a steady load it would otherwise starve all other tasks.
    fn next_task(&mut self, now: Instant) -> Result<Option<Task<D>>, Fatal> {
        if let Some(task) = self.next_checkpoint_task(now) {
            return Ok(Some(task));
        }
        if self.machine.can_back_up() && !self.lacks_state() {
            return Ok(self.machine.next_backup());
        }
        if self.machine.wants_loan() && !self.lacks_state() {
            return Ok(Some(Task::Lend));
        }

        let applied = self.applied().index;
        assert!(applied <= self.raft().commit_index(), "only committed entries are applied");
        if !self.can_apply() {
            return Ok(self.machine.needs_maintenance().then(|| Task::Apply(Vec::new())));
        }

        // The driver must not wait for the disk, so the job reads the entries that are not cached.
        let bytes_max = self.limits.apply_bytes_max;
        let end = self.last_applicable().next();
        let read = self.log().begin_read(applied.next(), end, bytes_max)?;
        let task = if read.is_cached() { Task::Apply(read.run()?) } else { Task::Replay(read) };
        Ok(Some(task))
    }

    fn next_checkpoint_task(&mut self, now: Instant) -> Option<Task<D>> {
        let context = context(now, &self.consensus, &self.machine);
        if let Some(Install { checkpoint, meta }) = self.checkpoints.begin_restore(&context) {
            return Some(Task::Restore(checkpoint.clone(), meta.members().version));
        }

        self.checkpoints.maybe_keep_state(context.raft.last().index);
        if self.checkpoints.can_give_way() {
            return Some(Task::Discard);
        }

        // Pass the newest checkpoint's value files to the state machine before the next capture,
        // because a capture describes its changes relative to those files.
        if !context.machine.lacks_state
            && let Some(adoption) = self.checkpoints.begin_adoption()
        {
            // Retry an entry that waits for a lost value, because the new files may have that
            // value.
            self.machine.retry_entry();
            return Some(Task::Adopt(adoption));
        }

        // Search for lost values before the next checkpoint, which may remove the entries and the
        // files that still have them.
        if !context.machine.lacks_state
            && let Some(files) = self.checkpoints.begin_search()
        {
            self.machine.retry_entry();
            return Some(Task::SearchCopies { files, log: self.begin_reads_of_log() });
        }

        self.checkpoints.begin_capture(&context.machine).map(Task::Capture)
    }

    /// Prepares reads that together cover the whole log.
    fn begin_reads_of_log(&self) -> Vec<ReadJob<D>> {
        let log = self.log();
        let mut reads = Vec::new();
        let mut from = log.base().index.next();

        while let (count @ 1.., _) = log.fit(from, u64::MAX, SEARCH_BYTES_MAX) {
            reads.extend(log.begin_read(from, from.plus(count), u64::MAX));
            from = from.plus(count);
        }
        reads
    }

    fn on_applied(&mut self, now: Instant, applied: Applied<M::Reply>) -> Result<(), Fatal> {
        let Applied { blocks, replies, digests, blocked } = applied;
        self.checkpoints.on_applied(&blocks, now.since(self.machine.job_began()));

        let mut replies = replies.into_iter();
        let mut digests = digests.into_iter();
        for block in &blocks {
            self.on_block_applied(block, &mut replies, &mut digests)?;
        }
        assert!(replies.next().is_none(), "one reply per waiting command");
        self.machine.evict_incarnations(self.limits.incarnations_max);

        if let Some(failure) = blocked {
            self.on_blocked(failure);
        }
        Ok(())
    }

    /// Records one applied block. Takes the next of `replies` for each command that a local client
    /// awaits, and the next of `digests` for each check request.
    fn on_block_applied(
        &mut self,
        block: &Block,
        replies: &mut vec::IntoIter<M::Reply>,
        digests: &mut vec::IntoIter<u64>,
    ) -> Result<(), Fatal> {
        // Requeue the unapplied proposals that were sent in earlier terms. Terms never decrease
        // along the log, so their old copies can no longer appear in it, and a resend cannot apply
        // them twice.
        if self.applied().term < block.term() {
            self.proposer.own.on_term_applied(block.term());
        }

        for entry in block.borrowed_entries() {
            let index = entry.id.index;
            match entry.kind {
                EntryKind::Command => {
                    // Stop if the entry claims to be this member's proposal, but is repeated, out
                    // of order or was never sent. A client would otherwise receive the reply to
                    // another request.
                    if !self.proposer.own.can_apply(entry.incarnation, entry.sequence) {
                        return Err(Fatal::UnexpectedProposal { index });
                    }

                    let awaited = self.proposer.on_applied(entry.incarnation, entry.sequence);
                    if let Some(sequence) = awaited {
                        let reply = replies.next().expect("one reply per waiting command");
                        self.effects.replies.push((sequence, reply));
                    }
                    self.checks.on_command(entry.body.len());
                }
                EntryKind::Membership => {
                    self.machine.on_membership(index, entry.body, &mut self.outbox);
                    self.consensus.memberships.compact(index);
                }
                EntryKind::Check => self.on_check_applied(index, entry.body, digests)?,
                EntryKind::NoOp => {}
            }
        }

        self.machine.on_block(block);
        Ok(())
    }

    /// Records an applied check entry. If the entry shows that this member has diverged, marks the
    /// data directory so that the member cannot restart, and fails.
    fn on_check_applied(
        &mut self,
        index: Index,
        body: &[u8],
        digests: &mut vec::IntoIter<u64>,
    ) -> Result<(), Fatal> {
        let disk = &self.consensus.setup.disk;
        let checked =
            self.checks.on_entry(index, body, digests, &self.machine.members().membership);
        let notice =
            checked.map_err(|fatal| marker::prevent_restart(disk, marker::DIVERGED, fatal))?;

        self.outbox.notices.extend(notice);
        Ok(())
    }

    /// Handles an entry that has had no effect, because it needs a value from a damaged file.
    fn on_blocked(&mut self, failure: Failure) {
        // Report the entry and hurry the repair only the first time. The entry is tried again after
        // each checkpoint, and that must not reset the repair's backoff.
        let is_new = self.machine.on_failed(failure.index);
        if is_new {
            self.checkpoints.hurry_repair(self.consensus.setup.election_timeout);
            self.outbox.notify(Notice::StateFailed(failure));
        }
    }

    /// Handles an entry that the state machine could not apply. The member now lacks its state, and
    /// so fetches a peer's.
    fn on_failed(&mut self, failure: Failure) -> Result<(), Fatal> {
        if !self.has_peers() {
            return Err(Fatal::StateFailed(failure));
        }

        self.machine.on_failed(failure.index);
        self.outbox.notify(Notice::StateFailed(failure));
        Ok(())
    }
}

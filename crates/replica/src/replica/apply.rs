//! Schedules the jobs of the state machine, and releases the requests that wait for their results.
//!
//! **Invariant.** The replica records entries as applied only when their job has finished. Whenever
//! the replica has the state machine, the state therefore reflects exactly `applied`.

use std::ops::Range;
use std::vec;

use quorate_log::{Block, Disk, EntryKind, ReadError, ReadJob};
use quorate_raft::{EntryId, Index, Instant};

use crate::effects::{Fatal, Notice};
use crate::machine::apply_job::{Applied, ApplyDone, ApplyJob, BackupRequest, Outcome, Task};
use crate::membership::Members;
use crate::replica::Replica;
use crate::state_machine::{Failure, RawStateMachine, WriteSnapshot};
use crate::upgrade::Version;

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Starts the next job if the state machine is idle. Runs the job immediately if it is short,
    /// or if `is_blocking` is set.
    pub(crate) fn poll_machine(&mut self, now: Instant, is_blocking: bool) -> Result<(), Fatal> {
        let Some(machine) = self.machine.take() else { return Ok(()) };
        let Some(task) = self.next_task(now)? else {
            self.machine = Some(machine);
            return Ok(());
        };

        let awaited = self.own.awaited();
        let has_digest = self.has_digest;
        let is_discarded = self.is_discarded;
        let mut job =
            ApplyJob { machine, task, awaited, has_digest, is_discarded, loads_values: false };
        self.snapshots.job_began = now;

        // A sole member has no repair to wait for, and a short job needs no file.
        let is_short = !self.needs_maintenance && job.is_short();
        job.loads_values =
            !is_short && self.snapshots.has_value_files() && self.raft.peers().next().is_some();

        if is_blocking || is_short {
            return self.apply_done(now, job.run());
        }
        self.effects.apply = Some(job);
        Ok(())
    }

    /// Requests the whole state for a backup. An [`ApplyJob`] passes the last applied entry, its
    /// cluster version and the captured state to `receive`.
    pub fn backup(
        &mut self,
        receive: impl FnOnce(EntryId, Version, WriteSnapshot) + Send + 'static,
    ) {
        self.backups.push_back(BackupRequest(Box::new(receive)));
    }

    /// Prepares a read of the first applied entries in a range, for a continuous backup. It covers
    /// about four megabytes.
    ///
    /// # Errors
    /// Fails if the first entry is compacted, or if the range begins after the next one to apply.
    pub fn read_applied(&self, range: Range<Index>) -> Result<ReadJob<D>, ReadError> {
        self.log.begin_read(range.start, range.end.min(self.applied.index.next()), 4 << 20)
    }

    /// Returns whether the state machine is idle although it has work.
    pub(crate) fn has_machine_work(&self) -> bool {
        let has_work =
            self.can_apply() || self.can_back_up() || self.can_adopt() || self.can_give_way();
        self.machine.is_some() && (has_work || self.needs_maintenance)
    }

    fn can_back_up(&self) -> bool {
        !self.backups.is_empty() && !self.lacks_state()
    }

    fn can_apply(&self) -> bool {
        let awaits_checkpoint = self.retains_too_much && self.snapshots.writing.is_some();
        let must_wait = awaits_checkpoint || self.awaits_values || self.lacks_state();
        self.applied.index < self.raft.commit_index() && !must_wait
    }

    fn next_task(&mut self, now: Instant) -> Result<Option<Task<D>>, Fatal> {
        // A capture describes the changes to the adopted files, so the adoption precedes it.
        let task = self.begin_restore(now).or_else(|| self.begin_giving_way());
        let task = task.or_else(|| self.begin_adoption());
        if let Some(task) = task.or_else(|| self.begin_capture()) {
            return Ok(Some(task));
        }

        if self.can_back_up() {
            let applied = self.applied;
            let version = self.cluster_version();
            return Ok(self.backups.pop_front().map(|it| Task::Backup(applied, version, it)));
        }

        let commit_index = self.raft.commit_index();
        assert!(self.applied.index <= commit_index, "only committed entries are applied");
        if !self.can_apply() {
            return Ok(self.needs_maintenance.then(|| Task::Apply(Vec::new())));
        }

        let bytes_max = self.limits.apply_bytes_max;
        let read =
            self.log.begin_read(self.applied.index.next(), commit_index.next(), bytes_max)?;
        Ok(Some(if read.is_cached() { Task::Apply(read.run()?) } else { Task::Replay(read) }))
    }

    /// Handles the result of [`crate::Effects::apply`].
    ///
    /// # Errors
    /// Fails if the log cannot be read or the state has diverged. The member must then stop.
    pub fn apply_done(&mut self, now: Instant, done: ApplyDone<M>) -> Result<(), Fatal> {
        let ApplyDone { machine, outcome, has_digest, needs_maintenance, is_discarded } = done;
        self.retains_too_much = !is_discarded && machine.retains_too_much();
        self.wants_checkpoint = !is_discarded && machine.wants_checkpoint();
        self.is_machine_full = !is_discarded && machine.is_full();
        self.machine = Some(machine);
        self.is_discarded = is_discarded;
        self.has_digest = has_digest;
        self.needs_maintenance = needs_maintenance;

        match outcome {
            Outcome::Applied(applied) => {
                let Applied { blocks, replies, digests, blocked } = applied?;
                let mut replies = replies.into_iter();
                let mut digests = digests.into_iter();

                if !blocks.is_empty() {
                    self.snapshots.apply_time += now.since(self.snapshots.job_began);
                }

                for block in &blocks {
                    self.on_block_applied(block, &mut replies, &mut digests)?;
                }
                assert!(replies.next().is_none(), "one reply per waiting command");
                self.applied_proposals.evict(self.limits.incarnations_max);

                if let Some(failure) = blocked {
                    self.on_blocked(failure);
                }
            }
            Outcome::Captured(checkpoint) => self.on_captured(checkpoint),
            Outcome::Restored(result) => self.on_restored(now, result)?,
            Outcome::Discarded => self.on_discarded(),
            Outcome::Failed(failure) => self.on_failed(failure)?,
        }

        Ok(())
    }

    /// Handles an entry that the state machine could not apply. The member now lacks its state, and
    /// so fetches a peer's.
    fn on_failed(&mut self, failure: Failure) -> Result<(), Fatal> {
        if self.raft.peers().next().is_none() {
            return Err(Fatal::StateFailed(failure));
        }

        self.failed_index = failure.index;
        self.effects.notices.push(Notice::StateFailed(failure));
        Ok(())
    }

    fn on_block_applied(
        &mut self,
        block: &Block,
        replies: &mut vec::IntoIter<M::Reply>,
        digests: &mut vec::IntoIter<u64>,
    ) -> Result<(), Fatal> {
        assert_eq!(block.first(), self.applied.index.next(), "entries are applied in order");
        if self.applied.term < block.term() {
            self.own.on_term_applied(block.term());
        }

        // `applied_proposals` needs only the last sequence number of each incarnation. Update it
        // once per run of consecutive entries from the same incarnation.
        let mut run: Option<(u64, u64)> = None;
        for entry in block.borrowed_entries() {
            match entry.kind {
                EntryKind::Command => {
                    if let Some((incarnation, sequence)) = run
                        && incarnation != entry.incarnation
                    {
                        self.applied_proposals.record(incarnation, sequence, block.last().index);
                    }
                    run = Some((entry.incarnation, entry.sequence));

                    if !self.own.can_apply(entry.incarnation, entry.sequence) {
                        return Err(Fatal::UnexpectedProposal { index: entry.id.index });
                    }
                    if self.own.on_applied(entry.incarnation, entry.sequence) {
                        let reply = replies.next().expect("one reply per waiting command");
                        self.effects.replies.push((entry.sequence, reply));
                    }
                    self.checks.on_command(entry.body.len());
                }
                EntryKind::Membership => {
                    let members = Members::decode(entry.body);
                    let members = members.expect("memberships were decoded when appended");

                    let (since, before) = &self.membership;
                    let version = members.version;
                    let is_founding = since.value() == 0 && members.history.is_some();
                    if before.version != version && !is_founding {
                        self.effects.notices.push(Notice::Upgraded { version });
                    }

                    self.membership = (entry.id.index, members);
                    self.membership_history.compact(entry.id.index);
                }
                EntryKind::Check => self.on_check(entry.id.index, entry.body, digests)?,
                EntryKind::NoOp => {}
            }
        }
        if let Some((incarnation, sequence)) = run {
            self.applied_proposals.record(incarnation, sequence, block.last().index);
        }

        self.applied = block.last();
        self.snapshots.on_applied(self.applied.index, block.bytes_len());
        Ok(())
    }

    /// Releases the reads whose read index has been applied.
    pub(crate) fn release_reads(&mut self) {
        let applied = self.applied.index;
        while let Some(read) = self.reads.pop_front_if(|read| read.index <= applied) {
            self.effects.reads = self.effects.reads.max(Some(read.ticket));
            self.fresh.on_released(read.ticket);
        }
    }
}

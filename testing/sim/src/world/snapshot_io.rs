//! Snapshot I/O. Jobs use simulated time and the same disk as the log, and a crash may interrupt
//! them.

use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::sync::Arc;

use quorate_log::{Disk, Fault, Identity, MemDisk, SnapshotError, SnapshotFile, snapshots};
use quorate_raft::{EntryId, Index};
use quorate_replica::{CheckpointDone, CheckpointJob, Fetched, Notice, StoredCheckpoint};

use crate::checkers::{Checker, Moment, ensure, violated};
use crate::runner::Mark;
use crate::workload::Workload;
use crate::world::{Event, Health, Observation, PendingSnapshotJob, Time, World, setup};

/// The maximum time for one step of a checkpoint, in multiples of one log write.
const WRITE_FACTOR: u64 = 8;

/// The number of disk operations at the start of a step that an error can hit. A file needs seven.
const STEP_OPERATIONS_MAX: u64 = 8;

impl<W: Workload> World<W> {
    /// Starts a snapshot job on a member's disk.
    pub(crate) fn begin_snapshot_job(&mut self, member: usize, job: CheckpointJob<MemDisk>) {
        // The steady phase waits for every checkpoint, and a large one has a thousand steps.
        let latency =
            self.schedule.settings.disk.div_ceil(if self.steady.is_some() { 16 } else { 1 });
        let is_long = job.is_long();
        let long = self.random.between(1, WRITE_FACTOR);
        let short = self.random.between(1, 2);
        let delay = self.snapshot_delay(&job);

        let is_transfer = matches!(job, CheckpointJob::Begin { .. });
        if is_transfer && delay.is_some() {
            self.request_snapshot(member);
        }

        let here = &mut self.members[member];
        if is_transfer {
            here.snapshots.on_disturbed();
        }
        if matches!(job, CheckpointJob::Read { .. }) {
            here.snapshots.served_at = Some(here.clock.now(self.now));
        }

        ensure!(
            here.checkpoint_jobs.iter().all(|other| other.is_long != is_long),
            Assertion,
            "member {} has two snapshot jobs of the same kind",
            member + 1
        );

        here.jobs += 1;
        let number = here.jobs;
        here.checkpoint_jobs.push(PendingSnapshotJob {
            job: ControlFlow::Continue(job),
            is_long,
            number,
        });

        let usual = latency * if is_long { long } else { short };
        let at = match here.disk_factor {
            0 => here.disk_until.max(self.now) + usual,
            factor => self.now + usual * factor,
        };
        self.queue.push(at + delay.unwrap_or(0), Event::CheckpointDone { member, number });
    }

    /// Returns a long delay for some steps, so that other events overtake them.
    fn snapshot_delay(&mut self, job: &CheckpointJob<MemDisk>) -> Option<Time> {
        let percent = self.schedule.settings.slow_jobs;
        // A transfer has many parts, and must still finish in most runs.
        let is_part = matches!(job, CheckpointJob::Read { .. } | CheckpointJob::WritePart { .. });
        let is_slow = percent > 0
            && self.healing.is_none()
            && self.job_random.below(if is_part { 2000 } else { 200 }) < percent;
        is_slow.then(|| self.slow_duration())
    }

    /// Requests a snapshot, which begins with the member's next step.
    pub(crate) fn request_snapshot(&mut self, member: usize) {
        let here = &mut self.members[member];
        if let Some(replica) = &mut here.replica {
            replica.take_snapshot();
            here.snapshots.was_requested = true;
        }
    }

    /// Completes one step of a snapshot job.
    pub(crate) fn on_snapshot_done(&mut self, member: usize, number: u64) {
        let here = &mut self.members[member];
        let Some(position) = here.checkpoint_jobs.iter().position(|job| job.number == number)
        else {
            return;
        };
        let PendingSnapshotJob { job, is_long, .. } = here.checkpoint_jobs.remove(position);
        let job = match job {
            ControlFlow::Continue(job) => job,
            ControlFlow::Break(done) => return self.deliver_snapshot_result(member, done),
        };

        // A verification is no progress, because it also recurs at a member that is stuck.
        if matches!(job, CheckpointJob::Write(_) | CheckpointJob::WritePart { .. }) {
            here.parts += 1;
        }

        let delay = self.snapshot_delay(&job);
        if matches!(&job, CheckpointJob::Write(write) if write.is_merging()) {
            self.marks.hit(Mark::DeltasMerged);
        }

        let is_first_file = matches!(job, CheckpointJob::Finish { .. });
        let is_prune = matches!(job, CheckpointJob::Prune { .. });
        let before = is_prune.then(|| self.members[member].disk.fork());
        let done = match self.step_snapshot_job(member, job) {
            ControlFlow::Break(done) => done,
            ControlFlow::Continue(_) if self.dies(member) => return,
            ControlFlow::Continue(rest) => {
                self.maybe_rehearse(member, Moment::Stepped);
                return self.begin_snapshot_job(member, rest);
            }
        };

        self.check_deltas(member, &done, before.as_ref());

        let moment = if let CheckpointDone::Finished(Ok(Fetched::Complete(_))) = done {
            Moment::Fetched
        } else if let CheckpointDone::Written(_) | CheckpointDone::Pruned(_) = done {
            Moment::Checkpointed
        } else {
            Moment::Stepped
        };
        self.maybe_rehearse(member, moment);
        if let CheckpointDone::Finished(_) = done {
            self.maybe_overtake_transfer(member);
        }

        match &done {
            CheckpointDone::Read { .. } => self.marks.hit(Mark::SnapshotServed),
            CheckpointDone::Begun(Ok(part)) if part.received() > 0 => {
                self.marks.hit(Mark::SnapshotResumed);
            }
            CheckpointDone::Finished(Ok(Fetched::Incomplete(assembly)))
                if is_first_file && Some(1) < assembly.missing_number() =>
            {
                self.marks.hit(Mark::DeltasReused);
            }
            CheckpointDone::Written(_)
            | CheckpointDone::Begun(_)
            | CheckpointDone::PartWritten(_)
            | CheckpointDone::Finished(_)
            | CheckpointDone::Verified { .. }
            | CheckpointDone::Pruned(_) => {}
        }

        let Some(delay) = delay else { return self.deliver_snapshot_result(member, done) };
        let job = ControlFlow::Break(done);
        self.members[member].checkpoint_jobs.push(PendingSnapshotJob { job, is_long, number });
        self.queue.push(self.now + delay, Event::CheckpointDone { member, number });
    }

    /// Runs one step of a job. In a checkpoint, one of its disk operations may fail.
    fn step_snapshot_job(
        &mut self,
        member: usize,
        job: CheckpointJob<MemDisk>,
    ) -> ControlFlow<CheckpointDone<MemDisk>, CheckpointJob<MemDisk>> {
        let percent = self.schedule.settings.checkpoint_errors;
        let is_checkpoint = matches!(job, CheckpointJob::Write(_) | CheckpointJob::Prune { .. });
        let may_fail = is_checkpoint && 0 < percent && self.healing.is_none();
        if !may_fail || percent <= self.job_random.below(100) {
            return job.step();
        }

        // The error must not wait for a write of the log, because that would stop the member.
        let skip = self.job_random.below(STEP_OPERATIONS_MAX);
        let fault = [Fault::Io, Fault::Full][self.job_random.index(2)];
        self.members[member].disk.fail_during(skip, fault, || job.step())
    }

    fn deliver_snapshot_result(&mut self, member: usize, done: CheckpointDone<MemDisk>) {
        let local = self.local(member);
        let Some(replica) = &mut self.members[member].replica else { return };
        replica.checkpoint_done(local, done);
        self.process_effects(member);
    }

    /// Checks that a job left no checkpoint without its deltas. `before` is the disk before a
    /// job that prunes, on which some checkpoints may already be incomplete.
    fn check_deltas(
        &self,
        member: usize,
        done: &CheckpointDone<MemDisk>,
        before: Option<&MemDisk>,
    ) {
        let here = &self.members[member];
        let Some(replica) = here.replica.as_ref().filter(|_| here.health == Health::Healthy) else {
            return;
        };

        // A local checkpoint is obsolete if a newer one was installed while it was written.
        let oldest = if let CheckpointDone::Pruned(_) = done {
            EntryId::ZERO
        } else if let CheckpointDone::Written(Ok(_)) | CheckpointDone::Finished(Ok(_)) = done {
            replica.last_included()
        } else {
            return;
        };

        for last_included in self.incomplete_checkpoints(member, &self.members[member].disk) {
            let was_incomplete =
                |disk| self.incomplete_checkpoints(member, disk).contains(&last_included);
            ensure!(
                last_included < oldest
                    || before.is_some_and(was_incomplete)
                    || self.members[member].broken_checkpoints.contains(&last_included),
                Durability,
                "member {} has removed a file of its checkpoint at {last_included}",
                member + 1
            );
        }
    }

    /// Returns the checkpoints that list a missing delta or value file.
    pub(crate) fn incomplete_checkpoints(&self, member: usize, disk: &MemDisk) -> Vec<EntryId> {
        let here = &self.members[member];
        let identity = setup(&self.schedule.settings, 0, here.id, 0).identity;

        let names = disk.files().into_iter().filter(|(name, _)| name.starts_with("snapshot-"));
        let incomplete = names.filter_map(|(name, _)| {
            let file = SnapshotFile::open(disk, identity, &name).ok()?;
            let last_included = file.last_included();
            let is_incomplete = match StoredCheckpoint::open(disk, identity, file) {
                Ok(checkpoint) => !here.was_damaged && checkpoint.lacks_value_files(),
                Err(SnapshotError::Io { error, .. }) => error.kind() == ErrorKind::NotFound,
                Err(_) => false,
            };
            is_incomplete.then_some(last_included)
        });
        incomplete.collect()
    }

    /// Checks a member's notice and records its coverage mark.
    pub(crate) fn on_note(&mut self, member: usize, note: &Notice) {
        self.observe(|| Observation::of_notice(note));
        if self.trace.is_enabled() {
            self.trace.append(format_args!(" ({note})"));
        }

        let mark = match note {
            Notice::DeltaReplaced { .. } => Mark::DeltaReplaced,
            Notice::Taken { last_included, bytes, written } => {
                self.on_snapshot_taken(member, *last_included);
                self.on_log_shortened(member, false);
                self.check_checkpoint(member, *last_included);
                self.check_values(member);
                if written < bytes {
                    self.marks.hit(Mark::CheckpointIncremental);
                }
                self.maybe_reconnect_lagging();
                Mark::SnapshotTaken
            }
            Notice::Installed { last_included } => self.on_installed(member, *last_included),
            Notice::ValuesDamaged { .. } | Notice::StateFailed(_) => {
                self.on_lost_values(member, note)
            }
            Notice::StateRemoved => return self.on_state_removed(member),
            Notice::ValuesRepaired { .. } => Mark::ValuesRepaired,
            Notice::NotRewritten { .. } => return self.members[member].snapshots.on_disturbed(),
            Notice::Upgraded { .. } => return,
            Notice::StartedOver { .. } => Mark::TransferStartedOver,
            Notice::NotTaken { .. } => {
                self.members[member].snapshots.on_disturbed();
                self.members[member].snapshots.has_failed = true;
                Mark::SnapshotNotWritten
            }
            Notice::NotPruned { .. } => return self.members[member].snapshots.on_disturbed(),
            Notice::SnapshotDamaged { .. } => {
                self.members[member].snapshots.on_disturbed();
                self.members[member].snapshots.was_requested = true;
                Mark::SnapshotDamageFound
            }
            Notice::NotReceived { .. } | Notice::SenderDamaged { .. } => Mark::SnapshotNotReceived,
            Notice::SnapshotUnusable { .. } => Mark::SnapshotUnusable,
            Notice::StateMissing { .. } => {
                ensure!(
                    self.members[member].health != Health::Healthy,
                    Durability,
                    "member {} starts without a state, although at most one snapshot was damaged",
                    member + 1
                );
                Mark::StateMissing
            }
            Notice::SlowDisk { own, others } => {
                self.check_slow_disk(member, *own, *others);
                Mark::TransferForSpeed
            }
            Notice::Preferred { member: target, .. } => {
                self.check_preferred(member, *target);
                Mark::TransferForPriority
            }
            Notice::Log(quorate_log::Note::TornTail { .. }) => Mark::TornTail,
            Notice::Replaced { .. }
            | Notice::Rejoining { .. }
            | Notice::Quarantined { .. }
            | Notice::DamageCovered { .. }
            | Notice::NewClusterForced { .. }
            | Notice::NewClusterAlreadyForced => return,
            Notice::OtherHistory { .. } => return self.on_other_history(member, note),
            Notice::StatesDiffer { .. } => violated(
                Checker::StateMachineSafety,
                format!("the consistency check failed at member {}: {note}", member + 1),
            ),
            Notice::NotUnderstood { .. } | Notice::NotRestored { .. } => {
                ensure!(
                    self.members[member].health != Health::Healthy,
                    StateMachineSafety,
                    "member {} received a complete snapshot, but cannot use it: {note}",
                    member + 1
                );
                return;
            }
        };

        self.marks.hit(mark);
    }

    /// Records the circumstances of an installed snapshot, and returns the mark for it.
    fn on_installed(&mut self, member: usize, last_included: EntryId) -> Mark {
        let here = &mut self.members[member];
        here.on_installed();
        if here.checkpoint_jobs.iter().any(|job| job.is_long) {
            self.marks.hit(Mark::SnapshotOverlapped);
        }

        if here.replica.as_ref().is_some_and(|it| it.raft().base().index < last_included.index) {
            self.marks.hit(Mark::SnapshotOvertaken);
        }

        self.maybe_rehearse(member, Moment::Reset);
        let leader = self.leader().and_then(|at| self.members[at].replica.as_ref());
        if leader.is_some_and(|leader| last_included < leader.last_included()) {
            self.marks.hit(Mark::SnapshotSuperseded);
        }
        if let Some(coordination) = &mut self.coordination {
            coordination.on_installed(member);
        }
        Mark::SnapshotInstalled
    }

    /// Checks that a fault explains why a member lacks a value, and returns the mark for that.
    fn on_lost_values(&mut self, member: usize, note: &Notice) -> Mark {
        let here = &mut self.members[member];
        ensure!(
            here.was_damaged,
            Durability,
            "member {} lacks a value, though its disk is undamaged: {note}",
            member + 1
        );

        here.snapshots.on_disturbed();
        here.snapshots.was_requested = true;
        self.count_repair(member);
        if matches!(note, Notice::StateFailed(_)) { Mark::StateFailed } else { Mark::ValuesDamaged }
    }

    /// Records that a member removes its checkpoints, and checks that others have its data.
    fn on_state_removed(&mut self, member: usize) {
        let Some(replica) = &self.members[member].replica else { return };
        let last_index = replica.log().last().index;
        ensure!(
            self.safety.seen.iter().any(|seen| last_index < seen.durable.last.index),
            Durability,
            "member {} has removed its state, although no other member has stored more",
            member + 1
        );

        let here = &mut self.members[member];
        if here.health == Health::Healthy {
            here.health = Health::Damaged;
            here.lacks_only_a_file = true;
            here.has_only_given_way = true;
        }
        here.was_damaged = true;
        here.snapshots.on_disturbed();
    }

    /// Records that a snapshot replaced a member's log. The snapshot is durable and supersedes any
    /// write in progress.
    pub(crate) fn on_reset(&mut self, member: usize, last_included: EntryId) {
        self.marks.hit(Mark::LogReset);
        self.safety.on_reset(member, last_included);
        self.on_log_shortened(member, true);
        self.members[member].has_lost_entries = true;
        if let Some(job) = &mut self.members[member].job {
            job.covers.last = last_included;
        }
    }

    /// Checks that `disk` has a valid snapshot that covers the log up to `base`.
    pub(crate) fn check_snapshots(&self, member: usize, disk: &impl Disk, base: Index) {
        let id = self.members[member].id;
        let identity = setup(&self.schedule.settings, 0, id, 0).identity;

        // A damaged value file is repaired later, and leaves its checkpoint usable.
        let ignores_values = self.members[member].was_damaged;
        let last_included = usable_checkpoints(disk, identity, ignores_values)
            .next()
            .map_or(Index::ZERO, |one| one.last_included().index);

        ensure!(
            base <= last_included,
            Durability,
            "the log of member {id} begins after {base}, but its newest valid snapshot ends at \
             {last_included}"
        );
    }
}

/// Returns the checkpoints whose files are all intact, newest first.
pub(crate) fn intact_checkpoints<D: Disk>(
    disk: &D,
    identity: Identity,
) -> impl Iterator<Item = StoredCheckpoint<D>> {
    usable_checkpoints(disk, identity, false)
}

/// Works like [`intact_checkpoints`]. With `ignores_values`, the value files may be damaged.
fn usable_checkpoints<D: Disk>(
    disk: &D,
    identity: Identity,
    ignores_values: bool,
) -> impl Iterator<Item = StoredCheckpoint<D>> {
    let is_usable = move |file: &Arc<SnapshotFile<D>>| {
        (ignores_values && file.name().starts_with("values-")) || file.verify().is_ok()
    };

    let found = snapshots(disk, identity).unwrap_or_default().into_iter();
    let opened = found
        .filter_map(move |found| StoredCheckpoint::open(disk, identity, found.file.ok()?).ok());
    opened.filter(move |checkpoint| checkpoint.files().all(is_usable))
}

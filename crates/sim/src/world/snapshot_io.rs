//! Snapshot I/O. Jobs use simulated time and the same disk as the log, and a crash may interrupt
//! them.

use std::io::ErrorKind;
use std::ops::ControlFlow;

use quorate_log::{Disk, Identity, SnapshotError, SnapshotFile, snapshots};
use quorate_raft::{EntryId, Index};
use quorate_replica::{Fetched, Notice, SnapshotDone, SnapshotJob, StoredCheckpoint};

use crate::checkers::{Checker, ensure, violated};
use crate::runner::Mark;
use crate::workload::Workload;
use crate::world::{Event, Health, PendingSnapshotJob, World, setup};

/// The maximum time for one step of a checkpoint, in multiples of one log write.
const WRITE_FACTOR: u64 = 8;

impl<W: Workload> World<W> {
    /// Starts a snapshot job on a member's disk.
    pub(crate) fn begin_snapshot_job(
        &mut self,
        member: usize,
        job: SnapshotJob<quorate_log::MemDisk>,
    ) {
        let latency = self.schedule.settings.disk;
        let is_long = job.is_long();
        let (long, short) = (self.random.between(1, WRITE_FACTOR), self.random.between(1, 2));
        let here = &mut self.members[member];
        ensure!(
            here.snapshot_jobs.iter().all(|other| other.job.is_long() != is_long),
            Assertion,
            "member {} has two snapshot jobs of the same kind",
            member + 1
        );
        here.jobs += 1;
        let number = here.jobs;
        here.snapshot_jobs.push(PendingSnapshotJob { job, number });
        let usual = latency * if is_long { long } else { short };
        let at = match here.disk_factor {
            0 => here.disk_until.max(self.now) + usual,
            factor => self.now + usual * factor,
        };
        self.queue.push(at, Event::SnapshotDone { member, number });
    }

    /// Completes one step of a snapshot job.
    pub(crate) fn on_snapshot_done(&mut self, member: usize, number: u64) {
        let local = self.local(member);
        let here = &mut self.members[member];
        let Some(position) = here.snapshot_jobs.iter().position(|job| job.number == number) else {
            return;
        };
        let job = here.snapshot_jobs.remove(position).job;
        if matches!(&job, SnapshotJob::Write(write) if write.is_merging()) {
            self.marks.hit(Mark::SegmentsMerged);
        }
        let is_first_file = matches!(job, SnapshotJob::Finish { .. });
        let is_prune = matches!(job, SnapshotJob::Prune { .. });
        let before = if is_prune { self.incomplete_checkpoints(member) } else { Vec::new() };
        let done = match job.step() {
            ControlFlow::Break(done) => done,
            ControlFlow::Continue(_) if self.dies(member) => return,
            ControlFlow::Continue(rest) => return self.begin_snapshot_job(member, rest),
        };
        self.check_segments(member, &done, &before);
        match &done {
            SnapshotDone::Read { .. } => self.marks.hit(Mark::SnapshotServed),
            SnapshotDone::Begun(Ok(part)) if part.received() > 0 => {
                self.marks.hit(Mark::SnapshotResumed);
            }
            SnapshotDone::Finished(Ok(Fetched::Incomplete(assembly)))
                if is_first_file && Some(1) < assembly.missing_number() =>
            {
                self.marks.hit(Mark::SegmentsReused);
            }
            SnapshotDone::Written(_)
            | SnapshotDone::Begun(_)
            | SnapshotDone::PartWritten(_)
            | SnapshotDone::Finished(_)
            | SnapshotDone::Pruned(_) => {}
        }
        let Some(replica) = &mut self.members[member].replica else { return };
        replica.snapshot_done(local, done);
        self.process_effects(member);
    }

    /// Checks that a job left no checkpoint without its segments. `before` lists the checkpoints
    /// that were already incomplete.
    fn check_segments(
        &self,
        member: usize,
        done: &SnapshotDone<quorate_log::MemDisk>,
        before: &[EntryId],
    ) {
        let Some(replica) = &self.members[member].replica else { return };
        // A local checkpoint is obsolete if a newer one was installed while it was written.
        let oldest = if let SnapshotDone::Pruned(_) = done {
            EntryId::ZERO
        } else if let SnapshotDone::Written(Ok(_)) | SnapshotDone::Finished(Ok(_)) = done {
            replica.snapshot_point()
        } else {
            return;
        };
        for point in self.incomplete_checkpoints(member) {
            ensure!(
                point < oldest || before.contains(&point),
                Durability,
                "member {} has removed a segment of its checkpoint at {point}",
                member + 1
            );
        }
    }

    /// Returns the checkpoints on an undamaged disk that list a missing segment.
    fn incomplete_checkpoints(&self, member: usize) -> Vec<EntryId> {
        let here = &self.members[member];
        if here.health != Health::Healthy {
            return Vec::new();
        }
        let (disk, identity) = (&here.disk, setup(&self.schedule.settings, 0, here.id, 0).identity);
        let names = disk.files().into_iter().filter(|(name, _)| name.starts_with("snapshot-"));
        let incomplete = names.filter_map(|(name, _)| {
            let file = SnapshotFile::open(disk, identity, &name).ok()?;
            let point = file.point();
            let error = StoredCheckpoint::open(disk, identity, file).err()?;
            matches!(error, SnapshotError::Io { error, .. } if error.kind() == ErrorKind::NotFound)
                .then_some(point)
        });
        incomplete.collect()
    }

    /// Checks a member's notice and records its coverage mark.
    pub(crate) fn on_note(&mut self, member: usize, note: &Notice) {
        if self.trace.is_enabled() {
            self.trace.append(format_args!(" ({note})"));
        }
        let mark = match note {
            Notice::SegmentReplaced { .. } => Mark::SegmentReplaced,
            Notice::Taken { bytes, written, .. } => {
                if written < bytes {
                    self.marks.hit(Mark::CheckpointIncremental);
                }
                self.maybe_reconnect_lagging();
                Mark::SnapshotTaken
            }
            Notice::Installed { point } => {
                let leader = self.leader().and_then(|at| self.members[at].replica.as_ref());
                if leader.is_some_and(|leader| *point < leader.snapshot_point()) {
                    self.marks.hit(Mark::SnapshotSuperseded);
                }
                if let Some(coordination) = &mut self.coordination {
                    coordination.on_installed(member);
                }
                Mark::SnapshotInstalled
            }
            Notice::StartedOver { .. } => Mark::TransferStartedOver,
            Notice::NotTaken { .. } => Mark::SnapshotNotWritten,
            Notice::NotReceived { .. } => Mark::SnapshotNotReceived,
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
            Notice::SlowDisk { .. } => Mark::TransferForSpeed,
            Notice::Log(quorate_log::Note::TornTail { .. }) => Mark::TornTail,
            Notice::Replaced { .. }
            | Notice::NotServed { .. }
            | Notice::NotPruned { .. }
            | Notice::Quarantined { .. }
            | Notice::NewClusterForced { .. }
            | Notice::NewClusterAlreadyForced => return,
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

    /// Records that a snapshot replaced a member's log. The snapshot is durable and supersedes any
    /// write in progress.
    pub(crate) fn on_reset(&mut self, member: usize, point: EntryId) {
        self.marks.hit(Mark::LogReset);
        self.safety.on_reset(member, point);
        if let Some(job) = &mut self.members[member].job {
            job.covers.last = point;
        }
    }

    /// Checks that `disk` has a valid snapshot that covers the log up to `base`.
    pub(crate) fn check_snapshots(&self, member: usize, disk: &impl Disk, base: Index) {
        let id = self.members[member].id;
        let identity = setup(&self.schedule.settings, 0, id, 0).identity;
        let point =
            intact_checkpoints(disk, identity).next().map_or(Index::ZERO, |one| one.point().index);
        ensure!(
            base <= point,
            Durability,
            "the log of member {id} begins after {base}, but its newest valid snapshot ends at \
             {point}"
        );
    }
}

/// Returns the checkpoints whose files are all intact, newest first.
pub(crate) fn intact_checkpoints<D: Disk>(
    disk: &D,
    identity: Identity,
) -> impl Iterator<Item = StoredCheckpoint<D>> {
    let found = snapshots(disk, identity).unwrap_or_default().into_iter();
    let opened = found
        .filter_map(move |found| StoredCheckpoint::open(disk, identity, found.file.ok()?).ok());
    opened.filter(|checkpoint| checkpoint.files().all(|file| file.verify().is_ok()))
}

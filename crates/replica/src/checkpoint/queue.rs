//! The queue of the short jobs on checkpoint files.
//!
//! These jobs run one at a time and in order, so a removal never overlaps with a read or a
//! download. The write of a checkpoint is not queued here, because it would delay all of them.

use std::collections::VecDeque;

use quorate_log::Disk;

use crate::checkpoint::job::{CheckpointDone, CheckpointJob};

/// The short jobs that wait or run.
#[derive(Debug)]
pub(super) struct JobQueue<D: Disk> {
    waiting: VecDeque<CheckpointJob<D>>,
    is_running: bool,
    /// True from the moment at which a removal of files is queued until a removal ends.
    is_pruning: bool,
}

impl<D: Disk> JobQueue<D> {
    pub(super) fn new() -> Self {
        Self { waiting: VecDeque::new(), is_running: false, is_pruning: false }
    }

    /// Returns the jobs that have not started yet, oldest first.
    pub(super) fn waiting(&self) -> &VecDeque<CheckpointJob<D>> {
        &self.waiting
    }

    /// Returns whether a job is about to remove the deltas that no checkpoint lists. No checkpoint
    /// may begin meanwhile, because its new deltas would be removed too.
    pub(super) fn is_pruning(&self) -> bool {
        self.is_pruning
    }

    pub(super) fn push(&mut self, job: CheckpointJob<D>) {
        if matches!(job, CheckpointJob::Prune { .. } | CheckpointJob::RemoveDeltas { .. }) {
            self.is_pruning = true;
        }
        self.waiting.push_back(job);
    }

    /// Returns the next job, unless one is running.
    pub(super) fn start_next(&mut self) -> Option<CheckpointJob<D>> {
        if self.is_running {
            return None;
        }

        let job = self.waiting.pop_front()?;
        self.is_running = true;
        Some(job)
    }

    /// Records the end of a job.
    pub(super) fn on_done(&mut self, done: &CheckpointDone<D>) {
        // The write of a checkpoint runs beside the short jobs, so its end must not start one.
        if matches!(done, CheckpointDone::Written(_)) {
            return;
        }

        self.is_running = false;
        if matches!(done, CheckpointDone::Pruned(_)) {
            self.is_pruning = false;
        }
    }
}

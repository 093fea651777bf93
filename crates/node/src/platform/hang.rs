//! Checkpoints that hang, as on a slow disk, without blocking the thread of a test.

use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_replica::{CheckpointDone, CheckpointJob, CheckpointWrite};

use crate::storage::Storage;

/// A handle with which a test pauses the checkpoints of one member. Resume them before that member
/// stops.
#[derive(Clone, Default)]
pub struct Checkpoints(Arc<Mutex<State>>);

#[derive(Default)]
enum State {
    #[default]
    Running,
    /// The next checkpoint will hang at the first step for which this function returns true.
    Armed(fn(&CheckpointWrite<Storage>) -> bool),
    /// A checkpoint hangs. The function runs its remaining steps.
    Hanging(Box<dyn FnOnce() + Send>),
}

impl Checkpoints {
    /// Lets the next checkpoint hang at its start.
    pub fn hang_next(&self) {
        *self.0.lock() = State::Armed(|_| true);
    }

    /// Lets the next merge of deltas hang.
    pub fn hang_next_merge(&self) {
        *self.0.lock() = State::Armed(CheckpointWrite::is_merging);
    }

    /// Returns whether a checkpoint hangs.
    #[must_use]
    pub fn is_hanging(&self) -> bool {
        matches!(*self.0.lock(), State::Hanging(_))
    }

    /// Completes the checkpoint that hangs, and lets all later ones run.
    pub fn resume(&self) {
        let state = std::mem::take(&mut *self.0.lock());
        if let State::Hanging(finish) = state {
            finish();
        }
    }

    /// Returns the job unchanged if no test has requested a hang. Otherwise runs the job up to the
    /// step that must hang, and returns `None`. `report` receives the result once the job has
    /// finished.
    pub(crate) fn intercept(
        &self,
        mut job: CheckpointJob<Storage>,
        report: impl FnOnce(CheckpointDone<Storage>) + Send + 'static,
    ) -> Option<CheckpointJob<Storage>> {
        let mut state = self.0.lock();
        let State::Armed(must_hang) = *state else { return Some(job) };

        while !matches!(&job, CheckpointJob::Write(write) if must_hang(write)) {
            match job.step() {
                ControlFlow::Continue(rest) => job = rest,
                ControlFlow::Break(done) => {
                    report(done);
                    return None;
                }
            }
        }

        *state = State::Hanging(Box::new(move || report(job.run())));
        None
    }
}

impl fmt::Debug for Checkpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checkpoints").field("is_hanging", &self.is_hanging()).finish()
    }
}

//! Runs, records and shrinks schedules with the built-in workloads.
//!
//! The profile `on-disk` has a workload of its own. All others use [`ServerWorkload`].

use std::io;
use std::ops::ControlFlow;

use crate::runner::batch::{Batch, Finished, Summary};
use crate::runner::shrink::{Progress, Shrunk, shrink_workload};
use crate::runner::{Failure, Outcome, record_workload, run_workload};
use crate::schedule::{Profile, Schedule};
use crate::workloads::on_disk::OnDiskWorkload;
use crate::workloads::server::ServerWorkload;

/// Runs a schedule with its workload.
///
/// # Panics
/// Never panics. A panic in the code under test is reported as a failure of the run.
#[must_use]
pub fn run(schedule: &Schedule) -> Outcome {
    run_traced(schedule, None, 0)
}

/// Runs a schedule with its workload and writes one line per event to `lines`. Unless `every`
/// is 0, records the hash at intervals of `every` events.
#[must_use]
pub fn run_traced(schedule: &Schedule, lines: Option<Box<dyn io::Write>>, every: u64) -> Outcome {
    if is_on_disk(schedule) {
        return run_workload(&OnDiskWorkload, schedule, lines, every);
    }
    run_workload(&ServerWorkload::default(), schedule, lines, every)
}

/// Runs a schedule with its workload, and returns it with a [`Recording`](crate::Recording).
#[must_use]
pub fn record(schedule: &Schedule) -> (Schedule, Outcome) {
    if is_on_disk(schedule) {
        return record_workload(&OnDiskWorkload, schedule);
    }
    record_workload(&ServerWorkload::default(), schedule)
}

/// Finds a smaller schedule that fails in the same way with its workload.
///
/// Uses at most `budget` runs, plus two for the recording. Calls `progress` after every run of the
/// search.
#[must_use]
pub fn shrink(
    schedule: &Schedule,
    failure: &Failure,
    budget: u32,
    progress: &mut dyn FnMut(&Progress),
) -> Shrunk {
    if is_on_disk(schedule) {
        return shrink_workload(&OnDiskWorkload, schedule, failure, budget, progress);
    }
    shrink_workload(&ServerWorkload::default(), schedule, failure, budget, progress)
}

impl Batch {
    /// Runs the batch like [`Self::run_workload`], with its workload.
    pub fn run(&self, each: &mut dyn FnMut(&Finished) -> ControlFlow<()>) -> Summary {
        if self.profile == Profile::OnDisk {
            return self.run_workload(&OnDiskWorkload, each);
        }
        self.run_workload(&ServerWorkload::default(), each)
    }
}

fn is_on_disk(schedule: &Schedule) -> bool {
    schedule.profile == Profile::OnDisk.name()
}

//! Runs a batch of seeds on several threads.
//!
//! Each worker runs one seed at a time and sends its result to the calling thread, so memory use
//! stays bounded. The summary does not depend on thread timing: it consists of sums and sorted
//! failures. A batch reads no clock, so only the caller can measure the elapsed time.

use std::num::NonZero;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use crate::runner::{Failure, Marks, Outcome, run_workload};
use crate::schedule::{Profile, Schedule, mix};
use crate::workload::Workload;
use crate::world::Time;

/// The interval, in events, at which hashes are recorded to compare two runs of a seed.
const COMPARED_EVERY: u64 = 256;

/// A range of seeds and the options for running them. One more method is in `server.rs`.
#[derive(Clone, Copy, Debug)]
pub struct Batch {
    /// The profile that generates the schedules.
    pub profile: Profile,
    /// The first seed.
    pub first: u64,
    /// The number of seeds. Seeds wrap around from `u64::MAX` to 0.
    pub seeds: u64,
    /// The duration of the fault phase in microseconds, or `None` for the profile's default.
    pub duration: Option<Time>,
    /// The number of parallel runs.
    pub jobs: NonZero<usize>,
    /// If true, the batch continues after a seed fails.
    pub keep_going: bool,
    /// If true, each seed is run twice, and both runs must be identical.
    pub twice: bool,
}

/// The result of one seed.
#[derive(Debug)]
pub struct Finished {
    /// The seed.
    pub seed: u64,
    /// The failure, if the seed failed.
    pub failure: Option<SeedFailure>,
    /// The outcome of the seed's first run.
    pub outcome: Outcome,
}

/// The reason why a seed failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SeedFailure {
    /// The run failed.
    Failed(Failure),
    /// Two runs of the seed differed, so they depend on something other than the schedule.
    NotDeterministic {
        /// The runs were the same up to this event.
        same: u64,
        /// The number of events and the final hash of each run.
        runs: [(u64, u64); 2],
    },
}

/// The combined results of a batch.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The number of seeds that were run.
    pub seeds: u64,
    /// The failed seeds, in ascending order.
    pub failures: Vec<(u64, SeedFailure)>,
    /// The total simulated time, in microseconds.
    pub simulated: Time,
    /// The total number of events.
    pub events: u64,
    /// The total number of client operations.
    pub operations: u64,
    /// The coverage marks that were hit.
    pub marks: Marks,
    /// A hash of all seeds and their runs. Two batches that completed the same seeds have the same
    /// hash.
    pub hash: u64,
}

impl Batch {
    /// Runs the batch with `workload`.
    ///
    /// Calls `each` on this thread for every finished seed. If `each` returns `Break`, the runs in
    /// progress finish and no further run starts.
    pub fn run_workload<W: Workload>(
        &self,
        workload: &W,
        each: &mut dyn FnMut(&Finished) -> ControlFlow<()>,
    ) -> Summary {
        let shared = Shared { next: AtomicU64::new(0), is_over: AtomicBool::new(false) };

        thread::scope(|scope| {
            let (sender, receiver) = sync_channel(self.jobs.get());
            for _ in 0..self.jobs.get() {
                let sender = sender.clone();
                scope.spawn(|| self.work(workload, &shared, sender));
            }
            drop(sender);

            self.gather(&shared, &receiver, each)
        })
    }

    /// Runs seeds on a worker thread until the batch ends.
    fn work<W: Workload>(&self, workload: &W, shared: &Shared, sender: SyncSender<Finished>) {
        while !shared.is_over.load(Ordering::Relaxed) {
            let number = shared.next.fetch_add(1, Ordering::Relaxed);
            if number >= self.seeds || sender.send(self.run_seed(workload, number)).is_err() {
                return;
            }
        }
    }

    fn gather(
        &self,
        shared: &Shared,
        receiver: &Receiver<Finished>,
        each: &mut dyn FnMut(&Finished) -> ControlFlow<()>,
    ) -> Summary {
        let mut summary = Summary::default();

        for finished in receiver {
            let is_bad = finished.failure.is_some();
            if each(&finished).is_break() || is_bad && !self.keep_going {
                shared.is_over.store(true, Ordering::Relaxed);
            }
            summary.add(finished);
        }

        summary.failures.sort_by_key(|(seed, _)| *seed);
        summary
    }

    fn run_seed<W: Workload>(&self, workload: &W, number: u64) -> Finished {
        let seed = self.first.wrapping_add(number);
        let schedule = Schedule::generate(&self.profile, seed, self.duration);
        let every = if self.twice { COMPARED_EVERY } else { 0 };
        let run = || run_workload(workload, &schedule, None, every);

        let outcome = run();
        let difference = if self.twice { outcome.compare(&run()) } else { None };
        let failure = difference.or_else(|| outcome.failure.clone().map(SeedFailure::Failed));
        Finished { seed, failure, outcome }
    }
}

/// The state shared by the workers of a batch.
#[derive(Debug)]
struct Shared {
    /// The number of the next seed, from 0.
    next: AtomicU64,
    /// True if no further seed may start.
    is_over: AtomicBool,
}

impl Outcome {
    /// Returns a failure if this run differs from another run of the same schedule.
    fn compare(&self, other: &Self) -> Option<SeedFailure> {
        if self.hash == other.hash && self.failure == other.failure {
            return None;
        }

        let same = self.hashes.iter().zip(&other.hashes).take_while(|(one, other)| one == other);
        let same = u64::try_from(same.count()).expect("hashes are few");
        Some(SeedFailure::NotDeterministic {
            same: same * COMPARED_EVERY,
            runs: [(self.events, self.hash), (other.events, other.hash)],
        })
    }
}

impl Summary {
    fn add(&mut self, finished: Finished) {
        let Finished { seed, failure, outcome } = finished;
        self.seeds += 1;
        self.failures.extend(failure.map(|failure| (seed, failure)));
        self.simulated += outcome.simulated;
        self.events += outcome.events;
        self.operations += outcome.operations;
        self.marks.merge(&outcome.marks);

        // A sum does not depend on the order in which the runs finish.
        self.hash = self.hash.wrapping_add(mix(outcome.hash ^ mix(seed)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::Checker;
    use crate::run_traced;

    fn batch(jobs: usize) -> Batch {
        Batch {
            profile: Profile::Standard,
            first: 10,
            seeds: 6,
            duration: Some(2_000_000),
            jobs: NonZero::new(jobs).expect("not 0"),
            keep_going: false,
            twice: false,
        }
    }

    #[test]
    fn a_summary_does_not_depend_on_thread_timing() {
        let run = |batch: &Batch| {
            let mut seeds = Vec::new();
            let summary = batch.run(&mut |finished| {
                seeds.push(finished.seed);
                ControlFlow::Continue(())
            });

            seeds.sort_unstable();
            assert_eq!(seeds, [10, 11, 12, 13, 14, 15]);
            assert_eq!((summary.seeds, &summary.failures[..]), (6, &[][..]));
            summary
        };

        let one = run(&batch(1));
        let three = run(&batch(3));

        let sums = |sum: &Summary| (sum.hash, sum.events, sum.operations, sum.simulated);
        assert_eq!(sums(&one), sums(&three));
        assert_eq!(one.marks, three.marks);

        let twice = run(&Batch { twice: true, ..batch(3) });
        assert_eq!(sums(&one), sums(&twice));
    }

    #[test]
    fn seeds_wrap_around() {
        let batch = Batch { first: u64::MAX, seeds: 2, ..batch(1) };
        let mut seeds = Vec::new();
        batch.run(&mut |finished| {
            seeds.push(finished.seed);
            ControlFlow::Continue(())
        });

        assert_eq!(seeds, [u64::MAX, 0]);
    }

    #[test]
    fn the_callback_can_stop_a_batch() {
        let summary = batch(1).run(&mut |_| ControlFlow::Break(()));
        assert!(summary.seeds < 6, "{} seeds", summary.seeds);
    }

    #[test]
    fn a_failure_stops_a_batch_without_keep_going() {
        let finished = |seed| {
            let outcome = run_traced(&Schedule::generate(&Profile::Calm, 1, Some(1)), None, 0);
            let message = "made up".to_owned();
            let failure = Failure { checker: Checker::Liveness, message, at: 1, event: 1 };
            Finished { seed, failure: Some(SeedFailure::Failed(failure)), outcome }
        };

        for keep_going in [false, true] {
            let shared = Shared { next: AtomicU64::new(0), is_over: AtomicBool::new(false) };
            let (sender, receiver) = sync_channel(2);
            sender.send(finished(9)).expect("the channel has capacity");
            sender.send(finished(3)).expect("the channel has capacity");
            drop(sender);

            let batch = Batch { keep_going, ..batch(1) };
            let summary = batch.gather(&shared, &receiver, &mut |_| ControlFlow::Continue(()));

            assert_eq!(shared.is_over.into_inner(), !keep_going);
            let seeds: Vec<_> = summary.failures.iter().map(|(seed, _)| *seed).collect();
            assert_eq!(seeds, [3, 9], "in order of the seeds");
        }
    }

    #[test]
    fn diverging_runs_are_detected() {
        let run = |duration| {
            let mut schedule = Schedule::generate(&Profile::Calm, 1, Some(2_000_000));
            schedule.settings.duration = duration;
            run_traced(&schedule, None, COMPARED_EVERY)
        };

        let one = run(2_000_000);
        let same = run(2_000_000);
        let other = run(1_000_000);
        assert_eq!(one.compare(&same), None);

        let Some(SeedFailure::NotDeterministic { same, runs }) = one.compare(&other) else {
            panic!("the difference was not detected");
        };
        assert!(same > 0 && same < other.events, "{same} of {} events", other.events);
        assert_eq!(runs, [(one.events, one.hash), (other.events, other.hash)]);
    }
}

//! [`check`] runs the whole simulator from one line of a test.

mod cause;
pub(crate) mod typed;

use std::fmt::Write;
use std::fs::File;
use std::io::BufWriter;
use std::num::NonZero;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::thread::available_parallelism;

use crate::runner::{Batch, Failure, SeedFailure, Summary, run_workload, shrink_workload};
use crate::schedule::{Profile, Schedule};
use crate::workload::Workload;

/// The maximum number of runs used to shrink a schedule.
const SHRINK_BUDGET: u32 = 150;

/// The maximum number of faults listed in a report.
const FAULTS_LISTED: usize = 12;

/// The options of [`check`].
///
/// By default, each seed runs once with the standard profile, and all cores are used. A run injects
/// faults for 10 simulated seconds. Then the faults are healed and the cluster must recover.
#[derive(Clone, Debug)]
#[must_use]
pub struct Options {
    batch: Batch,
    trace: Option<PathBuf>,
}

impl Options {
    /// Returns options that run the seeds 1 to `seeds`.
    pub fn seeds(seeds: u64) -> Self {
        let batch = Batch {
            profile: Profile::Standard,
            first: 1,
            seeds,
            duration: Some(10_000_000),
            jobs: available_parallelism().unwrap_or(NonZero::<usize>::MIN),
            keep_going: false,
            twice: false,
        };
        Self { batch, trace: None }
    }

    /// Returns options that run a single seed.
    pub fn seed(seed: u64) -> Self {
        Self::seeds(1).first(seed)
    }

    /// Sets the first seed.
    pub fn first(mut self, seed: u64) -> Self {
        self.batch.first = seed;
        self
    }

    /// Sets the profile, which determines the kinds and the frequency of faults.
    pub fn profile(mut self, profile: Profile) -> Self {
        self.batch.profile = profile;
        self
    }

    /// Sets the duration of the fault phase, in simulated seconds.
    pub fn seconds(mut self, seconds: u64) -> Self {
        self.batch.duration = Some(seconds.saturating_mul(1_000_000));
        self
    }

    /// Sets the number of parallel runs. The minimum is one.
    pub fn jobs(mut self, jobs: usize) -> Self {
        self.batch.jobs = NonZero::new(jobs).unwrap_or(NonZero::<usize>::MIN);
        self
    }

    /// Runs each seed twice and requires identical runs. This detects a dependence on a clock or a
    /// hash order, even if no reply changes.
    pub fn twice(mut self) -> Self {
        self.batch.twice = true;
        self
    }

    /// Writes a line for each event of the first seed to a file.
    pub fn trace(mut self, path: impl Into<PathBuf>) -> Self {
        self.trace = Some(path.into());
        self
    }

    /// Returns Rust code for the options that reproduce `seed`.
    fn again(&self, seed: u64) -> String {
        let Batch { profile, duration, twice, .. } = &self.batch;
        let mut text = format!("Options::seed({seed})");
        if *profile != Profile::Standard {
            let name = profile.name();
            write!(text, ".profile({name:?}.parse().unwrap())")
                .expect("writing to a string succeeds");
        }
        if let Some(duration) = duration.filter(|duration| *duration != 10_000_000) {
            write!(text, ".seconds({})", duration / 1_000_000)
                .expect("writing to a string succeeds");
        }
        if *twice {
            text += ".twice()";
        }

        write!(text, ".trace(\"seed-{seed}.txt\")").expect("writing to a string succeeds");
        text
    }
}

/// Tests a state machine under all faults of the simulator, and returns a summary of the runs.
///
/// The cluster is checked for the five properties of Raft, for durability, and for liveness after
/// the faults. The state machine is checked as follows:
///
/// - All members have the same [digest](quorate_replica::RawStateMachine::digest) after the same
///   command.
/// - Every reply equals that of a reference state machine. The reference applies the same commands
///   in batches of different sizes, and is repeatedly restored from its own snapshots.
/// - Every answer to a query equals that of the reference at the same log index.
/// - If one operation returned before another began, it comes first in the log. Together with the
///   previous two checks, this proves linearizability.
/// - No command is applied twice, and no acknowledged command is lost.
///
/// Implement [`Workload::check`] to add your own checks.
///
/// ```
/// use quorate_replica::{Command, RawStateMachine, ReplyMode, WriteSnapshot};
/// use quorate_sim::{Options, Request, Turn, Workload, check};
///
/// #[derive(Default)]
/// struct Counter(u64);
///
/// impl RawStateMachine for Counter {
///     type Reply = u64;
///
///     fn apply(&mut self, commands: &[Command], replies: &mut Vec<u64>) {
///         for command in commands {
///             self.0 += u64::from(command.body[0]);
///             replies.extend((command.reply_mode == ReplyMode::Reply).then_some(self.0));
///         }
///     }
///
///     fn snapshot(&self) -> WriteSnapshot {
///         let count = self.0;
///         Box::new(move |out| out.write_all(&count.to_le_bytes()))
///     }
///
///     fn restore(&mut self, from: &mut dyn std::io::Read) -> std::io::Result<()> {
///         let mut bytes = [0; 8];
///         from.read_exact(&mut bytes)?;
///         self.0 = u64::from_le_bytes(bytes);
///         Ok(())
///     }
/// }
///
/// #[derive(Clone, Debug)]
/// struct Counting;
///
/// impl Workload for Counting {
///     type Machine = Counter;
///     type Command = Vec<u8>;
///     type Query = ();
///     type Answer = u64;
///
///     fn machine(&self) -> Counter {
///         Counter::default()
///     }
///
///     fn next(&mut self, turn: Turn<'_>) -> Request<Vec<u8>, ()> {
///         match turn.random.below(3) {
///             0 => Request::Query(()),
///             by => Request::Command(vec![by as u8]),
///         }
///     }
///
///     fn query(&self, machine: &Counter, (): &()) -> u64 {
///         machine.0
///     }
/// }
///
/// check(Counting, Options::seeds(3).seconds(3));
/// ```
///
/// # Panics
/// Panics if a seed fails. The message contains the seed, the likely cause, the violation, the
/// options that reproduce it, and the faults that remain after shrinking.
#[track_caller]
#[expect(clippy::needless_pass_by_value, reason = "a test has no further use for either")]
pub fn check<W: Workload>(workload: W, options: Options) -> Summary {
    if let Some(path) = &options.trace {
        write_trace(&workload, &options.batch, path);
    }

    let summary = options.batch.run_workload(&workload, &mut |_| ControlFlow::Continue(()));
    if let Some((seed, failure)) = summary.failures.first() {
        panic!("{}", report(&workload, &options, *seed, failure));
    }

    summary
}

/// Runs the first seed and writes its trace to `path`.
#[track_caller]
fn write_trace<W: Workload>(workload: &W, batch: &Batch, path: &PathBuf) {
    let file = match File::create(path) {
        Ok(file) => BufWriter::new(file),
        Err(error) => panic!("cannot write the trace to {}: {error}", path.display()),
    };

    let schedule = Schedule::generate(&batch.profile, batch.first, batch.duration);
    let outcome = run_workload(workload, &schedule, Some(Box::new(file)), 0);
    if let Some(error) = outcome.trace_error {
        panic!("the trace in {} is incomplete: {error}", path.display());
    }
}

/// Returns the report for a failed seed.
fn report<W: Workload>(
    workload: &W,
    options: &Options,
    seed: u64,
    failure: &SeedFailure,
) -> String {
    let again = options.again(seed);
    let schedule = Schedule::generate(&options.batch.profile, seed, options.batch.duration);
    let cause = cause::likely_cause(workload, &schedule);
    let cause = cause.map(|cause| format!("\n  likely cause: {cause}")).unwrap_or_default();

    match failure {
        SeedFailure::NotDeterministic { same, .. } => format!(
            "seed {seed} failed: two runs diverged after event {same}, so the code is not \
             deterministic{cause}\n  to run it again: {again}"
        ),
        SeedFailure::Failed(failure) => {
            let Failure { checker, message, at, event } = failure;
            let seconds = at / 1_000_000;
            let micros = at % 1_000_000;
            let left = shrunk(workload, &schedule, failure);
            format!(
                "seed {seed} failed: {checker}, after {seconds}.{micros:06} s, at event {event}\
                 {cause}\n  {message}\n  to run it again: {again}\n  {left}"
            )
        }
    }
}

/// Shrinks the schedule of a failed seed and describes the result.
fn shrunk<W: Workload>(workload: &W, schedule: &Schedule, failure: &Failure) -> String {
    let shrunk = shrink_workload(workload, schedule, failure, SHRINK_BUDGET, &mut |_| ());
    let Some(left) = shrunk.failure else {
        return "the failure did not recur, so the code is not deterministic".to_owned();
    };

    let Schedule { settings, faults, .. } = &shrunk.schedule;
    let mut text = format!(
        "it also fails with {} members, {} clients and {} of its {} faults, at event {}",
        settings.members,
        settings.clients,
        faults.len(),
        schedule.faults.len(),
        left.event
    );
    for fault in faults.iter().take(FAULTS_LISTED) {
        write!(text, "\n    at {} us: {:?}", fault.at, fault.action)
            .expect("writing to a string succeeds");
    }

    text
}

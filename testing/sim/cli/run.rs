//! `cargo sim run`: runs one seed, or a batch of seeds on all cores.

use std::fs;
use std::num::NonZero;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;
use std::thread::available_parallelism;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::{Args, value_parser};
use quorate_sim::{Batch, Profile, Schedule, SeedFailure, Summary, run_traced};

use crate::failure::{self, Report};
use crate::progress::BatchBar;
use crate::summary::BatchReport;
use crate::{Trace, check_trace, print};

/// The maximum of `--seconds`: 100 hours.
const SECONDS_MAX: u64 = 360_000;

/// Run seeds, each of which simulates a cluster under random faults
#[derive(Args, Debug)]
#[command(after_help = "\
The command stops at the first failed seed, unless --keep-going is set. For each failure it prints
the command that reproduces it. It also shrinks the first failure of each checker to a minimal
schedule, and saves that to a file.

Examples:
  cargo sim run --seeds 1000
  cargo sim run --profile storm --seconds 600 --jobs 4 --keep-going
  cargo sim run --seed 17 --trace run.txt     print one line per event; - is standard output
  cargo sim run --seeds 200 --twice           check that the runs are deterministic

Exit status: 0 if all seeds passed, 1 if one failed, 2 for a usage or file error.")]
pub(crate) struct Run {
    /// Number of seeds
    #[arg(long, value_name = "N", default_value_t = 100,
          value_parser = value_parser!(u64).range(1..))]
    seeds: u64,

    /// The first seed
    #[arg(long, value_name = "S", default_value_t = 1, value_parser = seed,
          allow_negative_numbers = true)]
    first: u64,

    /// Run only this seed
    #[arg(long, value_name = "S", value_parser = seed, allow_negative_numbers = true,
          conflicts_with_all = ["seeds", "first", "jobs", "keep_going"])]
    seed: Option<u64>,

    /// Fault profile; see 'cargo sim profiles'
    #[arg(long, value_name = "NAME", default_value = "standard", value_parser = Profile::from_str)]
    profile: Profile,

    /// Simulated seconds of faults per run [default: set by the profile]
    #[arg(long, value_name = "T", value_parser = value_parser!(u64).range(1..=SECONDS_MAX))]
    seconds: Option<u64>,

    /// Number of parallel runs [default: one per core]
    #[arg(long, value_name = "J", value_parser = value_parser!(u16).range(1..))]
    jobs: Option<u16>,

    /// Continue after a seed fails
    #[arg(long)]
    keep_going: bool,

    /// Run each seed twice and check that the runs are identical
    #[arg(long, conflicts_with = "trace")]
    twice: bool,

    /// Write one line per event to a file; disables shrinking
    #[arg(long, value_name = "FILE", requires = "seed")]
    trace: Option<PathBuf>,

    /// Print one JSON object
    #[arg(long)]
    json: bool,

    /// Do not shrink failed runs
    #[arg(long)]
    no_shrink: bool,

    /// Directory for the schedules of failed runs
    #[arg(long, value_name = "DIR", default_value = ".")]
    output: PathBuf,
}

impl Run {
    /// Runs the seeds, and returns success if all of them pass.
    pub(crate) fn run(self) -> Result<ExitCode> {
        let batch = self.batch();
        let is_shrinking = !self.no_shrink && self.trace.is_none();
        if is_shrinking {
            // Detect an unusable directory now, not after an hour of runs.
            fs::create_dir_all(&self.output)
                .with_context(|| format!("cannot create --output {}", self.output.display()))?;
        }

        let trace = self.trace.as_deref().map(Trace::to);
        let (summary, elapsed, traced) = match &trace {
            Some(trace) => run_one(&batch, trace)?,
            None => self.run_all(&batch),
        };

        let on_stderr = self.json || matches!(trace, Some(Trace::Stdout));
        let directory = is_shrinking.then_some(self.output.as_path());
        let reports =
            failure::report(&batch, &summary.failures, directory, |text| print(text, on_stderr))?;

        let done = BatchReport {
            batch: &batch,
            summary: &summary,
            is_single: self.seed.is_some(),
            elapsed,
            reports: &reports,
        };
        if self.json {
            print(&(done.json()? + "\n"), false)?;
        } else {
            print(&done.text(), on_stderr)?;
        }

        if !summary.failures.is_empty() {
            if let Err(error) = traced {
                crate::print_error(&error);
            }
            return Ok(ExitCode::FAILURE);
        }

        traced.map(|()| ExitCode::SUCCESS)
    }

    fn batch(&self) -> Batch {
        let (first, seeds) = match self.seed {
            Some(seed) => (seed, 1),
            None => (self.first, self.seeds),
        };

        let one = NonZero::<usize>::MIN;
        let jobs = match self.jobs.and_then(|jobs| NonZero::new(usize::from(jobs))) {
            Some(jobs) => jobs,
            None if self.seed.is_some() => one,
            None => available_parallelism().unwrap_or(one),
        };

        Batch {
            profile: self.profile,
            first,
            seeds,
            duration: self.seconds.map(|seconds| seconds * 1_000_000),
            jobs,
            keep_going: self.keep_going,
            twice: self.twice,
        }
    }

    fn run_all(&self, batch: &Batch) -> (Summary, Duration, Result<()>) {
        let jobs = u64::try_from(batch.jobs.get()).unwrap_or(u64::MAX).min(batch.seeds);
        let mut bar = BatchBar::new(batch.seeds, jobs);
        let mut hash = 0;

        let mut summary = batch.run(&mut |finished| {
            bar.on_finished(finished);
            hash = finished.outcome.hash;
            if let Some(trouble) = &finished.failure
                && batch.keep_going
            {
                bar.print(&Report::new(batch, finished.seed, trouble).line());
            }
            ControlFlow::Continue(())
        });

        if self.seed.is_some() {
            // For a single seed, report the run's hash instead of the batch's, so that it matches
            // the output of `replay`.
            summary.hash = hash;
        }

        (summary, bar.finish(), Ok(()))
    }
}

/// Runs one seed with a trace. The inner result is an error if the trace is incomplete.
fn run_one(batch: &Batch, trace: &Trace) -> Result<(Summary, Duration, Result<()>)> {
    let schedule = Schedule::generate(&batch.profile, batch.first, batch.duration);
    let lines = trace.open()?;

    let started = Instant::now();
    let mut outcome = run_traced(&schedule, Some(lines), 0);
    let elapsed = started.elapsed();

    let traced = check_trace(&mut outcome);
    let failures =
        outcome.failure.take().map(|failure| (schedule.seed, SeedFailure::Failed(failure)));
    let summary = Summary {
        seeds: 1,
        failures: failures.into_iter().collect(),
        simulated: outcome.simulated,
        events: outcome.events,
        operations: outcome.operations,
        marks: outcome.marks,
        hash: outcome.hash,
    };

    Ok((summary, elapsed, traced))
}

/// Parses a seed in decimal, or in hexadecimal as schedule files write it.
fn seed(text: &str) -> Result<u64, String> {
    let parsed = match text.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16),
        None => text.parse(),
    };
    parsed.map_err(|_| format!("a seed is a number from 0 to {}", u64::MAX))
}

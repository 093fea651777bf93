//! Runs seeds until one fails. `cargo xtask mutants` uses this program to find planted bugs. For
//! interactive use, see `quorate sim run`.
//!
//! `hunt [--profile NAME] [--first SEED] [--seeds N] [--seconds S] [--jobs J] [--all] [--verbose]`
//! `hunt --trace FILE --first SEED …` writes the trace of one run.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a program for the terminal")]

use std::fs::File;
use std::io::BufWriter;
use std::num::NonZero;
use std::ops::ControlFlow;
use std::process::ExitCode;

use quorate_sim::{Batch, Finished, Profile, Schedule, SeedFailure, UnknownProfile, run_traced};

/// The allocator of `quorate sim`, which makes a run about a sixth faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let Arguments { batch, is_verbose, trace } = match parse() {
        Ok(arguments) => arguments,
        Err(error) => {
            eprintln!("Error: {error}");
            return ExitCode::from(2);
        }
    };
    if let Some(path) = trace {
        return write_trace(&batch, &path);
    }
    let summary = batch.run(&mut |finished: &Finished| {
        if is_verbose {
            let Finished { seed, outcome, failure } = finished;
            let failure = failure.as_ref().map(describe).unwrap_or_default();
            println!(
                "seed {seed}: {} events, hash {:016x} {failure}",
                outcome.events, outcome.hash
            );
        }
        ControlFlow::Continue(())
    });
    let failed = summary.failures.len();
    if is_verbose {
        summary.marks.missing().for_each(|mark| println!("never: {}", mark.name()));
    }
    if batch.keep_going {
        println!("failed: {failed} of {} seeds", summary.seeds);
    } else if let Some((seed, failure)) = summary.failures.first() {
        let seconds = summary.simulated / 1_000_000;
        println!(
            "caught: seed {seed} after {} seeds and {seconds} simulated seconds by {}",
            seed + 1 - batch.first,
            describe(failure)
        );
    } else {
        println!("survived: {} seeds", summary.seeds);
    }
    if failed > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Formats a failure as one line: the checker and its message.
fn describe(failure: &SeedFailure) -> String {
    match failure {
        SeedFailure::Failed(failure) => {
            format!("{}: {}", failure.checker, failure.message.replace('\n', " "))
        }
        SeedFailure::NotDeterministic { same, .. } => format!("determinism: parted after {same}"),
    }
}

struct Arguments {
    batch: Batch,
    is_verbose: bool,
    trace: Option<String>,
}

fn write_trace(batch: &Batch, path: &str) -> ExitCode {
    let schedule = Schedule::generate(&batch.profile, batch.first, batch.duration);
    let file = match File::create(path) {
        Ok(file) => file,
        Err(error) => {
            eprintln!("Error: cannot write {path}: {error}");
            return ExitCode::from(2);
        }
    };
    let outcome = run_traced(&schedule, Some(Box::new(BufWriter::new(file))), 0);
    if outcome.failure.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn parse() -> Result<Arguments, String> {
    let mut trace = None;
    let mut batch = Batch {
        profile: Profile::Standard,
        first: 1,
        seeds: 100,
        duration: None,
        jobs: NonZero::<usize>::MIN,
        keep_going: false,
        twice: false,
    };
    let mut is_verbose = false;
    let mut words = std::env::args().skip(1);
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or_else(|| format!("{word} needs a value"));
        let number = |text: String| {
            text.parse::<u64>().map_err(|error| format!("{text:?} is not a number: {error}"))
        };
        match word.as_str() {
            "--profile" => {
                let parsed = value()?.parse();
                batch.profile = parsed.map_err(|error: UnknownProfile| error.to_string())?;
            }
            "--first" => batch.first = number(value()?)?,
            "--seeds" => batch.seeds = number(value()?)?,
            "--seconds" => batch.duration = Some(number(value()?)? * 1_000_000),
            "--jobs" => {
                let jobs = usize::try_from(number(value()?)?).ok().and_then(NonZero::new);
                batch.jobs = jobs.ok_or("--jobs must be at least 1")?;
            }
            "--all" => batch.keep_going = true,
            "--trace" => trace = Some(value()?),
            "--verbose" => is_verbose = true,
            _ => return Err(format!("unknown option {word}")),
        }
    }
    Ok(Arguments { batch, is_verbose, trace })
}

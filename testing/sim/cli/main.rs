//! The program `quorate-sim`, or `cargo sim` in the repository. It tests clusters under simulated
//! faults.
//!
//! Exit status 1 always means that a run failed. Invalid input and I/O errors cause exit status 2.

mod failure;
mod profiles;
mod progress;
mod replay;
mod run;
mod script;
mod summary;

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use quorate_sim::Outcome;

/// This allocator makes a run about a sixth faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The exit status for invalid input and I/O errors.
const EXIT_USAGE: u8 = 2;

/// Test clusters under simulated faults
#[derive(Debug, Parser)]
#[command(
    version,
    after_help = "\
The seed determines the whole run: client requests, lost messages, crashes and disk faults. A
failure can therefore be reproduced exactly.

Examples:
  cargo sim run --seeds 1000                   run 1000 seeds on all cores
  cargo sim run --seed 17 --trace run.txt      run one seed and trace every event
  cargo sim replay failure-standard-17.toml    replay the shrunk schedule of a failure
  cargo sim profiles                           list the profiles, faults and checkers

Exit status: 0 if all runs passed, 1 if a run failed, 2 for a usage or file error."
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Run(run::Run),
    Replay(replay::Replay),
    Script(script::Script),
    /// Show the profiles, the kinds of faults and the checkers
    Profiles,
}

fn main() -> ExitCode {
    let outcome = match Arguments::parse().command {
        Command::Run(run) => run.run(),
        Command::Replay(replay) => replay.run(),
        Command::Script(script) => script.run(),
        Command::Profiles => print(&profiles::text(), false).map(|()| ExitCode::SUCCESS),
    };

    outcome.unwrap_or_else(|error| {
        print_error(&error);
        ExitCode::from(EXIT_USAGE)
    })
}

/// Prints an error on one line of standard error.
fn print_error(error: &anyhow::Error) {
    // A failure to write to stderr cannot be reported.
    drop(writeln!(io::stderr().lock(), "Error: {error:#}"));
}

/// The destination of a trace.
#[derive(Clone, Debug)]
enum Trace {
    Stdout,
    File(PathBuf),
}

impl Trace {
    /// `-` is standard output.
    fn to(path: &Path) -> Self {
        if path == Path::new("-") { Self::Stdout } else { Self::File(path.to_owned()) }
    }

    fn open(&self) -> Result<Box<dyn Write>> {
        Ok(match self {
            Self::Stdout => Box::new(BufWriter::new(io::stdout())),
            Self::File(path) => {
                let file = File::create(path)
                    .with_context(|| format!("{} cannot be written", path.display()))?;
                Box::new(BufWriter::new(file))
            }
        })
    }
}

/// Fails if the trace could not be written completely. A closed pipe is not an error.
fn check_trace(outcome: &mut Outcome) -> Result<()> {
    match outcome.trace_error.take() {
        Some(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(error).context("the trace cannot be written")
        }
        Some(_) | None => Ok(()),
    }
}

/// Prints text. Callers set `on_stderr` if standard output carries a trace or JSON.
fn print(text: &str, on_stderr: bool) -> Result<()> {
    if on_stderr {
        // A failure to write to stderr cannot be reported.
        drop(io::stderr().lock().write_all(text.as_bytes()));
        return Ok(());
    }

    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written.context("cannot write the output"),
    }
}

/// Formats microseconds as seconds.
fn seconds(time: u64) -> String {
    format!("{}.{:06} s", time / 1_000_000, time % 1_000_000)
}

/// Formats a number with a noun in singular or plural.
fn count(number: u64, one: &str) -> String {
    let many = if number == 1 { "" } else { "s" };
    format!("{number} {one}{many}")
}

/// Indents every line of a text.
fn indented(text: &str) -> String {
    text.trim_end().lines().map(|line| format!("  {line}\n")).collect()
}

//! Injects faults into a cluster of real processes under load, and checks what the clients saw
//! (`docs/testing/fault-tests.md`).
//!
//! The program runs everything on the main thread, because the kernel kills a child when the thread
//! that started it ends.

pub mod scenario;

mod check;
mod cluster;
mod failover;
mod inject;
mod load;
mod report;
mod run;
mod schedule;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, Result, ensure};
use clap::{Parser, value_parser};
use tokio::task::LocalSet;

use crate::cluster::{disk, launch};
use crate::report::{Skipped, Verdict};
use crate::schedule::{Kind, Step};

const EXAMPLES: &str = "\
Examples:
  cargo xtask faults
  cargo xtask faults --seed 7 --faults 200 --binary target/release/quorate
  cargo xtask faults --kinds pause,isolate -- --lease-duration 200
  cargo xtask faults --binary old/quorate --replace-with new/quorate

Exit status: 0 passed, 1 failed, 2 could not run, 130 interrupted.";

/// Injects faults into real members under load. Checks the history for linearizability, and the
/// watches for gaps. Checks that clients leave a member with a faulty disk
/// (docs/testing/fault-tests.md).
#[derive(Debug, Parser)]
#[command(bin_name = "cargo xtask faults", after_help = EXAMPLES)]
struct Options {
    /// The quorate binary to test [default: builds the one of this repository]
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,

    /// A second binary, which replaces the first on each member in turn, and is then replaced again
    #[arg(long, value_name = "PATH")]
    replace_with: Option<PathBuf>,

    /// The seed of the schedule [default: random]
    #[arg(long)]
    seed: Option<u64>,

    /// The number of faults
    #[arg(long, value_name = "N", default_value_t = 26)]
    faults: u16,

    /// The kinds of faults, separated by commas [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    kinds: Vec<Kind>,

    /// The number of members
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = value_parser!(u8).range(3..=7))]
    members: u8,

    /// Requests per second, for all members together
    #[arg(long, value_name = "N", default_value_t = 300)]
    #[arg(value_parser = value_parser!(u32).range(30..))]
    rate: u32,

    /// The longest wait for the effect of a fault, or for the recovery from it
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    timeout: u32,

    /// The time in which a client must recover from a member with a full, hung or slow disk
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    #[arg(value_parser = value_parser!(u32).range(1..=30))]
    failover_limit: u32,

    /// Print the schedule without running it
    #[arg(long, conflicts_with = "json")]
    dry_run: bool,

    /// Print the summary as JSON
    #[arg(long)]
    json: bool,

    /// Additional flags for `quorate serve`
    #[arg(last = true, value_name = "SERVE_FLAG")]
    flags: Vec<String>,
}

/// The settings of a run, after this machine was examined.
#[derive(Debug)]
struct Plan {
    options: Options,
    seed: u64,
    /// The binary that the members start with, and the second binary if there is one.
    binaries: Vec<PathBuf>,
    /// The steps that this machine can inject.
    steps: Vec<Step>,
    skipped: Vec<Skipped>,
}

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    launch::maybe_launch().and_then(|()| execute(Options::parse())).unwrap_or_else(|error| {
        report::progress(format_args!("Error: {error:#}"));
        ExitCode::from(2)
    })
}

fn execute(options: Options) -> Result<ExitCode> {
    let seed = options.seed.unwrap_or_else(|| fastrand::u64(..1_000_000_000));
    let replaces = options.replace_with.is_some();
    let members = options.members.into();
    let faults = schedule::faults(seed, options.faults.into(), &options.kinds, members);
    let mut steps = if replaces { schedule::with_replacements(faults, members) } else { faults };
    steps.extend(schedule::failovers(seed, &steps, members));
    if options.dry_run {
        let lines: String = steps.iter().map(|step| format!("{step}\n")).collect();
        write!(io::stdout().lock(), "seed {seed}\n{lines}")?;
        return Ok(ExitCode::SUCCESS);
    }
    let skipped = remove_unavailable(&mut steps);
    for skipped in &skipped {
        report::progress(format_args!("{skipped}"));
    }
    ensure!(!steps.is_empty(), "no fault is left to inject; change --faults or --kinds");
    let first = options.binary.clone().map_or_else(build, Ok)?;
    let binaries: Vec<_> = [first].into_iter().chain(options.replace_with.clone()).collect();
    binaries.iter().try_for_each(|binary| check_binary(binary))?;

    let plan = Plan { options, seed, binaries, steps, skipped };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let report = LocalSet::new().block_on(&runtime, run::run(&plan))?;
    match plan.options.json {
        true => writeln!(io::stdout().lock(), "{}", serde_json::to_string_pretty(&report)?)?,
        false => write!(io::stdout().lock(), "{report}")?,
    }
    Ok(match report.verdict {
        Verdict::Passed => ExitCode::SUCCESS,
        Verdict::Failed => ExitCode::FAILURE,
        Verdict::Interrupted => ExitCode::from(130),
    })
}

/// Removes the faults that this machine cannot inject, and returns the reasons.
fn remove_unavailable(steps: &mut Vec<Step>) -> Vec<Skipped> {
    type Probe = fn() -> Result<()>;
    // The first probe may restart this program in a new namespace.
    let probes: [(&[Kind], Probe); 2] = [
        (&[Kind::FullDisk], disk::enter_namespace),
        (
            &[Kind::SlowDisk, Kind::HungDisk, Kind::FailingSync, Kind::FailingWrite],
            disk::check_strace,
        ),
    ];
    let mut skipped = Vec::new();
    for (kinds, probe) in probes {
        let is_used = |kind: &&Kind| steps.iter().any(|step| step.kind() == Some(**kind));
        let kinds: Vec<Kind> = kinds.iter().filter(is_used).copied().collect();
        if !kinds.is_empty()
            && let Err(error) = probe()
        {
            steps.retain(|step| step.kind().is_none_or(|kind| !kinds.contains(&kind)));
            let reason = format!("{error:#}");
            let skip = |kind: &Kind| Skipped { name: kind.to_string(), reason: reason.clone() };
            skipped.extend(kinds.iter().map(skip));
        }
    }
    skipped
}

/// Builds the binary of this repository, and returns its path.
fn build() -> Result<PathBuf> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["build", "--package=quorate", "--message-format=json-render-diagnostics"]);
    cargo.current_dir(env!("CARGO_MANIFEST_DIR")).stderr(Stdio::inherit());
    let output = cargo.output().context("cannot start cargo; pass a binary with --binary")?;
    ensure!(output.status.success(), "cannot build quorate; fix it, or pass one with --binary");
    let messages = serde_json::Deserializer::from_slice(&output.stdout);
    let mut messages = messages.into_iter::<serde_json::Value>().map_while(Result::ok);
    let path = messages.find_map(|message| message["executable"].as_str().map(PathBuf::from));
    path.context("cargo reported no executable; pass a binary with --binary")
}

fn check_binary(binary: &Path) -> Result<()> {
    launch::execute(Command::new(binary).arg("--version"))
        .with_context(|| format!("cannot run {}; pass a quorate binary", binary.display()))
}

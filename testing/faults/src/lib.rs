//! Injects faults into a cluster of real processes under load, and checks what the clients saw
//! (`testing/faults/README.md`).
//!
//! The program runs everything on the main thread, because the kernel kills a child when the thread
//! that started it ends.

pub mod scenario;

mod changes;
mod check;
mod cluster;
mod failover;
mod hosts;
mod inject;
mod load;
mod report;
mod run;
mod schedule;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::builder::ArgPredicate;
use clap::{Parser, Subcommand, ValueEnum, value_parser};
use tokio::task::LocalSet;

use crate::cluster::{binaries, disk, launch};
use crate::report::Skipped;
use crate::schedule::{Kind, Step};

const EXAMPLES: &str = "\
Examples:
  cargo xtask faults
  cargo xtask faults --seed 7 --faults 200 --binary target/release/quorate
  cargo xtask faults --kinds pause,isolate -- --lease-duration 200
  cargo xtask faults --changes 200
  cargo xtask faults --upgrade --profile release
  cargo xtask faults --upgrade --binary old/quorate --upgrade-to new/quorate
  cargo xtask faults hosts --etcd target/etcd/etcd

Exit status: 0 passed, 1 failed, 2 could not run, 130 interrupted.";

/// Injects faults into real members under load. Checks the history for linearizability, and the
/// watches for gaps. Checks that clients leave a member with a faulty disk
/// (testing/faults/README.md).
#[derive(Debug, Parser)]
#[command(bin_name = "cargo xtask faults", after_help = EXAMPLES)]
#[command(args_conflicts_with_subcommands = true)]
struct Options {
    #[command(subcommand)]
    command: Option<Command>,

    /// The quorate binary to test [default: builds this tree; with --upgrade, the last release]
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,

    /// Between the faults, upgrade all members, roll back, upgrade again and finalize
    #[arg(long)]
    upgrade: bool,

    /// The binary with the higher version [default: builds this tree]
    #[arg(long, value_name = "PATH", requires = "upgrade")]
    upgrade_to: Option<PathBuf>,

    /// The cargo profile of the builds
    #[arg(long, value_name = "NAME", default_value = "dev")]
    profile: String,

    /// The seed of the schedule [default: random]
    #[arg(long)]
    seed: Option<u64>,

    /// The number of faults
    #[arg(long, value_name = "N", default_value_t = 30)]
    faults: u16,

    /// The kinds of faults, separated by commas [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    kinds: Vec<Kind>,

    /// Change the members during every Nth fault; 0 means never. An upgrade changes none
    #[arg(long, value_name = "N", default_value_t = 5, conflicts_with_all = ["changes", "upgrade"])]
    change_every: u16,

    /// Instead of the faults, add, remove, empty or move a member N times, and interrupt that
    #[arg(long, value_name = "N", conflicts_with_all = ["faults", "kinds", "upgrade", "members"])]
    #[arg(value_parser = value_parser!(u16).range(1..))]
    changes: Option<u16>,

    /// The number of members at the start, from 3 to 7 [default: 3; with --upgrade, 5]
    #[arg(long, value_name = "N", default_value_t = 3, hide_default_value = true)]
    #[arg(default_value_if("upgrade", "true", "5"))]
    #[arg(value_parser = value_parser!(u8).range(3..=7))]
    members: u8,

    /// Requests per second, for all members together [default: 300; with --changes, 75]
    #[arg(long, value_name = "N", default_value_t = 300, hide_default_value = true)]
    #[arg(default_value_if("changes", ArgPredicate::IsPresent, "75"))]
    #[arg(value_parser = value_parser!(u32).range(30..))]
    rate: u32,

    /// The longest wait for the effect of a fault, or for the recovery from it
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    timeout: u32,

    /// The time in which a client must recover from a member with a full, hung or slow disk
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    #[arg(value_parser = value_parser!(u32).range(1..=30))]
    failover_limit: u32,

    /// Fail if this machine cannot inject one of the faults
    #[arg(long)]
    no_skip: bool,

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

#[derive(Debug, Subcommand)]
enum Command {
    /// Injects the faults of hosts and networks, with TLS, users and a backup. Prints the share of
    /// successful requests, also for etcd (testing/faults/README.md)
    Hosts(hosts::Options),
}

/// The settings of a run, after this machine was examined.
#[derive(Debug)]
struct Plan {
    options: Options,
    seed: u64,
    /// The binary that the members start with, and that of an upgrade if there is one.
    binaries: Vec<PathBuf>,
    /// The steps that this machine can inject.
    steps: Vec<Step>,
    /// True if the members get disks that can lose their power.
    cuts_power: bool,
    skipped: Vec<Skipped>,
}

impl Plan {
    fn changes_members(&self) -> bool {
        self.steps.iter().any(Step::changes_members)
    }
}

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    launch::maybe_launch().and_then(|()| execute(Options::parse())).unwrap_or_else(|error| {
        report::progress(format_args!("Error: {error:#}"));
        ExitCode::from(2)
    })
}

fn execute(options: Options) -> Result<ExitCode> {
    if let Some(Command::Hosts(options)) = options.command {
        return hosts::execute(options);
    }

    let seed = options.seed.unwrap_or_else(|| fastrand::u64(..1_000_000_000));
    let mut kinds = requested_kinds(&options);
    if options.dry_run {
        let steps = draw_steps(&options, seed, &kinds);
        let lines: String = steps.iter().map(|step| format!("{step}\n")).collect();
        write!(io::stdout().lock(), "seed {seed}\n{lines}")?;
        return Ok(ExitCode::SUCCESS);
    }

    let skipped = remove_unavailable(&mut kinds);
    let cuts_power = Kind::POWER.iter().any(|kind| kinds.contains(kind));
    let steps = draw_steps(&options, seed, &kinds);

    for skipped in &skipped {
        report::progress(format_args!("{skipped}"));
    }
    ensure!(skipped.is_empty() || !options.no_skip, "--no-skip requires the faults above");
    ensure!(!steps.is_empty(), "no fault is left to inject; change --faults or --kinds");
    let binaries = binaries::prepare(&options)?;

    let plan = Plan { options, seed, binaries, steps, cuts_power, skipped };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let report = LocalSet::new().block_on(&runtime, run::run(&plan))?;
    match plan.options.json {
        true => writeln!(io::stdout().lock(), "{}", serde_json::to_string_pretty(&report)?)?,
        false => write!(io::stdout().lock(), "{report}")?,
    }
    Ok(report.verdict.exit_code())
}

/// Returns the kinds of faults that the options ask for.
fn requested_kinds(options: &Options) -> Vec<Kind> {
    if options.changes.is_some() {
        // These interrupt the changes.
        Kind::POWER.to_vec()
    } else if options.faults == 0 {
        Vec::new()
    } else if options.kinds.is_empty() {
        Kind::value_variants().to_vec()
    } else {
        options.kinds.clone()
    }
}

/// Returns all steps of a run with these kinds of faults.
fn draw_steps(options: &Options, seed: u64, kinds: &[Kind]) -> Vec<Step> {
    let members = options.members.into();
    if let Some(count) = options.changes {
        let changes = changes::schedule(seed, count.into(), members);
        return changes.into_iter().map(Step::Change).collect();
    }

    let mut steps = schedule::faults(seed, options.faults.into(), kinds, members);
    if options.upgrade {
        return schedule::with_upgrade(&steps, members);
    }

    schedule::add_changes(&mut steps, seed, options.change_every.into(), members);
    steps.extend(schedule::failovers(seed, &steps, members));
    steps
}

/// Removes the kinds of faults that this machine cannot inject, and returns the reasons.
fn remove_unavailable(kinds: &mut Vec<Kind>) -> Vec<Skipped> {
    type Probe = fn() -> Result<()>;
    // The first probe may restart this program in a new namespace, which the second one needs.
    let probes: [(&[Kind], Probe); 3] = [
        (&[Kind::FullDisk, Kind::PowerLoss, Kind::PowerLossAll], disk::enter_namespace),
        (&Kind::POWER, disk::check_power_loss),
        (
            &[Kind::SlowDisk, Kind::HungDisk, Kind::FailingSync, Kind::FailingWrite],
            disk::check_strace,
        ),
    ];

    let mut skipped = Vec::new();
    for (probed, probe) in probes {
        let used = Vec::from_iter(probed.iter().copied().filter(|kind| kinds.contains(kind)));
        if used.is_empty() {
            continue;
        }

        let Err(error) = probe() else { continue };
        for kind in used {
            kinds.retain(|other| *other != kind);
            skipped.push(Skipped { name: kind.to_string(), reason: format!("{error:#}") });
        }
    }
    skipped
}

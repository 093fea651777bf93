//! `cargo xtask faults hosts`: the faults of hosts and networks, with every feature switched on
//! (`testing/faults/README.md`).
//!
//! Each member has a host of its own: a network namespace, a name, a disk, a clock and a collector
//! for its log. The run measures the share of requests that succeed during each fault. It can then
//! repeat the schedule with etcd, and compare the shares.

mod admin;
mod clients;
mod dns;
mod host;
mod inject;
mod network;
mod readiness;
mod run;
mod shares;

use std::fmt;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum, value_parser};
use fastrand::Rng;
use quorate_harness::Server;
use tokio::task::LocalSet;

use self::network::Network;
use self::shares::Report;
use crate::cluster::{binaries, disk};
use crate::report::{self, Skipped, Verdict};

const MEMBERS: usize = 3;

const EXAMPLES: &str = "\
Examples:
  cargo xtask faults hosts
  cargo xtask faults hosts --etcd target/etcd/etcd
  cargo xtask faults hosts --kinds closed-port,large-packets --seconds 30
  cargo xtask faults hosts --kinds replace --replacements 10 --data 500

Exit status: 0 passed, 1 failed, 2 could not run, 130 interrupted.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Options {
    /// The quorate binary to test [default: builds this tree]
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,

    /// Repeat the schedule with this build of etcd, and print both shares
    #[arg(long, value_name = "PATH")]
    etcd: Option<PathBuf>,

    /// The seed of the schedule [default: random]
    #[arg(long)]
    seed: Option<u64>,

    /// The kinds of faults, separated by commas [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    kinds: Vec<Kind>,

    /// The duration of each fault
    #[arg(long, value_name = "SECONDS", default_value_t = 12)]
    #[arg(value_parser = value_parser!(u64).range(1..=3600))]
    seconds: u64,

    /// The number of disks that the kind `replace` replaces in a row
    #[arg(long, value_name = "N", default_value_t = 3)]
    replacements: u16,

    /// The size of the values that are stored before the first fault
    #[arg(long, value_name = "MB", default_value_t = 0)]
    data: u16,

    /// The longest wait for a recovery
    #[arg(long, value_name = "SECONDS", default_value_t = 90)]
    timeout: u32,

    /// Fail if this machine cannot inject one of the faults
    #[arg(long)]
    no_skip: bool,

    /// Print the summary as JSON
    #[arg(long)]
    json: bool,
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Kind {
    /// A member is killed, and starts again after the fault
    Kill,
    /// SIGSTOP for one member
    Pause,
    /// All packets between a member and its peers are dropped
    Isolate,
    /// All packets between two members are dropped
    CutLink,
    /// No peer can dial a member, but the member can dial them
    ClosedPort,
    /// A member can dial no peer, but they can dial it
    CannotDial,
    /// The large packets between a member and its peers are dropped
    LargePackets,
    /// The name server needs 2.5 s for each answer, and a member restarts
    SlowDns,
    /// A member restarts, and its name still has a former address
    StaleDns,
    /// The wall clock of a member jumps by a day, and then to half an hour ago
    WrongClock,
    /// Nobody reads the log output of a member, and one of its peers restarts
    BlockedLog,
    /// A member has no free file descriptor
    NoDescriptors,
    /// Each sync of a member needs 600 ms
    SlowDisk,
    /// The writes and syncs of a member never return
    HungDisk,
    /// The disk of a member has no free space
    FullDisk,
    /// All members lose their power, and with it their unsynced writes
    PowerLoss,
    /// One member after another gets an empty disk, as soon as the previous one is ready
    Replace,
}

/// A fault and its members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Step {
    kind: Kind,
    /// The distance of the affected member from the leader, in the list of members.
    target: usize,
}

/// The settings of a run, after this machine was examined.
#[derive(Debug)]
struct Plan {
    options: Options,
    seed: u64,
    steps: Vec<Step>,
}

impl Plan {
    fn uses(&self, kind: Kind) -> bool {
        self.steps.iter().any(|step| step.kind == kind)
    }
}

/// Runs the schedule, and prints the summary.
pub(crate) fn execute(options: Options) -> Result<ExitCode> {
    // The build needs the real network, so it precedes the new namespaces.
    let binary = binaries::given_or_built(options.binary.as_deref())?;
    network::enter_namespaces()?;

    let seed = options.seed.unwrap_or_else(|| fastrand::u64(..1_000_000_000));
    let mut steps = schedule(seed, &options.kinds);
    let skipped = remove_unavailable(&mut steps);
    for skipped in &skipped {
        report::progress(format_args!("{skipped}"));
    }
    ensure!(skipped.is_empty() || !options.no_skip, "--no-skip requires the faults above");
    ensure!(!steps.is_empty(), "no fault is left to inject; change --kinds");

    let plan = Plan { options, seed, steps };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let report = LocalSet::new().block_on(&runtime, run_all(&plan, binary, skipped))?;
    match plan.options.json {
        true => writeln!(io::stdout().lock(), "{}", serde_json::to_string_pretty(&report)?)?,
        false => write!(io::stdout().lock(), "{report}")?,
    }
    Ok(report.quorate.verdict.exit_code())
}

async fn run_all(plan: &Plan, binary: PathBuf, skipped: Vec<Skipped>) -> Result<Report> {
    let network = Network::create().await?;
    let quorate = run::run(plan, &network, Server::Quorate(binary)).await?;

    let etcd = match &plan.options.etcd {
        Some(etcd) if quorate.verdict != Verdict::Interrupted => {
            Some(run::run(plan, &network, Server::Etcd(etcd.clone())).await?)
        }
        Some(_) | None => None,
    };
    Ok(Report { seed: plan.seed, skipped, quorate, etcd })
}

/// Returns each kind at the leader and at a follower. Empty `kinds` selects all.
fn schedule(seed: u64, kinds: &[Kind]) -> Vec<Step> {
    let mut random = Rng::with_seed(seed);
    let kinds = if kinds.is_empty() { Kind::value_variants() } else { kinds };

    let mut steps = Vec::new();
    for &kind in kinds {
        steps.push(Step { kind, target: 0 });
        if kind.has_target() {
            steps.push(Step { kind, target: random.usize(1..MEMBERS) });
        }
    }
    random.shuffle(&mut steps);
    steps
}

/// Removes the faults that this machine cannot inject, and returns the reasons.
fn remove_unavailable(steps: &mut Vec<Step>) -> Vec<Skipped> {
    type Probe = fn() -> Result<()>;
    let probes: [(Kind, Probe); 4] = [
        (Kind::SlowDisk, disk::check_strace),
        (Kind::HungDisk, disk::check_strace),
        (Kind::WrongClock, || host::libfaketime().map(drop)),
        (Kind::PowerLoss, disk::check_power_loss),
    ];

    let mut skipped = Vec::new();
    for (kind, probe) in probes {
        if steps.iter().any(|step| step.kind == kind)
            && let Err(error) = probe()
        {
            steps.retain(|step| step.kind != kind);
            skipped.push(Skipped { name: kind.to_string(), reason: format!("{error:#}") });
        }
    }
    skipped
}

impl Kind {
    /// Returns true if the fault affects one member, and false if it affects all.
    const fn has_target(self) -> bool {
        !matches!(self, Self::PowerLoss | Self::Replace)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no kind is hidden").get_name())
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.target {
            _ if !self.kind.has_target() => write!(f, "{}", self.kind),
            0 => write!(f, "{} at the leader", self.kind),
            _ => write!(f, "{} at a follower", self.kind),
        }
    }
}

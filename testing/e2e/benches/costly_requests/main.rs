//! Checks that no request needs more processor time on more data, unless its price grows too. Then
//! measures how long bystanders wait while one caller sends costly requests.
//!
//!     cargo bench -p quorate-e2e --bench costly_requests
//!
//! The part `growth` sends each request to two members, of which one has four times as much data.
//! They always have one client thread, so that its time is separate from that of the workers.
//!
//! In the part `floods`, each attacker gets a new cluster with 100,000 keys. The attack is a series
//! of phases, each with one kind of request. It targets the leader, which also serves the probes,
//! and another user's puts and leases.
//!
//! The run fails if a time grows without its price, a flood ends a member, or a bystander fails.
//!
//! - `BENCH_PARTS` (`growth,floods`): the parts to run.
//! - `BENCH_ATTACKERS`: a comma-separated list of `anonymous`, `no-role`, `one-prefix` and
//!   `many-ranges`. The default is all four.
//! - `BENCH_ONLY`: texts such as `gRPC Take|POST /ack`, which select the requests whose names
//!   contain one. Each of them gets a phase, instead of the worst.
//! - `BENCH_SEED` (1): the seed of the data and the requests.
//! - `QUORATE_BINARY`: the binary under test. The default is the binary of this tree.
//!
//! The other variables affect only the floods.
//!
//! - `BENCH_SECONDS` (15): the duration of each attack.
//! - `TOKIO_WORKER_THREADS`: the number of client threads of each member.
//! - `BENCH_MEMBERS` (1): the size of the cluster.
//! - `BENCH_CONNECTIONS` (16) and `BENCH_CALLS` (256): the attacker's connections for gRPC, and its
//!   concurrent calls in total. Each call over HTTP/1 has its own connection.
//! - `BENCH_RATE` (50): the other user's puts per second.
//! - `BENCH_MEMORY_MB` (4,096): the resident memory at which a member is killed. quorate assumes
//!   this limit.
//! - `QUORATE_TEST_ETCD`: the etcd binary. Without it, only quorate is measured.

mod attack;
mod bystanders;
mod growth;
mod phases;
mod report;
#[path = "../support/mod.rs"]
mod support;
mod target;

use std::env;

use quorate_harness::costly::{self, Attacker, DataSet, Scale};

use self::report::Report;
use self::support::{Outcome, number, servers};
use self::target::Target;

fn main() -> Outcome<()> {
    // One thread leaves the other processors to the members.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run())
}

async fn run() -> Outcome<()> {
    let attackers = attackers()?;
    let only = env::var("BENCH_ONLY").ok();
    let seed = number("BENCH_SEED", 1)?;

    let mut failures = 0;
    for part in env::var("BENCH_PARTS").as_deref().unwrap_or("growth,floods").split(',') {
        failures += match part {
            "growth" => growth::run(&attackers, only.as_deref().unwrap_or_default(), seed).await?,
            "floods" => floods(&attackers, only.as_deref(), seed).await?,
            _ => return Err(format!("'{part}' is not a part; use growth or floods").into()),
        };
    }

    if failures > 0 {
        return Err(format!("{failures} checks have failed; see above").into());
    }
    Ok(())
}

/// Runs the attacks, and returns the number of those that have failed.
async fn floods(attackers: &[Attacker], only: Option<&str>, seed: u64) -> Outcome<usize> {
    let data = DataSet::new(Scale::FULL, seed);
    let mut requests = costly::requests(&data, &phases::SIZES);
    let parts = || only.unwrap_or_default().split('|');
    requests.retain(|request| parts().any(|part| request.to_string().contains(part)));
    if requests.is_empty() {
        return Err("BENCH_ONLY matches no request; use a name such as 'gRPC Take:'".into());
    }

    let servers = servers()?;
    let mut report = Report::default();
    for &attacker in attackers {
        let phases = match only {
            Some(_) => requests.iter().map(phases::Phase::of).collect(),
            None => phases::worst(attacker, &requests)?,
        };

        // A server may still be busy long after an attack, so each one begins with new members.
        for server in &servers {
            let target = Target::start(server, &data).await?;
            let record = attack::run(target, attacker, &phases).await?;
            report.add(server, attacker, &record)?;
        }
    }

    report.print()?;
    Ok(report.failures)
}

/// Returns the attackers in `BENCH_ATTACKERS`.
fn attackers() -> Outcome<Vec<Attacker>> {
    let Ok(names) = env::var("BENCH_ATTACKERS") else { return Ok(Attacker::ALL.to_vec()) };
    names.split(',').map(attacker_named).collect()
}

fn attacker_named(name: &str) -> Outcome<Attacker> {
    let found = Attacker::ALL.into_iter().find(|attacker| attacker.name() == name);
    let known = Attacker::ALL.map(Attacker::name).join(", ");
    found.ok_or_else(|| format!("'{name}' is not an attacker; use {known}").into())
}

//! Measures how long probes and another user's puts wait while one caller sends costly requests.
//!
//!     cargo bench -p quorate-e2e --bench costly_requests
//!
//! Each attacker gets a new cluster with 100,000 keys. The attack is a series of phases, each with
//! one kind of request. It targets the leader, which also receives the probes and the puts.
//!
//! - `BENCH_SECONDS` (60): the duration of each attack.
//! - `BENCH_ATTACKERS`: a comma-separated list of `anonymous`, `no-role`, `one-prefix` and
//!   `many-ranges`. The default is all four.
//! - `BENCH_MEMBERS` (1): the size of the cluster.
//! - `BENCH_CONNECTIONS` (16) and `BENCH_CALLS` (256): the attacker's connections for gRPC, and its
//!   concurrent calls in total. Each call over HTTP/1 has its own connection.
//! - `BENCH_RATE` (50): the other user's puts per second.
//! - `BENCH_MEMORY_MB` (4,096): the resident memory at which a member is killed. quorate assumes
//!   this limit.
//! - `BENCH_ONLY`: a text. Each request whose name contains it gets a phase, instead of the worst.
//! - `BENCH_SURVEY` (0): with 1, sends those requests once each, or all, and prints their costs.
//! - `BENCH_SEED` (1): the seed of the data and the requests.
//! - `QUORATE_BINARY`: the binary under test. The default is the binary of this tree.
//! - `QUORATE_TEST_ETCD`: the etcd binary. Without it, only quorate is measured.

mod attack;
mod bystanders;
mod phases;
mod report;
#[path = "../support/mod.rs"]
mod support;
mod target;

use std::env;

use quorate_harness::costly::{self, Attacker, DataSet, Request, Scale};

use self::report::Report;
use self::support::{Outcome, Server, number, print_line, servers};
use self::target::Target;

fn main() -> Outcome<()> {
    // One thread leaves the other processors to the members.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run())
}

async fn run() -> Outcome<()> {
    let attackers = attackers()?;
    let data = DataSet::new(Scale::FULL, number("BENCH_SEED", 1)?);

    let only = env::var("BENCH_ONLY").ok();
    let mut requests = costly::requests(&data, &phases::SIZES);
    requests.retain(|request| request.to_string().contains(only.as_deref().unwrap_or_default()));
    if requests.is_empty() {
        return Err("BENCH_ONLY matches no request; BENCH_SURVEY=1 lists all names".into());
    }

    if number("BENCH_SURVEY", 0)? == 1 {
        return survey(&data, &attackers, &requests).await;
    }

    let servers = servers()?;
    let mut report = Report::default();
    for attacker in attackers {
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

    report.print()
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

/// Sends each request once to quorate, and prints its cost.
async fn survey(data: &DataSet, attackers: &[Attacker], requests: &[Request]) -> Outcome<()> {
    print_line("| attacker | request | CPU ms | client threads ms | outcome |")?;
    print_line("|---|---|--:|--:|---|")?;

    for &attacker in attackers {
        let mut target = Target::start(&Server::Quorate, data).await?;
        let mut caller = target.login(attacker).await;

        for request in requests {
            let cost = attack::measure(&target, &caller, request).await?;
            print_line(&format!("| {} | {request} | {cost} |", attacker.name()))?;

            // The member may still work on this request, which would distort the next figures.
            if cost.outcome.is_none() {
                drop(target);
                target = Target::start(&Server::Quorate, data).await?;
                caller = target.login(attacker).await;
            }
        }
    }
    Ok(())
}

//! The comparison of the processor time on two data sets.
//!
//! All limits are multiples of the time of a small put in the same run, so they fit any host.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use quorate_harness::Member;
use quorate_harness::costly::{
    Attacker, Comparison, DataSet, Finding, Meter, Price, Results, Rule, Sample, Scale, Subject,
};
use quorate_harness::programs::WORKERS_VARIABLE;
use quorate_net::Connector;
use tokio::time::sleep;

use crate::support::{Outcome, Server, print_line};
use crate::target::Target;

/// The size of the smaller requests. The larger ones have the longest valid lists.
const SIZE: usize = 7500;

/// The requests whose time may grow without a price, each with its reason.
const EXCEPTIONS: &[&str] = &[
    // The check of a lease looks up each permitted range that holds one of its keys. Only root can
    // add such ranges.
    "scattered lease",
    "leased puts",
    "leased pairs",
    // A member keeps a bounded number of events.
    "GET /events",
    // A watch that catches up reuses one reservation for all its pieces. The scheduler lets other
    // clients run between them, which the floods measure.
    "GET /watch: whole history",
    "Watch: filtered histories",
];

/// The number of puts whose median is the unit of the limits.
const UNIT_PUTS: u64 = 51;
/// The growth that is ignored, in puts.
const NOISE_PUTS: f64 = 3.0;
/// The factor by which a reserved byte may buy more time on the client thread than that of a put.
const BYTES_FACTOR: f64 = 8.0;

/// An upper bound on the share of a processor that the timers of an idle driver use.
const TIMERS_SHARE: f64 = 0.001;

/// The pause after which a member must have been nearly idle, for a measurement to end.
const QUIET_TIME: Duration = Duration::from_millis(3);
/// The time that such a member may have used meanwhile, in microseconds.
const QUIET_USE_MAX: f64 = 100.0;
/// The number of pauses after which a measurement ends anyway.
const PAUSES_MAX: usize = 1000;

/// The positions of the costs and their rules. All clients share the threads of the first two.
const APPLY: usize = 0;
const CLIENTS: usize = 1;
const OTHERS: usize = 2;

/// Compares the requests whose names contain `filter`, and returns the number of findings.
pub(crate) async fn run(attackers: &[Attacker], filter: &str, seed: u64) -> Outcome<usize> {
    let small = start(Scale::MEDIUM, seed).await?;
    let large = start(Scale::MEDIUM.grown(), seed).await?;
    let rules = rules(&small.small_puts(UNIT_PUTS).await)?;
    let comparison = Comparison::new([small, large], rules);

    let mut failures = report("bystander", &comparison.of_bystander().await)?;

    // Only one attacker can destroy the data. The last one has the most permissions.
    let without_role = attackers.iter().filter(|attacker| !attacker.has_role());
    let with_role = attackers.iter().rfind(|attacker| attacker.has_role());
    for &attacker in without_role.chain(with_role) {
        let results = comparison.of_attacker(attacker, SIZE, filter).await;
        failures += report(attacker.name(), &results)?;
    }
    Ok(failures)
}

async fn start(scale: Scale, seed: u64) -> Outcome<Subject<Threads>> {
    let configure = |member: &mut Member| {
        member.wrapper = vec!["env".into(), format!("{WORKERS_VARIABLE}=1")];
        member.flags.push("--snapshot-log-bytes=2000000".into());
    };

    let data = DataSet::new(scale, seed);
    let mut target = Target::start_with(&Server::Quorate, &data, 1, configure).await?;

    // The time of a further checkpoint would be attributed to some request.
    target.restart_with("--snapshot-log-bytes=1GiB").await?;

    let url = target.cluster.urls[0].clone();
    Ok(Subject { data, url, connector: Connector::new(None), meter: Threads { target } })
}

/// Derives the rules from the samples of small puts.
fn rules(puts: &[Sample]) -> Outcome<Vec<Rule>> {
    let median = |value: &dyn Fn(&Sample) -> f64| {
        let mut values: Vec<_> = puts.iter().map(value).collect();
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    };

    let [apply, clients, others] = [APPLY, CLIENTS, OTHERS].map(|at| median(&|put| put.costs[at]));
    let bytes = median(&|put| put.bytes);
    let share = median(&|put| put.share);
    print_line(&format!(
        "a put needs {apply:.0} µs in apply, {clients:.0} µs on the client thread and {others:.0} \
         µs on others; it reserves {bytes} bytes and a share of {share:.5}"
    ))?;
    if apply * clients * bytes * share == 0.0 {
        return Err("a put has no time or no price, so nothing can be compared with it".into());
    }

    // A single put pays the lowest share, and shares no round, so nothing may cost more.
    let of_share = Price::Share(apply / share);
    let of_bytes = Price::Bytes(BYTES_FACTOR * clients / bytes);
    Ok(vec![
        Rule { name: "µs in apply", noise: NOISE_PUTS * apply, price: of_share },
        Rule { name: "µs on the client thread", noise: NOISE_PUTS * clients, price: of_bytes },
        Rule { name: "µs on other threads", noise: NOISE_PUTS * others, price: Price::Turn },
    ])
}

/// Prints the findings, and returns the number of those without an exception.
fn report(caller: &str, results: &Results) -> Outcome<usize> {
    let is_excepted = |finding: &Finding| EXCEPTIONS.iter().any(|name| finding.case.contains(name));

    print_line(&format!("\n{caller}: {} requests are compared", results.outcomes.len()))?;
    for finding in &results.findings {
        let verdict = if is_excepted(finding) { "excepted" } else { "FAILED" };
        print_line(&format!("{verdict}: {finding}"))?;
    }
    Ok(results.findings.iter().filter(|finding| !is_excepted(finding)).count())
}

/// The meter of the processor time of a member's threads.
struct Threads {
    target: Target,
}

/// The time that a thread has used since its start.
struct Use {
    /// The position of its cost.
    cost: usize,
    micros: f64,
}

impl Meter for Threads {
    async fn measure(&self, work: impl Future<Output = ()>) -> Vec<f64> {
        let before = self.once_quiet().await;
        let started = Instant::now();
        work.await;
        let elapsed_micros = started.elapsed().as_secs_f64() * 1e6;
        let mut costs = used_between(&before, &self.once_quiet().await);

        // The driver's timers keep running while another thread reads for seconds. Without this
        // deduction, such a read would seem to need time in apply.
        costs[APPLY] = (costs[APPLY] - TIMERS_SHARE * elapsed_micros).max(0.0);
        costs
    }
}

impl Threads {
    /// Waits until the member has finished its work, and returns the use of its threads.
    async fn once_quiet(&self) -> BTreeMap<i32, Use> {
        let mut last = self.read().expect("the member runs");
        for _ in 0..PAUSES_MAX {
            sleep(QUIET_TIME).await;
            let current = self.read().expect("the member runs");

            let used: f64 = used_between(&last, &current).iter().sum();
            last = current;
            if used < QUIET_USE_MAX && !self.is_running() {
                break;
            }
        }
        last
    }

    fn process(&self) -> Outcome<procfs::process::Process> {
        let member = self.target.cluster.processes().next().ok_or("the member has no process")?;
        Ok(procfs::process::Process::new(member.id().try_into()?)?)
    }

    /// Returns true if a thread has work. On a busy host, it may not have got any time for it.
    fn is_running(&self) -> bool {
        let Ok(Ok(threads)) = self.process().map(|process| process.tasks()) else { return false };
        let mut states = threads.filter_map(|thread| thread.ok()?.stat().ok());
        states.any(|stat| matches!(stat.state, 'R' | 'D'))
    }

    /// Returns the use of each thread by its id.
    fn read(&self) -> Outcome<BTreeMap<i32, Use>> {
        let process = self.process()?;
        let mut threads = BTreeMap::new();

        for thread in process.tasks()?.flatten() {
            let name = fs::read_to_string(format!("/proc/{}/task/{}/comm", thread.pid, thread.tid));
            // The thread may have ended.
            let (Ok(name), Ok(times)) = (name, thread.schedstat()) else { continue };

            let cost = match name.trim() {
                // The driver applies the short entries itself.
                "quorate-apply" | "quorate-driver" => APPLY,
                _ if thread.tid == thread.pid => CLIENTS,
                _ => OTHERS,
            };
            threads.insert(thread.tid, Use { cost, micros: times.sum_exec_runtime as f64 / 1e3 });
        }
        Ok(threads)
    }
}

fn used_between(before: &BTreeMap<i32, Use>, after: &BTreeMap<i32, Use>) -> Vec<f64> {
    let mut costs = vec![0.0; OTHERS + 1];
    for (id, thread) in after {
        costs[thread.cost] += thread.micros - before.get(id).map_or(0.0, |earlier| earlier.micros);
    }
    costs
}

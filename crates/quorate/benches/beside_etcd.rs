//! Compares three-member clusters of quorate and etcd under the same closed-loop load. Reports
//! throughput, latency, and the CPU time of all members per operation.
//!
//!     QUORATE_TEST_ETCD=/path/to/etcd cargo bench -p quorate --bench beside_etcd
//!
//! Without that variable, only quorate is measured. The two servers run alternately, each time with
//! empty data directories. Compare only the quorate-to-etcd ratios within one run. `BENCH_SECONDS`
//! (default 4) and `BENCH_ROUNDS` (default 3) set the duration. `BENCH_ONLY` filters the workloads
//! by name. The data is stored in Cargo's target directory, which must be on a real disk.

mod support;

use std::time::Duration;

use support::load::{Figure, Work, load, measure, median};
use support::{Cluster, Outcome, Server, number, print_line, servers};

const WARM_UP: Duration = Duration::from_secs(1);
const WORKLOADS: [(Work, usize); 4] =
    [(Work::Put, 1), (Work::Put, 256), (Work::Put, 1000), (Work::Get, 256)];

fn main() -> Outcome<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run())
}

async fn run() -> Outcome<()> {
    let duration = Duration::from_secs(number("BENCH_SECONDS", 4)?);
    let rounds = number("BENCH_ROUNDS", 3)?;
    let servers = servers()?;
    let only = std::env::var("BENCH_ONLY").unwrap_or_default();
    let mut workloads = WORKLOADS.to_vec();
    workloads.retain(|(work, _)| work.name().contains(&only));
    // One list of figures for each workload and server.
    let mut figures = vec![vec![Vec::new(); servers.len()]; workloads.len()];
    for round in 0..rounds {
        let mut order: Vec<usize> = (0..servers.len()).collect();
        if round % 2 == 1 {
            order.reverse();
        }
        for server in order {
            let cluster = Cluster::start(&servers[server], &[]).await?;
            load(&cluster).await?;
            for (which, &(work, clients)) in workloads.iter().enumerate() {
                let figure = measure(&cluster, work, clients, (WARM_UP, duration)).await?;
                let (name, ops) = (servers[server].name(), figure.ops);
                print_line(&format!(
                    "round {round}: {name} {} {clients}: {ops:.0}/s",
                    work.name()
                ))?;
                figures[which][server].push(figure);
            }
        }
    }
    report(&workloads, &servers, &figures)
}

fn report(
    workloads: &[(Work, usize)],
    servers: &[Server],
    figures: &[Vec<Vec<Figure>>],
) -> Outcome<()> {
    print_line("\n| workload | clients | server | ops/s | p50 ms | p99 ms | CPU us/op |")?;
    print_line("|---|---|---|---|---|---|---|")?;
    let mut ratios = String::new();
    for (&(work, clients), by_server) in workloads.iter().zip(figures) {
        let medians: Vec<_> = by_server.iter().map(|figures| median(figures)).collect();
        let work = work.name();
        for (server, figure) in servers.iter().zip(&medians) {
            let Figure { ops, p50, p99, cpu, .. } = figure;
            let name = server.name();
            print_line(&format!(
                "| {work} | {clients} | {name} | {ops:.0} | {p50:.2} | {p99:.2} | {cpu:.1} |"
            ))?;
        }
        if let [etcd, quorate] = &medians[..] {
            ratios += &format!(
                "| {work} | {clients} | {:.2} | {:.2} | {:.2} |\n",
                quorate.ops / etcd.ops,
                quorate.p50 / etcd.p50,
                quorate.cpu / etcd.cpu,
            );
        }
    }
    if !ratios.is_empty() {
        print_line(
            "\nquorate / etcd\n\n| workload | clients | ops/s | p50 | CPU |\n|---|---|---|---|---|",
        )?;
        print_line(ratios.trim_end())?;
    }
    Ok(())
}

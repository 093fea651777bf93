//! Compares three-member clusters of quorate and etcd under the same closed-loop load. Reports
//! throughput, latency, and the CPU time of all members per operation. `docs/benchmarks.md` has
//! its figures.
//!
//!     QUORATE_TEST_ETCD=/path/to/etcd cargo bench -p quorate-e2e --bench beside_etcd
//!
//! Without that variable, only quorate is measured. The two servers run alternately, each time with
//! empty data directories. Compare only the quorate-to-etcd ratios within one run. `BENCH_SECONDS`
//! (default 4) and `BENCH_ROUNDS` (default 5) set the duration. `BENCH_ONLY` filters the workloads
//! by name. The data is stored in Cargo's target directory, which must be on a real disk.
//!
//! `QUORATE_BINARY` selects another binary than the `release` build of this tree.
//! `QUORATE_BENCH_BASELINE` names a second binary of quorate, which then takes turns too.

mod support;

use std::time::Duration;

use support::load::{Figure, Work, load, measure, median};
use support::{Cluster, Outcome, Server, THREADS, number, print_line, servers};

const WARM_UP: Duration = Duration::from_millis(500);
const WORKLOADS: [(Work, usize); 8] = [
    (Work::Put, 1),
    (Work::Put, 256),
    (Work::Txn, 256),
    (Work::Get, 1),
    (Work::Get, 256),
    (Work::Range, 64),
    (Work::WatchedPut, 16),
    (Work::LargeTxn, 64),
];

fn main() -> Outcome<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run())
}

async fn run() -> Outcome<()> {
    let duration = Duration::from_secs(number("BENCH_SECONDS", 4)?);
    let rounds = number("BENCH_ROUNDS", 5)?;
    let mut servers = servers()?;
    if let Some(path) = std::env::var_os("QUORATE_BENCH_BASELINE") {
        servers.insert(servers.len() - 1, Server::Baseline(path.into()));
    }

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
                let name = servers[server].name();
                let ops = figure.ops;
                print_line(&format!(
                    "round {round}: {name} {} {clients}: {ops:.0}/s",
                    work.name()
                ))?;
                figures[which][server].push(figure);
            }
        }
    }
    let medians = |by_server: &Vec<Vec<_>>| by_server.iter().map(|it| median(it)).collect();
    let names = workloads.iter().map(|(work, clients)| format!("{} ({clients})", work.name()));
    let rows: Vec<Row> = names.zip(figures.iter().map(medians)).collect();
    print_figures(&servers, &rows)?;
    print_threads(&rows)?;
    if matches!(servers[0], Server::Etcd(_)) {
        print_chart(&rows)?;
    }
    Ok(())
}

/// The name of a workload, and the medians of each server. quorate is the last one.
type Row = (String, Vec<Figure>);

fn print_figures(servers: &[Server], rows: &[Row]) -> Outcome<()> {
    let of_servers = |unit| servers.iter().map(move |it| format!("{} {unit}", it.name()));
    print_head(["ops/s", "p99 ms", "CPU µs"].into_iter().flat_map(of_servers))?;
    for (name, figures) in rows {
        let ops = figures.iter().map(|it| format!("{:.0}", it.ops));
        let p99 = figures.iter().map(|it| format!("{:.1}", it.p99));
        print_row(name, ops.chain(p99).chain(figures.iter().map(|it| format!("{:.0}", it.cpu))))?;
    }
    Ok(())
}

fn print_threads(rows: &[Row]) -> Outcome<()> {
    print_head(THREADS.iter().map(|name| format!("{name} µs")))?;
    for (name, figures) in rows {
        let threads = figures.last().into_iter().flat_map(|it| it.threads);
        print_row(name, threads.map(|micros| format!("{micros:.0}")))?;
    }
    Ok(())
}

/// Prints the ratios of the throughputs as a bar chart. Each row begins with etcd's figure.
fn print_chart(rows: &[Row]) -> Outcome<()> {
    let mut chart = "\n```text\noperations per second, as a multiple of etcd's\n\n".to_owned();
    for (name, figures) in rows {
        let [etcd, .., quorate] = &figures[..] else { return Ok(()) };
        let ratio = quorate.ops / etcd.ops;
        let tenths = (1..=100).take_while(|&n| f64::from(n) <= (ratio * 10.0).round());
        chart += &format!("{name:<24} {ratio:.1} {}\n", "█".repeat(tenths.count()));
    }
    print_line(&(chart + "```"))
}

fn print_head(columns: impl Iterator<Item = String>) -> Outcome<()> {
    let columns = Vec::from_iter(columns);
    let rule = "--:|".repeat(columns.len());
    print_line(&format!("\n| workload (clients) | {} |\n|---|{rule}", columns.join(" | ")))
}

fn print_row(name: &str, cells: impl Iterator<Item = String>) -> Outcome<()> {
    print_line(&format!("| {name} | {} |", Vec::from_iter(cells).join(" | ")))
}

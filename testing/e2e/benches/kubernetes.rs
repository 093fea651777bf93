//! Sends the requests of Kubernetes' API server at a fixed rate, to three members under mutual TLS.
//! The part `cost` reports the processor time of each thread, the latency and the bytes written.
//! The part `rate` finds the highest rate with a p99 under 50 ms, and needs strace.
//!
//!     QUORATE_TEST_ETCD=/path/to/etcd cargo bench -p quorate-e2e --bench kubernetes
//!
//! The shares of the requests and the sizes of the values follow a recorded control plane. Values
//! are random, so compression gains nothing. Time is scaled down: a compaction keeps 10 to 20
//! seconds of history, and quorate's checkpoints are 16 times as frequent as by default.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `BENCH_ONLY` | both | `cost` or `rate` |
//! | `BENCH_RATE` | 2000 | the requests per second of `cost` |
//! | `BENCH_SECONDS` | 120 | the time of `cost` for each server |

mod support;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_harness::pki::Pki;
use quorate_proto::etcdserverpb::SnapshotRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use tokio::time::{Instant, sleep};

use support::control_plane::ControlPlane;
use support::statistics::latency_ms;
use support::table::Table;
use support::{CLIENT_TLS, Outcome, Server, THREADS, number, print_line, servers};

const COMPACTION_INTERVAL: Duration = Duration::from_secs(10);

/// The rates in which the search begins. Seven steps narrow them to 4 %.
const RATES: Range<u64> = 100..12_800;
const SEARCH_STEPS: usize = 7;

/// The time for which one rate is tried, and the p99 that it must stay below.
const TRIAL_TIME: Duration = Duration::from_secs(12);
const P99_MS_MAX: f64 = 50.0;

/// A command prefix that adds 2 ms to each sync, as on a cloud's volume. The filter spares all
/// other system calls, and `--daemonize` leaves the member its process id.
const SLOW_SYNCS: [&str; 8] = [
    "strace",
    "--daemonize",
    "--follow-forks",
    "--seccomp-bpf",
    "--quiet=all",
    "--output=/dev/null",
    "--trace=fsync,fdatasync",
    "--inject=fsync,fdatasync:delay_exit=2ms",
];

fn main() -> Outcome<()> {
    let pki = Arc::new(Pki::new(3));
    CLIENT_TLS.get_or_init(|| pki.root.clone());

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run(&pki))
}

async fn run(pki: &Arc<Pki>) -> Outcome<()> {
    let servers = servers()?;
    let only = std::env::var("BENCH_ONLY").unwrap_or_default();
    let is_wanted = |part: &str| only.is_empty() || only == part;

    if is_wanted("cost") {
        print_line("| server | requests/s | p99 ms | CPU µs | by thread | written/put |")?;
        print_line("|---|--:|--:|--:|---|--:|")?;
        for server in &servers {
            measure_cost(server, pki).await?;
        }
    }

    if is_wanted("rate") {
        let mut table = Table::new(&servers);
        for server in &servers {
            let rate = find_highest_rate(server, pki).await?;
            table.add("highest requests/s with a p99 under 50 ms", server, &[rate as f64]);
        }
        table.print()?;
    }
    Ok(())
}

/// Prints what a server needs for each request at a fixed rate.
async fn measure_cost(server: &Server, pki: &Arc<Pki>) -> Outcome<()> {
    let rate = number("BENCH_RATE", 2000)?;
    let count = rate * number("BENCH_SECONDS", 120)?;
    let mut plane = ControlPlane::start(server, pki, &[], COMPACTION_INTERVAL).await?;

    let threads = plane.cluster.thread_seconds()?;
    let written = plane.cluster.written_bytes()?;
    let cpu = plane.cluster.cpu_seconds()?;
    let begun = Instant::now();
    let latencies = plane.send(rate, count).await?;

    let ControlPlane { cluster, load, .. } = &plane;
    let is_etcd = matches!(server, Server::Etcd(_));
    let micros = |seconds: f64| seconds * 1e6 / count as f64;
    let mut by_thread = Vec::new();
    for ((name, seconds), before) in THREADS.iter().zip(cluster.thread_seconds()?).zip(threads) {
        let used = micros(seconds - before);
        by_thread.extend((!is_etcd && 1.0 <= used).then(|| format!("{name} {used:.0}")));
    }

    let written = (cluster.written_bytes()? - written) as f64 / cluster.urls.len() as f64;
    print_line(&format!(
        "| {} | {:.0} | {:.1} | {:.0} | {} | {:.2} |",
        server.name(),
        count as f64 / begun.elapsed().as_secs_f64(),
        latency_ms(&latencies, 990),
        micros(cluster.cpu_seconds()? - cpu),
        by_thread.join(", "),
        written / load.put_bytes.load(Relaxed) as f64,
    ))
}

/// Returns the highest tried rate whose p99 is below [`P99_MS_MAX`], or 0 if all fail.
async fn find_highest_rate(server: &Server, pki: &Arc<Pki>) -> Outcome<u64> {
    let mut rates = RATES;
    let mut highest = 0;

    for _ in 0..SEARCH_STEPS {
        let rate = (rates.start * rates.end).isqrt();

        // An overloaded server may also fail requests.
        let p99 = try_rate(server, pki, rate).await;
        match &p99 {
            Ok(p99) => print_line(&format!("{} at {rate}/s: p99 {p99:.1} ms", server.name()))?,
            Err(error) => print_line(&format!("{} at {rate}/s: {error}", server.name()))?,
        }

        if p99.is_ok_and(|p99| p99 < P99_MS_MAX) {
            highest = rate;
            rates.start = rate;
        } else {
            rates.end = rate;
        }
    }
    Ok(highest)
}

/// Returns the p99 of a new cluster in milliseconds, with slow syncs, compactions and a backup.
async fn try_rate(server: &Server, pki: &Arc<Pki>, rate: u64) -> Outcome<f64> {
    let mut plane = ControlPlane::start(server, pki, &SLOW_SYNCS, TRIAL_TIME / 4).await?;

    // The backup has its own connection, as it would in a separate program.
    let channel = plane.cluster.lazy(0)?;
    let backup = async {
        sleep(TRIAL_TIME / 2).await;
        let mut chunks = MaintenanceClient::new(channel).snapshot(SnapshotRequest {}).await?;
        while chunks.get_mut().message().await?.is_some() {}
        Outcome::Ok(())
    };

    let (latencies, ()) = tokio::try_join!(plane.send(rate, rate * TRIAL_TIME.as_secs()), backup)?;
    Ok(latency_ms(&latencies, 990))
}

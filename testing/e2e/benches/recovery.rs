//! Compares quorate and etcd on leader failover and on a restart with a large data set. Also
//! measures the effect of snapshots on quorate's latency, and the start and stop of `quorate dev`.
//!
//!     QUORATE_TEST_ETCD=/path/to/etcd cargo bench -p quorate-e2e --bench recovery
//!
//! Without that variable, only quorate is measured. Both servers use their default timers
//! (heartbeat 100 ms, election timeout 1 s). The data is stored in the target directory, which must
//! be on a real disk.
//!
//! - `BENCH_KEYS` (1,000,000): the number of keys, each with a value of 256 bytes.
//! - `BENCH_KILLS` (20): the number of leaders to kill with SIGKILL.
//! - `BENCH_RESTARTS` (3): the number of restarts of all members.
//! - `BENCH_ONLY`: `failover`, `recovery`, `snapshots` or `dev`. The default is all four.

mod support;

use std::time::{Duration, Instant};

use quorate_harness::ports;
use quorate_harness::process::{Process, WAIT_MAX, quorate, with_runtime_of_host};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use rustix::process::Signal;
use support::failover::{SETTLE, failover};
use support::fill::Fill;
use support::statistics::{latency_ms, median};
use support::table::Table;
use support::{
    Cluster, MIB, Outcome, Server, number, print_line, put, servers, temporary_directory,
};
use tokio::task::JoinSet;

fn main() -> Outcome<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run())
}

async fn run() -> Outcome<()> {
    let servers = servers()?;
    let only = std::env::var("BENCH_ONLY").unwrap_or_default();
    let keys = number("BENCH_KEYS", 1_000_000)?;
    let wanted = |suite: &str| only.is_empty() || only == suite;
    let mut table = Table::new(&servers);
    if wanted("failover") {
        let kills = number("BENCH_KILLS", 20)?;
        for server in &servers {
            let mut cluster = Cluster::start(server, &[]).await?;
            let took = failover(server, &mut cluster, kills, Cluster::wait_for_put).await?;
            table.add("leader killed, to the next put, ms", server, &took);
        }
    }
    if wanted("recovery") {
        let restarts = number("BENCH_RESTARTS", 3)?;
        for server in &servers {
            recovery(server, keys, restarts, &mut table).await?;
        }
    }
    table.print()?;
    if wanted("snapshots") {
        snapshots(keys).await?;
    }
    if wanted("dev") {
        start_and_stop_dev()?;
    }
    Ok(())
}

async fn recovery(server: &Server, keys: u64, restarts: u64, table: &mut Table) -> Outcome<()> {
    let name = server.name();
    let mut cluster = Cluster::start(server, &[]).await?;
    let cpu = cluster.cpu_seconds()?;
    let begun = Instant::now();
    Fill::ascending(keys).run(&cluster, &[0, 1, 2]).await?;
    let per_key = |seconds: f64| seconds * 1e6 / keys as f64;
    print_line(&format!("{name}: {keys} keys loaded in {:.1} s", begun.elapsed().as_secs_f64()))?;
    table.add("load, us a key", server, &[per_key(begun.elapsed().as_secs_f64())]);
    table.add("processor time, us a key", server, &[per_key(cluster.cpu_seconds()? - cpu)]);
    let mib = |bytes: u64| bytes as f64 / MIB;
    table.add("memory of a member, MiB", server, &[mib(cluster.memory()?)]);
    table.add("data directory of a member, MiB", server, &[mib(cluster.disk()?)]);
    let mut took = Vec::new();
    for restart in 0..restarts {
        took.push(cluster.restart().await?.as_secs_f64() * 1e3);
        print_line(&format!("{name}: restart {restart}: {:.0} ms", took[took.len() - 1]))?;
        // Wait until every member has caught up.
        for member in 0..3 {
            cluster.wait_for_put(&[member]).await?;
        }
        tokio::time::sleep(SETTLE).await;
    }
    table.add("all killed, start to the first put, ms", server, &took);
    table.add("memory of a member after that, MiB", server, &[mib(cluster.memory()?)]);
    Ok(())
}

/// Compares put latency at a fixed rate without snapshots and with continuous snapshots.
async fn snapshots(keys: u64) -> Outcome<()> {
    const RARELY: [&str; 2] = ["--snapshot-log-bytes", "1000000000000"];
    const OFTEN: [&str; 2] = ["--snapshot-log-bytes", "4096"];
    let duration = Duration::from_secs(number("BENCH_SECONDS", 20)?);
    let rounds = number("BENCH_ROUNDS", 3)?;
    let mut worst = [Vec::new(), Vec::new()];
    for round in 0..rounds {
        for (which, flags) in [RARELY, OFTEN].iter().enumerate() {
            let cluster = Cluster::start(&Server::Quorate, flags).await?;
            Fill::ascending(keys).run(&cluster, &[0, 1, 2]).await?;
            tokio::time::sleep(SETTLE).await;
            let p99 = puts_at_a_rate(&cluster, keys, duration).await?;
            print_line(&format!("round {round}: {}: put p99 {p99:.2} ms", flags[1]))?;
            worst[which].push(p99);
        }
    }
    let [without, with] = worst.map(|figures| median(&figures));
    print_line(&format!(
        "\n| snapshots with {keys} keys | put p99 ms |\n|---|---|\n| none | {without:.2} |\n\
         | one after another | {with:.2} |\n| ratio | {:.2} |",
        with / without
    ))
}

/// Sends `BENCH_RATE` puts per second and returns the 99th latency percentile in milliseconds.
/// Latency is measured from the scheduled time, so it includes queueing.
async fn puts_at_a_rate(cluster: &Cluster, keys: u64, duration: Duration) -> Outcome<f64> {
    const CLIENTS: u64 = 32;
    let rate = number("BENCH_RATE", 2000)?;
    let between = Duration::from_secs(1) * u32::try_from(CLIENTS)? / u32::try_from(rate)?;
    let begun = Instant::now();
    let mut running = JoinSet::new();
    for client in 0..CLIENTS {
        let mut kv = KvClient::new(cluster.lazy(usize::try_from(client % 3)?)?);
        let mut due = begun + between * u32::try_from(client)? / u32::try_from(CLIENTS)?;
        running.spawn(async move {
            let mut latencies = Vec::new();
            let mut key = client.wrapping_mul(0x9E37_79B9_7F4A_7C15);
            while due < begun + duration {
                tokio::time::sleep_until(due.into()).await;
                key = key.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                kv.put(put((key >> 16) % keys)).await?;
                latencies.push(due.elapsed());
                due += between;
            }
            Outcome::Ok(latencies)
        });
    }
    let mut latencies = Vec::new();
    while let Some(done) = running.join_next().await {
        latencies.extend(done??);
    }
    latencies.sort_unstable();
    Ok(latency_ms(&latencies, 990))
}

/// Prints the time until `quorate dev` is ready, and the time from Ctrl-C until it has exited.
fn start_and_stop_dev() -> Outcome<()> {
    let directory = temporary_directory()?;
    let ports = [(); 3].map(|()| ports::free_pair().to_string());
    let mut command = quorate(&["dev", "--client-ports", &ports.join(",")]);
    with_runtime_of_host(&mut command).current_dir(directory.path());

    print_line("\n| quorate dev | start, ms | stop, ms |\n|---|---|---|")?;
    for state in ["without data", "with data"] {
        let begun = Instant::now();
        let mut process = Process::spawn(&mut command);
        process.stdout.wait_for("ready after");
        let start_ms = begun.elapsed().as_millis();

        let begun = Instant::now();
        process.signal(Signal::INT);
        if !process.wait(WAIT_MAX).success() {
            return Err(process.stderr.text().into());
        }
        print_line(&format!("| {state} | {start_ms} | {} |", begun.elapsed().as_millis()))?;
    }
    Ok(())
}

//! Compares the watches and leases of quorate and etcd.
//!
//!     cargo bench -p quorate-e2e --bench coordination -- [PART]...
//!
//! The parts are `watch`, `grant`, `keep-alive`, `idle` and `failover`. The default is all five.
//! The servers run alternately, each time with empty data directories.
//!
//! - `QUORATE_TEST_ETCD`: the etcd binary. Without it, only quorate is measured.
//! - `QUORATE_BINARY`: the binary under test. The default is the binary of this tree.
//! - `BENCH_ROUNDS` (3): the runs of each part except `failover`.
//! - `BENCH_SECONDS` (4): the duration of each load.
//! - `BENCH_RATE` (1,000): the puts per second in `watch`.
//! - `BENCH_LEASES` (1,000,000) and `BENCH_KILLS` (5): the leases and killed leaders in `failover`.

mod support;

use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use support::failover::{SETTLE, failover};
use support::leases::{KeepAlive, grant};
use support::load::{KEYS, Work, connect, measure};
use support::paced::{PacedPuts, age};
use support::statistics::latency_ms;
use support::table::Table;
use support::watches::watch;
use support::{Cluster, MIB, Outcome, Server, key_bytes, number, print_line, put, random, servers};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Streaming;

const PARTS: [&str; 5] = ["watch", "grant", "keep-alive", "idle", "failover"];
const WARM_UP: Duration = Duration::from_secs(1);
const WATCHERS: usize = 100;
/// The maximum time from the last put until all watchers have received it.
const DRAIN_MAX: Duration = Duration::from_secs(60);
const IDLE_CONNECTIONS: usize = 100;
const IDLE_WATCHES_PER_CONNECTION: usize = 100;
/// The number of clients that grant the leases for `failover`.
const FILL_CLIENTS: usize = 512;

/// The figures of one run, with their names.
type Figures = Vec<(String, Vec<f64>)>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    // Cargo appends `--bench` to the arguments.
    let mut parts: Vec<_> = std::env::args().skip(1).filter(|part| part != "--bench").collect();
    if parts.is_empty() {
        parts = PARTS.map(String::from).into();
    }
    let servers = servers()?;
    for part in parts {
        print_line(&format!("\n## {part}\n"))?;
        let mut table = Table::new(&servers);
        let mut order = Vec::from_iter(&servers);
        let rounds = if part == "failover" { 1 } else { number("BENCH_ROUNDS", 3)? };
        for _ in 0..rounds {
            for server in &order {
                for (name, figures) in run(&part, server).await? {
                    print_line(&format!("{}: {name}: {figures:.2?}", server.name()))?;
                    table.add(&name, server, &figures);
                }
            }
            order.reverse();
        }
        table.print()?;
    }
    Ok(())
}

async fn run(part: &str, server: &Server) -> Outcome<Figures> {
    let duration = Duration::from_secs(number("BENCH_SECONDS", 4)?);
    match part {
        "watch" => {
            let cluster = Cluster::start(server, &[]).await?;
            fan_out(&cluster, WARM_UP).await?;
            fan_out(&cluster, duration).await
        }
        "grant" => throughput(server, Work::LeaseGrant, 64, duration).await,
        "keep-alive" => throughput(server, Work::KeepAlive, 256, duration).await,
        "idle" => idle_memory(server).await,
        "failover" => failover_with_leases(server).await,
        other => Err(format!("'{other}' is unknown; use one of {}", PARTS.join(", ")).into()),
    }
}

async fn throughput(
    server: &Server,
    work: Work,
    clients: usize,
    duration: Duration,
) -> Outcome<Figures> {
    let cluster = Cluster::start(server, &[]).await?;
    let figure = measure(&cluster, work, clients, (WARM_UP, duration)).await?;
    Ok(vec![
        (format!("ops/s, {clients} clients"), vec![figure.ops]),
        ("p99 ms".into(), vec![figure.p99]),
        ("CPU us/op".into(), vec![figure.cpu]),
    ])
}

/// Sends puts at a fixed rate, which every watcher receives. The CPU time includes the puts.
async fn fan_out(cluster: &Cluster, duration: Duration) -> Outcome<Figures> {
    // No watcher may receive an earlier put, so every member must have applied those.
    for member in 0..cluster.urls.len() {
        cluster.wait_for_read(member, DRAIN_MAX).await?;
    }
    let all = WatchCreateRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let mut watchers = JoinSet::new();
    for channel in connect(&cluster.urls, WATCHERS).await?.iter().cycle().take(WATCHERS) {
        watchers.spawn(event_delays(watch(channel, vec![all.clone()]).await?));
    }
    let cpu_before = cluster.cpu_seconds()?;
    let puts = PacedPuts::start(cluster.urls.clone(), KEYS);
    sleep(duration).await;
    let expected = puts.finish().await?.latencies.len() * WATCHERS;
    KvClient::new(cluster.lazy(0)?).put(put(KEYS)).await?;
    let received = timeout(DRAIN_MAX, watchers.join_all()).await?;
    let cpu = cluster.cpu_seconds()? - cpu_before;
    let mut delays = received.into_iter().collect::<Outcome<Vec<_>>>()?.concat();
    if delays.len() != expected {
        return Err(format!("the watchers received {} of {expected} events", delays.len()).into());
    }
    delays.sort_unstable();
    Ok(vec![
        ("events/s offered".into(), vec![expected as f64 / duration.as_secs_f64()]),
        ("CPU us/event".into(), vec![cpu * 1e6 / expected as f64]),
        ("put to event, p50 ms".into(), vec![latency_ms(&delays, 500)]),
        ("put to event, p99 ms".into(), vec![latency_ms(&delays, 990)]),
    ])
}

/// Returns the delay of each event. A put of the key number [`KEYS`] marks the end of the load.
async fn event_delays(mut responses: Streaming<WatchResponse>) -> Outcome<Vec<Duration>> {
    let mut delays = Vec::new();
    let end = key_bytes(KEYS);
    while let Some(response) = responses.message().await? {
        for pair in response.events.into_iter().filter_map(|event| event.kv) {
            if pair.key == end {
                return Ok(delays);
            }
            delays.push(age(&pair.value).ok_or("a value has no timestamp")?);
        }
    }
    Err("a watch stream ended early".into())
}

/// Measures the memory that idle watches and their connections add to a single member.
async fn idle_memory(server: &Server) -> Outcome<Figures> {
    let create = |_| WatchCreateRequest { key: key_bytes(random()).into(), ..Default::default() };
    let mut figures = Vec::new();
    for per_stream in [IDLE_WATCHES_PER_CONNECTION, 1] {
        let cluster = Cluster::start_members(server, 1, &[]).await?;
        sleep(SETTLE).await;
        let before = cluster.memory()?;
        let channels = (0..IDLE_CONNECTIONS).map(|_| cluster.lazy(0));
        let channels = channels.collect::<Outcome<Vec<_>>>()?;
        let mut streams = Vec::new();
        for channel in &channels {
            for _ in 0..IDLE_WATCHES_PER_CONNECTION / per_stream {
                streams.push(watch(channel, (0..per_stream).map(create).collect()).await?);
            }
        }
        sleep(SETTLE).await;
        let growth = (cluster.memory()? as f64 - before as f64) / MIB;
        let watches = streams.len() * per_stream;
        let count = streams.len();
        figures.push((format!("{watches} watches on {count} streams, MiB"), vec![growth]));
    }
    Ok(figures)
}

/// Measures the time from the death of a leader until a put and then a renewal have succeeded.
async fn failover_with_leases(server: &Server) -> Outcome<Figures> {
    let mut figures = Vec::new();
    for leases in [1, number("BENCH_LEASES", 1_000_000)?] {
        let mut cluster = Cluster::start(server, &[]).await?;
        let id = grant(&mut LeaseClient::new(cluster.lazy(0)?)).await?;
        let channels = connect(&cluster.urls, FILL_CLIENTS).await?;
        let fill = async |(part, channel)| {
            let mut client = LeaseClient::new(channel);
            for _ in (1..leases).skip(part).step_by(FILL_CLIENTS) {
                grant(&mut client).await?;
            }
            Outcome::Ok(())
        };
        try_join_all((0..FILL_CLIENTS).zip(channels.into_iter().cycle()).map(fill)).await?;
        let recovered = async |cluster: &Cluster, survivors: &[usize]| {
            cluster.wait_for_put(survivors).await?;
            KeepAlive::open(&mut LeaseClient::new(cluster.lazy(survivors[0])?), id).await.map(drop)
        };
        let took = failover(server, &mut cluster, number("BENCH_KILLS", 5)?, recovered).await?;
        figures.push((format!("kill to put and renewal, ms; leases: {leases}"), took));
    }
    Ok(figures)
}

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
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::poll_fn;
use quorate_harness::pki::Pki;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
    SnapshotRequest, TxnRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};
use tonic::transport::Channel;

use support::load::connect;
use support::statistics::latency_ms;
use support::table::Table;
use support::{
    CLIENT_TLS, Cluster, Outcome, Server, THREADS, below, noise, number, print_line, random, range,
    servers, temporary_directory,
};

/// The name, the value size and the percentage of the requests of each resource.
const RESOURCES: [(&str, usize, u64); 4] =
    [("leases", 300, 35), ("events", 600, 15), ("pods", 4_000, 40), ("secrets", 20_000, 10)];

/// The number of keys of each resource.
const OBJECTS: u64 = 500;

/// The number of API servers. Each one watches every resource.
const API_SERVERS: usize = 3;

const PAGE_KEYS: i64 = 50;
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

/// The state that the requests share.
struct Load {
    /// The last known `mod_revision` of each key.
    revisions: Vec<AtomicI64>,
    /// The highest revision in a response.
    newest: AtomicI64,
    /// The size of the keys and values that were put.
    put_bytes: AtomicU64,
}

/// A cluster with the watchers and the compaction of its API servers.
struct ControlPlane {
    cluster: Cluster,
    channels: Vec<Channel>,
    /// The watchers and the compaction, which end only with an error.
    tasks: JoinSet<Outcome<()>>,
    watchers: Vec<mpsc::UnboundedSender<RequestUnion>>,
    load: Arc<Load>,
}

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

impl ControlPlane {
    /// Starts three members, each with the command prefix `wrapper`.
    async fn start(
        server: &Server,
        pki: &Arc<Pki>,
        wrapper: &[&str],
        compaction_interval: Duration,
    ) -> Outcome<Self> {
        let mut local =
            quorate_harness::Cluster::new_owning(temporary_directory()?, 3).with_tls(pki);
        for member in &mut local.members {
            server.configure(member);
            member.wrapper = wrapper.iter().map(|&word| word.to_owned()).collect();
            if !matches!(server, Server::Etcd(_)) {
                member.flags.push("--snapshot-log-bytes=4194304".into());
            }
        }
        let cluster = Cluster::start_configured(local).await?;
        let channels = connect(&cluster.urls, 1).await?;

        let mut tasks = JoinSet::new();
        let mut watchers = Vec::new();
        for channel in &channels[..API_SERVERS] {
            for (resource, ..) in RESOURCES {
                let (sender, requests) = mpsc::unbounded_channel();
                let (key, range_end) = prefix(resource);
                let create =
                    WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
                sender.send(RequestUnion::CreateRequest(create))?;
                tasks.spawn(watch(channel.clone(), requests));
                watchers.push(sender);
            }
        }

        let load = Arc::new(Load {
            revisions: (0..OBJECTS).flat_map(|_| RESOURCES.map(|_| AtomicI64::new(0))).collect(),
            newest: AtomicI64::new(0),
            put_bytes: AtomicU64::new(0),
        });
        tasks.spawn(compact(channels[0].clone(), load.clone(), compaction_interval));

        Ok(Self { cluster, channels, tasks, watchers, load })
    }

    /// Sends `count` requests on schedule. Returns their sorted times from that schedule.
    async fn send(&mut self, rate: u64, count: u64) -> Outcome<Vec<Duration>> {
        let mut calls = JoinSet::new();
        let mut ticks = interval(Duration::from_secs(1) / u32::try_from(rate)?);

        for _ in 0..count {
            let due = ticks.tick().await;
            self.tasks.try_join_next().transpose()?.transpose()?;

            if random() % 100 < 14 {
                let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
                self.watchers[below(self.watchers.len())].send(progress)?;
            } else {
                let client = self.channels[below(self.channels.len())].clone();
                let load = self.load.clone();
                calls.spawn(async move { load.request(client).await.map(|()| due.elapsed()) });
            }
        }

        let mut latencies = calls.join_all().await.into_iter().collect::<Outcome<Vec<_>>>()?;
        latencies.sort_unstable();
        Ok(latencies)
    }
}

impl Load {
    /// Sends one transaction, get or request for a page.
    async fn request(&self, channel: Channel) -> Outcome<()> {
        let mut client = KvClient::new(channel);
        let mut share = random() % 100;
        let mut kind = 0;
        while RESOURCES[kind].2 <= share {
            share -= RESOURCES[kind].2;
            kind += 1;
        }
        let (resource, bytes, _) = RESOURCES[kind];
        let object = random() % OBJECTS;
        let key = format!("/registry/{resource}/default/object-{object:06}");
        let revision = &self.revisions[usize::try_from(object)? * RESOURCES.len() + kind];
        let get = range(key.clone());
        let key = Bytes::from(key);
        let (write, put_bytes) = match random() % 85 {
            0..57 => {
                let value = noise(bytes);
                let put = PutRequest { key: key.clone(), value, ..Default::default() };
                (Request::RequestPut(put), key.len() + bytes)
            }
            57..67 => {
                let delete = DeleteRangeRequest { key: key.clone(), ..Default::default() };
                (Request::RequestDeleteRange(delete), 0)
            }
            67..83 => return Ok(client.range(get).await.map(drop)?),
            _ => {
                let page = RangeRequest { range_end: prefix(resource).1, limit: PAGE_KEYS, ..get };
                return Ok(client.range(page).await.map(drop)?);
            }
        };
        let only = |request| vec![RequestOp { request: Some(request) }];
        let compare = vec![Compare {
            key,
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(revision.load(Relaxed))),
            ..Default::default()
        }];
        let txn =
            TxnRequest { compare, success: only(write), failure: only(Request::RequestRange(get)) };
        let mut reply = client.txn(txn).await?.into_inner();
        let current = reply.header.ok_or("the response has no header")?.revision;
        self.newest.fetch_max(current, Relaxed);
        let modified = match reply.responses.pop().and_then(|it| it.response) {
            Some(Response::ResponsePut(_)) => {
                self.put_bytes.fetch_add(put_bytes as u64, Relaxed);
                current
            }
            Some(Response::ResponseRange(found)) => {
                found.kvs.first().map_or(0, |pair| pair.mod_revision)
            }
            Some(Response::ResponseDeleteRange(_) | Response::ResponseTxn(_)) | None => 0,
        };
        revision.store(modified, Relaxed);
        Ok(())
    }
}

/// Runs one watch stream, and discards its responses.
async fn watch(channel: Channel, mut queue: mpsc::UnboundedReceiver<RequestUnion>) -> Outcome<()> {
    let wrap = |request| WatchRequest { request_union: Some(request) };
    let requests = poll_fn(move |context| queue.poll_recv(context).map(|next| next.map(wrap)));
    let mut responses = WatchClient::new(channel).watch(requests).await?.into_inner();
    while responses.message().await?.is_some_and(|response| !response.canceled) {}
    Err("a watch has ended".into())
}

/// Compacts to the revision of one interval ago, as the API server does.
async fn compact(channel: Channel, load: Arc<Load>, period: Duration) -> Outcome<()> {
    let mut client = KvClient::new(channel);
    let mut ticks = interval(period);
    let mut revision = 0;
    loop {
        ticks.tick().await;
        if 0 < revision {
            client.compact(CompactionRequest { revision, physical: false }).await?;
        }
        revision = load.newest.load(Relaxed);
    }
}

fn prefix(resource: &str) -> (Bytes, Bytes) {
    (format!("/registry/{resource}/").into(), format!("/registry/{resource}0").into())
}

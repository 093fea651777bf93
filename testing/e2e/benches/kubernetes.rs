//! Sends the requests of Kubernetes' API server at a fixed rate, to three members under mutual TLS.
//! Reports the processor time of each thread, the latency and the bytes written.
//!
//!     QUORATE_TEST_ETCD=/path/to/etcd cargo bench -p quorate-e2e --bench kubernetes
//!
//! The shares of the requests and the sizes of the values follow a recorded control plane. Values
//! are random, so compression gains nothing. Time is scaled down: a compaction keeps 10 to 20
//! seconds of history, and quorate's checkpoints are 16 times as frequent as by default.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `BENCH_RATE` | 2000 | the requests per second |
//! | `BENCH_SECONDS` | 120 | the measured time for each server |

mod support;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::poll_fn;
use quorate_cluster::pki::Pki;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval};
use tonic::transport::Channel;

use support::load::connect;
use support::statistics::latency_ms;
use support::{
    CLIENT_TLS, Cluster, Outcome, Server, THREADS, below, noise, number, print_line, random, range,
    servers,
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

/// The state that the requests share.
struct Load {
    /// The last known `mod_revision` of each key.
    revisions: Vec<AtomicI64>,
    /// The highest revision in a response.
    newest: AtomicI64,
    /// The size of the keys and values that were put.
    put_bytes: AtomicU64,
}

fn main() -> Outcome<()> {
    let pki = Arc::new(Pki::new(3));
    CLIENT_TLS.get_or_init(|| pki.root.clone());
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let servers = servers()?;
        print_line("| server | requests/s | p99 ms | CPU µs | by thread | written/put |")?;
        print_line("|---|--:|--:|--:|---|--:|")?;
        for server in &servers {
            measure(server, &pki).await?;
        }
        Ok(())
    })
}

async fn measure(server: &Server, pki: &Arc<Pki>) -> Outcome<()> {
    let is_etcd = matches!(server, Server::Etcd(_));
    let flags: &[&str] = if is_etcd { &[] } else { &["--snapshot-log-bytes=4194304"] };
    let cluster = Cluster::launch(server, 3, flags, Some(pki)).await?;
    let channels = connect(&cluster.urls, 1).await?;
    let mut tasks = JoinSet::new();
    let mut watchers = Vec::new();
    for (api_server, resource) in (0..API_SERVERS).flat_map(|at| RESOURCES.map(|it| (at, it.0))) {
        let (sender, requests) = mpsc::unbounded_channel();
        let (key, range_end) = prefix(resource);
        let create = WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
        sender.send(RequestUnion::CreateRequest(create))?;
        tasks.spawn(watch(channels[api_server].clone(), requests));
        watchers.push(sender);
    }
    let load = Arc::new(Load {
        revisions: (0..OBJECTS).flat_map(|_| RESOURCES.map(|_| AtomicI64::new(0))).collect(),
        newest: AtomicI64::new(0),
        put_bytes: AtomicU64::new(0),
    });
    tasks.spawn(compact(channels[0].clone(), load.clone()));

    let rate = number("BENCH_RATE", 2000)?;
    let count = rate * number("BENCH_SECONDS", 120)?;
    let threads = cluster.thread_seconds()?;
    let written = cluster.written_bytes()?;
    let cpu = cluster.cpu_seconds()?;
    let begun = Instant::now();
    let mut calls = JoinSet::new();
    let mut ticks = interval(Duration::from_secs(1) / u32::try_from(rate)?);
    for _ in 0..count {
        let due = ticks.tick().await;
        // A watcher or the compaction ends only with an error.
        tasks.try_join_next().transpose()?.transpose()?;
        if random() % 100 < 14 {
            let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
            watchers[below(watchers.len())].send(progress)?;
        } else {
            let client = channels[below(channels.len())].clone();
            let load = load.clone();
            calls.spawn(async move { load.request(client).await.map(|()| due.elapsed()) });
        }
    }
    let mut latencies = calls.join_all().await.into_iter().collect::<Outcome<Vec<_>>>()?;
    latencies.sort_unstable();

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
async fn compact(channel: Channel, load: Arc<Load>) -> Outcome<()> {
    let mut client = KvClient::new(channel);
    let mut ticks = interval(COMPACTION_INTERVAL);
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

//! A closed-loop load: each client sends its next request when it receives a response.

use std::array::from_fn;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::TryStreamExt;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, StatusRequest, TxnRequest, WatchCreateRequest,
};
use quorate_proto::v1::queue_client::QueueClient;
use tokio::task::JoinSet;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::{Channel, Endpoint};

use super::jobs::quorate_job;
use super::leases::{KeepAlive, grant};
use super::statistics::{self, latency_ms};
use super::watches::watch;
use super::{
    Cluster, Outcome, THREADS, VALUE_BYTES, key_bytes, noise, open_channel, put, random, range,
    range_all,
};

pub(crate) const KEYS: u64 = 100_000;
const RANGE_KEYS: u64 = 100;
const WATCHERS: usize = 100;
const LARGE_BYTES: usize = 10_000;
/// The number of clients that share a connection.
const CLIENTS_PER_CONNECTION: usize = 16;

/// The kind of request that the clients send.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Work {
    Put,
    /// Puts with one session per client.
    SessionPut,
    /// Puts that each of 100 watchers receives.
    WatchedPut,
    Get,
    /// Reads of 100 consecutive keys.
    Range,
    /// Compare-and-swap transactions with one key per client.
    Txn,
    /// The same with values of 10 KB.
    LargeTxn,
    LeaseGrant,
    /// Renewals with one lease and one stream per client.
    KeepAlive,
    /// A send, a take and an acknowledgement. The topic [`super::jobs::TOPIC`] must exist.
    Job,
}

impl Work {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::SessionPut => "put, in a session",
            Self::Get => "get, linearizable",
            Self::WatchedPut => "put, 100 watchers",
            Self::Range => "range of 100 keys",
            Self::Txn => "txn",
            Self::LargeTxn => "large txn",
            Self::LeaseGrant => "lease grant",
            Self::KeepAlive => "lease keep-alive",
            Self::Job => "job",
        }
    }
}

/// The result of one measurement.
#[derive(Clone, Copy)]
pub(crate) struct Figure {
    /// Operations per second.
    pub(crate) ops: f64,
    /// Latency percentiles, in milliseconds.
    pub(crate) p50: f64,
    pub(crate) p99: f64,
    /// The CPU time of all members per operation, in microseconds.
    pub(crate) cpu: f64,
    /// The same for each of the [`THREADS`].
    pub(crate) threads: [f64; THREADS.len()],
    /// The bytes that all members wrote to storage per operation.
    pub(crate) written_bytes: f64,
}

pub(crate) fn median(figures: &[Figure]) -> Figure {
    let of = |part: &dyn Fn(&Figure) -> f64| {
        statistics::median(&Vec::from_iter(figures.iter().map(part)))
    };
    Figure {
        ops: of(&|f| f.ops),
        p50: of(&|f| f.p50),
        p99: of(&|f| f.p99),
        cpu: of(&|f| f.cpu),
        threads: from_fn(|at| of(&|f| f.threads[at])),
        written_bytes: of(&|f| f.written_bytes),
    }
}

/// Puts every key once.
pub(crate) async fn load(cluster: &Cluster) -> Outcome<()> {
    let client = KvClient::new(Endpoint::from_shared(cluster.urls[0].clone())?.connect_lazy());
    let mut loaders = JoinSet::new();
    for part in 0..64 {
        let mut client = client.clone();
        loaders.spawn(async move {
            for key in (part..KEYS).step_by(64) {
                client.put(put(key)).await?;
            }
            Ok::<_, tonic::Status>(())
        });
    }
    while let Some(loaded) = loaders.join_next().await {
        loaded??;
    }
    Ok(())
}

/// Runs a workload for `warm_up`, and then measures it for `duration`.
pub(crate) async fn measure(
    cluster: &Cluster,
    work: Work,
    clients: usize,
    (warm_up, duration): (Duration, Duration),
) -> Outcome<Figure> {
    let finished = async {
        tokio::time::sleep(duration).await;
        Ok(())
    };
    measure_until(cluster, work, clients, warm_up, finished).await
}

/// Runs a workload for `warm_up`, and then measures it while it awaits `finished`.
pub(crate) async fn measure_until(
    cluster: &Cluster,
    work: Work,
    clients: usize,
    warm_up: Duration,
    finished: impl Future<Output = Outcome<()>>,
) -> Outcome<Figure> {
    // A single client connects to the leader. Several clients are spread over all members.
    let urls = match clients {
        1 => vec![cluster.urls[cluster.leader().await?].clone()],
        _ => cluster.urls.clone(),
    };
    let channels = connect(&urls, clients).await?;
    let mut sessions = Vec::new();
    for client in 0..clients {
        let channel = channels[client % channels.len()].clone();
        sessions.push(match work == Work::SessionPut {
            true => Some(Session::begin(channel).await?),
            false => None,
        });
    }
    let mut watchers = JoinSet::new();
    if work == Work::WatchedPut {
        let RangeRequest { key, range_end, .. } = range_all();
        let all = WatchCreateRequest { key, range_end, ..Default::default() };
        for channel in connect(&urls, WATCHERS).await?.iter().cycle().take(WATCHERS) {
            let responses = watch(channel, vec![all.clone()]).await?;
            watchers.spawn(responses.try_for_each(|_| ready(Ok(()))));
        }
    }
    let begin = Instant::now() + warm_up;
    let stop = Arc::new(AtomicBool::new(false));
    let mut running = JoinSet::new();
    for (client, session) in sessions.into_iter().enumerate() {
        let channel = channels[client % channels.len()].clone();
        running.spawn(closed_loop(channel, work, client as u64, session, (begin, stop.clone())));
    }
    tokio::time::sleep_until(begin.into()).await;
    let cpu_before = cluster.cpu_seconds()?;
    let written_before = cluster.written_bytes()?;
    let threads_before = cluster.thread_seconds()?;
    tokio::select! {
        outcome = finished => outcome?,
        Some(ended) = watchers.join_next() => return Err(format!("watch ended: {ended:?}").into()),
        // A client returns early only with an error.
        Some(failed) = running.join_next() => drop(failed??),
    }
    stop.store(true, Ordering::Relaxed);
    let duration = begin.elapsed();
    let cpu = cluster.cpu_seconds()? - cpu_before;
    let threads = cluster.thread_seconds()?;
    let written = cluster.written_bytes()? - written_before;
    let mut latencies = Vec::new();
    while let Some(done) = running.join_next().await {
        latencies.extend(done??);
    }
    latencies.sort_unstable();
    let ops = latencies.len() as f64;
    Ok(Figure {
        ops: ops / duration.as_secs_f64(),
        p50: latency_ms(&latencies, 500),
        p99: latency_ms(&latencies, 990),
        cpu: cpu * 1e6 / ops,
        threads: from_fn(|at| (threads[at] - threads_before[at]) * 1e6 / ops),
        written_bytes: written as f64 / ops,
    })
}

/// Opens the connections that `clients` clients share, with the same number at each URL.
pub(crate) async fn connect(urls: &[String], clients: usize) -> Outcome<Vec<Channel>> {
    let connections = clients.div_ceil(CLIENTS_PER_CONNECTION).next_multiple_of(urls.len());
    let mut channels = Vec::new();
    for i in 0..connections {
        channels.push(open_channel(&urls[i % urls.len()]).await?);
    }
    Ok(channels)
}

/// Runs one client. Returns the latencies of the requests from `begin` until `stop` is set.
async fn closed_loop(
    channel: Channel,
    work: Work,
    number: u64,
    mut session: Option<Session>,
    (begin, stop): (Instant, Arc<AtomicBool>),
) -> Outcome<Vec<Duration>> {
    let mut leases = LeaseClient::new(channel.clone());
    let mut keep_alive: Option<KeepAlive> = None;
    let mut queue = QueueClient::new(channel.clone());
    let mut client = KvClient::new(channel);
    let mut latencies = Vec::new();
    let mut revision = 0;
    loop {
        let key = random() % KEYS;
        let start = Instant::now();
        match work {
            Work::Put | Work::SessionPut | Work::WatchedPut => {
                let mut request = tonic::Request::new(put(key));
                if let Some(session) = &mut session {
                    session.put_next(request.metadata_mut())?;
                }
                drop(client.put(request).await?);
            }
            Work::Get => drop(client.range(range(key_bytes(key))).await?),
            Work::Range => {
                let first = key.min(KEYS - RANGE_KEYS);
                let range_end = key_bytes(first + RANGE_KEYS).into();
                client.range(RangeRequest { range_end, ..range(key_bytes(first)) }).await?;
            }
            Work::Txn | Work::LargeTxn => {
                let value = noise(if work == Work::Txn { VALUE_BYTES } else { LARGE_BYTES });
                revision = compare_and_swap(&mut client, number, revision, value).await?;
            }
            Work::Job => drop(quorate_job(&mut queue, noise(VALUE_BYTES)).await?),
            Work::LeaseGrant => drop(grant(&mut leases).await?),
            Work::KeepAlive => match &mut keep_alive {
                Some(stream) => stream.renew().await?,
                None => {
                    let id = grant(&mut leases).await?;
                    keep_alive = Some(KeepAlive::open(&mut leases, id).await?);
                }
            },
        }
        let now = Instant::now();
        if stop.load(Ordering::Relaxed) {
            return Ok(latencies);
        }
        if begin <= start {
            latencies.push(now - start);
        }
    }
}

/// Puts the key of client `number` if it was last modified at `revision`, and otherwise reads it.
/// Returns the revision for the next comparison.
async fn compare_and_swap(
    client: &mut KvClient<Channel>,
    number: u64,
    revision: i64,
    value: Bytes,
) -> Outcome<i64> {
    let key = format!("t{number:015}");
    let put = PutRequest { key: key.clone().into(), value, ..Default::default() };
    let only = |request| vec![RequestOp { request: Some(request) }];
    let request = TxnRequest {
        compare: vec![Compare {
            key: key.clone().into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Default::default()
        }],
        success: only(Request::RequestPut(put)),
        failure: only(Request::RequestRange(range(key))),
    };
    let mut reply = client.txn(request).await?.into_inner();
    if let Some(Response::ResponseRange(found)) = reply.responses.pop().and_then(|op| op.response) {
        return Ok(found.kvs.first().map_or(0, |pair| pair.mod_revision));
    }
    Ok(reply.header.ok_or("the response has no header")?.revision)
}

/// A client session in which each request acknowledges the previous one.
struct Session {
    client: u128,
    since: u64,
    sequence: u64,
}

/// The number of sessions created so far.
static CLIENTS: AtomicU64 = AtomicU64::new(0);

impl Session {
    async fn begin(channel: Channel) -> Outcome<Self> {
        let status = MaintenanceClient::new(channel).status(StatusRequest {}).await?;
        // Scramble the counter, so that the client ids are distributed like random ids.
        let number = u128::from(CLIENTS.fetch_add(1, Ordering::Relaxed)) + 1;
        let client = number.wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835);
        // etcd does not send this header.
        let since = status.metadata().get("quorate-index");
        let since = since.map_or(Ok(0), |index| index.to_str().unwrap_or_default().parse())?;
        Ok(Self { client, since, sequence: 0 })
    }

    /// Adds the session header of the next request, as the Rust client does.
    fn put_next(&mut self, metadata: &mut MetadataMap) -> Outcome<()> {
        let acknowledged = self.sequence;
        self.sequence += 1;
        let Self { client, since, sequence } = self;
        let value = format!("{client:032x}-{sequence}-{acknowledged}-{since}");
        let mut value = MetadataValue::try_from(value)?;
        value.set_sensitive(true);
        metadata.insert("quorate-request", value);
        Ok(())
    }
}

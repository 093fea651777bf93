//! The requests of Kubernetes' API servers, against three members under mutual TLS.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::poll_fn;
use quorate_harness::pki::Pki;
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
use tokio::time::interval;
use tonic::transport::Channel;

use super::load::connect;
use super::{Cluster, Outcome, Server, below, noise, random, range, temporary_directory};

/// The name, the value size and the percentage of the requests of each resource.
const RESOURCES: [(&str, usize, u64); 4] =
    [("leases", 300, 35), ("events", 600, 15), ("pods", 4_000, 40), ("secrets", 20_000, 10)];

/// The number of keys of each resource.
const OBJECTS: u64 = 500;

/// The number of API servers. Each one watches every resource.
const API_SERVERS: usize = 3;

const PAGE_KEYS: i64 = 50;

/// The state that the requests share.
pub(crate) struct Load {
    /// The last known `mod_revision` of each key.
    revisions: Vec<AtomicI64>,
    /// The highest revision in a response.
    newest: AtomicI64,
    /// The size of the keys and values that were put.
    pub(crate) put_bytes: AtomicU64,
}

/// A cluster with the watchers and the compaction of its API servers.
pub(crate) struct ControlPlane {
    pub(crate) cluster: Cluster,
    channels: Vec<Channel>,
    /// The watchers and the compaction, which end only with an error.
    tasks: JoinSet<Outcome<()>>,
    watchers: Vec<mpsc::UnboundedSender<RequestUnion>>,
    pub(crate) load: Arc<Load>,
}

impl ControlPlane {
    /// Starts three members, each with the command prefix `wrapper`.
    pub(crate) async fn start(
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

    /// Ends the watchers and the compaction.
    pub(crate) fn into_cluster(self) -> Cluster {
        self.cluster
    }

    /// Sends `count` requests on schedule. Returns their sorted times from that schedule.
    pub(crate) async fn send(&mut self, rate: u64, count: u64) -> Outcome<Vec<Duration>> {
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
            Some(
                Response::ResponseDeleteRange(_)
                | Response::ResponseTxn(_)
                | Response::ResponseIncrement(_),
            )
            | None => 0,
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

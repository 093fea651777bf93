//! Compares the metrics and the probes with those of a real etcd cluster.

use std::collections::BTreeSet;
use std::path::Path;

use futures_util::{StreamExt, stream};
use quorate_harness::clients::http::Request;
use quorate_harness::clients::metrics::{Page, page_where};
use quorate_harness::programs::require_etcd;
use quorate_harness::{Cluster, Member, Server};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, LeaseKeepAliveRequest,
    PutRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest, request_op,
};

/// The series whose sums must be equal and positive: a name, and a part of the labels.
const EQUAL: [(&str, &str); 25] = [
    ("etcd_cluster_version", "\"3.7\""),
    ("etcd_debugging_lease_ttl_total_sum", ""),
    ("etcd_debugging_mvcc_compact_revision", ""),
    ("etcd_debugging_mvcc_current_revision", ""),
    ("etcd_debugging_mvcc_db_compaction_keys_total", ""),
    ("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count", ""),
    ("etcd_debugging_mvcc_total_put_size_in_bytes", ""),
    ("etcd_mvcc_delete_total", ""),
    ("etcd_mvcc_hash_rev_duration_seconds_count", ""),
    ("etcd_mvcc_put_total", ""),
    ("etcd_mvcc_txn_total", ""),
    ("etcd_network_active_peers", ""),
    ("etcd_network_known_peers", ""),
    ("etcd_server_client_requests_total", "stream"),
    ("etcd_server_health_success", ""),
    ("etcd_server_healthcheck", "serializable_read"),
    ("etcd_server_healthchecks_total", "linearizable_read"),
    ("etcd_server_request_duration_seconds_count", "Put"),
    ("grpc_server_handled_total", "Put"),
    ("grpc_server_msg_received_total", "LeaseKeepAlive"),
    ("grpc_server_msg_received_total", "Put"),
    ("grpc_server_msg_received_total", "Watch"),
    ("grpc_server_msg_sent_total", "LeaseKeepAlive"),
    ("grpc_server_msg_sent_total", "Put"),
    ("grpc_server_msg_sent_total", "Watch"),
];

/// The probes that etcd answers without waiting for a leader. Only quorate has the check `space`.
const LOCAL_PROBES: [&str; 12] = [
    "/health",
    "/health?serializable=true&exclude=NOSPACE",
    "/health?serializable=false",
    "/livez",
    "/livez?verbose",
    "/livez?verbose=false&exclude=serializable_read",
    "/livez/serializable_read?verbose&exclude=serializable_read",
    "/livez/non_learner",
    "/readyz?verbose&exclude=linearizable_read&exclude=space&exclude=serving&exclude=unknown",
    "/readyz/data_corruption?verbose",
    "/readyz/non_learner",
    "/readyz/unknown",
];
const QUORUM_PROBES: [&str; 3] =
    ["/readyz", "/readyz?verbose&exclude=space&exclude=serving", "/readyz/linearizable_read"];

#[tokio::test]
#[ignore = "needs etcd"]
async fn metrics_and_probes_match_those_of_etcd() {
    let program = require_etcd();
    let mut clusters = [start_etcd(&program), Cluster::start_slow(3)];
    for cluster in &clusters {
        exercise(&cluster.members[0]).await;
    }
    compare_probes(&clusters, &LOCAL_PROBES);
    compare_probes(&clusters, &QUORUM_PROBES);
    let [etcd, ours] = clusters.each_ref().map(|cluster| Page::of(&cluster.members[0]));
    let sums = EQUAL
        .map(|(name, label)| (name, label, [&etcd, &ours].map(|page| page.sum_where(name, label))));
    let wrong =
        Vec::from_iter(sums.iter().filter(|(_, _, [etcd, ours])| etcd != ours || *ours == 0.0));
    assert!(wrong.is_empty(), "{wrong:?}");

    // etcd exports some metrics only after a failure.
    for cluster in &mut clusters {
        cluster.members[1..].iter_mut().for_each(Member::kill);
    }
    for cluster in &clusters {
        let is_isolated = |page: &Page| {
            page.value("etcd_server_has_leader") + page.sum("etcd_network_active_peers") == 0.0
                && page.sum("etcd_network_disconnected_peers_total") >= 2.0
        };
        page_where(&cluster.members[0], "the member is alone", is_isolated).await;
    }
    compare_probes(&clusters, &LOCAL_PROBES);
    let [etcd, mut ours] = clusters.each_ref().map(|cluster| Page::of(&cluster.members[0]));
    assert_eq!([&etcd, &ours].map(|page| page.value("etcd_server_health_failures")), [2.0; 2]);
    assert_eq!(
        differences(&etcd, &ours),
        [""; 0],
        "export these, or list them in docs/reference/metrics.md"
    );
    ours.kinds.remove("etcd_server_has_leader");
    assert_eq!(differences(&etcd, &ours).len(), 1);
}

fn start_etcd(program: &Path) -> Cluster {
    let mut cluster = Cluster::new(3);
    for member in &mut cluster.members {
        member.server = Server::Etcd(program.to_owned());
        member.flags = vec!["--metrics=extensive".into(), "--unsafe-no-fsync".into()];
    }
    cluster.start_all_slow();
    cluster
}

/// Sends one request of each common kind, without retries.
async fn exercise(member: &Member) {
    let is_complete = |page: &Page| {
        page.sum("etcd_network_active_peers") == 2.0
            && page.sum_where("etcd_cluster_version", "3.7") == 1.0
    };
    page_where(member, "the cluster is complete", is_complete).await;
    let mut kv = KvClient::new(member.channel());
    let put = |key: &'static str| PutRequest {
        key: key.into(),
        value: "value".into(),
        ..PutRequest::default()
    };
    for _ in 0..3 {
        kv.put(put("a")).await.unwrap();
    }
    let puts = ["b", "c"]
        .map(|key| RequestOp { request: Some(request_op::Request::RequestPut(put(key))) });
    kv.txn(TxnRequest { success: puts.into(), ..TxnRequest::default() }).await.unwrap();
    kv.delete_range(DeleteRangeRequest { key: "b".into(), ..Default::default() }).await.unwrap();
    kv.compact(CompactionRequest { revision: 4, physical: true }).await.unwrap();
    MaintenanceClient::new(member.channel()).hash_kv(HashKvRequest::default()).await.unwrap();

    let mut leases = LeaseClient::new(member.channel());
    leases.lease_grant(LeaseGrantRequest { id: 1, ttl: 600 }).await.unwrap();
    // etcd counts the end of a stream as a message, so the streams stay open.
    let renewals = stream::iter([LeaseKeepAliveRequest { id: 1 }; 3]).chain(stream::pending());
    let mut renewed = leases.lease_keep_alive(renewals).await.unwrap().into_inner();
    assert_eq!(renewed.by_ref().take(3).count().await, 3);
    let create =
        RequestUnion::CreateRequest(WatchCreateRequest { key: "a".into(), ..Default::default() });
    let creates = stream::iter(vec![WatchRequest { request_union: Some(create) }; 2])
        .chain(stream::pending());
    let mut created = WatchClient::new(member.channel()).watch(creates).await.unwrap().into_inner();
    assert_eq!(created.by_ref().take(2).count().await, 2);
    tokio::spawn(renewed.count());
    tokio::spawn(created.count());
}

fn compare_probes(clusters: &[Cluster; 2], paths: &[&str]) {
    for path in paths {
        let [etcd, ours] = clusters.each_ref().map(|cluster| {
            let answer =
                Request::to("localhost", "GET", path).send(cluster.members[0].client_port).unwrap();
            // etcd lists its checks in random order.
            let lines = answer.body.lines().filter(|_| answer.status != 404).map(str::to_owned);
            (answer.status, BTreeSet::from_iter(lines))
        });
        assert_eq!(ours, etcd, "{path}");
    }
}

/// Returns etcd's families that are neither exported with its type and labels, nor listed as
/// missing. A family must not be both.
fn differences(etcd: &Page, ours: &Page) -> Vec<String> {
    let document = include_str!("../../../../../docs/reference/metrics.md");
    let (_, list) = document.split_once("## etcd metrics that quorate does not have").unwrap();
    let items = list.split("\n- ").skip(1).map(|item| item.split_once(':').unwrap().0);
    let listed: Vec<_> = items.flat_map(|names| names.split('`').skip(1).step_by(2)).collect();
    let difference = |family: &String| {
        let is_listed = listed.iter().any(|name| {
            name.strip_suffix('*').map_or(name == family, |prefix| family.starts_with(prefix))
        });
        let expected = shape(etcd, family).filter(|_| !is_listed);
        let found = shape(ours, family);
        (expected != found).then(|| format!("{family}: expected {expected:?}, found {found:?}"))
    };
    etcd.kinds.keys().filter_map(difference).collect()
}

/// Returns the type and the label names of a family.
fn shape<'a>(page: &'a Page, family: &str) -> Option<(&'a str, BTreeSet<&'a str>)> {
    let kind = page.kinds.get(family)?;
    let start = format!("{family}{}{{", if kind == "histogram" { "_count" } else { "" });
    let labels = page.values.keys().find_map(|series| series.strip_prefix(&start));
    let pairs = labels.unwrap_or_default().split("\",");
    Some((kind, pairs.filter_map(|pair| Some(pair.split_once('=')?.0)).collect()))
}

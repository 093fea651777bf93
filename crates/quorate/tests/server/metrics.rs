//! The metrics and the status of watchers, leases and compaction.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use prost::Message;
use quorate_client::{PutOptions, RangeOptions};
use quorate_harness::clients::caller::Caller;
use quorate_harness::clients::http::Request;
use quorate_harness::clients::metrics::Page;
use quorate_harness::in_time;
use quorate_harness::process::WAIT_MAX;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, WatchCreateRequest, WatchRequest,
};
use quorate_proto::v1::TopResponse;
use quorate_servers::{Cluster, Member};
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until};

async fn status(member: &Member) -> serde_json::Value {
    member.send(&Request::new("GET", "/status")).await.json()
}

#[tokio::test(start_paused = true)]
async fn a_watcher_that_stops_reading_is_reported_until_it_catches_up() {
    const BEHIND: &str = "quorate_watch_revisions_behind";
    const SLOW: &str = "etcd_debugging_mvcc_slow_watcher_total";
    const WATCHERS: &str = "etcd_debugging_mvcc_watcher_total";
    const STREAMS: &str = "etcd_debugging_mvcc_watch_stream_total";

    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let requests = ["busy", "idle"].map(|key| {
        let create = WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    });
    let mut watches = WatchClient::new(member.channel()).max_decoding_message_size(usize::MAX);
    let responses = watches.watch(stream::iter(requests)).await;
    let mut responses = responses.unwrap().into_inner();
    let page =
        member.metrics_where("both watchers exist", |page| page.value(WATCHERS) == 2.0).await;
    assert_eq!([STREAMS, SLOW, BEHIND].map(|name| page.value(name)), [1.0, 0.0, 0.0]);

    // These values exceed all buffers between the store and the client.
    let client = member.client(WAIT_MAX);
    let puts = 40;
    for _ in 0..puts {
        client.put("busy", vec![0; 1 << 20], PutOptions::new()).await.unwrap();
    }

    let page = member.metrics().await;
    let status = status(member).await;
    assert!(page.value(SLOW) >= 1.0 && page.value(BEHIND) >= 10.0, "{status}");
    assert_eq!(status["watchers"], 2);
    assert_eq!(status["slow_watchers"], page.value(SLOW));
    assert!(status["watch_revisions_behind"].as_u64() >= Some(10), "{status}");

    let mut events = 0;
    while events < puts {
        events += in_time(responses.message()).await.unwrap().unwrap().events.len();
    }

    let has_caught_up = |page: &Page| page.value(SLOW) + page.value(BEHIND) == 0.0;
    let page = member.metrics_where("the watcher has caught up", has_caught_up).await;
    assert_eq!(page.value("etcd_debugging_mvcc_events_total"), puts as f64);

    drop(responses);
    let is_closed = |page: &Page| page.value(WATCHERS) + page.value(STREAMS) == 0.0;
    member.metrics_where("the stream is closed", is_closed).await;
}

#[tokio::test(start_paused = true)]
async fn metrics_reflect_leases() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let mut leases = LeaseClient::new(member.channel());
    for (id, ttl) in (1..).zip([1, 600, 600, 600, 600]) {
        leases.lease_grant(LeaseGrantRequest { id, ttl }).await.unwrap();
    }

    let renewals = stream::iter([2, 3, 4, 5].map(|id| LeaseKeepAliveRequest { id }));
    assert_eq!(leases.lease_keep_alive(renewals).await.unwrap().into_inner().count().await, 4);
    leases.lease_revoke(LeaseRevokeRequest { id: 2 }).await.unwrap();

    // The first lease expires after the shortest time to live, 2 seconds.
    sleep(Duration::from_millis(2_200)).await;
    let page = member.metrics().await;
    assert_eq!(page.value("quorate_leases"), 3.0);
    assert_eq!(page.value("etcd_debugging_lease_granted_total"), 5.0);
    assert_eq!(page.value("etcd_debugging_lease_renewed_total"), 4.0);
    assert_eq!(page.value("etcd_debugging_lease_revoked_total"), 2.0);
    assert_eq!(page.value("etcd_debugging_server_lease_expired_total"), 1.0);
    assert_eq!(status(member).await["leases"], 3);
}

#[tokio::test(start_paused = true)]
async fn automatic_compaction_continues_after_the_death_of_the_leader() {
    let retention = Duration::from_secs(1);
    let flag = format!("--auto-compaction-retention={retention:?}");
    let mut cluster = Cluster::start_with(3, &[&flag]).await;
    let leader = cluster.leader().await;
    let survivor = (leader + 1) % 3;
    let client = cluster.members[survivor].client(WAIT_MAX);

    for (revision, stops) in [(2.0, false), (3.0, true)] {
        let begun = Instant::now();
        client.put("key0", "value", PutOptions::new()).await.unwrap();
        if stops {
            cluster.members[leader].stop().await;
        }

        // A scrape is costly, so the first one comes shortly before the end of the retention.
        sleep_until(begun + retention - Duration::from_millis(50)).await;
        let is_compacted =
            |page: &Page| page.value("etcd_debugging_mvcc_compact_revision") == revision;
        cluster.members[survivor].metrics_where("the history is compacted", is_compacted).await;
        assert!(retention <= begun.elapsed(), "revision {revision} was compacted too early");
    }

    let error = client.get("key0", RangeOptions::new().revision(2)).await.unwrap_err();
    assert!(error.to_string().contains("compacted"), "{error}");
    assert_eq!(client.get("key0", RangeOptions::new()).await.unwrap().kvs[0].version, 2);
}

/// etcd's alert `etcdGRPCRequestsSlow` is critical, and reads this histogram.
#[tokio::test(start_paused = true)]
async fn waiting_for_a_lock_is_not_a_slow_request() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let caller = Caller::new(member.channel());
    for (id, ttl) in [(1, 3), (2, 600)] {
        caller.ok("LeaseGrant", json!({ "ID": id, "TTL": ttl })).await;
    }

    // The second call waits until the first lease expires.
    for lease in [1, 2] {
        caller.ok("Lock", json!({ "name": "lock", "lease": lease })).await;
    }

    let lock = r#"grpc_method="Lock""#;
    let has_ended = |page: &Page| page.sum_where("grpc_server_handled_total", lock) == 2.0;
    let page = member.metrics_where("both calls have ended", has_ended).await;
    let timed = |label| page.sum_where("grpc_server_handling_seconds_count", label);
    assert_eq!([timed(lock), timed(r#"grpc_method="LeaseGrant""#)], [0.0, 2.0]);
}

#[tokio::test(start_paused = true)]
async fn a_read_of_all_keys_has_no_prefix_in_the_load() {
    let cluster = Cluster::start(1).await;
    let caller = Caller::new(cluster.members[0].channel());
    caller.ok("Range", json!({ "key": "\0", "range_end": "\0" })).await;
    caller.ok("Range", json!({ "key": "app/key" })).await;

    let top = TopResponse::decode(caller.ok("Top", json!({})).await).unwrap();
    let names: Vec<_> = top.prefixes.iter().map(|row| &row.name).collect();
    assert_eq!(names, ["app/"]);
}

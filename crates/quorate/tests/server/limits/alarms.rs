//! The behaviour of clusters with a small quota.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::{
    Client, DeleteOptions, LeaseOptions, Operation, PutOptions, RangeOptions, TopicOptions, Txn,
};
use quorate_harness::clients::http::Request;
use quorate_harness::process::WAIT_MAX;
use quorate_harness::quota::{RETAIN, delete_and_compact, fill, is_no_space, put, wait_for_alarm};
use quorate_harness::wait_for;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use quorate_servers::Cluster;
use tokio::time::timeout;

use super::wait_until_published;

const QUOTA: i64 = 30_000;

/// Starts members with a small quota. Returns a client of the first.
async fn start(count: usize) -> (Cluster, Client) {
    let quota = format!("--quota-backend-bytes={QUOTA}");
    let cluster = Cluster::start_with(count, &[&quota, RETAIN]).await;
    let client = cluster.members[0].client(WAIT_MAX);
    (cluster, client)
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_growth_raises_the_alarm_and_its_removal_clears_it() {
    let (cluster, client) = start(1).await;
    let url = cluster.members[0].client_url();
    let cleared = || wait_for_alarm(&url, false);

    fill(async |n| client.put(format!("k{n}"), "", PutOptions::new()).await).await;
    delete_and_compact(&client).await;
    cleared().await;

    fill(async |_| put(&client).await).await;
    delete_and_compact(&client).await;
    cleared().await;

    for lease in fill(async |_| client.lease_grant(600, LeaseOptions::new()).await).await {
        client.lease_revoke(lease.id).await.unwrap();
    }
    cleared().await;

    for n in 1..fill(async |n| client.create_topic(format!("t{n}"), TopicOptions::new()).await)
        .await
        .len()
    {
        client.delete_topic(format!("t{n}")).await.unwrap();
    }
    cleared().await;

    // Messages are missing here, because their own limit precedes the alarm.
    put(&client).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn concurrent_writers_exceed_the_quota_by_one_request() {
    let (cluster, client) = start(1).await;
    let results = join_all((0..100).map(|_| put(&client))).await;
    assert!(results.iter().all(|result| result.is_ok() || is_no_space(result)));

    let status = cluster.members[0].status().await.unwrap();
    assert!(results.iter().flatten().count() <= 7, "{status:?}");
    assert!(QUOTA * 9 / 10 < status.db_size);
    assert_eq!((status.db_size_in_use, status.db_size_quota), (status.db_size, QUOTA));
}

#[tokio::test(start_paused = true)]
async fn a_client_activates_and_disarms_alarms() {
    let (cluster, client) = start(1).await;
    let member = &cluster.members[0];
    let member_id = member.status().await.unwrap().header.unwrap().member_id;
    let alarm = AlarmType::Nospace.into();
    let call = async |action: AlarmAction| {
        let request = AlarmRequest { action: action.into(), member_id, alarm };
        MaintenanceClient::new(member.channel()).alarm(request).await.unwrap().into_inner().alarms
    };

    let own = [AlarmMember { member_id, alarm }];
    assert_eq!(call(AlarmAction::Activate).await, own);
    assert!(is_no_space(&put(&client).await));
    assert_eq!(call(AlarmAction::Get).await, own);
    assert_eq!(call(AlarmAction::Deactivate).await, own);
    assert_eq!(call(AlarmAction::Deactivate).await, []);

    fill(async |_| put(&client).await).await;
    for _ in 0..5 {
        let (written, _) = tokio::join!(put(&client), call(AlarmAction::Deactivate));
        assert!(is_no_space(&written), "the member still exceeds its quota");

        call(AlarmAction::Deactivate).await;
        assert_eq!(call(AlarmAction::Get).await, [], "the alarm waits for the next write");
        assert_eq!(member.send(&Request::new("GET", "/health")).await.status, 200);
        assert!(is_no_space(&put(&client).await));
        assert_eq!(call(AlarmAction::Get).await, own);
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_requests_keep_their_reservations_until_they_are_applied() {
    const PENDING: &str = "etcd_server_proposals_pending";
    let (mut cluster, client) = start(2).await;
    let write = Txn::new().and_then([Operation::put("k", vec![0; 1000], PutOptions::new())]);
    let reads = (0..127).map(|_| Operation::get("k", RangeOptions::new().prefix()));
    let read = Txn::new().and_then(reads.chain([Operation::delete("a", DeleteOptions::new())]));
    put(&client).await.unwrap();
    wait_until_published(&cluster).await;

    cluster.members[1].stop().await;
    let member = &cluster.members[0];
    for txn in [&write, &read].repeat(10) {
        timeout(Duration::from_millis(30), client.txn(txn.clone())).await.unwrap_err();
    }
    let pending = member.metrics().await.value(PENDING);
    assert!(pending <= 2.0, "each kind needs the whole capacity");

    cluster.members[1].start().await;
    client.txn(write).await.unwrap();
    client.txn(read).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn saved_replies_are_trimmed_and_sustain_no_alarm() {
    let cluster = Cluster::start_with(1, &["--quota-backend-bytes=10000000", RETAIN]).await;
    let member = &cluster.members[0];
    let take = async |key: u32| {
        let request = Request::new("GET", "/message/t").header("Idempotency-Key", &key.to_string());
        member.send(&request).await.status
    };

    let client = member.client(WAIT_MAX);
    client.create_topic("t", TopicOptions::new()).await.unwrap();
    for key in 0..18 {
        client.append("t", [vec![b'm'; 1_000_000]]).await.unwrap();
        assert_eq!(take(key).await, 200);
    }

    wait_for("the oldest reply is evicted", async || (take(0).await == 410).then_some(())).await;
    assert_eq!(take(17).await, 200);
    let status = member.status().await.unwrap();
    assert!(status.db_size_quota / 4 < status.db_size, "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn the_explicit_quota_of_one_member_stops_all_writes_until_its_alarm_is_disarmed() {
    let mut cluster = Cluster::new(3).with_flags(&[RETAIN]);
    cluster.members[0].flags.push(format!("--quota-backend-bytes={QUOTA}"));
    cluster.start_all().await;

    let client = cluster.members[1].client(WAIT_MAX);
    fill(async |_| put(&client).await).await;

    let member_id = cluster.members[0].status().await.unwrap().header.unwrap().member_id;
    cluster.members[0].stop().await;
    cluster.leader().await;
    assert!(is_no_space(&put(&client).await));

    let alarm = AlarmType::Nospace.into();
    let disarm = AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm };
    MaintenanceClient::new(cluster.members[1].channel()).alarm(disarm).await.unwrap();
    put(&client).await.unwrap();
}

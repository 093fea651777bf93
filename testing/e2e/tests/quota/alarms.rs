//! The behaviour of clusters with a small quota.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::{Client, DeleteOptions, Error, Operation, PutOptions, RangeOptions, Txn};
use quorate_cluster::clients::http::Request;
use quorate_cluster::clients::metrics::Page;
use quorate_cluster::process::{Process, WAIT_MAX, run, run_command};
use quorate_cluster::{Cluster, Member, wait_for};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, PutRequest};
use tokio::time::timeout;

use crate::{NO_SPACE, RETAIN, delete_and_compact, is_no_space, wait_for_alarm};

const SMALL: i64 = 30_000;
const LARGE: i64 = 10_000_000;

fn set_quota(member: &mut Member, quota: i64) {
    member.flags = vec![format!("--quota-backend-bytes={quota}"), RETAIN.into()];
}

/// Starts one member for each quota. Returns a client of the first.
fn start(quotas: &[i64]) -> (Cluster, Client) {
    let mut cluster = Cluster::new(quotas.len());
    cluster.members.iter_mut().zip(quotas).for_each(|(member, quota)| set_quota(member, *quota));
    cluster.start_all();
    let client = cluster.members[0].client(WAIT_MAX);
    (cluster, client)
}

/// Writes until the quota rejects a write. Returns the replies to the others.
async fn fill<T>(write: impl AsyncFn(u32) -> Result<T, Error>) -> Vec<T> {
    let mut replies = Vec::new();
    for number in 0..1000 {
        let result = write(number).await;
        if is_no_space(&result) {
            assert!(0 < number, "the cluster was already full");
            return replies;
        }
        replies.push(result.unwrap());
    }
    panic!("the quota rejected no write");
}

async fn put(client: &Client) -> Result<(), Error> {
    client.put("k", vec![0; 4000], PutOptions::new()).await.map(drop)
}

#[tokio::test]
async fn each_kind_of_growth_raises_the_alarm_and_its_removal_clears_it() {
    let (cluster, client) = start(&[SMALL]);
    let cleared = || wait_for_alarm(&cluster.members[0], false);
    fill(async |n| client.put(format!("k{n}"), "", PutOptions::new()).await).await;
    delete_and_compact(&client).await;
    cleared().await;
    fill(async |_| put(&client).await).await;
    delete_and_compact(&client).await;
    cleared().await;
    for lease in fill(async |_| client.lease_grant(600).await).await {
        client.lease_revoke(lease.id).await.unwrap();
    }
    cleared().await;
    for n in 1..fill(async |n| client.create_topic(format!("t{n}")).await).await.len() {
        client.delete_topic(format!("t{n}")).await.unwrap();
    }
    cleared().await;
    fill(async |_| client.append("t0", ["m"; 10]).await).await;
    let taken = client.take_with_ack("t0", 1000, WAIT_MAX, None).await.unwrap();
    assert!(is_no_space(&put(&client).await));
    client.ack("t0", taken.iter().map(|message| message.delivery)).await.unwrap();
    cleared().await;
    put(&client).await.unwrap();
}

#[tokio::test]
async fn concurrent_writers_exceed_the_quota_by_one_request() {
    let (cluster, client) = start(&[SMALL]);
    let results = join_all((0..100).map(|_| put(&client))).await;
    assert!(results.iter().all(|result| result.is_ok() || is_no_space(result)));
    let status = cluster.members[0].status().await.unwrap();
    assert!(results.iter().flatten().count() <= 7, "{status:?}");
    assert!(SMALL * 9 / 10 < status.db_size);
    assert_eq!((status.db_size_in_use, status.db_size_quota), (status.db_size, SMALL));
}

#[tokio::test]
async fn a_full_member_rejects_only_new_data_and_restarts() {
    let (mut cluster, client) = start(&[SMALL]);
    let member = &mut cluster.members[0];
    let port = member.client_port;
    let send =
        |method, path: &str| Request::new(method, path).body(r#"{"value":1}"#).send(port).unwrap();
    let once = |key| {
        let request = Request::new("PUT", "/kv/a?ttl=600").header("Idempotency-Key", key);
        request.body(r#"{"value":1}"#).send(port).unwrap()
    };
    let (first, lease) = (once("first"), client.lease_grant(600).await.unwrap().id);
    fill(async |_| put(&client).await).await;
    member.process().stderr.wait_for("or raise --quota-backend-bytes");
    member.kill();
    member.start();
    member.wait_until_ready();

    assert!(first.status < 300, "{first:?}");
    assert_eq!(once("first").parts(), first.parts());
    let lock = send("POST", &format!("/lock/l?lease={lease:x}"));
    for answer in [once("second"), send("PUT", "/kv/b"), lock] {
        assert!(answer.status == 507 && answer.body.contains(NO_SPACE), "{answer:?}");
    }
    let plain = PutRequest { key: "k".into(), ..PutRequest::default() };
    assert_eq!(KvClient::new(member.channel()).put(plain).await.unwrap_err().message(), NO_SPACE);
    let nested = Txn::new().or_else([Operation::put("k", "", PutOptions::new())]);
    assert!(is_no_space(&client.txn(Txn::new().and_then([Operation::txn(nested)])).await));
    client.txn(Txn::new().and_then([Operation::delete("a", DeleteOptions::new())])).await.unwrap();
    assert_eq!(client.get("k", RangeOptions::new()).await.unwrap().count, 1);
    let probe = |path| Request::new("GET", path).send(port).unwrap().status;
    assert_eq!(["/health", "/health?exclude=NOSPACE", "/readyz"].map(probe), [503, 200, 200]);
    let status = send("GET", "/status").json();
    assert_eq!(status["availability"], "serving");
    assert!(status["problems"].to_string().contains("n1 exceeds its quota"), "{status}");
    let url = member.client_url();
    let shown = run(&["status", "--endpoints", &url]);
    let id = member.status().await.unwrap().header.unwrap().member_id;
    let alarm = format!("member {id:x} has alarm NOSPACE: writes are rejected");
    assert!(shown.stdout.contains(&alarm), "{shown:?}");
    for advice in [shown.stderr, run(&["put", "k", "v", "--endpoints", &url]).stderr] {
        for text in ["if a member's disk is full", "quorate compact", "--quota-backend-bytes"] {
            assert!(advice.contains(text), "{advice}");
        }
    }
    let json = run(&["status", "-w", "json", "--endpoints", &url]).stdout;
    assert!(json.contains(&format!("memberID:{id} alarm:NOSPACE")), "{json}");

    member.kill();
    set_quota(member, LARGE);
    member.start();
    member.wait_until_ready();
    wait_for_alarm(member, false).await;
    put(&client).await.unwrap();
}

#[tokio::test]
async fn the_alarm_of_a_dead_or_removed_member_is_cleared() {
    let (mut cluster, client) = start(&[LARGE, LARGE, SMALL]);
    let id = cluster.members[2].status().await.unwrap().header.unwrap().member_id;
    fill(async |_| put(&client).await).await;
    cluster.members[2].kill();
    assert!(is_no_space(&put(&client).await));
    delete_and_compact(&client).await;
    wait_for_alarm(&cluster.members[0], false).await;

    cluster.members[2].start();
    cluster.members[2].wait_until_ready();
    fill(async |_| put(&client).await).await;
    wait_for("the member is removed", async || client.member_remove(id).await.ok()).await;
    wait_for_alarm(&cluster.members[0], false).await;
    put(&client).await.unwrap();
}

#[tokio::test]
async fn a_client_activates_and_disarms_alarms() {
    let (cluster, client) = start(&[SMALL]);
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
        assert_eq!(Request::new("GET", "/health").send(member.client_port).unwrap().status, 200);
        assert!(is_no_space(&put(&client).await));
        assert_eq!(call(AlarmAction::Get).await, own);
    }
}

#[tokio::test]
async fn saved_replies_are_trimmed_and_sustain_no_alarm() {
    let (cluster, client) = start(&[LARGE]);
    let take = |key: u32| {
        let request = Request::new("GET", "/message/t").header("Idempotency-Key", &key.to_string());
        request.send(cluster.members[0].client_port).unwrap().status
    };
    client.create_topic("t").await.unwrap();
    for key in 0..18 {
        client.append("t", [vec![b'm'; 1_000_000]]).await.unwrap();
        assert_eq!(take(key), 200);
    }
    wait_for("the oldest reply is evicted", async || (take(0) == 410).then_some(())).await;
    assert_eq!(take(17), 200);
    assert!(LARGE / 4 < cluster.members[0].status().await.unwrap().db_size);
}

#[tokio::test]
async fn the_quota_follows_the_memory_limit() {
    let mut cluster = Cluster::new(1);
    let member = &mut cluster.members[0];
    let refused = run_command(member.command().env("QUORATE_MEMORY_LIMIT", "512"));
    assert!(refused.stderr.contains("use a number of bytes"), "{refused:?}");
    for (quota, expected, warns) in [(0, 160 << 20, false), (1 << 30, 1 << 30, true)] {
        set_quota(member, quota);
        let process = Process::spawn(member.command().env("QUORATE_MEMORY_LIMIT", "536870912"));
        member.process = Some(process);
        member.wait_until_ready();
        assert_eq!(member.status().await.unwrap().db_size_quota, expected);
        assert_eq!(member.process().stderr.text().contains("does not fit"), warns);
        member.kill();
    }
}

#[tokio::test]
async fn cancelled_requests_keep_their_reservations_until_they_are_applied() {
    const PENDING: &str = "etcd_server_proposals_pending";
    let (mut cluster, client) = start(&[SMALL; 2]);
    let write = Txn::new().and_then([Operation::put("k", vec![0; 1000], PutOptions::new())]);
    let reads = (0..127).map(|_| Operation::get("k", RangeOptions::new().prefix()));
    let read = Txn::new().and_then(reads.chain([Operation::delete("a", DeleteOptions::new())]));
    put(&client).await.unwrap();
    cluster.members[0].process().stderr.wait_for("published");
    cluster.members[1].kill();
    let member = &cluster.members[0];
    for txn in [&write, &read].repeat(10) {
        timeout(Duration::from_millis(30), client.txn(txn.clone())).await.unwrap_err();
    }
    assert!(Page::of(member).value(PENDING) <= 2.0, "each kind needs the whole capacity");
    cluster.members[1].start();
    client.txn(write).await.unwrap();
    client.txn(read).await.unwrap();
}

//! The behaviour of clusters with a small quota.

use quorate_client::{
    Client, DeleteOptions, LeaseOptions, Operation, PutOptions, RangeOptions, Txn,
};
use quorate_harness::clients::http::Request;
use quorate_harness::clients::metrics::Page;
use quorate_harness::process::{Process, WAIT_MAX, run, run_command};
use quorate_harness::quota::{
    NO_SPACE, RETAIN, delete_and_compact, fill, is_no_space, put, wait_for_alarm,
};
use quorate_harness::{Cluster, Member, wait_for};
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;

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
    let first = once("first");
    let lease = client.lease_grant(600, LeaseOptions::new()).await.unwrap().id;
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
    let status = Request::new("GET", "/status").send(port).unwrap().json();
    assert_eq!(status["availability"], "serving", "{status}");
    assert!(status["problems"].to_string().contains("n1 exceeds its quota"), "{status}");
    let url = member.client_url();
    let shown = run(&["endpoint", "status", "--endpoints", &url]);
    let id = member.status().await.unwrap().header.unwrap().member_id;
    let alarm = format!("member {id:x} has alarm NOSPACE: writes are rejected");
    assert!(shown.stdout.contains(&alarm), "{shown:?}");
    assert!(shown.stderr.contains("exceeds its quota of disk space"), "{shown:?}");
    for advice in [shown.stderr, run(&["put", "k", "v", "--endpoints", &url]).stderr] {
        for text in ["quorate compact --all", "disk space", "quorate du"] {
            assert!(advice.contains(text), "{advice}");
        }
    }
    let json = run(&["status", "-w", "json", "--endpoints", &url]).stdout;
    assert!(json.contains(&format!("memberID:{id} alarm:NOSPACE")), "{json}");

    member.kill();
    set_quota(member, LARGE);
    member.start();
    member.wait_until_ready();
    wait_for_alarm(&member.client_url(), false).await;
    put(&client).await.unwrap();
}

#[tokio::test]
async fn the_alarm_of_a_dead_member_ends_once_the_data_fits_its_explicit_quota() {
    let (mut cluster, client) = start(&[LARGE, LARGE, SMALL]);
    fill(async |_| put(&client).await).await;
    cluster.members[2].kill();

    // The dead member may have been the leader. A read waits for the next one.
    client.get("k", RangeOptions::new()).await.unwrap();
    delete_and_compact(&client).await;
    wait_for_alarm(&cluster.members[0].client_url(), false).await;
    put(&client).await.unwrap();
}

#[tokio::test]
async fn the_alarm_of_a_removed_member_can_be_disarmed() {
    let (cluster, client) = start(&[LARGE, LARGE, SMALL]);
    let id = cluster.members[2].status().await.unwrap().header.unwrap().member_id;
    fill(async |_| put(&client).await).await;
    wait_for("the member is removed", async || client.member_remove(id).await.ok()).await;

    let url = cluster.members[0].client_url();
    let disarmed = run(&["alarm", "disarm", "--endpoints", &url]);
    assert!(disarmed.stdout.contains("NOSPACE"), "{disarmed:?}");
    put(&client).await.unwrap();
}

#[tokio::test]
async fn the_quota_of_memory_follows_the_memory_limit() {
    let mut cluster = Cluster::new(1);
    let member = &mut cluster.members[0];
    let refused = run_command(member.command().env("QUORATE_MEMORY_LIMIT", "512"));
    assert!(refused.stderr.contains("use a number of bytes"), "{refused:?}");

    // A quota of stored data raises that of memory only as far as it fits.
    for (quota, expected) in [(0, 160 << 20), (1 << 30, 200 << 20)] {
        set_quota(member, quota);
        let process = Process::spawn(member.command().env("QUORATE_MEMORY_LIMIT", "536870912"));
        member.process = Some(process);
        member.wait_until_ready();
        assert_eq!(Page::of(member).value("quorate_memory_quota_bytes"), f64::from(expected));
        assert_eq!(member.status().await.unwrap().db_size_quota, i64::from(expected));
        member.kill();
    }
}

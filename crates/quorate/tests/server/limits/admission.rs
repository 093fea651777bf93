//! The turns and shares of clients that write heavily, grant leases or wait for locks.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use quorate_client::{DeleteOptions, LeaseOptions, Operation, PutOptions, RangeOptions, Txn};
use quorate_harness::process::WAIT_MAX;
use quorate_harness::quota::{NO_SPACE, is_no_space};
use quorate_harness::wait_for;
use quorate_proto::ErrorKind;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::request_op::Request::{RequestPut, RequestRange};
use quorate_proto::etcdserverpb::{
    HashKvRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quorate_proto::v3lockpb::lock_client::LockClient;
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};
use quorate_servers::{Cluster, Member};
use tokio::time::timeout;

use super::wait_until_published;

const MIB: u64 = 1 << 20;

/// The memory of a lease.
const LEASE_BYTES: u64 = 448;

/// Starts one member for each memory limit and quota.
async fn start(limits: &[(u64, u64)]) -> Cluster {
    let mut cluster = Cluster::new(limits.len());
    for (member, (memory, quota)) in cluster.members.iter_mut().zip(limits) {
        member.flags.push(format!("--quota-backend-bytes={quota}"));
        member.memory_limit = *memory;
    }

    cluster.start_all().await;
    cluster
}

/// Starts two members and stops the second, so that all proposals stay pending.
async fn start_without_quorum() -> Cluster {
    let mut cluster = start(&[(512 * MIB, 160 * MIB); 2]).await;
    wait_until_published(&cluster).await;
    cluster.members[1].stop().await;
    cluster
}

/// Waits until a gauge has reached `value_min`, and returns its value.
async fn wait_for_gauge(member: &Member, name: &str, value_min: f64) -> f64 {
    let look = async || {
        let value = member.metrics().await.value(name);
        (value_min <= value).then_some(value)
    };
    wait_for(&format!("{name} reaches {value_min}"), look).await
}

/// Waits until `count` proposals are pending, and asserts that there are no more.
async fn wait_for_pending(member: &Member, count: u32) {
    let count = f64::from(count);
    let pending = wait_for_gauge(member, "etcd_server_proposals_pending", count).await;
    assert!(pending <= count, "{pending} proposals are pending");
}

fn put(key: &'static str) -> PutRequest {
    PutRequest { key: key.into(), ..PutRequest::default() }
}

fn costly_txn() -> Txn {
    let counts = (0..127).map(|_| Operation::get("k", RangeOptions::new().prefix().count_only()));
    Txn::new().and_then(counts.chain([Operation::delete("none", DeleteOptions::new())]))
}

/// Grants leases on a new connection until the member refuses one. Returns their number.
async fn grant_all(member: &Member) -> u64 {
    let client = LeaseClient::new(member.channel());
    let mut count = 0;
    let request = LeaseGrantRequest { id: 0, ttl: 600 };
    loop {
        let grants = (0..64).map(async |_| client.clone().lease_grant(request).await);
        let results = join_all(grants).await;
        count += results.iter().flatten().count() as u64;
        if let Some(status) = results.into_iter().find_map(Result::err) {
            assert_eq!(status.message(), NO_SPACE);
            return count;
        }
    }
}

async fn has_alarm(member: &Member) -> bool {
    member.client(WAIT_MAX).linearize(&member.endpoint()).await.unwrap();
    !member.status().await.unwrap().errors.is_empty()
}

#[tokio::test(start_paused = true)]
async fn costly_transactions_wait_while_other_clients_propose() {
    let mut cluster = start_without_quorum().await;
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);
    let txns = tokio::spawn(async move {
        try_join_all((0..20).map(|_| client.txn(costly_txn()))).await.map(drop)
    });
    wait_for_pending(member, 1).await;

    let other = KvClient::new(member.channel());
    let puts = tokio::spawn(async move {
        try_join_all((0..1000).map(async |_| other.clone().put(put("k")).await)).await
    });
    wait_for_pending(member, 1001).await;

    cluster.members[1].start().await;
    txns.await.unwrap().unwrap();
    puts.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn hundreds_of_ranges_are_proposed_only_by_a_member_that_is_up_to_date() {
    let mut cluster = start_without_quorum().await;
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);
    let writes = tokio::spawn(async move {
        let counts = (0..100).map(|_| Operation::get("k", RangeOptions::new().prefix()));
        let nested = (0..4).map(|_| Operation::txn(Txn::new().and_then(counts.clone())));
        let txn = Txn::new().and_then(nested.chain([Operation::put("k", "", PutOptions::new())]));
        tokio::try_join!(client.txn(txn), client.put("k", "", PutOptions::new())).map(drop)
    });

    // The transaction waits for a read index.
    wait_for_gauge(member, "quorate_reads_waiting", 1.0).await;
    wait_for_pending(member, 1).await;

    cluster.members[1].start().await;
    writes.await.unwrap().unwrap();
}

fn hundred_puts(batch: u32) -> TxnRequest {
    let numbered = |key| PutRequest { key: format!("k{batch}/{key}").into(), ..put("") };
    let success = (0..100).map(|key| RequestOp { request: Some(RequestPut(numbered(key))) });
    TxnRequest { success: success.collect(), ..TxnRequest::default() }
}

/// Returns a transaction that reads all keys `count` times, and then sets the key `t`.
fn reads_and_put(count: usize) -> TxnRequest {
    let all = RangeRequest { key: "a".into(), range_end: "z".into(), ..RangeRequest::default() };
    let requests = vec![RequestRange(all); count].into_iter().chain([RequestPut(put("t"))]);
    let success = requests.map(|request| RequestOp { request: Some(request) }).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

#[tokio::test(start_paused = true)]
async fn keys_that_arrive_after_the_estimate_cause_a_retry_or_a_refusal() {
    const BATCHES: u32 = 30;
    let mut cluster = start_without_quorum().await;
    let member = &cluster.members[0];
    let writer = KvClient::new(member.channel());
    let puts = tokio::spawn(async move {
        let batches = (0..BATCHES).map(hundred_puts);
        try_join_all(batches.map(async |batch| writer.clone().txn(batch).await)).await
    });
    wait_for_pending(member, BATCHES).await;

    // Both transactions are admitted while their ranges are still empty.
    let [cheap, costly] = [1, 100].map(|reads| {
        let mut client = KvClient::new(member.channel());
        tokio::spawn(async move { client.txn(reads_and_put(reads)).await })
    });
    wait_for_pending(member, BATCHES + 2).await;

    cluster.members[1].start().await;
    puts.await.unwrap().unwrap();
    cheap.await.unwrap().unwrap();
    let refusal = costly.await.unwrap().unwrap_err();
    assert_eq!(ErrorKind::of(refusal.message()), Some(ErrorKind::TxnTooCostly));

    let read = RangeRequest { key: "t".into(), ..RangeRequest::default() };
    let stored = KvClient::new(cluster.members[0].channel()).range(read).await.unwrap();
    assert_eq!(stored.into_inner().kvs[0].version, 1);
}

#[tokio::test(start_paused = true)]
async fn one_connection_cannot_fill_the_quota_with_leases() {
    const QUOTA: u64 = 400_000;
    let cluster = start(&[(512 * MIB, QUOTA)]).await;
    let member = &cluster.members[0];
    let used = LEASE_BYTES * grant_all(member).await;
    assert!((QUOTA * 45 / 100..QUOTA * 55 / 100).contains(&used), "{used}");

    // Another connection receives half of the rest. Its requests have a session.
    let client = member.client(WAIT_MAX);
    let mut count = 0;
    while !is_no_space(&client.lease_grant(600, LeaseOptions::new()).await) {
        count += 1;
        assert!(LEASE_BYTES * count < QUOTA * 30 / 100);
    }
    assert!(QUOTA * 15 / 100 < LEASE_BYTES * count && !has_alarm(member).await);

    // Leases with keys are data, so they may fill the rest.
    let client = member.client(WAIT_MAX);
    for key in 0.. {
        let leased = async {
            let options =
                PutOptions::new().lease(client.lease_grant(600, LeaseOptions::new()).await?.id);
            client.put(format!("k{key}"), vec![7; 500], options).await
        };
        if is_no_space(&leased.await) {
            break;
        }
        assert!(key < 1000, "the quota rejected no write");
    }
    assert!(QUOTA * 99 / 100 < member.status().await.unwrap().db_size.unsigned_abs());
}

/// Copies the values of the first `count` keys in one transaction.
async fn copy(member: &Member, count: usize) -> Result<(), tonic::Status> {
    let copy = |key| {
        let put = PutRequest { key: format!("k{key}").into(), ignore_value: true, ..put("") };
        RequestOp { request: Some(RequestPut(put)) }
    };
    let txn = TxnRequest { success: (0..count).map(copy).collect(), ..TxnRequest::default() };
    KvClient::new(member.channel()).txn(txn).await.map(drop)
}

#[tokio::test(start_paused = true)]
async fn members_with_different_limits_refuse_differently_and_stay_equal() {
    let cluster =
        start(&[(256 * MIB, 12 * MIB), (512 * MIB, 99 * MIB), (8192 * MIB, 99 * MIB)]).await;
    let clients = cluster.clients(WAIT_MAX);
    for key in 0..40 {
        clients[0].put(format!("k{key}"), vec![7; 100_000], PutOptions::new()).await.unwrap();
    }

    // Three copies of all values would exceed the smallest quota by more than a quarter.
    copy(&cluster.members[2], 40).await.unwrap();
    assert_eq!(copy(&cluster.members[0], 40).await.unwrap_err().message(), NO_SPACE);

    let load = cluster.members.iter().zip(&clients).map(async |(member, client)| {
        copy(member, 2).await.unwrap();
        let lease = client.lease_grant(600, LeaseOptions::new()).await?.id;
        try_join_all((0..5).map(|_| client.txn(costly_txn()))).await?;
        client.put(format!("l{lease}"), "", PutOptions::new().lease(lease)).await?;
        client.lease_revoke(lease).await
    });
    try_join_all(load).await.unwrap();
    assert!(1000 < grant_all(&cluster.members[0]).await);

    let mut states = Vec::new();
    for (member, client) in cluster.members.iter().zip(&clients) {
        assert!(!has_alarm(member).await);
        let mut maintenance = MaintenanceClient::new(member.channel());
        let hashed = maintenance.hash_kv(HashKvRequest { revision: 0 }).await.unwrap().into_inner();
        states.push((
            hashed.hash,
            hashed.hash_revision,
            client.lease_list().await.unwrap().leases.len(),
        ));
    }
    assert_eq!(states, [states[0]; 3]);
}

#[tokio::test(start_paused = true)]
async fn waiters_that_exhaust_their_share_leave_the_holder_able_to_unlock() {
    let cluster = start(&[(256 * MIB, 64 * MIB)]).await;
    let client = LockClient::new(cluster.members[0].channel());
    let request = LockRequest { name: vec![b'n'; 50_000].into(), lease: 0 };
    let lock = async || client.clone().lock(request.clone()).await;
    let key = lock().await.unwrap().into_inner().key;

    let mut waiters: FuturesUnordered<_> = (0..100).map(|_| lock()).collect();

    // The share ends for some waiters at their arrival, and for others at their first watcher.
    let mut refusals = 0;
    while let Ok(ended) = timeout(Duration::from_secs(1), waiters.next()).await {
        let refused = ended.expect("some waiters remain").unwrap_err();
        assert!(refused.message().contains("too many"), "{refused}");
        refusals += 1;
    }
    assert_ne!(refusals, 0);

    client.clone().unlock(UnlockRequest { key }).await.unwrap();
    while waiters.next().await.expect("a waiter acquires the lock").is_err() {}
}

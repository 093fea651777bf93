//! Locks at the server, without a client library's retries.

use quorate_client::{LeaseOptions, WatchOptions};
use quorate_harness::in_time;
use quorate_harness::process::WAIT_MAX;
use quorate_proto::v3lockpb::lock_client::LockClient;
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};
use quorate_servers::Cluster;
use tokio::task::JoinSet;
use tonic::Code;
use tonic::transport::Channel;

async fn lock(channel: Channel, lease: i64) -> Result<(), Code> {
    let request = LockRequest { name: "l".into(), lease };
    let locked = in_time(LockClient::new(channel).lock(request)).await;
    locked.map(drop).map_err(|status| status.code())
}

async fn unlock(channel: Channel, key: &'static str) {
    LockClient::new(channel).unlock(UnlockRequest { key: key.into() }).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_lock_call_deletes_its_key_unless_a_retry_uses_it() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);
    for id in 1..=3 {
        client.lease_grant(600, LeaseOptions::new().id(id)).await.unwrap();
    }
    lock(member.channel(), 1).await.unwrap();

    let mut watch = client.watch("l/", WatchOptions::new().prefix()).await.unwrap();
    let mut changed =
        async || in_time(watch.next()).await.unwrap().events.remove(0).kv.unwrap().key;
    let channel = member.channel();
    let mut calls = Vec::new();
    for lease in [2, 3, 2] {
        calls.push(tokio::spawn(lock(channel.clone(), lease)));
        assert_eq!(changed().await, format!("l/{lease}"));
    }

    let retry = calls.pop().unwrap();
    calls.iter().for_each(|call| call.abort());
    assert_eq!(changed().await, "l/3");

    unlock(channel, "l/1").await;
    assert_eq!(changed().await, "l/1");
    assert_eq!(retry.await.unwrap(), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn waiting_lock_calls_leave_a_stream_for_the_release() {
    let mut cluster = Cluster::new(1).with_memory_limit(128 << 20);
    cluster.start_all().await;
    let member = &cluster.members[0];
    let channel = member.channel();
    let client = member.client(WAIT_MAX);
    for id in 1..=2 {
        client.lease_grant(600, LeaseOptions::new().id(id)).await.unwrap();
    }
    lock(channel.clone(), 1).await.unwrap();

    let mut calls: JoinSet<_> = (0..1_000).map(|_| lock(channel.clone(), 2)).collect();
    assert_eq!(calls.join_next().await.unwrap().unwrap(), Err(Code::ResourceExhausted));

    unlock(channel, "l/1").await;
    assert!(calls.join_all().await.into_iter().flatten().count() >= 100);
}

#[tokio::test(start_paused = true)]
async fn waiters_at_several_members_get_the_lock_in_order_although_some_leave() {
    const WAITERS: i64 = 24;
    let leaves = |lease: i64| lease % 4 == 0;

    let cluster = Cluster::start(3).await;
    let client = cluster.members[0].client(WAIT_MAX);
    for id in 1..=WAITERS {
        client.lease_grant(600, LeaseOptions::new().id(id)).await.unwrap();
    }

    let mut watch = client.watch("l/", WatchOptions::new().prefix()).await.unwrap();
    let mut calls = JoinSet::new();
    for (lease, member) in (1..=WAITERS).zip(cluster.members.iter().cycle()) {
        let channel = member.channel();
        calls.spawn(async move { lock(channel, lease).await.map(|()| lease) });
        in_time(watch.next()).await.unwrap();
    }

    let mut next = async || calls.join_next().await.unwrap().unwrap();
    assert_eq!(next().await, Ok(1));
    for lease in (1..=WAITERS).filter(|&lease| leaves(lease)) {
        client.lease_revoke(lease).await.unwrap();
        assert!(next().await.is_err());
    }

    let mut holder = 1;
    for lease in (2..=WAITERS).filter(|&lease| !leaves(lease)) {
        client.lease_revoke(holder).await.unwrap();
        assert_eq!(next().await, Ok(lease));
        holder = lease;
    }
}

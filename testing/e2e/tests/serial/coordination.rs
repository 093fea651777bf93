//! Leases and locks at the server, without a client library's retries.

use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_client::{RangeOptions, WatchOptions};
use quorate_cluster::process::WAIT_MAX;
use quorate_cluster::{Cluster, Member, exclusive};
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use quorate_proto::v3lockpb::lock_client::LockClient;
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};
use rustix::process::Signal;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Code;
use tonic::transport::Channel;

fn with_cluster(members: usize, test: impl AsyncFnOnce(Cluster)) {
    let _guard = exclusive();
    let limited = async { timeout(WAIT_MAX, test(Cluster::start(members))).await };
    Runtime::new().unwrap().block_on(limited).expect("the test ends in time");
}

async fn grant(member: &Member, id: i64, ttl: i64) {
    let request = LeaseGrantRequest { id, ttl };
    LeaseClient::new(member.channel()).lease_grant(request).await.unwrap();
}

/// Sends `count` keep-alives at once, and returns the time to live in each response.
async fn renew(member: &Member, id: i64, count: usize) -> Vec<i64> {
    let requests = stream::repeat(LeaseKeepAliveRequest { id }).take(count);
    let responses = LeaseClient::new(member.channel()).lease_keep_alive(requests).await.unwrap();
    responses.into_inner().map_ok(|response| response.ttl).try_collect().await.unwrap()
}

async fn lock(channel: Channel, lease: i64) -> Result<(), Code> {
    let locked = LockClient::new(channel).lock(LockRequest { name: "l".into(), lease }).await;
    locked.map(drop).map_err(|status| status.code())
}

async fn unlock(channel: Channel, key: &'static str) {
    LockClient::new(channel).unlock(UnlockRequest { key: key.into() }).await.unwrap();
}

/// The paused leader wakes up with an expired timer, as in etcd#15247.
#[test]
fn a_paused_leader_does_not_end_a_renewed_lease() {
    with_cluster(3, async |mut cluster| {
        let paused = cluster.leader().await;
        let other = (paused + 1) % 3;
        grant(&cluster.members[other], 1, 3).await;
        assert_eq!(renew(&cluster.members[other], 1, 5_000).await, [3; 5_000]);
        for (signal, member, ttl) in [(Signal::STOP, other, 3), (Signal::CONT, paused, 1)] {
            // A second lease, which is not renewed, measures the time.
            grant(&cluster.members[other], 2, ttl).await;
            lock(cluster.members[other].channel(), 2).await.unwrap();
            cluster.members[paused].process().signal(signal);
            let client = cluster.members[member].client(WAIT_MAX);
            while client.get("l/2", RangeOptions::new()).await.unwrap().count > 0 {
                assert_eq!(renew(&cluster.members[member], 1, 1).await, [3]);
            }
        }
        assert_eq!(renew(&cluster.members[paused], 2, 1).await, [0]);
    });
}

#[test]
fn a_cancelled_lock_call_deletes_its_key_unless_a_retry_uses_it() {
    with_cluster(1, async |cluster| {
        let member = &cluster.members[0];
        stream::iter(1..=3).for_each(|id| grant(member, id, 600)).await;
        lock(member.channel(), 1).await.unwrap();
        let client = member.client(WAIT_MAX);
        let mut watch = client.watch("l/", WatchOptions::new().prefix()).await.unwrap();
        let mut changed = async || watch.next().await.unwrap().events.remove(0).kv.unwrap().key;
        let (channel, mut calls) = (member.channel(), Vec::new());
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
    });
}

#[test]
fn waiting_lock_calls_leave_a_stream_for_the_release() {
    with_cluster(1, async |cluster| {
        let mut cluster = cluster.with_memory_limit(128 << 20);
        cluster.members[0].kill();
        cluster.start_all();
        let (member, channel) = (&cluster.members[0], cluster.members[0].channel());
        stream::iter(1..=2).for_each(|id| grant(member, id, 600)).await;
        lock(channel.clone(), 1).await.unwrap();
        let mut calls: JoinSet<_> = (0..1_000).map(|_| lock(channel.clone(), 2)).collect();
        assert_eq!(calls.join_next().await.unwrap().unwrap(), Err(Code::ResourceExhausted));
        unlock(channel, "l/1").await;
        assert!(calls.join_all().await.into_iter().flatten().count() >= 100);
    });
}

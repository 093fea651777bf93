//! Leases at a paused leader, without a client library's retries.

use futures_util::{StreamExt, TryStreamExt, stream};
use quorate_client::RangeOptions;
use quorate_harness::process::WAIT_MAX;
use quorate_harness::{Cluster, Member};
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use quorate_proto::v3lockpb::LockRequest;
use quorate_proto::v3lockpb::lock_client::LockClient;
use rustix::process::Signal;
use tokio::runtime::Runtime;
use tokio::time::timeout;

fn with_cluster(members: usize, test: impl AsyncFnOnce(Cluster)) {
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
            let request = LockRequest { name: "l".into(), lease: 2 };
            LockClient::new(cluster.members[other].channel()).lock(request).await.unwrap();
            cluster.members[paused].process().signal(signal);
            let client = cluster.members[member].client(WAIT_MAX);
            while client.get("l/2", RangeOptions::new()).await.unwrap().count > 0 {
                assert_eq!(renew(&cluster.members[member], 1, 1).await, [3]);
            }
        }
        assert_eq!(renew(&cluster.members[paused], 2, 1).await, [0]);
    });
}

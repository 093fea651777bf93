//! Many concurrent calls on one connection, at a member with little memory.

use bytes::Bytes;
use futures_util::future::try_join_all;
use quorate_harness::Cluster;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};

use crate::memory::checked_peak;

fn start(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(1).with_memory_limit(512 << 20);
    cluster.members[0].flags = flags.iter().map(|flag| (*flag).into()).collect();
    cluster.start_all();
    cluster
}

#[tokio::test]
async fn large_requests_wait_their_turn() {
    let cluster = start(&["--client-timeout=60000"]);
    let member = &cluster.members[0];
    let data = Bytes::from(vec![7; 1_500_000]);
    let kv = KvClient::new(member.channel());
    // Most of the requests are reads, because the values would not fit the quota.
    let call = async |number: usize| match number % 32 {
        0 => {
            let put = PutRequest { key: "k".into(), value: data.clone(), ..Default::default() };
            kv.clone().put(put).await.map(drop)
        }
        _ => {
            let range = RangeRequest { key: data.clone(), ..Default::default() };
            kv.clone().range(range).await.map(drop)
        }
    };
    try_join_all((0..256).map(call)).await.unwrap();
    let peak = checked_peak(member);
    assert!(peak < 250, "the member has used {peak} MiB");
}

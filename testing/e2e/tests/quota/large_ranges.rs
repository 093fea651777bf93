//! Three clients read the same 600 MB at once, as API servers do when they fill their caches.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use procfs::process::Process;
use quorate_client::PutOptions;
use quorate_harness::process::WAIT_MAX;
use quorate_harness::programs::require_etcd;
use quorate_harness::{Cluster, Member, Server, Timing, print_line};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;

const LIMIT: u64 = 2 << 30;
const PAIRS: usize = 60_000;
static VALUE: [u8; 10_000] = [7; _];

/// Starts and fills a member. Returns the median time of the three reads, and its peak memory.
async fn measure(member: &mut Member) -> (Duration, u64) {
    member.timing = Some(Timing::SLOW);
    member.wrapper = vec!["env".into(), format!("QUORATE_MEMORY_LIMIT={LIMIT}")];
    member.start();
    member.wait_until_serving().await;
    let client = member.client(WAIT_MAX);
    let put = async |at| {
        client.put(format!("k{at:05}"), &VALUE[..], PutOptions::new()).await.unwrap();
    };
    stream::iter(0..PAIRS).for_each_concurrent(128, put).await;
    let read = async |_| {
        let range = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let mut kv = KvClient::new(member.channel()).max_decoding_message_size(usize::MAX);
        let pairs = kv.range(range).await.unwrap().into_inner().kvs;
        assert_eq!(pairs.iter().filter(|pair| pair.value == VALUE[..]).count(), PAIRS);
    };
    let mut times = Vec::new();
    for _ in 0..3 {
        let started = Instant::now();
        join_all((0..3).map(read)).await;
        times.push(started.elapsed());
    }
    times.sort_unstable();
    let process = Process::new(member.process().id().cast_signed()).unwrap();
    (times[1], 1024 * process.status().unwrap().vmhwm.unwrap())
}

#[tokio::test]
#[ignore = "needs etcd, an optimised build and gigabytes of memory"]
async fn three_clients_read_600_mb_at_once() {
    let (time, peak) = measure(&mut Cluster::new(1).members[0]).await;
    print_line(&format!("quorate: {time:.2?}, with a peak of {} MiB", peak >> 20));
    assert!(peak < LIMIT);
    let etcd = require_etcd();
    let mut cluster = Cluster::new(1);
    cluster.members[0].server = Server::Etcd(etcd);
    let (etcd_time, peak) = measure(&mut cluster.members[0]).await;
    let ratio = time.div_duration_f64(etcd_time);
    print_line(&format!(
        "etcd: {etcd_time:.2?}, with a peak of {} MiB; ratio {ratio:.2}",
        peak >> 20
    ));
}

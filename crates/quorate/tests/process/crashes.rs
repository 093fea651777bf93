//! Members that die by SIGKILL, and restart from their files.

use quorate_client::{Client, Operation, Options, PutOptions, RangeOptions, Txn};
use quorate_harness::process::WAIT_MAX;
use quorate_harness::{Cluster, Member};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

const WRITERS: usize = 8;

/// The number of acknowledged puts before the crash, and again after it.
const PUTS: usize = 200;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leader_that_dies_under_load_loses_and_repeats_no_write() {
    let mut cluster = Cluster::start(3);
    let urls = cluster.members.iter().map(Member::client_url);
    let client = Client::connect(urls, Options::new().request_timeout(WAIT_MAX)).unwrap();

    let (progress, mut acknowledged) = mpsc::unbounded_channel();
    let mut writers = JoinSet::new();
    for number in 0..WRITERS {
        writers.spawn(write(client.clone(), format!("writer/{number}"), progress.clone()));
    }
    drop(progress);

    wait_for_puts(&mut acknowledged).await;
    let leader = cluster.leader().await;
    cluster.members[leader].kill();
    wait_for_puts(&mut acknowledged).await;
    drop(acknowledged);
    let counts = writers.join_all().await;

    cluster.members[leader].start();
    cluster.members[leader].wait_until_ready();

    // The version of a key counts its puts, so it reveals a lost one and a repeated one.
    for client in cluster.clients(WAIT_MAX) {
        for (key, count) in &counts {
            let found = client.get(key.clone(), RangeOptions::new()).await.unwrap();
            assert_eq!(found.kvs[0].version, *count, "{key}");
            assert_eq!(found.kvs[0].value, count.to_string(), "{key}");
        }
    }
}

/// Overwrites a key until `progress` is closed. Returns the key and the number of its puts.
async fn write(client: Client, key: String, progress: mpsc::UnboundedSender<()>) -> (String, i64) {
    let mut count = 0;
    loop {
        count += 1;
        if count % 2 == 0 {
            client.put(key.clone(), count.to_string(), PutOptions::new()).await.unwrap();
        } else {
            let put = Operation::put(key.clone(), count.to_string(), PutOptions::new());
            client.txn(Txn::new().and_then([put])).await.unwrap();
        }

        if progress.send(()).is_err() {
            return (key, count);
        }
    }
}

/// Waits for [`PUTS`] more acknowledgements than those that have already arrived.
async fn wait_for_puts(acknowledged: &mut mpsc::UnboundedReceiver<()>) {
    for _ in 0..acknowledged.len() + PUTS {
        acknowledged.recv().await.expect("the writers run");
    }
}

#[tokio::test]
async fn a_cluster_with_mutual_tls_keeps_a_write_if_all_members_die() {
    let mut cluster = Cluster::start_tls(3);
    cluster.members[0].client(WAIT_MAX).put("k", "v", PutOptions::new()).await.unwrap();

    cluster.members.iter_mut().for_each(Member::kill);
    cluster.start_all();

    for client in cluster.clients(WAIT_MAX) {
        let found = client.get("k", RangeOptions::new()).await.unwrap();
        assert_eq!(found.kvs[0].value, "v");
    }
}

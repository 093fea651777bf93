//! End-to-end tests of snapshots, log compaction and snapshot transfer.

use std::fs;
use std::path::Path;

use quorate_client::{Client, CompactOptions, PutOptions, RangeOptions};
use tokio::runtime::{Builder, Runtime};

use crate::support::cluster::{Cluster, Member};
use crate::support::exclusive;
use crate::support::process::WAIT_MAX;

/// A few dozen values of this size fill a log segment.
const VALUE_BYTES: usize = 1024 * 1024;

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Returns a cluster that creates a snapshot every few megabytes and retains no trailing log.
fn eager(count: usize) -> Cluster {
    let mut cluster = Cluster::new(count);
    for member in &mut cluster.members {
        let settings = ["QUORATE_SNAPSHOT_LOG_BYTES=8000000", "QUORATE_SNAPSHOT_TRAILING_BYTES=0"];
        member.wrapper = ["env"].into_iter().chain(settings).map(str::to_owned).collect();
    }
    cluster
}

/// Overwrites a few keys and compacts their history, so that the log grows but the state does not.
async fn write(client: &Client, from: usize, count: usize) {
    for number in from..from + count {
        let value = format!("{number:08}").repeat(VALUE_BYTES / 8);
        let put = client.put(format!("key{}", number % 4), value, PutOptions::new());
        let put = put.await.expect("a quorum is available");
        if number % 8 == 7 {
            let revision = put.header.expect("answers have a header").revision;
            let compacted = client.compact(revision, CompactOptions::new()).await;
            compacted.expect("the revision is the newest");
        }
    }
}

/// Asserts that the local state of `member` has the last four writes.
async fn holds(member: &Member, last: usize) {
    let client = member.client(WAIT_MAX);
    let answer = client.get("key", RangeOptions::new().prefix().serializable()).await.unwrap();
    let numbers: Vec<usize> = answer
        .kvs
        .iter()
        .map(|kv| std::str::from_utf8(&kv.value[..8]).unwrap().parse().unwrap())
        .collect();
    let mut sorted = numbers.clone();
    sorted.sort_unstable();
    assert_eq!(sorted, (last - 3..=last).collect::<Vec<_>>(), "{}", member.name);
}

fn bytes_of(directory: &Path) -> u64 {
    let files = fs::read_dir(directory).unwrap();
    files.map(|file| file.unwrap().metadata().unwrap().len()).sum()
}

/// A member that is behind the compacted log catches up from a snapshot. The whole cluster also
/// restarts from its snapshots after a crash.
#[test]
fn a_lagging_member_catches_up_from_a_snapshot() {
    let _guard = exclusive();
    let mut cluster = eager(3);
    cluster.start_all();
    let runtime = runtime();
    let leader = runtime.block_on(cluster.leader());
    let away = (leader + 1) % 3;
    let client = cluster.members[leader].client(WAIT_MAX);
    runtime.block_on(write(&client, 0, 8));
    cluster.members[away].kill();
    runtime.block_on(write(&client, 8, 112));
    let held = bytes_of(&cluster.members[leader].data_dir);
    assert!(held < 100 << 20, "120 MiB were written, and {held} bytes are still there");
    cluster.members[away].start();
    let output = &cluster.members[away].process().stderr;
    output.wait_for("installed a peer's snapshot");
    cluster.members[away].wait_until_ready();
    runtime.block_on(holds(&cluster.members[away], 119));
    // The member replicates again, and can restart from the installed snapshot.
    runtime.block_on(write(&client, 120, 4));
    for member in &mut cluster.members {
        member.kill();
    }
    cluster.start_all();
    for member in &cluster.members {
        runtime.block_on(holds(member, 123));
    }
    for member in &mut cluster.members {
        assert!(member.stop().success());
    }
}

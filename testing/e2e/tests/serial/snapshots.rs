//! End-to-end tests of snapshots, log compaction and snapshot transfer.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_client::{Client, CompactOptions, PutOptions, RangeOptions};
use quorate_cluster::process::WAIT_MAX;
use quorate_cluster::programs::program;
use quorate_cluster::{Cluster, Member, exclusive};
use quorate_server::backup::{Backup, HashCheck};
use tokio::runtime::{Builder, Runtime};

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

/// Writes a large value to one of four keys, and returns the revision.
async fn put(client: &Client, number: usize) -> i64 {
    let value = format!("{number:08}").repeat(VALUE_BYTES / 8);
    let put = client.put(format!("key{}", number % 4), value, PutOptions::new());
    put.await.expect("a quorum is available").header.expect("answers have a header").revision
}

/// Overwrites a few keys and compacts their history, so that the log grows but the state does not.
async fn write(client: &Client, from: usize, count: usize) {
    for number in from..from + count {
        let revision = put(client, number).await;
        if number % 8 == 7 {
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
    let held = bytes_of(&cluster.members[leader].files());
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

/// Overwrites a few keys without compacting their history, so that the state grows.
async fn grow(client: &Client, numbers: std::ops::Range<usize>) {
    for number in numbers {
        put(client, number).await;
    }
}

/// Returns a member's complete deltas, oldest first.
fn deltas(member: &Member) -> Vec<PathBuf> {
    let names = fs::read_dir(member.files()).unwrap();
    let names = names.map(|file| file.unwrap().file_name().into_string().unwrap());
    let names = names.filter(|name| name.starts_with("delta-") && name.ends_with(".snap"));
    let mut paths: Vec<_> = names.map(|name| member.files().join(name)).collect();
    paths.sort();
    paths
}

#[test]
fn a_lagging_member_fetches_only_the_deltas_that_it_lacks() {
    let _guard = exclusive();
    let mut cluster = eager(3);
    cluster.start_all();
    let runtime = runtime();
    let leader = runtime.block_on(cluster.leader());
    let away = (leader + 1) % 3;
    let client = cluster.members[leader].client(WAIT_MAX);
    runtime.block_on(grow(&client, 0..8));
    for member in &mut cluster.members {
        member.process().stderr.wait_for("took a snapshot");
    }
    let member = &mut cluster.members[away];
    member.kill();
    let written_at = |member: &Member| deltas(member)[0].metadata().unwrap().modified().unwrap();
    let before = written_at(member);
    runtime.block_on(grow(&client, 8..120));
    member.start();
    member.process().stderr.wait_for("installed a peer's snapshot");
    member.wait_until_ready();
    runtime.block_on(holds(member, 119));
    assert_eq!(written_at(member), before);
}

#[test]
fn a_damaged_delta_is_not_backed_up_and_is_written_again() {
    let _guard = exclusive();
    let mut cluster = eager(1);
    cluster.start_all();
    let runtime = runtime();
    let directory = tempfile::tempdir().unwrap();
    let member = &mut cluster.members[0];
    let client = member.client(WAIT_MAX);
    runtime.block_on(grow(&client, 0..10));
    member.process().stderr.wait_for("took a snapshot");
    let url = member.client_url();
    // Returns whether the backup has a copied delta, and the hash of its content.
    let save = |name| {
        let file = directory.path().join(name);
        let mut command = Command::new(program());
        command.args(["snapshot", "save", "--endpoints", &url]).arg(&file);
        assert!(command.output().unwrap().status.success());
        let is_copy = fs::read(&file).unwrap().windows(5).any(|name| name == b"delta");
        (
            is_copy,
            Backup::load(&file, HashCheck::Verify)
                .unwrap()
                .store
                .reader()
                .view()
                .content_hash(11)
                .unwrap(),
        )
    };
    let (is_copy, hash) = save("intact");
    assert!(is_copy);
    let file = fs::File::options().write(true).open(&deltas(member)[0]).unwrap();
    file.write_all_at(b"damage", file.metadata().unwrap().len() / 2).unwrap();
    assert_eq!(save("damaged"), (false, hash));
    runtime.block_on(grow(&client, 10..18));
    member.process().stderr.wait_for("has replaced an unusable delta");
    runtime.block_on(client.compact(11, CompactOptions::new())).unwrap();
    assert!(!save("compacted").0, "the deltas have compacted versions");
    member.kill();
    member.start();
    member.wait_until_ready();
    runtime.block_on(holds(member, 17));
}

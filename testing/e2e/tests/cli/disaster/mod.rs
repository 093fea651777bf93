//! Disaster recovery: restoring a backup, and replacing a lost or damaged data directory.

mod archive;
mod histories;
mod requests;
mod restore;
mod survivors;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_client::{Client, PutOptions, RangeOptions, TopicOptions};
use quorate_harness::process::{WAIT_MAX, quorate, run_command};
use quorate_harness::{Cluster, Member};
use tokio::runtime::{Builder, Runtime};

/// The number of keys written before the backup starts.
const KEYS: usize = 60;
/// The value of `--bump-revision`.
const BUMP: i64 = 5_000_000;

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

/// Runs a command that must succeed, and returns its output.
fn succeeds(arguments: &[&str]) -> String {
    let outcome = run_command(&mut quorate(arguments));
    assert_eq!(outcome.code, Some(0), "{arguments:?}: {}", outcome.stderr);
    outcome.stdout
}

async fn put(client: &Client, key: &str, value: &str) -> i64 {
    let answer = client.put(key.to_owned(), value.to_owned(), PutOptions::new()).await;
    answer.expect("a quorum is available").header.unwrap().revision
}

/// A key with its value, version, create revision and mod revision.
type Known = (String, String, i64, i64, i64);

/// Reads all keys with a prefix linearizably from `member`. Also returns the revision.
async fn all(member: &Member, prefix: &str) -> (i64, Vec<Known>) {
    let answer = member.client(WAIT_MAX).get(prefix.to_owned(), RangeOptions::new().prefix()).await;
    let answer = answer.expect("a quorum is available");
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let known = answer.kvs.iter().map(|kv| {
        (text(&kv.key), text(&kv.value), kv.version, kv.create_revision, kv.mod_revision)
    });
    (answer.header.unwrap().revision, known.collect())
}

async fn cluster_id(member: &Member) -> u64 {
    member.status().await.unwrap().header.unwrap().cluster_id
}

/// Restores a backup into the data directory of `member`.
fn restore(file: &Path, member: &Member) -> String {
    let bump = BUMP.to_string();
    let data_dir = member.data_dir.to_str().unwrap();
    succeeds(&[
        "snapshot",
        "restore",
        file.to_str().unwrap(),
        "--name",
        &member.name,
        "--data-dir",
        data_dir,
        "--initial-cluster",
        &member.initial_cluster,
        "--initial-cluster-token",
        &member.token,
        "--bump-revision",
        &bump,
    ])
}

/// Saves a backup from one member while a client writes through another. Returns the keys that were
/// written beforehand. Also returns the number of concurrent writes that were acknowledged when the
/// backup started, and when it ended.
fn save_under_writes(
    cluster: &Cluster,
    file: &Path,
    runtime: &Runtime,
) -> (Vec<Known>, [usize; 2]) {
    let writer = &cluster.members[0];
    let queried = &cluster.members[1];
    let client = writer.client(WAIT_MAX);
    let before = runtime.block_on(async {
        client.create_topic("t", TopicOptions::new()).await.unwrap();
        client.append("t", ["taken", "waiting"]).await.unwrap();
        client.pop("t", 1, Some(Duration::ZERO)).await.unwrap();

        for number in 0..KEYS {
            put(&client, &format!("before/{number:03}"), "first").await;
            if number % 3 == 0 {
                put(&client, &format!("before/{number:03}"), "second").await;
            }
        }
        all(writer, "before/").await.1
    });
    assert_eq!(before.len(), KEYS);
    let written = AtomicUsize::new(0);
    let is_over = AtomicUsize::new(0);
    let bounds = std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            runtime.block_on(async {
                while is_over.load(Ordering::Relaxed) == 0 {
                    let number = written.load(Ordering::Relaxed);
                    put(&client, &format!("during/{number:05}"), &number.to_string()).await;
                    written.store(number + 1, Ordering::Relaxed);
                }
            });
        });
        while written.load(Ordering::Relaxed) < 20 && !writing.is_finished() {
            std::thread::yield_now();
        }
        let at_least = written.load(Ordering::Relaxed);
        let endpoint = queried.client_url();
        succeeds(&["snapshot", "save", file.to_str().unwrap(), "--endpoints", &endpoint]);
        is_over.store(1, Ordering::Relaxed);
        writing.join().unwrap();
        [at_least, written.load(Ordering::Relaxed)]
    });
    (before, bounds)
}

/// The restored cluster has all keys and topics of the backup, and a higher revision. It rejects
/// members of the old cluster.
#[test]
fn a_backup_of_a_running_cluster_becomes_another_cluster() {
    let runtime = runtime();
    let mut old = Cluster::start(3);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup.snap");
    let (before, [least, most]) = save_under_writes(&old, &file, &runtime);
    let old_id = runtime.block_on(cluster_id(&old.members[0]));

    // Two new members reuse the peer ports of old members. The third old member keeps running.
    let mut new = Cluster::new_in(directory.path(), 3);
    for index in [1, 2] {
        old.members[index].kill();
        let port = old.members[index].peer_port;
        new.members[index].peer_port = port;
        new.members[index].peer_listener_port = port;
    }
    let pairs: Vec<_> =
        new.members.iter().map(|m| format!("{}={}", m.name, m.peer_url())).collect();
    for member in &mut new.members {
        member.initial_cluster = pairs.join(",");
        member.token = "after the fire".into();
        let output = restore(&file, member);
        assert!(output.contains("Snapshot restored to"), "{output}");
    }
    new.start_all();

    let new_id = runtime.block_on(cluster_id(&new.members[0]));
    assert_ne!(old_id, new_id);
    for member in &new.members {
        let (revision, kept) = runtime.block_on(all(member, "before/"));
        assert_eq!(kept, before, "{}", member.name);
        let newest = kept.iter().map(|known| known.4).max().unwrap();
        assert!(newest + BUMP <= revision, "{newest} + {BUMP} exceeds {revision}");
        let (_, during) = runtime.block_on(all(member, "during/"));
        assert!((least..=most).contains(&during.len()), "{} of {least} to {most}", during.len());
        for (number, known) in during.iter().enumerate() {
            assert_eq!(
                (&known.0[..], &known.1[..]),
                (&format!("during/{number:05}")[..], &number.to_string()[..])
            );
        }
    }

    let taken = runtime
        .block_on(new.members[0].client(WAIT_MAX).pop("t", 9, Some(Duration::ZERO)))
        .unwrap();
    assert!(matches!(&taken[..], [only] if only.id == 2 && only.body == "waiting"), "{taken:?}");

    // The new cluster accepts writes on every member and survives the loss of one.
    let revision = runtime.block_on(all(&new.members[0], "before/")).0;
    for (index, member) in new.members.iter().enumerate() {
        let client = member.client(WAIT_MAX);
        let at = runtime.block_on(put(&client, &format!("after/{index}"), "third"));
        assert!(revision < at, "{at} is not after {revision}");
    }
    new.members[2].kill();
    runtime.block_on(put(&new.members[0].client(WAIT_MAX), "after/3", "without one"));
    new.members[2].start();
    new.members[2].wait_until_ready();
    assert_eq!(runtime.block_on(all(&new.members[2], "after/")).1.len(), 4);

    // The remaining old member connects to the reused ports and is rejected.
    let output = &old.members[0].process().stderr;
    output.wait_for("cluster id");
    old.members[0].kill();
    for member in &mut new.members {
        assert!(member.stop().success());
    }
}

/// Returns all files below a directory.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let below = entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] });
    below.collect()
}

#[test]
fn a_member_with_a_damaged_log_recovers_from_its_peers() {
    let runtime = runtime();
    let mut cluster = Cluster::start(3);
    let leader = runtime.block_on(cluster.leader());
    let damaged = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let client = cluster.members[leader].client(WAIT_MAX);
    runtime.block_on(put(&client, "early", "1"));
    cluster.members[damaged].kill();
    let log = files(&cluster.members[damaged].files());
    let log = log.into_iter().find(|path| path.ends_with("log-0000000000000001.seg")).unwrap();
    let mut bytes = std::fs::read(&log).unwrap();
    bytes[300] ^= 1;
    std::fs::write(&log, bytes).unwrap();
    runtime.block_on(put(&client, "late", "1"));

    cluster.members[damaged].start();
    cluster.members[damaged].process().stderr.wait_for("the log was quarantined");
    cluster.members[damaged].wait_until_ready();
    // The recovered member forms a quorum with the other follower and has all keys.
    runtime.block_on(cluster.members[damaged].votes());
    cluster.members[leader].kill();
    let client = cluster.members[damaged].client(WAIT_MAX);
    runtime.block_on(put(&client, "later", "1"));
    for member in [damaged, other] {
        let (_, found) = runtime.block_on(all(&cluster.members[member], ""));
        let keys: Vec<_> = found.iter().map(|(key, ..)| &**key).collect();
        assert_eq!(keys, ["early", "late", "later"]);
    }
}

//! What operators do after a disaster: a new cluster of a backup, and a member whose disk is lost.

#![expect(clippy::unwrap_used, reason = "the helpers of a test are a test too")]

#[cfg(test)]
mod support;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_client::{Client, PutOptions, RangeOptions};
use support::cluster::{Cluster, Member};
use support::process::{PATIENCE, quorate, run_command};
use tokio::runtime::{Builder, Runtime};

/// Keys that are there before a backup is begun.
const KEYS: usize = 60;
/// How far the revision is moved.
const BUMP: i64 = 5_000_000;

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

/// Runs a command that must succeed; what it prints.
fn says(arguments: &[&str]) -> String {
    let outcome = run_command(&mut quorate(arguments));
    assert_eq!(outcome.code, Some(0), "{arguments:?}: {}", outcome.stderr);
    outcome.stdout
}

async fn put(client: &Client, key: &str, value: &str) -> i64 {
    let answer = client.put(key.to_owned(), value.to_owned(), PutOptions::new()).await;
    answer.expect("a majority is there").header.unwrap().revision
}

/// What is known of a key: value, version, and the revisions of its creation and last change.
type Known = (String, String, i64, i64, i64);

/// All keys with a prefix, as `member` has them once it has caught up; and the revision.
async fn all(member: &Member, prefix: &str) -> (i64, Vec<Known>) {
    let answer = member.client(PATIENCE).get(prefix.to_owned(), RangeOptions::new().prefix()).await;
    let answer = answer.expect("a majority is there");
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let known = answer.kvs.iter().map(|kv| {
        (text(&kv.key), text(&kv.value), kv.version, kv.create_revision, kv.mod_revision)
    });
    (answer.header.unwrap().revision, known.collect())
}

async fn cluster_id(member: &Member) -> u64 {
    member.status().await.unwrap().header.unwrap().cluster_id
}

/// Makes the directory of a member of a new cluster.
fn restore(file: &Path, member: &Member) -> String {
    let bump = BUMP.to_string();
    let data_dir = member.data_dir.to_str().unwrap();
    says(&[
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

/// Saves a backup at `member` while somebody writes through another; what was there before, and how
/// many of the writes beside it were acknowledged before it began and when it had ended.
fn save_under_writes(
    cluster: &Cluster,
    file: &Path,
    runtime: &Runtime,
) -> (Vec<Known>, [usize; 2]) {
    let (writer, asked) = (&cluster.members[0], &cluster.members[1]);
    let client = writer.client(PATIENCE);
    let before = runtime.block_on(async {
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
        let endpoint = asked.client_url();
        says(&["snapshot", "save", file.to_str().unwrap(), "--endpoints", &endpoint]);
        is_over.store(1, Ordering::Relaxed);
        writing.join().unwrap();
        [at_least, written.load(Ordering::Relaxed)]
    });
    (before, bounds)
}

/// A backup that was taken under writes becomes three members that begin anew: all that was there
/// is there, at later revisions, in a cluster that those of the old one cannot enter.
#[test]
fn a_backup_of_a_running_cluster_becomes_another_cluster() {
    let runtime = runtime();
    let mut old = Cluster::start(3);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup.snap");
    let (before, [least, most]) = save_under_writes(&old, &file, &runtime);
    let old_id = runtime.block_on(cluster_id(&old.members[0]));

    // Two of the old members are gone, and the new ones take their places. The third one runs on.
    let mut new = Cluster::new_in(directory.path(), 3);
    for place in [1, 2] {
        old.members[place].kill();
        let port = old.members[place].peer_port;
        new.members[place].peer_port = port;
        new.members[place].peer_listener_port = port;
    }
    let pairs: Vec<_> =
        new.members.iter().map(|m| format!("{}={}", m.name, m.peer_url())).collect();
    for member in &mut new.members {
        member.initial_cluster = pairs.join(",");
        member.token = "after the fire".into();
        let said = restore(&file, member);
        assert!(said.contains("Snapshot restored to"), "{said}");
    }
    new.start_all();

    let new_id = runtime.block_on(cluster_id(&new.members[0]));
    assert_ne!(old_id, new_id);
    for member in &new.members {
        let (revision, kept) = runtime.block_on(all(member, "before/"));
        assert_eq!(kept, before, "{}", member.name);
        let newest = kept.iter().map(|known| known.4).max().unwrap();
        assert!(newest + BUMP <= revision, "{newest} + {BUMP} is beyond {revision}");
        let (_, during) = runtime.block_on(all(member, "during/"));
        assert!((least..=most).contains(&during.len()), "{} of {least} to {most}", during.len());
        for (number, known) in during.iter().enumerate() {
            assert_eq!(
                (&known.0[..], &known.1[..]),
                (&format!("during/{number:05}")[..], &number.to_string()[..])
            );
        }
    }

    // It goes on as any cluster: through each member, and through the loss of one.
    let revision = runtime.block_on(all(&new.members[0], "before/")).0;
    for (place, member) in new.members.iter().enumerate() {
        let client = member.client(PATIENCE);
        let at = runtime.block_on(put(&client, &format!("after/{place}"), "third"));
        assert!(revision < at, "{at} is not after {revision}");
    }
    new.members[2].kill();
    runtime.block_on(put(&new.members[0].client(PATIENCE), "after/3", "without one"));
    new.members[2].start();
    new.members[2].wait_until_ready();
    assert_eq!(runtime.block_on(all(&new.members[2], "after/")).1.len(), 4);

    // The old member that runs asks at the old places, and is told that it is none of these.
    let said = &old.members[0].process().stderr;
    said.wait_for("cluster id");
    old.members[0].kill();
    for member in &mut new.members {
        assert!(member.stop().success());
    }
}

/// A follower loses its disk and is started again as if nothing had happened: it is brought up, and
/// then its vote counts again. While it is not, it does not help one that lacks what was committed.
#[test]
fn a_member_that_lost_its_disk_comes_back_under_its_name() {
    let runtime = runtime();
    let mut cluster = Cluster::start(3);
    let leader = runtime.block_on(cluster.leader());
    let [wiped, other] = [(leader + 1) % 3, (leader + 2) % 3];
    let client = cluster.members[leader].client(PATIENCE);
    runtime.block_on(put(&client, "early", "1"));
    // What is written now is on two disks, and one of them will be lost.
    cluster.members[other].kill();
    for number in 0..30 {
        runtime.block_on(put(&client, &format!("late/{number:02}"), "1"));
    }
    cluster.members[leader].kill();
    cluster.members[wiped].kill();
    std::fs::remove_dir_all(&cluster.members[wiped].data_dir).unwrap();
    cluster.members[wiped].start();
    cluster.members[other].start();
    let said = cluster.members[wiped].process().stderr.clone();
    said.wait_for("waiting for a leader");
    assert!(!said.text().contains("became leader"), "{}", said.text());
    cluster.members[leader].start();
    for member in &cluster.members {
        member.wait_until_ready();
        let (_, late) = runtime.block_on(all(member, "late/"));
        assert_eq!(late.len(), 30, "{}", member.name);
    }
    // The one with the longest log is gone again: the other two are a quorum that can vote.
    runtime.block_on(cluster.members[wiped].votes());
    cluster.members[leader].kill();
    let client = cluster.members[wiped].client(PATIENCE);
    runtime.block_on(put(&client, "together", "1"));
    assert_eq!(runtime.block_on(all(&cluster.members[other], "late/")).1.len(), 30);
}

/// All files below a directory.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let below = entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] });
    below.collect()
}

#[test]
fn a_member_whose_log_is_damaged_is_brought_up_by_the_others() {
    let runtime = runtime();
    let mut cluster = Cluster::start(3);
    let leader = runtime.block_on(cluster.leader());
    let [damaged, other] = [(leader + 1) % 3, (leader + 2) % 3];
    let client = cluster.members[leader].client(PATIENCE);
    runtime.block_on(put(&client, "early", "1"));
    cluster.members[damaged].kill();
    let log = files(&cluster.members[damaged].data_dir);
    let log = log.into_iter().find(|path| path.ends_with("log-0000000000000001.seg")).unwrap();
    let mut bytes = std::fs::read(&log).unwrap();
    bytes[300] ^= 1;
    std::fs::write(&log, bytes).unwrap();
    runtime.block_on(put(&client, "late", "1"));

    cluster.members[damaged].start();
    cluster.members[damaged].process().stderr.wait_for("the log was quarantined");
    cluster.members[damaged].wait_until_ready();
    // It is a quorum with the other, and has all.
    runtime.block_on(cluster.members[damaged].votes());
    cluster.members[leader].kill();
    let client = cluster.members[damaged].client(PATIENCE);
    runtime.block_on(put(&client, "later", "1"));
    for member in [damaged, other] {
        let (_, found) = runtime.block_on(all(&cluster.members[member], ""));
        let keys: Vec<_> = found.iter().map(|(key, ..)| &**key).collect();
        assert_eq!(keys, ["early", "late", "later"]);
    }
}

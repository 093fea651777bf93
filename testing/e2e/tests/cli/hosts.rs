//! The ordinary troubles of a host stop no member, and a member without its data does not serve.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use quorate_client::{CompactOptions, DeleteOptions, PutOptions, RangeOptions};
use quorate_harness::clients::http::Request;
use quorate_harness::process::{Process, WAIT_MAX, run, run_command};
use quorate_harness::{Cluster, Member, READY, Timing, wait_for};
use rustix::process::Signal;

async fn put(member: &Member, key: &str, bytes: usize) {
    let value = vec![b'v'; bytes];
    member.client(WAIT_MAX).put(key.to_owned(), value, PutOptions::new()).await.unwrap();
}

async fn count(member: &Member) -> i64 {
    member.client(WAIT_MAX).get("key/", RangeOptions::new().prefix()).await.unwrap().count
}

/// Adds a second member to a cluster, without starting it.
fn added_to(first: &Member) -> Member {
    first.wait_until_ready();
    let mut second = Member::new("n2", first.data_dir.parent().unwrap());
    let endpoint = first.client_url();
    let url = second.peer_url();
    let added = run(&["--endpoints", &endpoint, "member", "add", "n2", "--peer-urls", &url]);
    assert_eq!(added.code, Some(0), "{added:?}");

    second.initial_cluster = format!("{},n2={url}", first.initial_cluster);
    second.flags.push("--initial-cluster-state=existing".into());
    second
}

fn is_ready(member: &Member) -> bool {
    Request::new("GET", "/readyz").send(member.client_port).is_ok_and(|it| it.status == 200)
}

#[tokio::test]
async fn a_full_closed_or_blocked_log_output_stops_nothing() {
    let (closed_reader, closed) = io::pipe().unwrap();
    drop(closed_reader);
    let (_unread, blocked) = io::pipe().unwrap();
    let mut filler = blocked.try_clone().unwrap();
    std::thread::spawn(move || filler.write_all(&b"\n".repeat(1 << 20)));
    let full = File::options().write(true).open("/dev/full").unwrap();

    let mut cluster = Cluster::new(3);
    let outputs: [Stdio; 3] = [full.into(), closed.into(), blocked.into()];
    for (member, output) in cluster.members.iter_mut().zip(outputs) {
        member.process = Some(Process::try_spawn(member.command().stderr(output)).unwrap());
    }
    for member in &mut cluster.members {
        member.wait_until_serving().await;
        put(member, "key/a", 1).await;
    }

    let metrics = Request::new("GET", "/metrics").send(cluster.members[0].client_port).unwrap();
    assert!(metrics.body.contains("\nquorate_log_lines_lost_total "));
    assert!(!metrics.body.contains("\nquorate_log_lines_lost_total 0"));
    for member in &mut cluster.members {
        assert_eq!(member.stop().code(), Some(0), "{}", member.name);
    }
}

#[tokio::test]
async fn the_signals_of_a_log_rotation_are_ignored() {
    let mut cluster = Cluster::start(1);
    let member = &mut cluster.members[0];
    for signal in [Signal::USR1, Signal::USR2] {
        member.process().signal(signal);
    }
    put(member, "key/a", 1).await;
    assert_eq!(member.stop().code(), Some(0));
}

#[test]
fn a_member_founds_no_cluster_beside_the_remains_of_data() {
    for (remains, expected) in [
        ("member/snap/db.part/identity", "is a restore that was interrupted"),
        ("member/snap/db.etcd", "is a file of etcd"),
        ("member/wal/0000000000000000-0000000000000000.wal", "is a file of etcd"),
    ] {
        let cluster = Cluster::new(1);
        let path = cluster.members[0].data_dir.join(remains);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, "data").unwrap();

        let outcome = run_command(&mut cluster.members[0].command());
        assert!(outcome.code == Some(1) && outcome.stderr.contains(expected), "{outcome:?}");
        assert!(path.exists());
    }
}

#[tokio::test]
async fn a_sole_founder_exits_when_an_unauthenticated_etcd_member_of_its_cluster_calls() {
    let mut cluster = Cluster::start(1);
    let member = &mut cluster.members[0];
    let id = member.status().await.unwrap().header.unwrap().cluster_id;
    let call = |id: u64| {
        let request = Request::new("GET", "/raft/stream/message/1234");
        let request = request.header("x-etcd-cluster-id", &format!("{id:x}"));
        request.header("x-peerurls", "http://127.0.0.1:1")
    };

    assert_eq!(call(id ^ 1).send(member.peer_port).unwrap().status, 404);
    put(member, "key/a", 1).await;

    drop(call(id).send(member.peer_port));
    member.process().stderr.wait_for("still runs a cluster with the same id");
    assert_eq!(member.ended().code(), Some(1));

    member.start();
    member.process().stderr.wait_for(READY);
    let found = member.client(WAIT_MAX).get("key/a", RangeOptions::new()).await.unwrap();
    assert_eq!(found.kvs.len(), 1);
}

#[tokio::test]
async fn a_cluster_that_is_in_an_election_is_not_forced() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader().await;

    // The leader ends last, so no other member has a newer log.
    let mut forced = cluster.members.remove(leader);
    cluster.members.iter_mut().for_each(Member::kill);
    forced.kill();

    // The second member starts during the survey, so both respond before they elect a leader.
    for member in cluster.members.iter_mut().chain([&mut forced]) {
        member.timing = Some(Timing::SLOW);
    }
    cluster.members[0].start();
    cluster.members[0].process().stderr.wait_for("member started");
    forced.flags.push("--force-new-cluster".into());
    forced.start();
    forced.process().stderr.wait_for("asking the other members");
    cluster.members[1].start();

    forced.process().stderr.wait_for("cannot force a new cluster");
    assert_eq!(forced.ended().code(), Some(1));
}

#[test]
fn a_member_stops_if_its_directory_is_deleted() {
    let mut cluster = Cluster::start(1);
    let member = &mut cluster.members[0];
    fs::remove_dir_all(&member.data_dir).unwrap();

    member.process().stderr.wait_for("was deleted or moved while this member was running");
    assert_eq!(member.ended().code(), Some(1));
}

#[tokio::test]
async fn a_member_with_a_new_disk_is_ready_only_once_the_next_disk_may_fail() {
    let mut cluster = Cluster::start(3);
    put(&cluster.members[0], "key/a", 1).await;

    for index in [0, 1, 2, 0] {
        let member = &mut cluster.members[index];
        member.kill();
        fs::remove_dir_all(&member.data_dir).unwrap();
        member.start();
        wait_for("/readyz", async || is_ready(member).then_some(())).await;
    }
    assert_eq!(count(&cluster.members[1]).await, 1);
}

#[tokio::test]
async fn a_learner_that_is_too_small_gets_no_vote_until_the_data_fits() {
    let cluster = Cluster::start(1);
    let voter = &cluster.members[0];
    for number in 0..30 {
        put(voter, &format!("key/{number}"), 100_000).await;
    }

    // Without `--learner`, the leader would promote the member as soon as it has caught up.
    let mut learner = added_to(voter);
    learner.flags.push("--quota-backend-bytes=2000000".into());
    learner.start();
    learner.process().stderr.wait_for("its --quota-backend-bytes is 1.9 MiB, and must exceed");
    put(voter, "key/later", 100_000).await;
    assert!(!is_ready(&learner));

    let client = voter.client(WAIT_MAX);
    let deleted = client.delete("key/", DeleteOptions::new().prefix()).await.unwrap();
    client.compact(deleted.header.unwrap().revision, CompactOptions::new()).await.unwrap();
    wait_for("/readyz", async || is_ready(&learner).then_some(())).await;
}

#[tokio::test]
async fn a_learner_joins_although_an_old_state_exceeds_its_quota() {
    let cluster = Cluster::start(1);
    let voter = &cluster.members[0];
    for number in 0..100 {
        put(voter, &format!("key/{number}"), 100_000).await;
    }
    let client = voter.client(WAIT_MAX);
    let deleted = client.delete("key/", DeleteOptions::new().prefix()).await.unwrap();
    client.compact(deleted.header.unwrap().revision, CompactOptions::new()).await.unwrap();

    let mut learner = added_to(voter);
    learner.flags.push("--quota-backend-bytes=1000000".into());
    learner.start();
    wait_for("/readyz", async || is_ready(&learner).then_some(())).await;
}

/// Returns a stopped member with 40 keys, and the only segment of its log. A checkpoint has the
/// first 30 keys or fewer.
async fn stopped_member() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::new(1);
    let member = &mut cluster.members[0];
    member.flags.push("--snapshot-log-bytes=100000".into());
    member.start();
    member.wait_until_ready();
    for number in 0..30 {
        put(member, &format!("key/{number}"), 10_000).await;
    }

    let files = member.files();
    let with_extension = |extension: &str| {
        let paths = fs::read_dir(&files).unwrap().map(|entry| entry.unwrap().path());
        paths.filter(|path| path.extension().is_some_and(|it| it == extension)).min()
    };
    wait_for("a checkpoint", async || with_extension("snap")).await;
    member.kill();

    member.flags.clear();
    member.start();
    member.wait_until_ready();
    for number in 30..40 {
        put(member, &format!("key/{number}"), 10).await;
    }
    member.kill();
    (cluster, with_extension("seg").unwrap())
}

/// Flips a bit in the first entry that contains `key`.
fn damage(segment: &Path, key: &str) {
    let mut bytes = fs::read(segment).unwrap();
    let at = bytes.windows(key.len()).position(|window| window == key.as_bytes()).unwrap();
    bytes[at] ^= 1;
    fs::write(segment, bytes).unwrap();
}

#[tokio::test]
async fn a_single_member_starts_if_a_checkpoint_covers_the_damage() {
    let (mut cluster, segment) = stopped_member().await;
    damage(&segment, "key/1");

    let member = &mut cluster.members[0];
    for start in 0..2 {
        member.start();
        member.process().stderr.wait_for("a checkpoint covers those entries");
        member.wait_until_ready();
        assert_eq!(count(member).await, 40 + start);
        put(member, "key/later", 1).await;
        member.kill();
    }

    // The damage is still there after the cluster has grown, and the second voter needs this one.
    member.start();
    let mut second = added_to(member);
    second.start();
    second.wait_until_ready();
    member.kill();
    member.start();
    assert_eq!(count(&second).await, 41);
}

#[tokio::test]
async fn a_salvage_saves_the_keys_before_the_damage_and_its_restore_needs_consent() {
    let (mut cluster, segment) = stopped_member().await;
    let member = &mut cluster.members[0];
    let file = member.data_dir.with_extension("snap").display().to_string();
    let directory = member.data_dir.display().to_string();
    let salvage = || run(&["snapshot", "salvage", &file, "--force", "--data-dir", &directory]);

    let complete = salvage();
    assert!(complete.code == Some(0) && complete.stdout.contains("40 keys"), "{complete:?}");

    let own = segment.to_str().unwrap();
    let mistake = run(&["snapshot", "salvage", own, "--force", "--data-dir", &directory]);
    assert!(mistake.stderr.contains("is among the member's own files"), "{mistake:?}");

    damage(&segment, "key/35");
    let refused = run_command(&mut member.command());
    assert!(refused.stderr.contains("quorate snapshot salvage"), "{refused:?}");
    fs::write(member.files().join("identity"), "damaged too").unwrap();
    let partial = salvage();
    assert!(partial.code == Some(3) && partial.stdout.contains("35 keys"), "{partial:?}");
    assert!(partial.stdout.contains("access control is DISABLED"), "{partial:?}");

    member.data_dir.set_extension("restored");
    let identity = member.identity();
    let mut restore = vec!["snapshot", "restore", &file];
    restore.extend(identity.iter().map(String::as_str));
    assert!(run(&restore).stderr.contains("--allow-partial"));
    restore.push("--allow-partial");
    assert_eq!(run(&restore).code, Some(0));
    member.start();
    member.wait_until_ready();
    assert_eq!(count(member).await, 35);
}

#[tokio::test]
async fn a_salvage_needs_only_a_checkpoint_and_never_replaces_a_linked_file() {
    let (cluster, segment) = stopped_member().await;
    let member = &cluster.members[0];
    let directory = member.data_dir.display().to_string();
    let salvage = |file: &Path| {
        run(&["snapshot", "salvage", file.to_str().unwrap(), "--force", "--data-dir", &directory])
    };

    let other_disk = member.data_dir.with_extension("disk");
    fs::rename(member.files(), &other_disk).unwrap();
    symlink(&other_disk, member.files()).unwrap();
    let mistake = salvage(&segment);
    assert!(mistake.stderr.contains("is among the member's own files"), "{mistake:?}");

    for entry in fs::read_dir(&other_disk).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_none_or(|extension| extension == "seg") {
            fs::remove_file(path).unwrap();
        }
    }
    let remains = fs::read_dir(&other_disk).unwrap().count();

    let partial = salvage(&member.data_dir.with_extension("snap"));
    assert!(partial.code == Some(3) && partial.stdout.contains("Snapshot saved"), "{partial:?}");
    assert_eq!(fs::read_dir(&other_disk).unwrap().count(), remains, "a salvage writes nothing");
}

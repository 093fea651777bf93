//! `quorate mirror` between real clusters.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::process::Command;

use futures_util::future::join_all;
use quorate_client::message::KeyValue;
use quorate_client::{
    Client, CompactOptions, DeleteOptions, Operation, Options, PutOptions, RangeOptions, Txn,
    WatchOptions,
};
use quorate_cluster::process::{Lines, Process, WAIT_MAX, quorate, run, run_command};
use quorate_cluster::programs::{require_etcd, require_etcdutl};
use quorate_cluster::{Cluster, Member, Server, wait_for};
use quorate_proto::etcdserverpb::HashKvRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use rustix::process::Signal;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

const SAFE: &str = "safe to switch";

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_move_from_etcd_keeps_every_write_and_revision() {
    move_under_load(etcd(3), Cluster::new(3), Some(&|| quorate(&[]))).await;
}

#[tokio::test]
#[ignore = "needs etcd and etcdutl"]
async fn a_move_to_etcd_keeps_every_write_and_revision() {
    let etcdutl = require_etcdutl();
    move_under_load(Cluster::new(3), etcd(3), Some(&|| Command::new(&etcdutl))).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_plain_copy_keeps_every_write() {
    move_under_load(Cluster::new(3), etcd(3), None).await;
}

/// Mirrors while both leaders and the mirror are killed. `restorer` restores a snapshot first.
async fn move_under_load(
    mut source: Cluster,
    mut target: Cluster,
    restorer: Option<&dyn Fn() -> Command>,
) {
    source.start_all();
    let from = client(&source);
    let to = client(&target);
    let lease = from.lease_grant(600).await.unwrap().id;
    fill(&from, "old", lease).await;
    if let Some(restorer) = restorer {
        restore(&source, &target, restorer);
    }
    target.start_all();
    let is_done = Cell::new(false);
    let load = join_all((0..3).map(|writer| write_until(&from, writer, lease, &is_done)));
    let faults = async {
        let process = mirror(&source, &target, &["--command-timeout", "1s"]);
        mirrored(&process, &from, &to, "started").await;
        for (cluster, key) in [(&mut source, "source killed"), (&mut target, "target killed")] {
            let leader = cluster.leader().await;
            cluster.members[leader].kill();
            mirrored(&process, &from, &to, key).await;
        }
        // A frozen target applies the requests after the mirror has given them up.
        let warnings = process.stderr.text().matches("target is unavailable").count();
        signal(&mut target, Signal::STOP);
        printed(&process.stderr, "target is unavailable", warnings + 1).await;
        signal(&mut target, Signal::CONT);
        mirrored(&process, &from, &to, "thawed").await;
        is_done.set(true);
    };
    let (acknowledged, ()) = tokio::join!(load, faults);
    let last = finish(&source, &target, &[]);

    let pairs = pairs(&to).await;
    assert!(acknowledged.iter().all(|writes| !writes.is_empty()));
    for (key, revision) in acknowledged.concat() {
        let kv = pairs.get(&key).unwrap_or_else(|| panic!("{key} is lost"));
        assert_eq!((&kv.value[..], kv.lease), (key.as_bytes(), lease));
        assert!(restorer.is_none() || kv.mod_revision == revision, "{kv:?} is not at {revision}");
    }
    assert_equal_data(&from, &to).await;
    assert_eq!(last["revisions"], if restorer.is_some() { "identical" } else { "different" });
    if restorer.is_some() {
        assert_eq!(hash(&source).await, hash(&target).await);
    }
}

/// Writes until `is_done`, and returns the acknowledged keys with their revisions.
async fn write_until(
    client: &Client,
    writer: u8,
    lease: i64,
    is_done: &Cell<bool>,
) -> Vec<(String, i64)> {
    let mut acknowledged = Vec::new();
    for number in (0..).take_while(|_| !is_done.get()) {
        let key = format!("load/{writer}/{number}");
        let put = |name: String| Operation::put(name, key.clone(), PutOptions::new().lease(lease));
        let txn = Txn::new().and_then([key.clone(), "hot".into()].map(put));
        if let Ok(response) = client.txn(txn).await {
            acknowledged.push((key, response.header.unwrap().revision));
        }
        if number % 8 == 0 {
            drop(client.delete("hot", DeleteOptions::new()).await);
        }
        // The pause leaves processor time for six members and the mirror.
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    acknowledged
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn large_deletions_and_revocations_stay_one_revision() {
    let (source, target, from, to) = twins().await;
    let lease = from.lease_grant(600).await.unwrap().id;
    for prefix in ["a", "b", "c", "d"] {
        fill(&from, prefix, if prefix == "c" { lease } else { 0 }).await;
    }
    from.delete("a", DeleteOptions::new().prefix()).await.unwrap();
    let delete = |prefix| Operation::delete(prefix, DeleteOptions::new().prefix());
    let mixed = [delete("b"), delete("d"), Operation::put("e", "", PutOptions::new())];
    from.txn(Txn::new().and_then(mixed)).await.unwrap();
    from.lease_revoke(lease).await.unwrap();
    assert_eq!(finish(&source, &target, &[])["revisions"], "identical");
    assert_equal_data(&from, &to).await;
    assert_eq!(hash(&source).await, hash(&target).await);
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn leases_live_as_long_as_in_the_source() {
    let (source, target, from, to) = twins().await;
    let short = from.lease_grant(3).await.unwrap().id;
    let _renewals = from.keep_alive(short).await.unwrap();
    from.put("held", "", PutOptions::new().lease(short)).await.unwrap();
    from.lease_grant(700).await.unwrap();
    let revoked = from.lease_grant(800).await.unwrap().id;
    let process = mirror(&source, &target, &[]);
    printed(&process.stdout, SAFE, 1).await;
    from.lease_revoke(revoked).await.unwrap();
    // The expiry of a longer lease proves that the short one has needed renewals.
    let mut watch = to.watch("clock", WatchOptions::new().no_put()).await.unwrap();
    let clock = from.lease_grant(4).await.unwrap().id;
    from.put("clock", "", PutOptions::new().lease(clock)).await.unwrap();
    let expiry = timeout(WAIT_MAX, watch.next()).await.unwrap().unwrap().revision;
    printed(&process.stdout, &format!("quiet at revision {expiry};"), 1).await;
    assert!(process.stdout.text().contains("do not switch"));
    assert_eq!(to.lease_list().await.unwrap().leases.len(), 2);
    assert_equal_data(&from, &to).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_difference_is_reported_and_replaced_only_on_request() {
    let (source, target, from, to) = twins().await;
    fails(mirror(&source, &source, &[]), 1, "the same cluster");
    put(&from, "planted", "one").await;
    put(&to, "planted", "two").await;
    fails(mirror(&source, &target, &[]), 3, "\"planted\" has another value");
    put(&to, "extra", "").await;
    fails(mirror(&source, &target, &[]), 3, "ahead of the source");
    assert_eq!(pairs(&to).await["planted"].value, "two");
    assert_eq!(finish(&source, &target, &["--overwrite"])["revisions"], "different");
    assert_equal_data(&from, &to).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_foreign_write_stops_the_mirror_and_survives() {
    let (source, target, from, to) = twins().await;
    let mut process = mirror(&source, &target, &[]);
    printed(&process.stdout, SAFE, 1).await;
    process.signal(Signal::STOP);
    put(&to, "contested", "foreign").await;
    put(&from, "contested", "mirrored").await;
    process.signal(Signal::CONT);
    fails(process, 3, "changed the key \"contested\"");
    assert_eq!(pairs(&to).await["contested"].value, "foreign");
}

#[tokio::test]
async fn a_copy_of_a_prefix_survives_a_compaction_and_low_limits() {
    let mut source = Cluster::start(1);
    let mut target = Cluster::new(1);
    target.members[0].flags = vec!["--max-txn-ops=40".into()];
    target.start_all();
    let from = client(&source);
    let to = client(&target);
    for prefix in ["a", "in/1", "z"] {
        fill(&from, prefix, 0).await;
    }
    put(&to, "own", "").await;
    let mut process = mirror(&source, &target, &["--prefix", "in/"]);
    printed(&process.stdout, SAFE, 1).await;
    let revision = compact_unseen(&mut process, &mut source, "in/1").await;
    printed(&process.stdout, "was compacted", 1).await;
    printed(&process.stdout, &format!("quiet at revision {revision};"), 1).await;
    let from = client(&source);
    put(&from, "outside", "").await;
    mirrored(&process, &from, &to, "in/3").await;
    assert_eq!(
        Vec::from_iter(pairs(&to).await.keys()),
        ["__quorate_mirror", "in/2", "in/3", "own"]
    );
    put(&to, "in/4", "").await;
    fails(process, 3, "changed the key \"in/4\"");
    fails(mirror(&source, &target, &["--prefix", "in/"]), 3, "not empty");
}

#[tokio::test]
async fn a_source_that_has_lost_its_data_never_empties_the_copy() {
    for runs_during_loss in [true, false] {
        let mut source = Cluster::start(1);
        let target = Cluster::start(1);
        let to = client(&target);
        put(&client(&source), "only copy", "").await;
        let mut process = mirror(&source, &target, &[]);
        printed(&process.stdout, "in sync", 1).await;
        if !runs_during_loss {
            process.kill();
        }

        source.members[0].kill();
        std::fs::remove_dir_all(&source.members[0].data_dir).unwrap();
        source.start_all();
        if runs_during_loss {
            fails(process, 3, "the target may have the only copy");
        }

        // The new source passes the revision of the copy.
        fill(&client(&source), "new", 0).await;
        put(&client(&source), "newer", "").await;
        for _ in 0..2 {
            fails(mirror(&source, &target, &[]), 3, "--overwrite");
            assert!(pairs(&to).await.contains_key("only copy"));
        }

        finish(&source, &target, &["--overwrite"]);
        assert_equal_data(&client(&source), &to).await;
    }
}

/// The address of the source suddenly leads to another history that is ahead, as after a restore.
#[tokio::test]
async fn no_event_of_another_history_reaches_the_copy() {
    let source = Cluster::start(1);
    let successor = Cluster::start(1);
    let target = Cluster::start(1);
    put(&client(&source), "only copy", "original").await;
    for _ in 0..5 {
        put(&client(&successor), "only copy", "foreign").await;
    }

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let from = listener.local_addr().unwrap().to_string();
    let to = urls(&target).join(",");
    let arguments = ["mirror", "--from", &from, "--to", &to, "--quiet-period", "100ms"];
    let process = Process::spawn(&mut quorate(&arguments));

    tokio::select! {
        () = forward(&listener, &source) => {}
        () = printed(&process.stdout, "safe to switch", 1) => {}
    }
    tokio::select! {
        () = forward(&listener, &successor) => {}
        () = printed(&process.stderr, "Error: ", 1) => {}
    }

    assert_eq!(pairs(&client(&target)).await["only copy"].value, "original");
    fails(process, 3, "the target may have the only copy");
}

/// The source is founded again with the same id. One of its endpoints leads to an old member.
#[tokio::test]
async fn a_member_of_the_replaced_source_does_not_vouch_for_the_new_one() {
    let mut source = Cluster::start(3);
    let target = Cluster::start(1);
    put(&client(&source), "only copy", "original").await;

    let mut process = mirror(&source, &target, &[]);
    printed(&process.stdout, "in sync", 1).await;
    process.signal(Signal::STOP);

    let first = source.members[0].data_dir.clone();
    let old_copy = first.with_extension("old");
    source.members.iter_mut().for_each(Member::kill);
    std::fs::rename(&first, &old_copy).unwrap();
    for member in &source.members[1..] {
        std::fs::remove_dir_all(&member.data_dir).unwrap();
    }

    source.start_all();
    for _ in 0..5 {
        put(&client(&source), "only copy", "foreign").await;
    }

    source.members[0].kill();
    std::fs::remove_dir_all(&first).unwrap();
    std::fs::rename(&old_copy, &first).unwrap();
    source.members[0].start();
    let old_member = source.members[0].client(WAIT_MAX);
    let endpoint = source.members[0].endpoint();
    wait_for("the old member's status", async || old_member.status(&endpoint).await.ok()).await;

    process.signal(Signal::CONT);
    fails(process, 3, "founded again");
    assert_eq!(pairs(&client(&target)).await["only copy"].value, "original");
}

/// Connects each caller to the first member of `cluster`. A drop ends the connections.
async fn forward(listener: &TcpListener, cluster: &Cluster) {
    let address = cluster.members[0].client_url().replace("http://", "");
    let mut connections = JoinSet::new();

    loop {
        let (mut caller, _) = listener.accept().await.unwrap();
        let mut member = TcpStream::connect(&address).await.unwrap();
        connections.spawn(async move { copy_bidirectional(&mut caller, &mut member).await });
    }
}

#[tokio::test]
async fn the_topics_that_stay_behind_are_mentioned() {
    let source = Cluster::start(1);
    let target = Cluster::start(1);
    client(&source).create_topic("jobs").await.unwrap();
    printed(&mirror(&source, &target, &[]).stderr, "does not copy topics", 1).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_compaction_ends_identical_revisions() {
    for flags in [&[][..], &["--overwrite"]] {
        let (mut source, target, _, to) = twins().await;
        let mut process = mirror(&source, &target, flags);
        printed(&process.stdout, SAFE, 1).await;
        let revision = compact_unseen(&mut process, &mut source, "first").await;
        printed(&process.stdout, "do not switch", 1).await;
        if flags.is_empty() {
            fails(process, 3, "a compaction has discarded");
            assert_eq!(Vec::from_iter(pairs(&to).await.keys()), ["first"]);
        } else {
            let line = format!("quiet at revision {revision}; revisions differ");
            printed(&process.stdout, &line, 1).await;
            assert_eq!(Vec::from_iter(pairs(&to).await.keys()), ["__quorate_mirror", "in/2"]);
        }
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn it_is_not_safe_to_switch_while_the_target_misses_writes() {
    let (source, mut target, from, _) = twins().await;
    let process = mirror(&source, &target, &[]);
    printed(&process.stdout, SAFE, 1).await;
    target.members[0].kill();
    let revision = put(&from, "missed", "").await;
    printed(&process.stdout, "do not switch", 1).await;
    target.start_all();
    printed(&process.stdout, &format!("quiet at revision {revision};"), 1).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_mirror_waits_for_its_target_and_can_be_reversed() {
    let mut old = etcd(1);
    let mut new = Cluster::new(1);
    old.start_all();
    let from = client(&old);
    let to = client(&new);
    let lease = from.lease_grant(600).await.unwrap().id;
    fill(&from, "old", lease).await;
    restore(&old, &new, &|| quorate(&[]));
    let mut process = mirror(&old, &new, &["--exit-when-safe"]);
    printed(&process.stderr, "target is unavailable", 1).await;
    put(&from, "late", "").await;
    new.start_all();
    assert!(process.wait(WAIT_MAX).success(), "{}", process.stderr.text());

    fill(&to, "new", to.lease_grant(700).await.unwrap().id).await;
    to.lease_revoke(lease).await.unwrap();
    fails(mirror(&old, &new, &[]), 3, "do not start this mirror again");
    assert_eq!(finish(&new, &old, &[])["revisions"], "identical");
    assert_equal_data(&from, &to).await;
    assert_eq!(hash(&old).await, hash(&new).await);
}

/// Replaces a prefix by the key `in/2`, and compacts before the mirror can read these changes.
async fn compact_unseen(mirror: &mut Process, source: &mut Cluster, prefix: &'static str) -> i64 {
    // The restart ends the watch, so the frozen mirror receives no further events.
    mirror.signal(Signal::STOP);
    source.members[0].kill();
    source.start_all();
    let from = client(source);
    from.delete(prefix, DeleteOptions::new().prefix()).await.unwrap();
    let revision = put(&from, "in/2", "").await;
    from.compact(revision, CompactOptions::new()).await.unwrap();
    mirror.signal(Signal::CONT);
    revision
}

/// Configures a cluster that runs etcd.
fn etcd(count: usize) -> Cluster {
    let mut cluster = Cluster::new(count);
    let program = require_etcd();
    for member in &mut cluster.members {
        member.server = Server::Etcd(program.clone());
        member.flags = vec!["--unsafe-no-fsync".into()];
    }
    cluster
}

/// Starts a source and a target with the same history, as after a restore.
async fn twins() -> (Cluster, Cluster, Client, Client) {
    let mut source = etcd(1);
    let target = Cluster::start(1);
    source.start_all();
    let from = client(&source);
    let to = client(&target);
    assert_eq!(put(&from, "first", "").await, put(&to, "first", "").await);
    (source, target, from, to)
}

fn restore(source: &Cluster, target: &Cluster, restorer: &dyn Fn() -> Command) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("snapshot.db");
    let path = path.to_str().unwrap();
    let url = source.members[0].client_url();
    let saved = run(&["snapshot", "save", path, "--format", "etcd", "--endpoints", &url]);
    assert_eq!(saved.code, Some(0), "{saved:?}");
    for member in &target.members {
        let mut command = restorer();
        command.args(["snapshot", "restore", path, "--name", &member.name, "--bump-revision=0"]);
        command.args(["--initial-cluster", &member.initial_cluster]);
        command.args(["--initial-cluster-token", &member.token]);
        command.args(["--initial-advertise-peer-urls", &member.peer_url()]);
        let restored = run_command(command.arg("--data-dir").arg(&member.data_dir));
        assert_eq!(restored.code, Some(0), "{restored:?}");
    }
}

fn urls(cluster: &Cluster) -> Vec<String> {
    cluster.members.iter().map(|member| member.client_url()).collect()
}

fn client(cluster: &Cluster) -> Client {
    Client::connect(urls(cluster), Options::new()).unwrap()
}

fn signal(cluster: &mut Cluster, signal: Signal) {
    for process in cluster.members.iter_mut().filter_map(|member| member.process.as_mut()) {
        process.signal(signal);
    }
}

fn mirror(source: &Cluster, target: &Cluster, flags: &[&str]) -> Process {
    let from = urls(source).join(",");
    let to = urls(target).join(",");
    let arguments = ["mirror", "--from", &from, "--to", &to, "--quiet-period", "100ms"];
    Process::spawn(quorate(&arguments).args(flags))
}

/// Runs a mirror until it is safe to switch, and returns its last line.
fn finish(source: &Cluster, target: &Cluster, flags: &[&str]) -> serde_json::Value {
    let mut process = mirror(source, target, &[flags, &["--exit-when-safe", "--json"]].concat());
    assert!(process.wait(WAIT_MAX).success(), "{}", process.stderr.text());
    let last: serde_json::Value = process.stdout.lines().last().unwrap().parse().unwrap();
    assert_eq!(last["state"], "safe");
    last
}

fn fails(mut process: Process, code: i32, text: &str) {
    process.stderr.wait_for(text);
    assert_eq!(process.wait(WAIT_MAX).code(), Some(code));
}

/// Waits for output without blocking the test's clients.
async fn printed(lines: &Lines, text: &str, times: usize) {
    let lines = lines.clone();
    let text = text.to_owned();
    tokio::task::spawn_blocking(move || lines.wait_for_times(&text, times)).await.unwrap();
}

/// Writes a key to the source and waits until the target has it, even during an election.
async fn mirrored(mirror: &Process, from: &Client, to: &Client, key: &'static str) {
    let arrival = async {
        let mut watch = loop {
            if let Ok(watch) = to.watch(key, WatchOptions::new()).await {
                break watch;
            }
        };
        while from.put(key, "", PutOptions::new()).await.is_err() {}
        watch.next().await.unwrap()
    };
    let has_arrived = timeout(WAIT_MAX, arrival).await.is_ok();
    assert!(has_arrived, "{key:?} is missing:\n{}{}", mirror.stdout.text(), mirror.stderr.text());
}

async fn put(client: &Client, key: &'static str, value: &'static str) -> i64 {
    client.put(key, value, PutOptions::new()).await.unwrap().header.unwrap().revision
}

/// Writes 384 keys in full transactions. Every second key has the lease.
async fn fill(client: &Client, prefix: &str, lease: i64) {
    for batch in 0..3 {
        let puts = (0..128).map(|number| {
            let options = PutOptions::new().lease(lease * (number % 2));
            Operation::put(format!("{prefix}/{batch}/{number:03}"), "value", options)
        });
        client.txn(Txn::new().and_then(puts)).await.unwrap();
    }
}

async fn pairs(client: &Client) -> BTreeMap<String, KeyValue> {
    let pairs = client.get("", RangeOptions::new().prefix()).await.unwrap().kvs;
    pairs.into_iter().map(|kv| (kv.key.escape_ascii().to_string(), kv)).collect()
}

async fn assert_equal_data(from: &Client, to: &Client) {
    let data = async |client: &Client| {
        let mut ttls = BTreeMap::new();
        let pairs = pairs(client).await.into_values().map(|kv| (kv.key, kv.value, kv.lease));
        for lease in client.lease_list().await.unwrap().leases {
            let ttl = client.lease_time_to_live(lease.id, false).await.unwrap().granted_ttl;
            ttls.insert(lease.id, ttl);
        }
        (Vec::from_iter(pairs), ttls)
    };
    assert_eq!(data(from).await, data(to).await);
}

async fn hash(cluster: &Cluster) -> u32 {
    let mut client = MaintenanceClient::new(cluster.members[cluster.leader().await].channel());
    client.hash_kv(HashKvRequest::default()).await.unwrap().into_inner().hash
}

//! Members without a quorum: their status, their backups, and the choice of one to continue.

use std::time::Duration;

use quorate_client::MemberAddOptions;
use quorate_harness::clients::http::Request;
use quorate_harness::clients::metrics::Page;
use quorate_harness::process::{run, run_command};
use quorate_harness::{Cluster, Member, READY, Timing, wait_for};
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{SnapshotRequest, StatusRequest};
use serde_json::Value;
use tonic::Code;

use super::{runtime, succeeds};

const FORCE: &str = "--force-new-cluster";
const ACCEPT: &str = "--accept-data-loss";
const REFUSAL: &str = "cannot force a new cluster";

/// Returns three stopped members. The first lacks the key `late`, which the second has.
fn stopped_with_a_stale_member(mut cluster: Cluster) -> Cluster {
    let runtime = runtime();
    let put = |member: &Member, key| {
        runtime.block_on(super::put(&member.client(Duration::from_mins(1)), key, "1"));
    };
    cluster.start_all();
    put(&cluster.members[0], "early");
    cluster.members[0].kill();
    put(&cluster.members[1], "late");
    cluster.members[1..].iter_mut().for_each(Member::kill);
    cluster
}

/// Starts a member that may never become ready.
fn start(member: &mut Member, flags: &[&str]) {
    member.flags = flags.iter().map(ToString::to_string).collect();
    member.start();
    member.process().stderr.wait_for("member started");
}

fn keys(member: &Member) -> Vec<String> {
    runtime().block_on(super::all(member, "")).1.into_iter().map(|(key, ..)| key).collect()
}

#[test]
fn a_restarted_member_shows_its_log_but_no_old_state() {
    let mut cluster = stopped_with_a_stale_member(Cluster::new(3));
    let mut last_entries = Vec::new();
    for member in &mut cluster.members[..2] {
        start(member, &["--client-timeout=1s"]);
        let http = Request::new("GET", "/status").send(member.client_port).unwrap().json();
        assert!(http["revision"].is_null() && http["leases"].is_null(), "{http}");
        let last = ["last_term", "last_index"].map(|field| http[field].as_u64().unwrap());
        last_entries.push(last);

        let url = member.client_url();
        let json = succeeds(&["status", "--cluster", "-w", "json", "--endpoints", &url]);
        let status = &serde_json::from_str::<Value>(&json).unwrap()[0]["Status"];
        assert_eq!([&status["quorateLastTerm"], &status["quorateLastIndex"]], last);
        assert!(status["header"]["revision"].is_null() && status["dbSize"].is_null(), "{json}");
        let line = succeeds(&["endpoint", "status", "--endpoints", &url]);
        let fields: Vec<_> = line.split(", ").collect();
        assert_eq!([fields[3], fields[7]], ["-", &last[1].to_string()], "{line}");
        assert!(line.contains("not caught up"), "{line}");

        let page = Page::of(member);
        assert!(0.0 < page.value("quorate_raft_last_term"));
        assert!(!page.values.contains_key("etcd_debugging_mvcc_current_revision"));
        assert!(!page.values.contains_key("etcd_mvcc_db_total_size_in_bytes"));

        let as_etcdctl =
            async { MaintenanceClient::new(member.channel()).status(StatusRequest {}).await };
        assert_eq!(runtime().block_on(as_etcdctl).unwrap_err().code(), Code::Unavailable);
        member.kill();
    }
    assert!(last_entries[0] < last_entries[1], "{last_entries:?}");
}

fn assert_older_log_is_refused(cluster: Cluster) {
    let mut cluster = stopped_with_a_stale_member(cluster);
    let [stale, newer, _] = &mut cluster.members[..] else { unreachable!() };
    start(newer, &[]);
    stale.flags = vec![FORCE.into()];
    // The log has the URLs of the other members, even if the settings lack them.
    stale.initial_cluster = format!("n1={}", stale.peer_url());
    let refused = run_command(&mut stale.command());
    assert_eq!(refused.code, Some(1), "{refused:?}");
    let text = format!("at {} has a newer log", newer.peer_url());
    assert!(refused.stderr.contains(&text), "{refused:?}");
    assert!(refused.stderr.contains("--accept-data-loss"), "{refused:?}");

    newer.kill();
    start(newer, &[FORCE]);
    newer.wait_until_ready();
    assert_eq!(keys(newer), ["early", "late"]);
    let refused = run_command(&mut stale.command());
    assert!(refused.stderr.contains("already belongs to a forced cluster"), "{refused:?}");

    start(stale, &[FORCE, "--accept-data-loss"]);
    stale.wait_until_ready();
    assert_eq!(keys(stale), ["early"]);
}

#[test]
fn a_survivor_with_an_older_log_does_not_force_a_new_cluster() {
    assert_older_log_is_refused(Cluster::new(3));
}

#[test]
fn a_cluster_with_a_leader_is_not_split() {
    let mut cluster = Cluster::start(3);
    let [forced, other, _] = &mut cluster.members[..] else { unreachable!() };
    forced.kill();
    runtime().block_on(super::put(&other.client(Duration::from_mins(1)), "late", "1"));
    forced.flags = vec![FORCE.into()];
    let refused = run_command(&mut forced.command());
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.stderr.contains("still has a majority"), "{refused:?}");
}

#[test]
fn a_new_member_of_a_forced_cluster_does_not_revive_the_old_one() {
    let mut cluster = stopped_with_a_stale_member(Cluster::new_tls(3));
    let [old, forced, _] = &mut cluster.members[..] else { unreachable!() };
    start(forced, &[FORCE]);
    forced.wait_until_ready();
    let client = forced.client(Duration::from_mins(1));
    runtime().block_on(client.member_add(&[old.peer_url()], MemberAddOptions::new())).unwrap();

    old.flags = vec!["--initial-cluster-state=existing".into()];
    let is_refused = |reason| {
        let refused = run_command(&mut old.command());
        assert!(refused.code == Some(1) && refused.stderr.contains(reason), "{refused:?}");
    };
    is_refused("could revive its old cluster");
    forced.kill();
    is_refused("data is superseded");

    start(forced, &[]);
    forced.wait_until_ready();
    std::fs::remove_dir_all(&old.data_dir).unwrap();
    for _ in ["empty", "with its new data"] {
        old.start();
        old.wait_until_ready();
        assert_eq!(keys(old), ["early", "late"]);
        old.kill();
    }
}

/// Returns two running voters. The first was forced, and still has the flag.
fn with_a_forgotten_flag() -> Cluster {
    let mut cluster = Cluster::new(2).with_timing(Timing::FAST);
    cluster.start_all();
    cluster.members.iter_mut().for_each(Member::kill);

    let [first, second] = &mut cluster.members[..] else { unreachable!() };
    start(first, &[FORCE, ACCEPT]);
    first.wait_until_ready();
    let client = first.client(Duration::from_mins(1));
    runtime().block_on(client.member_add(&[second.peer_url()], MemberAddOptions::new())).unwrap();

    std::fs::remove_dir_all(&second.data_dir).unwrap();
    start(second, &["--initial-cluster-state=existing"]);
    second.wait_until_ready();
    cluster
}

fn wait_until_left_behind_is(member: &Member, expected: bool) {
    let marker = member.files().join("left-behind");
    let is_reached = async || (marker.exists() == expected).then_some(());
    runtime().block_on(wait_for("the marker changes", is_reached));
}

#[test]
fn a_forgotten_flag_forks_no_cluster_that_the_member_has_seen_continue() {
    for is_running in [false, true] {
        let mut cluster = with_a_forgotten_flag();
        let [first, second] = &mut cluster.members[..] else { unreachable!() };
        let assert_is_refused = |member: &Member| {
            let refused = run_command(&mut member.command());
            assert!(refused.stderr.contains("continued in another cluster"), "{refused:?}");
        };

        // The first member learns of the other cluster while it runs, or else at its next start.
        if !is_running {
            first.kill();
        }
        second.kill();
        start(second, &[FORCE, ACCEPT]);
        second.wait_until_ready();
        if is_running {
            wait_until_left_behind_is(first, true);
            first.kill();
        } else {
            assert_is_refused(first);
        }

        second.kill();
        assert_is_refused(first);

        start(first, &[]);
        first.kill();
        start(first, &[FORCE, ACCEPT]);
        first.wait_until_ready();
        wait_until_left_behind_is(first, false);
    }
}

/// The other voter may have run on a wrong volume for a while.
#[test]
fn a_member_is_no_longer_left_behind_once_the_other_voter_returns() {
    let mut cluster = with_a_forgotten_flag();
    let first = &mut cluster.members[0];
    first.kill();
    std::fs::write(first.files().join("left-behind"), "").unwrap();

    first.start();
    wait_until_left_behind_is(first, false);
}

#[test]
fn survivors_compare_their_logs_over_mutual_tls() {
    assert_older_log_is_refused(Cluster::new_tls(3));
}

#[test]
fn only_the_newest_of_several_forced_survivors_continues() {
    let mut cluster = stopped_with_a_stale_member(Cluster::new(3));
    for member in &mut cluster.members {
        member.flags = vec![FORCE.into()];
        member.start();
    }
    let mut serving = Vec::new();
    for member in &mut cluster.members {
        if member.process().stderr.wait_for_any(&[READY, REFUSAL]).contains(READY) {
            serving.push(keys(member));
        }
    }
    assert_eq!(serving, [["early", "late"]]);
}

#[test]
fn a_member_that_is_cut_off_sends_a_backup_only_on_request() {
    let runtime = runtime();
    let mut cluster = Cluster::start(2);
    let healthy = Cluster::start(1);
    cluster.members[1].kill();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    let save = |endpoints: &str, flags: &[&str]| {
        let save = ["snapshot", "save", file.to_str().unwrap(), "--force", "--command-timeout=3s"];
        run(&[&save[..], &["--endpoints", endpoints], flags].concat())
    };
    let cut_off = cluster.members[0].client_url();
    let current = healthy.members[0].client_url();
    let refused = save(&cut_off, &[]);
    assert!(refused.code == Some(1) && refused.stderr.contains("--allow-stale"), "{refused:?}");
    assert!(!file.exists());

    let saved = save(&format!("{cut_off},{current}"), &["--allow-stale"]);
    assert!(saved.stdout.contains(&format!("from {current}")), "{saved:?}");
    assert_eq!(saved.stderr, "");

    let stale = save(&cut_off, &["--allow-stale"]);
    assert!(stale.code == Some(0) && stale.stderr.contains("may miss writes"), "{stale:?}");

    // etcdctl has no such flag, and operators rely on it to rescue the data.
    runtime.block_on(async {
        let mut client = MaintenanceClient::new(cluster.members[0].channel());
        let mut chunks = client.snapshot(SnapshotRequest {}).await.unwrap().into_inner();
        while chunks.message().await.unwrap().is_some() {}
    });
}

//! The behaviour that scripts for etcd rely on: the log's keys and texts, and `member add`.
//! The texts are repeated here, so that a change to the product's constants fails a test.

use std::fs;
use std::net::TcpListener;

use quorate_harness::process::{Process, WAIT_MAX, run_command};
use rustix::process::Signal;
use serde_json::Value;

use super::{DEFAULT_URLS, READY, Site, test_with_both};

const CONNECTED: &str = "established TCP streaming connection with remote peer";
const REMOVED: &str = "the member has been permanently removed from the cluster";
const ID_MISMATCH: &str = "ignored streaming request; ID mismatch";
const CLUSTER_MISMATCH: &str = r#""error":"cluster ID mismatch""#;
const FATAL: &str = r#""level":"fatal""#;

/// The texts after which Bitnami's scripts delete the data directory.
const DELETING: [&str; 4] = [REMOVED, ID_MISMATCH, CLUSTER_MISMATCH, FATAL];

const THREE: &str = "--initial-cluster a=http://a:2380,b=http://b:2380,c=http://c:2380";

fn start(site: &Site, host: &str, flags: &str) -> Process {
    site.start(host, &format!("etcd --name {host} --data-dir data {flags}"), &DEFAULT_URLS)
}

fn start_three(site: &Site) -> [Process; 3] {
    let members = ["a", "b", "c"].map(|host| start(site, host, THREE));
    for member in &members {
        member.stderr.wait_for("published local member");
    }
    members
}

fn stop(member: &mut Process) {
    member.signal(Signal::TERM);
    member.wait(WAIT_MAX);
}

/// Runs a client command at the host `a`. It must succeed.
fn succeeds(site: &Site, line: &str) -> String {
    let line = site.localize("a", line);
    let outcome = site.client("a", 2379, &line.split(' ').collect::<Vec<_>>());
    assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
    outcome.stdout
}

/// Returns the first of the five texts that Bitnami's scripts wait for.
fn verdict(member: &Process) -> &'static str {
    let texts = [&DELETING[..], &[CONNECTED]].concat();
    let line = member.stderr.wait_for_any(&texts);
    texts.into_iter().find(|text| line.contains(text)).unwrap()
}

/// Checks the keys of a log line, and returns its level.
fn level(line: &str) -> String {
    let object: Value = serde_json::from_str(line).unwrap();
    let text = |key| object[key].as_str().unwrap_or_else(|| panic!("no {key} in {line}"));
    assert!(line.starts_with(r#"{"level":""#) && !text("msg").is_empty(), "{line}");
    assert!(text("caller").contains(':') && !text("caller").starts_with('/'), "{line}");
    let time = text("ts").replace(|c: char| c.is_ascii_digit(), "0");
    assert!(time.starts_with("0000-00-00T00:00:00.000"), "{line}");
    text("level").to_owned()
}

test_with_both!(the_log_has_the_keys_and_the_texts_that_launchers_read);
fn the_log_has_the_keys_and_the_texts_that_launchers_read(site: Site) {
    let mut member = start(&site, "a", "--log-level debug");
    for text in [
        READY,
        r#""status":"SERVING""#,
        "serving client traffic insecurely",
        "enabled capabilities for version",
        "published local member to cluster through raft",
    ] {
        assert_eq!(level(&member.stderr.wait_for(text)), "info");
    }
    stop(&mut member);
    for line in member.stderr.lines().iter().filter(|_| site.is_quorate) {
        assert!(["debug", "info", "warn"].contains(&&*level(line)), "{line}");
    }
}

#[test]
fn a_failed_start_is_fatal_unless_a_setting_is_invalid() {
    let site = Site::quorate();
    let _taken = TcpListener::bind(("127.0.0.1", site.port("a", 2379))).unwrap();
    for (flags, expected) in [
        ("", "fatal"),
        ("--log-level off", "fatal"),
        ("--log-outputs log", "fatal"),
        ("--listen-peer-urls ftp://b:2380", "error"),
        ("--discovery-srv a", "error"),
        ("--log-level loud", "error"),
    ] {
        let outcome = run_command(&mut site.command("a", &format!("etcd {flags}"), &DEFAULT_URLS));
        assert_eq!(outcome.code, Some(1), "{flags}: {outcome:?}");
        if let Ok(log) = fs::read_to_string(site.home("a").join("log")) {
            assert_eq!(level(&log), expected);
            assert!(outcome.stderr.starts_with("Error: "), "{outcome:?}");
            fs::remove_file(site.home("a").join("log")).unwrap();
        } else {
            assert_eq!(level(&outcome.stderr), expected, "{flags}");
        }
    }
}

#[test]
fn the_log_of_a_restart_shows_whether_the_member_still_belongs_to_the_cluster() {
    let site = Site::quorate();
    let [a, b, mut c] = start_three(&site);
    stop(&mut c);
    c = start(&site, "c", THREE);
    assert_eq!(verdict(&c), CONNECTED);
    stop(&mut c);
    let assert_kept = |member: &Process| {
        let log = member.stderr.text();
        assert!(!DELETING.iter().any(|text| log.contains(text)), "{log}");
    };
    assert_kept(&c);

    succeeds(&site, "member remove c");
    assert_eq!(verdict(&start(&site, "c", THREE)), REMOVED);

    // The cluster now calls a new member at the URL of a directory that has the old one.
    succeeds(&site, "member add c --peer-urls http://c:2380");
    let c = start(&site, "c", THREE);

    // If the leader's entries arrive before that call, the old member knows the new one, and only
    // reports its own removal. Scripts delete the directory after either text.
    c.stderr.wait_for_any(&[ID_MISMATCH, REMOVED]);
    for member in [&a, &b] {
        member.stderr.wait_for("a peer rejected this member");
        assert_kept(member);
    }
}

#[test]
fn the_log_reports_peers_of_another_cluster() {
    const TWO: &str = "--initial-cluster a=http://a:2380,b=http://b:2380";
    let site = Site::quorate();
    let [mut a, mut b] = ["a", "b"].map(|host| start(&site, host, TWO));
    for member in [&a, &b] {
        member.stderr.wait_for(READY);
    }
    a.kill();
    b.kill();
    let a = start(&site, "a", &format!("{TWO} --force-new-cluster"));
    a.stderr.wait_for(READY);
    assert_eq!(verdict(&start(&site, "b", TWO)), CLUSTER_MISMATCH);
}

test_with_both!(a_script_creates_root_although_its_password_is_in_the_environment);
/// The scripts of Bitnami and Milvus end at the first command that fails.
fn a_script_creates_root_although_its_password_is_in_the_environment(mut site: Site) {
    let variables = [&DEFAULT_URLS[..], &["ETCD_ROOT_PASSWORD=secret"]].concat();
    let mut member = site.start("a", "etcd --name a", &variables);
    member.stderr.wait_for(READY);
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        succeeds(&site, line);
    }
    // The other pods wait for this without credentials.
    assert!(succeeds(&site, "auth status").contains("true"));
    stop(&mut member);
    let member = site.start("a", "etcd --name a", &variables);
    member.stderr.wait_for(READY);
    site.client_flags = vec!["--user=root:secret".into()];
    site.assert_one_store(&["a"]);
}

#[test]
fn a_new_voter_is_never_listed_as_a_learner_and_votes_once_it_is_ready() {
    let site = Site::quorate();
    let a = start(&site, "a", "");
    a.stderr.wait_for("published local member");
    let added = succeeds(&site, "member add b --peer-urls http://b:2380 -w json");
    assert!(!added.contains("isLearner"), "{added}");
    let list = succeeds(&site, "member list");
    assert_eq!(list.matches(", false").count(), 2, "{list}");
    let promoted =
        site.client("a", 2379, &["member", "promote", &site.localize("a", "http://b:2380")]);
    let error = promoted.stderr;
    assert!(error.contains("only promote a learner") && !error.contains("in sync"), "{error}");
    site.assert_one_store(&["a"]);

    let flags =
        "--initial-cluster a=http://a:2380,b=http://b:2380 --initial-cluster-state existing";
    let b = start(&site, "b", flags);
    b.stderr.wait_for(READY);
    assert_eq!(site.http_status("b", 2379, "/readyz/non_learner"), 200);
    succeeds(&site, "member remove a");
    site.assert_has_key("b");
}

#[test]
fn a_new_voter_answers_no_request_before_it_votes() {
    for request in ["get key", "put key value"] {
        let site = Site::quorate();
        let a = start(&site, "a", "");
        a.stderr.wait_for("published local member");
        succeeds(&site, "member add b --peer-urls http://b:2380");
        let members = "--initial-cluster a=http://a:2380,b=http://b:2380";
        let b = start(&site, "b", &format!("{members} --initial-cluster-state existing"));
        b.stderr.wait_for("member started");
        let outcome = site.client("b", 2379, &request.split(' ').collect::<Vec<_>>());
        assert!(!outcome.stderr.contains("timed out"), "{outcome:?}");
        assert_eq!(site.http_status("b", 2379, "/readyz/non_learner"), 200, "{outcome:?}");
    }
}

#[test]
fn no_member_is_added_while_one_of_three_is_down_unless_the_check_is_disabled() {
    let site = Site::quorate();
    let [mut a, _b, mut c] = start_three(&site);
    c.kill();
    a.stderr.wait_for("lost the connection to a peer");
    let url = site.localize("a", "http://d:2380");
    for flags in [&[][..], &["--learner"]] {
        let line = [&["member", "add", "d", "--peer-urls", &url], flags].concat();
        let refused = site.client("a", 2379, &line);
        assert!(refused.stderr.contains("etcdserver: unhealthy cluster"), "{refused:?}");
    }
    a.stderr.wait_for("remove the failed member first");
    a.kill();
    a = start(&site, "a", &format!("{THREE} --strict-reconfig-check=false"));
    a.stderr.wait_for(READY);
    succeeds(&site, "member add d --peer-urls http://d:2380");
}

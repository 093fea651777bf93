//! Users after restarts and snapshot transfers, and the offline reset of root's password.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use quorate_client::{Client, Options};
use quorate_harness::clients::http::Request;
use quorate_harness::process::{WAIT_MAX, quorate, run};
use quorate_harness::{Cluster, Member};

const COMPLETED: &str = "completed the offline reset";

fn start(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(3);
    for member in &mut cluster.members {
        member.flags.extend(flags.iter().chain(&["--bcrypt-cost=4"]).map(ToString::to_string));
    }
    cluster.start_all();
    cluster
}

/// Runs a client command, and returns its error message if it fails.
fn call(member: &Member, line: &str) -> Result<(), String> {
    let line = format!("--endpoints {} --command-timeout 60s {line}", member.client_url());
    let outcome = run(&line.split(' ').collect::<Vec<_>>());
    if outcome.code == Some(0) { Ok(()) } else { Err(outcome.stderr) }
}

#[track_caller]
fn assert_fails(result: Result<(), String>, text: &str) {
    assert!(result.as_ref().is_err_and(|error| error.contains(text)), "{result:?}");
}

fn enable(member: &Member) {
    for line in [
        "user add root:old",
        "user add ann:ann",
        "role add app",
        "role grant-permission app readwrite own",
        "user grant-role ann app",
        "auth enable",
    ] {
        call(member, line).unwrap();
    }
}

fn assert_protected(member: &Member) {
    assert_fails(call(member, "get own --consistency s"), "user name is empty");
    assert_fails(call(member, "--user ann:ann get other"), "permission denied");
    call(member, "--user ann:ann put own v").unwrap();
}

fn reset(data_dir: &Path) -> Result<(), String> {
    let input = tempfile::NamedTempFile::new().unwrap();
    fs::write(&input, "new-password\n").unwrap();
    let mut command = quorate(&["auth", "reset-root", "--interactive=false", "--data-dir"]);
    let output = command.arg(data_dir).stdin(File::open(&input).unwrap()).output().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
}

#[tokio::test]
async fn users_survive_a_snapshot_transfer_and_a_crash_of_all_members() {
    let mut cluster = start(&["--snapshot-log-bytes=1000000", "--snapshot-trailing-bytes=0"]);
    let leader = cluster.leader().await;
    let late = (leader + 1) % 3;
    cluster.members[late].kill();
    enable(&cluster.members[leader]);
    let options = Options::new().user("ann", "ann").request_timeout(WAIT_MAX);
    let client = Client::connect([cluster.members[leader].client_url()], options).unwrap();
    let put = async || client.put("own", vec![7; 1_000_000], Default::default()).await.unwrap();
    for _ in 0..40 {
        put().await;
    }

    // The log stays back to the older checkpoint, so the first segment needs further ones to go.
    let log = cluster.members[leader].process().stderr.clone();
    let snapshots = || log.text().matches("wrote a checkpoint").count();
    let enough = snapshots() + 3;
    while snapshots() < enough {
        put().await;
    }
    cluster.members[late].start();
    cluster.members[late].process().stderr.wait_for("installed a peer's checkpoint");
    assert_protected(&cluster.members[late]);
    cluster.members.iter_mut().for_each(Member::kill);
    cluster.start_all();
    cluster.members.iter().for_each(assert_protected);
}

#[test]
fn a_reset_at_one_member_reaches_all_members_once() {
    let mut cluster = start(&[]);
    enable(&cluster.members[0]);
    let data_dir = cluster.members[0].data_dir.clone();
    assert_fails(reset(&data_dir), "stop its member");
    assert_fails(reset(&data_dir.join("missing")), "no member data");
    cluster.members[0].stop();
    reset(&data_dir).unwrap();
    let file = cluster.members[0].files().join("root-reset");
    let hash = fs::read_to_string(&file).unwrap();
    assert!(hash.starts_with("$2a$") && hash.len() == 60);
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    cluster.members[0].start();
    cluster.members[0].process().stderr.wait_for(COMPLETED);
    assert!(!file.exists());
    for member in &cluster.members {
        call(member, "--user root:new-password user list").unwrap();
        assert_protected(member);
    }
    assert_fails(call(&cluster.members[1], "--user root:old user list"), "authentication failed");

    // The file returns, as if its removal had not been durable.
    let status = |member: &Member| run(&["auth", "status", "--endpoints", &member.client_url()]);
    let before = status(&cluster.members[0]).stdout;
    assert!(before.contains("AuthRevision"), "{before}");
    cluster.members[0].stop();
    fs::write(&file, hash).unwrap();
    cluster.members[0].start();
    cluster.members[0].process().stderr.wait_for(COMPLETED);
    assert_eq!(status(&cluster.members[0]).stdout, before);
}

#[test]
fn users_with_the_same_idempotency_key_share_no_reply_and_no_lease() {
    let cluster = start(&[]);
    enable(&cluster.members[0]);
    let put = |member: usize, credentials: &str, key: &str| {
        let request = Request::new("PUT", &format!("/kv/{key}?ttl=600")).body(r#"{"value":1}"#);
        let request = request.header("Authorization", credentials).header("Idempotency-Key", "1");
        let answer = request.send(cluster.members[member].client_port).unwrap();
        assert!(answer.status < 300, "{:?}", answer.parts());
        answer.header("etag").unwrap().to_owned()
    };
    // These are `root:old` and `ann:ann`.
    let root = "Basic cm9vdDpvbGQ=";
    let ann = "Basic YW5uOmFubg==";
    let first = [put(0, root, "other"), put(0, ann, "own")];
    assert_ne!(first[0], first[1]);
    assert_eq!([put(1, root, "other"), put(2, ann, "own")], first);
}

#[test]
fn a_backup_is_private_even_if_its_partial_file_exists() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().unwrap();
    let [file, part, other] = ["a", "a.part", "other"].map(|name| directory.path().join(name));
    fs::write(&other, "").unwrap();
    std::os::unix::fs::symlink(&other, part).unwrap();
    call(&cluster.members[0], &format!("snapshot save {}", file.display())).unwrap();
    assert_eq!(fs::metadata(other).unwrap().len(), 0);
    assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
}

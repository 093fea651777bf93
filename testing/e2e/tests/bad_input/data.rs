//! Data directories that are damaged, in use, or belong to another member.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use quorate_harness::directory::{content, difference, newest_segment, replicated_files};
use quorate_harness::process::{Outcome, Process, WAIT_MAX, quorate, run, run_command};
use quorate_harness::{Cluster, ports};

use crate::records::{self, Kind};

/// Returns a single-member cluster that stored twenty keys and was then killed.
fn killed() -> Cluster {
    let mut cluster = Cluster::start(1);
    let endpoint = format!("127.0.0.1:{}", cluster.members[0].client_port);
    for key in 0..20 {
        let outcome = run(&["put", &format!("key{key}"), "value", "--endpoints", &endpoint]);
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
    }
    cluster.members[0].kill();
    cluster
}

/// Asserts that the member starts, logs `line` once, and has its keys.
fn recovers(cluster: &mut Cluster, line: &str) {
    let member = &mut cluster.members[0];
    member.start();
    member.wait_until_ready();
    let endpoint = format!("127.0.0.1:{}", member.client_port);
    let keys = run(&["get", "key", "--prefix", "--keys-only", "--endpoints", &endpoint]);
    assert_eq!(keys.stdout.matches("key").count(), 20, "{keys:?}");
    let output = member.process().stderr.text();
    assert_eq!(output.lines().filter(|output| output.contains(line)).count(), 1, "{output}");
}

/// Asserts that the start fails with a one-line error and changes no file.
fn rejects(cluster: &Cluster, texts: &[&str]) {
    let member = &cluster.members[0];
    let before = content(&member.data_dir);
    let Outcome { code, stdout, stderr } = run_command(&mut member.command());
    assert_eq!(code, Some(1), "{stderr}");
    assert_eq!((stdout.as_str(), stderr.lines().count()), ("", 1), "not one line: {stderr}");
    for text in texts {
        assert!(stderr.contains(text), "'{text}' is missing: {stderr}");
    }
    assert_unchanged(&before, &member.data_dir);
}

fn assert_unchanged(before: &BTreeMap<PathBuf, Vec<u8>>, directory: &Path) {
    assert_eq!(difference(before, &content(directory)), None, "a file was changed");
}

#[test]
fn of_another_member() {
    let mut cluster = Cluster::start(2);
    for member in &mut cluster.members {
        member.kill();
    }
    cluster.members[0].data_dir = cluster.members[1].data_dir.clone();
    let identity = cluster.members[0].files().join("identity").display().to_string();
    let hint = "correct the configured directory or identity";
    rejects(&cluster, &[&identity, "belongs to member", "not to member", hint]);
}

/// The member restarts with a different `--initial-cluster` and token. As in etcd, it ignores both
/// and uses its data directory.
#[test]
fn that_was_founded_with_other_settings() {
    let mut cluster = killed();
    let member = &mut cluster.members[0];
    member.token = "another".into();
    let other = format!("http://127.0.0.1:{}", ports::free());
    member.initial_cluster = format!("n0={other},n1={}", member.peer_url());
    recovers(&mut cluster, "became leader");
}

#[test]
fn of_a_member_that_runs() {
    let mut cluster = Cluster::start(1);
    settle(&cluster);
    // The second process uses other ports, so that it fails only at the directory lock.
    let client = ports::free();
    let peer = ports::free();
    let member = &cluster.members[0];
    let before = replicated_files(&member.files());
    let mut command = quorate(&["serve", "--name", &member.name]);
    command.arg("--data-dir").arg(&member.data_dir);
    command.args(["--initial-cluster", &member.initial_cluster]);
    command.args(["--initial-cluster-token", &member.token]);
    command.args(["--initial-advertise-peer-urls", &member.peer_url()]);
    command.args(["--listen-client-urls", &format!("http://127.0.0.1:{client}")]);
    command.args(["--listen-peer-urls", &format!("http://127.0.0.1:{peer}")]);
    let Outcome { code, stderr, .. } = run_command(&mut command);
    assert_eq!((code, stderr.lines().count()), (Some(1), 1), "{stderr}");
    for text in
        [&*member.data_dir.display().to_string(), "is in use by another process", "stop that"]
    {
        assert!(stderr.contains(text), "'{text}' is missing: {stderr}");
    }
    assert_eq!(difference(&before, &replicated_files(&member.files())), None);
    assert!(cluster.members[0].stop().success(), "the first one is not disturbed");
}

/// Waits until the member stops writing. It is idle once it has published its client URLs and
/// acknowledged a later write.
fn settle(cluster: &Cluster) {
    let member = &cluster.members[0];
    let endpoint = format!("127.0.0.1:{}", member.client_port);
    let begun = Instant::now();
    while !run(&["member", "list", "--endpoints", &endpoint]).stdout.contains(&member.client_url())
    {
        assert!(begun.elapsed() < WAIT_MAX, "the member never names its client URL");
    }
    assert_eq!(run(&["put", "last", "v", "--endpoints", &endpoint]).code, Some(0));
}

#[test]
fn with_a_torn_last_record() {
    // Imitate a crash during a write: only the start of the next record is on disk.
    let mut cluster = killed();
    let segment = newest_segment(&cluster.members[0].files());
    let mut bytes = fs::read(&segment).unwrap();
    let tail = records::tail(&bytes);
    let torn: Vec<u8> =
        records::MAGIC.into_iter().chain((0..100).map(|byte| byte ^ 0x5a)).collect();
    bytes.resize(bytes.len().max(tail + torn.len()), 0);
    bytes[tail..tail + torn.len()].copy_from_slice(&torn);
    fs::write(&segment, bytes).unwrap();
    let line = format!("dropped an incomplete write from {} at offset {tail}", segment.display());
    recovers(&mut cluster, &line);
}

#[test]
fn with_a_file_that_ends_early() {
    // The file was durably longer, so no crash explains this, and any records may be lost.
    let cluster = killed();
    let segment = newest_segment(&cluster.members[0].files());
    let mut bytes = fs::read(&segment).unwrap();
    let tail = records::tail(&bytes);
    bytes.truncate(tail + 10);
    fs::write(&segment, bytes).unwrap();
    rejects(&cluster, &[&format!("is damaged at offset {tail}"), "quorate snapshot salvage"]);
}

#[test]
fn with_damage_before_the_end() {
    for is_in_header in [true, false] {
        let cluster = killed();
        let segment = newest_segment(&cluster.members[0].files());
        let mut bytes = fs::read(&segment).unwrap();
        let all = records::read(&bytes);
        let blocks: Vec<_> = all.iter().filter(|record| record.kind == Kind::Block).collect();
        let record = blocks[blocks.len() / 2];
        bytes[record.offset + if is_in_header { 40 } else { records::HEADER + 3 }] ^= 0x10;
        fs::write(&segment, bytes).unwrap();
        let file = segment.display().to_string();
        let offset = format!("is damaged at offset {}", record.offset);
        rejects(&cluster, &[&file, &offset, "a checksum is wrong", "quorate snapshot salvage"]);
    }
}

#[test]
fn a_start_after_a_clean_shutdown_logs_no_warning() {
    let mut cluster = Cluster::start(1);
    assert!(cluster.members[0].stop().success());
    let mut process = Process::spawn(&mut cluster.members[0].command());
    process.stderr.wait_for("ready to serve");
    let output = process.stderr.text();
    assert!(!output.contains("dropped") && !output.contains("WARN"), "{output}");
    process.signal(rustix::process::Signal::INT);
    assert!(process.wait(WAIT_MAX).success());
}

//! The settings with which restored members start.

use std::fs;
use std::process::Command;

use quorate_harness::process::{Process, quorate, run, run_command};
use quorate_harness::{Cluster, Member};
use tempfile::TempDir;

use super::{restore, succeeds};

const OTHER_ID: &str = "it rejoins only with --initial-cluster-state existing";

/// A backup with one key.
struct Backup(TempDir);

impl Backup {
    fn new() -> Self {
        let cluster = Cluster::start(1);
        let backup = Self(tempfile::tempdir().unwrap());
        let url = cluster.members[0].client_url();
        succeeds(&["put", "key", "saved", "--endpoints", &url]);
        succeeds(&["snapshot", "save", &backup.path(), "--endpoints", &url]);
        backup
    }

    fn path(&self) -> String {
        self.0.path().join("backup").display().to_string()
    }

    fn restore(&self, cluster: &Cluster) {
        for member in &cluster.members {
            restore(self.path().as_ref(), member);
        }
    }

    /// Restores the default cluster, which has one member.
    fn restore_default(&self, member: &Member) {
        let data_dir = member.data_dir.to_str().unwrap();
        succeeds(&["snapshot", "restore", &self.path(), "--data-dir", data_dir]);
    }
}

/// Returns the member's command without `--initial-cluster` and its token.
fn without_cluster(member: &Member) -> Command {
    let full = member.command();
    let arguments: Vec<_> = full.get_args().skip(1).map(|it| it.to_str().unwrap()).collect();
    let kept = arguments.chunks(2).filter(|pair| !pair[0].starts_with("--initial-cluster"));
    let mut command = quorate(&["serve"]);
    command.args(kept.flatten());
    command
}

/// Asserts that every member has the backup, accepts writes, and lists all members with their URLs.
fn assert_serves(cluster: &Cluster) {
    cluster.members.iter().for_each(Member::wait_until_ready);
    for member in &cluster.members {
        let url = member.client_url();
        assert_eq!(succeeds(&["get", "key", "--endpoints", &url]), "key\nsaved\n");
        succeeds(&["put", &member.name, "1", "--endpoints", &url]);
        let list = succeeds(&["member", "list", "--endpoints", &url]);
        assert_eq!(list.lines().count(), cluster.members.len(), "{list}");
        for listed in &cluster.members {
            assert!(list.contains(&format!(" {},", listed.peer_url())), "{list}");
        }
    }
}

#[track_caller]
fn assert_refused(member: &Member, text: &str) {
    let outcome = run_command(&mut member.command());
    assert!(outcome.code == Some(1) && outcome.stderr.contains(text), "{outcome:?}");
}

/// kubeadm lists only the members that existed when a host joined.
#[test]
fn restored_members_serve_with_the_partial_lists_of_kubeadm() {
    let mut cluster = Cluster::new(3);
    Backup::new().restore(&cluster);
    for (index, member) in cluster.members.iter_mut().enumerate() {
        let pairs: Vec<_> = member.initial_cluster.split(',').take(index + 1).collect();
        member.initial_cluster = pairs.join(",");
        if index != 0 {
            member.flags.push("--initial-cluster-state=existing".into());
        }
        member.start();
    }
    assert_serves(&cluster);
}

#[test]
fn restored_members_serve_without_a_list_and_with_another_token() {
    let mut cluster = Cluster::new(3);
    cluster.members[2].data_dir.push("missing/parents");
    Backup::new().restore(&cluster);
    cluster.members[0].token = "old".into();
    cluster.members[0].start();
    cluster.members[1].process = Some(Process::spawn(&mut without_cluster(&cluster.members[1])));
    cluster.members[2].start();
    assert_serves(&cluster);
    cluster.members[0].process().stderr.wait_for(OTHER_ID);
    let log = cluster.members[2].process().stderr.text();
    assert!(!log.contains(OTHER_ID), "{log}");

    for member in &mut cluster.members {
        member.kill();
        member.token = "old".into();
    }
    cluster.start_all();
    assert_serves(&cluster);
}

#[test]
fn hosts_that_were_restored_as_single_members_do_not_become_separate_clusters() {
    let backup = Backup::new();
    let mut cluster = Cluster::new(2);
    cluster.members.iter().for_each(|member| backup.restore_default(member));
    assert_refused(&cluster.members[0], "--initial-cluster lists n2, but");
    assert_refused(&cluster.members[1], "--keep-restored-members");
    for member in &mut cluster.members {
        member.flags.push("--keep-restored-members".into());
    }
    cluster.start_all();

    // Only the first start compares the settings.
    cluster.members[0].kill();
    cluster.members[0].flags.clear();
    cluster.members[0].start();
    cluster.members[0].wait_until_ready();

    let urls: Vec<_> = cluster.members.iter().map(Member::client_url).collect();
    let status = run(&["endpoint", "status", "--endpoints", &urls.join(",")]);
    assert_eq!((status.code, status.stdout.lines().count()), (Some(1), 2), "{status:?}");
    assert!(status.stderr.contains("separate clusters, because their histories"), "{status:?}");
}

#[test]
fn a_directory_that_was_restored_for_another_member_is_refused() {
    let mut cluster = Cluster::new(2);
    Backup::new().restore(&cluster);
    cluster.members[1].data_dir = cluster.members[0].data_dir.clone();
    cluster.members[1].token = "old".into();
    assert_refused(&cluster.members[1], "was restored for the member n1");
}

#[test]
fn a_different_second_restore_says_what_to_move_away() {
    let backup = Backup::new();
    let cluster = Cluster::new(1);
    let member = &cluster.members[0];
    backup.restore_default(member);
    let data_dir = member.data_dir.to_str().unwrap();
    let token = "--initial-cluster-token=other";
    let again =
        || run(&["snapshot", "restore", &backup.path(), "--data-dir", data_dir, token]).stderr;
    assert!(again().contains(&format!("move {} away", member.files().display())), "{}", again());
    fs::rename(member.files(), member.data_dir.join("old")).unwrap();
    backup.restore_default(member);
}

#[test]
fn a_single_restored_member_adopts_its_settings_and_can_grow() {
    let mut cluster = Cluster::new(2);
    let mut added = cluster.members.remove(1);
    let first = &mut cluster.members[0];
    first.initial_cluster = format!("n1={}", first.peer_url());
    Backup::new().restore_default(first);
    let url = first.client_url();
    cluster.start_all();
    assert_serves(&cluster);

    succeeds(&["member", "add", "n2", "--peer-urls", &added.peer_url(), "--endpoints", &url]);
    added.flags.push("--initial-cluster-state=existing".into());
    added.start();
    cluster.members.push(added);
    assert_serves(&cluster);
    assert!(succeeds(&["member", "list", "--endpoints", &url]).contains(", n1, "));
}

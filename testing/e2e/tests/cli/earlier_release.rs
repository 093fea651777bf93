//! The data of quorate 0.3.0 is refused, and stays unchanged.
//!
//! One member of that release has written all fixtures. It had the keys `greeting`, `leased` and
//! `large`, the user `alice`, and a message in the topic `jobs`. Its segment lacks the final zeros.

use std::fs;
use std::path::Path;
use std::process::Command;

use quorate_harness::Member;
use quorate_harness::directory::{content, difference};
use quorate_harness::process::{quorate, run_command};
use tempfile::TempDir;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/quorate-0.3");
const ARCHIVE: &str = "backups/4d959a0ec8e1e239-plain";
const REFUSAL: &str = "quorate 0.3 or earlier";

#[test]
fn no_start_changes_an_old_directory() {
    for flags in [
        "",
        "--initial-cluster-state=existing",
        "--force-new-cluster --accept-data-loss",
        "--initial-restore=etcd.backup",
        "--join=http://127.0.0.1:1",
        "--wait-if-removed",
    ] {
        let old = Fixtures::copy();
        let mut member = old.new_member();
        member.data_dir = old.path().join("data");
        member.flags = flags.split_whitespace().map(str::to_owned).collect();
        if flags == "--wait-if-removed" {
            fs::write(member.files().join("removed"), "").unwrap();
        }

        old.assert_refused(member.command());
    }
}

#[test]
fn no_command_reads_old_data() {
    let old = Fixtures::copy();
    for source in ["native.backup", "backups", ARCHIVE] {
        old.assert_refused(quorate(&["snapshot", "status", source]));
        old.assert_refused(quorate(&["snapshot", "restore", source, "--data-dir=new"]));
    }

    // Without the identity, only the segment reveals the release.
    let salvage = || quorate(&["snapshot", "salvage", "--data-dir=data", "new.backup"]);
    old.assert_refused(salvage());
    fs::remove_file(old.path().join("data/member/snap/db/identity")).unwrap();
    old.assert_refused(salvage());
}

#[test]
fn a_backup_in_etcds_format_founds_a_cluster_that_keeps_the_old_archive() {
    let old = Fixtures::copy();
    let archive_before = content(&old.path().join(ARCHIVE));
    let mut member = old.new_member();

    let status =
        run_command(quorate(&["snapshot", "status", "etcd.backup"]).current_dir(old.path()));
    assert!(status.stderr.contains("topics and their messages are skipped"), "{status:?}");

    let mut restore = quorate(&["snapshot", "restore", "etcd.backup"]);
    let restored = run_command(restore.args(member.identity()).current_dir(old.path()));
    assert!(restored.stdout.contains("topics and their messages are skipped"), "{restored:?}");

    // With this retention, every object of the old archive has expired.
    let backup_url = format!("--backup-url={}", old.path().join("backups").display());
    member.flags = vec![backup_url, "--backup-retention=1s".to_owned()];
    member.start();
    member.wait_until_ready();

    let output = |line: &str| {
        let outcome =
            run_command(quorate(&["--endpoints", &member.client_url()]).args(line.split(' ')));
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
        outcome.stdout
    };
    assert!(output("get greeting").contains("hello"));
    assert!(output("get large").contains(&"v".repeat(600)));
    assert!(output("lease timetolive 7995c0b67f06cb1b --keys").contains("leased"));
    assert!(output("user list").contains("alice"));
    assert!(!output("topic list").contains("jobs"));

    member.process().stderr.wait_for("uploaded a checkpoint");
    member.stop();
    assert_eq!(difference(&archive_before, &content(&old.path().join(ARCHIVE))), None);
}

/// A writable copy of the fixtures.
struct Fixtures(TempDir);

impl Fixtures {
    fn copy() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut copy = Command::new("cp");
        copy.arg("-R").arg(format!("{FIXTURES}/.")).arg(directory.path());
        assert!(copy.status().unwrap().success());
        Self(directory)
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    /// Returns a single member, whose data directory lies beside the fixtures.
    fn new_member(&self) -> Member {
        let mut member = Member::new("n1", self.path());
        member.initial_cluster = format!("n1={}", member.peer_url());
        member
    }

    /// Checks that a command fails, names the way on, and neither adds nor changes a file.
    fn assert_refused(&self, mut command: Command) {
        let before = content(self.path());
        let outcome = run_command(command.current_dir(self.path()));

        let is_explained =
            [REFUSAL, "--format etcd"].iter().all(|text| outcome.stderr.contains(text));
        assert!(outcome.code == Some(1) && is_explained, "{command:?}: {outcome:?}");
        assert_eq!(difference(&before, &content(self.path())), None, "{command:?}");
    }
}

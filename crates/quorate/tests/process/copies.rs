//! The copy of `member/snap/db` that a script for etcd makes as its backup.

use std::fs;

use quorate_client::PutOptions;
use quorate_harness::Cluster;
use quorate_harness::process::{WAIT_MAX, run};

#[tokio::test]
async fn a_copy_of_the_database_can_be_salvaged_and_each_command_says_so() {
    let mut cluster = Cluster::start(1);
    let member = &mut cluster.members[0];
    member.client(WAIT_MAX).put("key", "value", PutOptions::new()).await.unwrap();
    member.stop();

    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let copy = path("copy.db");
    let new = path("new");
    fs::rename(member.files(), &copy).unwrap();

    let advice = format!("quorate snapshot salvage FILE --data-dir {copy}");
    for arguments in [
        &["snapshot", "status", &copy][..],
        &["snapshot", "status", &copy, "--max-age=1h"],
        &["snapshot", "restore", &copy, "--data-dir", &new, "--skip-hash-check"],
        &["snapshot", "restore", &copy, "--data-dir", &new, "--at=2"],
        &["revert", "key", "--from", &copy, "--to=1h ago"],
    ] {
        let error = run(arguments).stderr;
        assert!(error.contains(&advice), "{arguments:?}: {error}");
    }

    let salvage = |file: &str| run(&["snapshot", "salvage", &path(file), "--data-dir", &copy]);
    let mistake = salvage("copy.db/rescued.snap");
    assert!(mistake.stderr.contains("is among the member's own files"), "{mistake:?}");

    let saved = salvage("rescued.snap");
    assert!(saved.code == Some(0) && saved.stdout.contains("1 key"), "{saved:?}");
}

//! Invalid or damaged backups, and existing target files, cause a one-line error and no change.

use std::fs;
use std::path::Path;

use quorate_harness::Cluster;
use quorate_harness::process::{Outcome, quorate, run_command};
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use tonic::transport::Endpoint;

fn run(arguments: &[&str]) -> Outcome {
    run_command(&mut quorate(arguments))
}

/// Asserts that a command fails with one line that contains all of `texts`.
#[track_caller]
fn is_rejected(arguments: &[&str], texts: &[&str]) {
    let Outcome { code, stdout, stderr } = run(arguments);
    assert_eq!((code, stdout.as_str()), (Some(1), ""), "{stderr}");
    assert!(stderr.starts_with("Error: ") && stderr.lines().count() == 1, "{stderr}");
    for text in texts {
        assert!(stderr.contains(text), "{text}: {stderr}");
    }
}

fn names(directory: &Path) -> Vec<String> {
    let names = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> =
        names.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn a_scheduled_save_keeps_each_snapshot_of_a_cluster_that_comes_back_empty() {
    let mut cluster = Cluster::start(1);
    let member = &mut cluster.members[0];
    let url = member.client_url();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("00.snap");
    let succeeds = |words: &[&str]| {
        let outcome = run(&[words, &["--endpoints", &url]].concat());
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
        outcome.stderr
    };
    let save = |format| {
        succeeds(&["snapshot", "save", "--force", "--format", format, file.to_str().unwrap()])
    };

    // The first two losses have the same revision. The messages of the last one raise none.
    let put = &["put", "order", "17"][..];
    let send = &["send", "jobs", "17"][..];
    let mut kept_files = Vec::new();
    for (format, write) in [("native", put), ("etcd", put), ("native", send)] {
        succeeds(&["topic", "create", "jobs"]);
        for _ in 0..10 {
            succeeds(write);
        }
        assert_eq!(save(format), "");
        let name = format!("00.snap.kept-{}", kept_files.len() + 1);
        kept_files.push((name.clone(), fs::read(&file).unwrap()));

        member.kill();
        fs::remove_dir_all(&member.data_dir).unwrap();
        member.start();
        member.wait_until_ready();
        assert!(save(format).contains(&name));
        assert_eq!(save(format), "");
    }

    assert_eq!(names(directory.path()).len(), 1 + kept_files.len());
    for (name, bytes) in kept_files {
        assert_eq!(fs::read(directory.path().join(name)).unwrap(), bytes);
    }
}

#[tokio::test]
async fn backups_are_verified_and_not_overwritten() {
    let cluster = tokio::task::spawn_blocking(|| Cluster::start(1)).await.unwrap();
    cluster.leader().await;
    let url = cluster.members[0].client_url();
    let mut kv =
        KvClient::new(Endpoint::from_shared(url.clone()).unwrap().connect().await.unwrap());
    for number in 0..100 {
        let key = format!("key {number}").into();
        let value = vec![7; 1_000].into();
        kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
    }
    let endpoint = url.trim_start_matches("http://");
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    let path = file.to_str().unwrap();
    let save = ["snapshot", "save", path, "--endpoints", endpoint];
    let Outcome { code, stdout, stderr } = run(&save);
    assert_eq!(code, Some(0), "{stderr}");
    assert!(stdout.starts_with(&format!("Snapshot saved at {path}\n")), "{stdout}");
    assert_eq!(names(directory.path()), ["backup"]);
    let valid = fs::read(&file).unwrap();
    let status = run(&["snapshot", "status", path]).stdout;
    assert!(status.contains(", 101, 100, "), "revision and keys: {status}");
    let table = run(&["snapshot", "status", path, "-w", "table"]).stdout;
    assert!(table.contains("| TOTAL KEYS |"), "{table}");

    is_rejected(&save, &["already exists", "--force"]);
    let missing = directory.path().join("no/such/dir");
    is_rejected(
        &["snapshot", "save", missing.to_str().unwrap(), "--endpoints", endpoint],
        &["cannot write", "check the path"],
    );
    let nobody = ["snapshot", "save", path, "--force", "--endpoints", "127.0.0.1:1"];
    is_rejected(&nobody, &["cannot connect to any endpoint"]);
    assert_eq!(fs::read(&file).unwrap(), valid, "the existing file is kept");
    assert_eq!(names(directory.path()), ["backup"]);
    assert_eq!(run(&[&save[..], &["--force"]].concat()).code, Some(0));

    let is_rejected_as = |bytes: &[u8], text: &str| {
        fs::write(&file, bytes).unwrap();
        is_rejected(&["snapshot", "status", path], &[path, text, "; "]);
        assert_eq!(fs::read(&file).unwrap(), bytes);
    };
    is_rejected_as(&valid[..valid.len() - 512], "is truncated");
    is_rejected_as(b"something else", "is not a snapshot");
    let mut damaged = valid.clone();
    damaged[valid.len() / 2] ^= 1;
    is_rejected_as(&damaged, "is damaged at offset ");
    is_rejected(&["snapshot", "status", "/nowhere"], &["/nowhere cannot be read"]);
}

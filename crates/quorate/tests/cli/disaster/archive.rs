//! A continuous backup in a directory. `serial/lost_disks/backup.rs` uses S3.

use std::fs;
use std::path::PathBuf;

use quorate_cluster::clients::http::Request;
use quorate_cluster::process::{Outcome, run};
use quorate_cluster::{Cluster, wait_for};
use serde_json::Value;
use tempfile::TempDir;

use super::{runtime, succeeds};

/// A single member that uploads to a directory.
struct Site {
    cluster: Cluster,
    directory: TempDir,
}

impl Site {
    fn start(flags: &str) -> Self {
        let mut site = Self { cluster: Cluster::new(1), directory: tempfile::tempdir().unwrap() };
        fs::write(site.path("key"), "0123456789abcdef0123456789abcdef\n").unwrap();
        let flags = site.fill(&format!("--backup-url @/backups {flags}"));
        site.cluster.members[0].flags = flags.split_whitespace().map(str::to_owned).collect();
        site.cluster.start_all();
        site.wait_for_upload();
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Replaces `@` with the directory.
    fn fill(&self, line: &str) -> String {
        line.replace('@', self.directory.path().to_str().unwrap())
    }

    fn run(&self, line: &str) -> Outcome {
        let line =
            format!("--endpoints {} {}", self.cluster.members[0].client_url(), self.fill(line));
        run(&Vec::from_iter(line.split(' ')))
    }

    fn expect(&self, line: &str, code: i32, text: &str) -> String {
        let outcome = self.run(line);
        let all = format!("{}{}", outcome.stdout, outcome.stderr);
        assert!(outcome.code == Some(code) && all.contains(text), "{line}: {outcome:?}");
        all
    }

    fn wait_for(&self, what: &str, condition: impl Fn(&Value) -> bool) {
        let status = || Request::new("GET", "/status").send(self.cluster.members[0].client_port);
        runtime()
            .block_on(wait_for(what, async || condition(&status().ok()?.json()).then_some(())));
    }

    fn wait_for_upload(&self) {
        self.wait_for("the upload", |status| {
            let backup = &status["backup"];
            backup["revision"].is_i64()
                && backup["revision"] == status["revision"]
                && backup["error"].is_null()
        });
    }
}

#[test]
fn a_deletion_is_undone_from_the_archive_and_a_restored_cluster_keeps_its_source() {
    let mut site = Site::start("--backup-key-file @/key");
    for line in ["put a/1 one", "put a/2 two", "topic create t", "del --prefix a/", "compact 4"] {
        site.expect(line, 0, "");
    }
    site.wait_for_upload();
    site.expect("doctor --skip disk,quorum", 0, "The leader uploads each change.");
    site.expect("revert --prefix a/ --to 3 --from @/backups --yes", 1, "is encrypted");
    site.expect(
        "revert --prefix a/ --to 3 --from @/backups --key-file @/key --yes",
        0,
        "Reverted 2 keys",
    );
    // A clean stop uploads the last writes.
    site.expect("send t last", 0, "");
    site.cluster.members[0].stop();
    site.expect("snapshot verify @/backups --key-file @/key", 0, "Restorable from revision 1 ");
    let source = fs::read_dir(site.path("backups")).unwrap().next().unwrap().unwrap().path();
    let before = quorate_cluster::directory::content(&source);

    let member = &site.cluster.members[0];
    fs::remove_dir_all(&member.data_dir).unwrap();
    let restore = site.fill(&format!(
        "snapshot restore --from @/backups --key-file @/key --name {} --data-dir {} \
         --initial-cluster {} --initial-cluster-token {}",
        member.name,
        member.data_dir.display(),
        member.initial_cluster,
        member.token
    ));
    assert!(succeeds(&Vec::from_iter(restore.split(' '))).contains("that of revision 5 "));
    site.cluster.start_all();
    site.expect("get a/2", 0, "two");
    site.expect("take t", 0, "last");
    site.expect("put a/3 three", 0, "");
    site.wait_for_upload();
    assert!(quorate_cluster::directory::content(&source) == before);
    site.expect("snapshot verify @/backups --key-file @/key", 1, source.to_str().unwrap());
}

#[test]
fn a_broken_target_is_reported_stops_no_write_and_is_filled_again() {
    let site = Site::start("--backup-retention 8s");
    fs::rename(site.path("backups"), site.path("lost")).unwrap();
    // The uploader may create the directory again first.
    while fs::write(site.path("backups"), "").is_err() {
        fs::remove_dir_all(site.path("backups")).ok();
    }
    site.expect("put a 1", 0, "OK");
    site.wait_for("the problem", |status| {
        status["problems"].to_string().contains("The backup is failing")
    });
    site.expect("doctor", 1, "The uploads fail.");
    fs::remove_file(site.path("backups")).unwrap();
    site.wait_for_upload();
    site.expect("snapshot restore --from @/backups --data-dir @/new", 0, "that of revision 2 ");
}

#[test]
fn an_older_copy_of_the_directory_begins_a_new_archive() {
    let mut site = Site::start("");
    let (directory, copy) = (site.cluster.members[0].data_dir.clone(), site.path("copy"));
    site.cluster.members[0].stop();
    let status = std::process::Command::new("cp").arg("-a").args([&directory, &copy]).status();
    assert!(status.unwrap().success());
    site.cluster.start_all();
    for _ in 0..8 {
        site.expect("put k old", 0, "OK");
    }
    site.wait_for_upload();
    site.cluster.members[0].stop();
    fs::remove_dir_all(&directory).unwrap();
    fs::rename(&copy, &directory).unwrap();
    // The second start is ahead of both archives, and must continue the new one.
    for _ in 0..2 {
        site.cluster.start_all();
        site.wait_for_upload();
        for _ in 0..12 {
            site.expect("put k new", 0, "OK");
        }
        site.wait_for_upload();
        site.cluster.members[0].stop();
    }
    let archives = fs::read_dir(site.path("backups")).unwrap().map(|it| it.unwrap().path());
    let verify = |path: PathBuf| site.expect(&format!("snapshot verify {}", path.display()), 0, "");
    let reports = String::from_iter(archives.map(verify));
    assert!(reports.contains("to revision 9 ") && reports.contains("to revision 25 "), "{reports}");
}

#[test]
fn the_retention_deletes_old_objects() {
    let site = Site::start("--backup-retention 1s");
    runtime().block_on(wait_for("the expiry", async || {
        site.expect("put a 1", 0, "OK");
        let outcome = site.run("revert a --to 1 --from @/backups --dry-run");
        outcome.stderr.contains("no checkpoint precedes that point").then_some(())
    }));
}

#[test]
fn invalid_settings_are_refused() {
    for (flags, reason) in [
        ("--backup-url gs://bucket", "its scheme is unknown"),
        ("--backup-url s3://id:secret@bucket", "has only a bucket and a path"),
        ("--backup-retention 1d", "set --backup-url too"),
        ("--backup-url /backups --backup-retention 7", "such as 36h or 7d"),
        ("--backup-url /backups --backup-key-file /dev/null", "the key is too short"),
    ] {
        let mut cluster = Cluster::new(1);
        cluster.members[0].flags = flags.split(' ').map(str::to_owned).collect();
        let outcome = quorate_cluster::process::run_command(&mut cluster.members[0].command());
        assert!(outcome.code == Some(1) && outcome.stderr.contains(reason), "{outcome:?}");
    }
}

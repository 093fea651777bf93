//! A continuous backup in a directory. `serial/lost_disks/backup.rs` uses S3.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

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

    /// Returns a stopped member whose directory lacks the last two terms, and `lost` writes.
    fn returned_to_copy(lost: usize) -> Self {
        let mut site = Self::start("");
        let (directory, copy) = (site.cluster.members[0].data_dir.clone(), site.path("copy"));
        site.cluster.members[0].stop();
        copy_directory(&directory, &copy);
        for writes in [lost, 0] {
            site.cluster.start_all();
            site.put(writes, "old");
            site.wait_for_upload();
            site.cluster.members[0].stop();
        }
        fs::remove_dir_all(&directory).unwrap();
        fs::rename(&copy, &directory).unwrap();
        site
    }

    /// Runs the stopped member for one term, in which it cannot reach its target.
    fn run_without_target(&mut self, work: impl Fn(&Self)) {
        self.replace_target("hidden", |site| fs::write(site.path("backups"), ""));
        self.cluster.start_all();
        work(self);
        self.cluster.members[0].stop();
        fs::remove_file(self.path("backups")).unwrap();
        fs::rename(self.path("hidden"), self.path("backups")).unwrap();
    }

    /// Writes until the log has lost its first entries.
    fn compact_log(&self) {
        let directory = &self.cluster.members[0].data_dir.join("member/snap/db");
        let first = || {
            let names = fs::read_dir(directory).unwrap().map(|it| it.unwrap().file_name());
            names.filter(|name| name.as_encoded_bytes().starts_with(b"log-")).min()
        };
        let (before, value) =
            (first().unwrap(), format!(r#"{{"value":"{}"}}"#, "x".repeat(1 << 20)));
        runtime().block_on(wait_for("the compaction", async || {
            let put = Request::new("PUT", "/kv/large").body(value.clone());
            assert_eq!(put.send(self.cluster.members[0].client_port).unwrap().parts().0 / 100, 2);
            (first()? != before).then_some(())
        }));
    }

    /// Renames the target to `name`, and creates its replacement.
    fn replace_target(&self, name: &str, create: impl Fn(&Self) -> std::io::Result<()>) {
        fs::rename(self.path("backups"), self.path(name)).unwrap();
        // The uploader may create the directory again first.
        while create(self).is_err() {
            fs::remove_dir_all(self.path("backups")).ok();
        }
    }

    /// Creates the member's data directory from a backup.
    fn restore(&self, source: &str) -> String {
        let member = &self.cluster.members[0];
        let line = self.fill(&format!(
            "snapshot restore {source} --name {} --data-dir {} --initial-cluster {} \
             --initial-cluster-token {}",
            member.name,
            member.data_dir.display(),
            member.initial_cluster,
            member.token
        ));
        succeeds(&Vec::from_iter(line.split(' ')))
    }

    fn put(&self, times: usize, value: &str) {
        for _ in 0..times {
            self.expect(&format!("put k {value}"), 0, "OK");
        }
    }

    /// Returns the reports on all archives, which must be intact.
    fn verify_each(&self) -> String {
        let archives = fs::read_dir(self.path("backups")).unwrap().map(|it| it.unwrap().path());
        archives
            .map(|it| self.expect(&format!("snapshot verify {}", it.display()), 0, ""))
            .collect()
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

fn copy_directory(from: &Path, to: &Path) {
    let status = std::process::Command::new("cp").arg("-a").args([from, to]).status();
    assert!(status.unwrap().success());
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
    site.expect("revert --prefix a/ --from @/backups --key-file @/key", 0, "add --to");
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

    fs::remove_dir_all(&site.cluster.members[0].data_dir).unwrap();
    assert!(site.restore("--from @/backups --key-file @/key").contains("that of revision 5 "));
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
    site.replace_target("lost", |site| fs::write(site.path("backups"), ""));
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
fn a_replaced_target_is_noticed_and_its_gap_is_filled_from_the_log() {
    let mut site = Site::start("");
    fs::rename(site.path("backups"), site.path("hidden")).unwrap();
    site.cluster.members[0].process().stderr.wait_for("objects have disappeared");
    site.put(3, "away");
    site.wait_for_upload();
    site.expect("snapshot verify @/backups", 0, "to revision 4 ");
    site.replace_target("emptied", |site| fs::rename(site.path("hidden"), site.path("backups")));
    site.put(1, "back");
    site.wait_for_upload();
    let report = site.expect("snapshot verify @/backups", 0, "Restorable from revision 1 ");
    assert!(report.contains("to revision 5 ") && !report.contains("Warning"), "{report}");
}

#[test]
fn an_older_copy_that_has_overtaken_the_archive_begins_a_new_one() {
    // Elections alone leave no trace in an archive, so the copy can continue it.
    for (lost, ends) in [(8, &[9, 13][..]), (0, &[13])] {
        let mut site = Site::returned_to_copy(lost);
        site.run_without_target(|site| site.put(12, "new"));
        site.cluster.start_all();
        site.wait_for_upload();
        let reports = site.verify_each();
        assert_eq!(reports.matches("Restorable").count(), ends.len(), "{reports}");
        for end in ends {
            assert!(reports.contains(&format!("to revision {end} ")), "{reports}");
        }
    }
}

#[test]
fn after_a_compaction_only_the_same_log_continues_the_archive() {
    for (lost, code, text) in [(8, 1, "has several archives"), (0, 0, "the log has a gap")] {
        let mut site = Site::returned_to_copy(lost);
        let flags = ["--snapshot-log-bytes=65536", "--snapshot-trailing-bytes=1024"];
        site.cluster.members[0].flags.extend(flags.map(str::to_owned));
        site.run_without_target(Site::compact_log);
        site.cluster.start_all();
        site.wait_for_upload();
        site.expect("snapshot verify @/backups", code, text);
    }
}

#[test]
fn objects_of_another_log_make_an_idle_leader_begin_a_new_archive() {
    let mut site = Site::start("");
    let archive = fs::read_dir(site.path("backups")).unwrap().next().unwrap().unwrap().path();
    // A claim alone changes nothing, because it may be a late one of the previous leader.
    let token = fs::read(archive.join("claim")).unwrap();
    fs::write(archive.join("claim"), "previous").unwrap();
    let has_claim = || fs::read(archive.join("claim")).unwrap() == token;
    runtime().block_on(wait_for("the claim", async || has_claim().then_some(())));
    assert_eq!(fs::read_dir(site.path("backups")).unwrap().count(), 1);

    fs::create_dir_all(archive.join("log")).unwrap();
    fs::write(archive.join(format!("log/{:020}-90-90-1800000000-7", 99)), "").unwrap();
    site.cluster.members[0].process().stderr.wait_for("objects of another log");
    site.put(1, "new");
    site.wait_for_upload();
    site.expect("snapshot verify @/backups", 1, "has several archives");
    assert!(!has_claim(), "a copy that has just claimed the archive must inspect it again");
}

#[test]
fn a_new_leader_continues_its_archive_although_a_copy_has_begun_a_later_one() {
    let mut site = Site::start("");
    let archive = fs::read_dir(site.path("backups")).unwrap().next().unwrap().unwrap().file_name();
    let history = u64::from_str_radix(&archive.to_str().unwrap()[..16], 16).unwrap();
    let later = site.path(&format!("backups/{:016x}-plain/log", history.wrapping_add(9)));
    site.cluster.members[0].stop();
    fs::create_dir_all(&later).unwrap();
    fs::write(later.join(format!("{:020}-90-90-1800000000-7", 99)), "").unwrap();
    site.cluster.start_all();
    site.put(1, "v");
    site.wait_for_upload();
    let url = site.fill(&format!("@/backups/{}", archive.display()));
    site.wait_for("the archive's URL", |status| status["backup"]["archive"] == *url);
    site.expect(&format!("snapshot verify {url}"), 0, "to revision 2 ");
    assert_eq!(fs::read_dir(site.path("backups")).unwrap().count(), 2);
}

#[test]
fn a_leader_adds_nothing_to_a_target_that_returns_with_another_log() {
    let mut site = Site::start("");
    site.put(1, "shared");
    let (directory, copy) = (site.cluster.members[0].data_dir.clone(), site.path("copy"));
    site.cluster.members[0].stop();
    copy_directory(&directory, &copy);
    copy_directory(&site.path("backups"), &site.path("earlier"));
    site.cluster.start_all();
    site.put(3, "other");
    site.cluster.members[0].stop();
    fs::remove_dir_all(&directory).unwrap();
    fs::rename(&copy, &directory).unwrap();
    fs::rename(site.path("backups"), site.path("later")).unwrap();
    symlink("earlier", site.path("backups")).unwrap();
    site.cluster.start_all();
    site.wait_for_upload();

    // No object disappears, not even for a moment.
    symlink("later", site.path("link")).unwrap();
    fs::rename(site.path("link"), site.path("backups")).unwrap();
    site.put(1, "own");
    site.wait_for_upload();
    let reports = site.verify_each();
    assert!(reports.contains("to revision 3 ") && reports.contains("to revision 5 "), "{reports}");
}

#[test]
fn the_backup_of_an_idle_cluster_begins_once_its_upgrade_is_finalized() {
    let mut site = Site::start("");
    site.cluster.members[0].stop();
    for directory in [&site.cluster.members[0].data_dir, &site.path("backups")] {
        fs::remove_dir_all(directory).unwrap();
    }
    site.restore(concat!(env!("CARGO_MANIFEST_DIR"), "/../../crates/server/tests/releases/0.2"));
    site.cluster.start_all();
    site.cluster.members[0].process().stderr.wait_for("run 'quorate upgrade finalize'");
    site.cluster.members[0].stop();
    site.cluster.members[0].flags.push("--upgrade-delay=0".into());
    site.cluster.start_all();
    site.cluster.members[0].process().stderr.wait_for("uploaded a checkpoint");
    site.expect("snapshot verify @/backups", 0, "Restorable");
}

#[test]
fn a_deleted_checkpoint_is_noticed_and_replaced() {
    let mut site = Site::start("");
    site.put(1, "old");
    site.wait_for_upload();
    let archive = fs::read_dir(site.path("backups")).unwrap().next().unwrap().unwrap().path();
    fs::remove_dir_all(archive.join("checkpoints")).unwrap();
    site.cluster.members[0].process().stderr.wait_for("objects have disappeared");
    site.put(1, "new");
    site.wait_for_upload();
    site.expect("snapshot restore --from @/backups --data-dir @/new", 0, "that of revision 3 ");
}

#[test]
fn a_new_leader_replaces_a_damaged_end_of_the_archive_with_a_checkpoint() {
    let mut site = Site::start("");
    site.put(2, "old");
    site.cluster.members[0].stop();
    let archive = fs::read_dir(site.path("backups")).unwrap().next().unwrap().unwrap().path();
    let logs = fs::read_dir(archive.join("log")).unwrap().map(|it| it.unwrap().path());
    fs::write(logs.max().unwrap(), "damaged").unwrap();
    site.cluster.start_all();
    site.put(1, "new");
    site.wait_for_upload();
    site.expect("snapshot restore --from @/backups --data-dir @/new", 0, "that of revision 4 ");
}

#[test]
fn an_older_copy_of_the_directory_begins_a_new_archive() {
    let mut site = Site::returned_to_copy(8);
    // The second start is ahead of both archives, and must continue the new one.
    for _ in 0..2 {
        site.cluster.start_all();
        site.wait_for_upload();
        site.put(12, "new");
        site.wait_for_upload();
        site.cluster.members[0].stop();
    }
    let reports = site.verify_each();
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
fn a_revert_refuses_a_point_before_the_first_write() {
    let site = Site::start("");
    copy_directory(&site.path("backups"), &site.path("empty"));
    site.put(1, "v");
    site.expect("revert k --from @/empty --yes", 1, "precedes the first write");
    site.expect("revert k --from @/empty --to 1 --yes", 0, "Reverted 1 key");
}

#[test]
fn each_kind_of_backup_names_its_commands() {
    let site = Site::start("");
    site.expect("snapshot status @/backups", 1, "use `snapshot verify`");
    site.expect("snapshot restore s3://bucket/path", 1, "`snapshot restore --from`");
    site.expect("snapshot verify @/key", 1, "use `snapshot status`");
    site.expect("snapshot verify @/backups --key-file @/missing", 1, "check the path");
}

#[test]
fn invalid_settings_are_refused() {
    for (flags, reason) in [
        ("--backup-url gs://bucket", "its scheme is unknown"),
        ("--backup-url s3://id:secret@bucket", "has only a bucket and a path"),
        ("--backup-url s3:/bucket/path", "a scheme needs two slashes"),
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

//! A continuous backup in a directory. `cli/s3_backup.rs` uses S3, and the simulator combines
//! the faults.

mod clocks;
mod site;
mod target;

use std::fs;

use quorate_client::RangeOptions;
use quorate_harness::process::WAIT_MAX;
use quorate_harness::{Cluster, Member};
use serde_json::Value;

use self::site::{Site, copy_directory};
use super::runtime;

fn warns_of_newer_data(status: &Value) -> bool {
    status["backup"]["problems"].to_string().contains("newer")
}

#[test]
fn a_deletion_is_undone_from_the_archive_and_a_restored_cluster_keeps_its_source() {
    let mut site = Site::start("--backup-key-file @/key");
    for line in ["put a/1 one", "put a/2 two", "topic create t", "del --prefix a/", "compact 4"] {
        site.expect(line, 0, "");
    }
    site.wait_for_upload();
    site.expect("doctor --skip disk,quorum", 0, "The leader uploads each change.");

    let revert = "revert --prefix a/ --from @/backups";
    site.expect(&format!("{revert} --to 3 --yes"), 1, "is encrypted");
    site.expect(&format!("{revert} --key-file @/key"), 0, "add --to");
    let point = r#""point":{"revision":3,"time":"2"#;
    site.expect(&format!("{revert} --to 3 --key-file @/key --yes -w json"), 0, point);

    // A clean stop uploads the last writes.
    site.expect("send t last", 0, "");
    site.cluster.members[0].stop();
    site.expect("snapshot status @/backups --key-file @/key", 0, "Restorable from revision 1 ");
    let source = site.archives().remove(0);
    let before = quorate_harness::directory::content(&source);

    assert!(site.restore(0, "--from @/backups --key-file @/key").contains("that of revision 5 "));
    site.cluster.start_all();
    site.expect("get a/2", 0, "two");
    site.expect("take t", 0, "last");
    let status = site.wait_for_upload();
    assert!(quorate_harness::directory::content(&source) == before);
    assert!(!warns_of_newer_data(&status));

    // The cron job continues with the new archive, but a restore needs the URL of one.
    let archive = format!("Archive {}", status["backup"]["archive"].as_str().unwrap());
    site.expect("snapshot status @/backups --key-file @/key --max-age 1h", 0, &archive);
    site.expect(&format!("{revert} --key-file @/key"), 1, source.to_str().unwrap());

    // Only the old archive has this revision.
    let choice = format!("in the backup {}.", source.display());
    site.expect(&format!("{revert} --to 3 --key-file @/key --dry-run"), 0, &choice);

    // An unreadable archive might be the current one, so the cron job must not skip it.
    for file in before.keys() {
        fs::write(file, "").unwrap();
    }
    site.expect("snapshot status @/backups --key-file @/key", 1, "if that archive is obsolete");
}

#[test]
fn revisions_and_delivery_numbers_rise_across_restores_of_any_points() {
    let mut site = Site::new(3, "").started();
    for line in ["topic create t", "send t one", "put k good", "put k bad"] {
        site.expect(line, 0, "");
    }
    let archive = site.wait_for("the last write", |it| {
        it["backup"]["revision"] == 3 && it["backup"]["is_uploader"] == true
    });
    let archive = archive["backup"]["archive"].as_str().unwrap();

    let runtime = runtime();
    let _guard = runtime.enter();
    let mut highest = [1 << 40, 0];
    for point in [3, 2] {
        site.cluster.members.iter_mut().for_each(|member| member.kill());
        for member in 0..3 {
            site.restore(member, &format!("--from {archive} --at {point}"));
        }

        // Neither a read nor a write that waits for the cluster's start may precede the bump.
        site.cluster.members[0].start();
        site.wait_for_log("member started");
        let client = site.cluster.members[0].client(WAIT_MAX);
        let read = client.get("k", RangeOptions::new());
        let write = super::put(&client, "k", "early");
        let start_others = async { site.cluster.members[1..].iter_mut().for_each(Member::start) };
        let (read, revision, ()) =
            runtime.block_on(async { tokio::join!(read, write, start_others) });

        let read_revision = read.unwrap().header.unwrap().revision;
        assert!(highest[0] < read_revision, "a read has seen revision {read_revision}");

        let json = |line| serde_json::from_str::<Value>(&site.expect(line, 0, "")).unwrap();
        let delivery = json("take t --ack-within 1h -w json")["messages"][0]["delivery"].as_i64();
        for (highest, number) in highest.iter_mut().zip([revision, delivery.unwrap()]) {
            assert!(*highest < number && number < 1 << 53, "{number} follows {highest}");
            *highest = number + 1000;
        }
    }
}

#[test]
fn the_retention_outlives_a_forgotten_flag() {
    let mut site = Site::start("--backup-retention 90d");
    site.restart(0, "--backup-url @/backups");
    site.put(1, "v");
    assert_eq!(site.wait_for_upload()["backup"]["retention_ms"], 90 * 86_400_000_u64);
}

#[test]
fn a_leader_without_the_setting_is_a_failure_until_the_backup_is_turned_off() {
    let mut site = Site::start("");
    site.restart(0, "");
    site.expect("doctor", 1, "nothing is uploaded while it leads");
    assert!(site.status(0).unwrap()["problems"].to_string().contains("The backup is failing"));

    site.restart(0, "--backup-url none");
    site.wait_for("the end of the backup", |status| status["backup"].is_null());
    site.restart(0, "");
    site.expect("doctor --skip disk,quorum", 0, "There is no --backup-url");
}

#[test]
fn a_replaced_key_file_is_a_failure_until_a_restart_begins_a_new_archive() {
    let flags = "--backup-key-file @/key";
    let mut site = Site::start(flags);
    fs::write(site.path("key"), "another key ".repeat(4)).unwrap();
    site.wait_for_problem("key_replaced");
    site.expect("doctor", 1, "no longer has the backup's key");

    site.restart(0, &format!("--backup-url @/backups {flags}"));
    site.put(1, "v");
    let status = site.wait_for_upload();
    assert!(!warns_of_newer_data(&status));
    site.expect("snapshot status @/backups --key-file @/key --max-age 1h", 0, "has another key");

    // With the old key, the only readable archive would be obsolete. So a restore always asks.
    let restore = "snapshot restore --key-file @/key --data-dir @/new";
    site.expect(&format!("{restore} @/backups"), 1, "has several archives");
    let archive = status["backup"]["archive"].as_str().unwrap();
    site.expect(&format!("{restore} {archive}"), 0, "that of revision 2 ");
}

#[test]
fn a_point_does_not_select_between_clusters_that_share_a_url() {
    let first = Site::start("");
    let mut second = Site::new(1, "");
    let shared = first.path("backups");
    second.set_flags(0, &format!("--backup-url {} --backup-new-archive", shared.display()));
    let second = second.started();

    // The first cluster is idle, so its archive ends before the second one begins.
    second.put(4, "v");
    second.wait_for_upload();

    // Only the second cluster has this revision.
    let restore = "snapshot restore --data-dir @/new @/backups --at 5";
    first.expect(restore, 1, "different clusters may have written");
}

#[test]
fn an_empty_member_warns_of_another_archive_until_it_runs_with_the_flag() {
    let mut site = Site::start("");
    site.cluster.members[0].stop();
    fs::remove_dir_all(&site.cluster.members[0].data_dir).unwrap();

    // A member without a --backup-url cannot refuse to start.
    site.set_flags(0, "");
    site.cluster.start_all();
    site.restart(0, "--backup-url @/backups");
    site.wait_for_problem("newer");
    site.wait_for_log("another archive may have newer data");

    for flag in [" --backup-new-archive", ""] {
        site.restart(0, &format!("--backup-url @/backups{flag}"));
        assert!(!warns_of_newer_data(&site.wait_for_upload()));
    }
}

#[test]
fn a_restore_asks_which_of_two_branches_it_should_follow() {
    let mut site = Site::start("");
    let directory = site.cluster.members[0].data_dir.clone();
    site.cluster.members[0].stop();
    copy_directory(&directory, &site.path("copy"));
    copy_directory(&site.path("backups"), &site.path("earlier"));

    site.cluster.start_all();
    site.put(3, "one");
    site.cluster.members[0].stop();
    fs::rename(site.path("backups"), site.path("later")).unwrap();

    // The copy continues the same archive in another target, and then both targets are merged.
    fs::remove_dir_all(&directory).unwrap();
    fs::rename(site.path("copy"), &directory).unwrap();
    fs::rename(site.path("earlier"), site.path("backups")).unwrap();
    site.cluster.start_all();
    site.put(1, "other");
    site.cluster.members[0].stop();
    copy_directory(&site.path("later/."), &site.path("backups"));

    let error = site.expect("snapshot restore @/backups --data-dir @/new", 1, "branches");
    for revision in [2, 4] {
        let choice = error.lines().find(|it| it.contains(&format!(" to revision {revision} ")));
        let (before, _) = choice.unwrap().split_once(" has revision").unwrap();
        let branch = before.rsplit(' ').next().unwrap();
        let output = site.restore(0, branch);
        assert!(output.contains(&format!("that of revision {revision} ")), "{output}");
    }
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
fn a_flag_for_the_other_kind_of_backup_is_refused() {
    let site = Site::start("");
    site.expect("snapshot status @/key --max-age 1h", 1, "remove --max-age");
    site.expect("snapshot restore --at 2 --from @/key", 1, "remove --at");
    site.expect("snapshot restore @/backups --skip-hash-check", 1, "remove --skip-hash-check");
    site.expect("snapshot status @/backups --key-file @/missing", 1, "check the path");
}

#[test]
fn invalid_settings_are_refused() {
    for (flags, reason) in [
        ("--backup-url gs://bucket", "its scheme is unknown"),
        ("--backup-url s3://id:secret@bucket", "has a URL with a user name or a password"),
        ("--backup-url s3://bucket/path?region=a", "has only a bucket and a path"),
        ("--backup-url s3:/bucket/path", "a scheme needs two slashes"),
        ("--backup-url s3://bucket/path", "AWS_ENDPOINT_URL"),
        ("--backup-retention 1d", "set --backup-url too"),
        ("--backup-url /backups --backup-retention 7", "such as 36h or 7d"),
        ("--backup-url /backups --backup-key-file /dev/null", "the key is too short"),
    ] {
        let mut cluster = Cluster::new(1);
        cluster.members[0].flags = flags.split(' ').map(str::to_owned).collect();
        let mut command = cluster.members[0].command();
        command.env("AWS_ENDPOINT_URL", "no-scheme.test");

        let outcome = quorate_harness::process::run_command(&mut command);
        assert!(outcome.code == Some(1) && outcome.stderr.contains(reason), "{outcome:?}");
    }
}

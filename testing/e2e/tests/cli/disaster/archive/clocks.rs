//! One wrong clock must neither select a wrong state nor make the backup expire.

use std::fs;
use std::time::UNIX_EPOCH;

use quorate_cluster::wait_for;
use quorate_server::backup::archive::format_time;

use super::site::Site;
use crate::disaster::runtime;

/// Waits for the start of a second that no earlier write has, even by a clock that still agrees.
fn next_second() -> String {
    let now = || UNIX_EPOCH.elapsed().unwrap().as_secs();
    let second = now() + 2;
    runtime().block_on(wait_for("the second", async || (second < now()).then_some(())));
    format_time(second)
}

fn wait_for_offset(site: &Site, seconds: i64) {
    site.wait_for("the comparison of the clocks", |status| {
        status["clock_offset_ms"].as_i64().is_some_and(|it| (it - seconds * 1000).abs() < 2000)
    });
}

#[test]
#[ignore = "needs libfaketime"]
fn writes_through_a_member_with_a_wrong_clock_have_the_time_of_the_majority() {
    let mut site = Site::new(3, "");
    site.set_clock(2, 7200);
    let mut site = site.started();
    wait_for_offset(&site, 7200);
    site.expect("doctor", 3, "The clock of n3 is 7200 s ahead");

    assert_eq!(site.run_at(2, "put early v").code, Some(0));
    site.put(1, "good");
    site.set_clock(2, -30);
    wait_for_offset(&site, -30);
    let good = next_second();
    assert_eq!(site.run_at(2, "put k mistake").code, Some(0));

    site.expect(&format!("get k --at {good}"), 0, "good");
    site.wait_for("the upload", |status| status["backup"]["revision"] == 4);
    site.expect_restorable(&format!("--at {good}"), 3);
}

#[test]
#[ignore = "needs libfaketime"]
fn after_a_jump_on_a_single_member_a_time_names_its_candidates() {
    let mut site = Site::new(1, "");
    site.set_clock(0, 0);
    let mut site = site.started();
    site.put(1, "good");
    let good = next_second();

    site.set_clock(0, -300);
    site.wait_for_log("the clock has jumped");
    site.put(1, "mistake");
    site.set_clock(0, 0);
    site.cluster.members[0].process().stderr.wait_for_times("the clock has jumped", 2);
    site.put(1, "later");
    site.wait_for_upload();

    site.expect(&format!("revert k --to {good} --yes"), 1, "between revision 2 and revision 3");
    site.expect("get k", 0, "later");
    let restore = format!("snapshot restore @/backups --at {good} --data-dir @/new");
    site.expect(&restore, 1, "is ambiguous");
    assert!(!site.path("new").exists());
}

#[test]
#[ignore = "needs libfaketime"]
fn a_single_member_that_starts_with_a_wrong_clock_is_contradicted_by_the_command() {
    let mut site = Site::new(1, "");
    site.set_clock(0, -300);
    let site = site.started();
    site.put(1, "good");
    let good = next_second();
    site.put(1, "mistake");

    site.expect(&format!("revert k --to {good} --yes"), 1, "this host's clock and the cluster's");
    site.expect("get k", 0, "mistake");
}

#[test]
#[ignore = "needs libfaketime"]
fn a_fast_clock_that_a_restart_corrects_makes_the_earlier_times_ambiguous() {
    let mut site = Site::new(1, "");
    site.set_clock(0, 3600);
    let mut site = site.started();
    site.put(1, "good");
    let good = next_second();

    site.set_clock(0, 0);
    site.restart(0, "--backup-url @/backups");
    site.put(1, "later");
    site.wait_for_upload();

    site.expect(&format!("revert k --to {good} --yes"), 1, "is ambiguous");
    let restore = format!("snapshot restore @/backups --at {good} --data-dir @/new");
    site.expect(&restore, 1, "");
    assert!(!site.path("new").exists());
}

#[test]
#[ignore = "needs libfaketime"]
fn a_clock_that_is_wrong_for_one_whole_run_makes_the_times_of_that_run_ambiguous() {
    let mut site = Site::new(1, "");
    site.set_clock(0, 0);
    let mut site = site.started();
    site.put(1, "first");

    // The error is so small that the times in the log never seem to go back.
    site.cluster.members[0].stop();
    site.set_clock(0, 8);
    site.cluster.members[0].start();
    site.wait_for_log("the clock has jumped");
    site.put(1, "good");
    let good = next_second();
    site.put(1, "mistake");

    site.cluster.members[0].stop();
    site.set_clock(0, 0);
    site.cluster.members[0].start();
    site.wait_for_log("the clock has jumped");
    site.put(1, "later");
    site.wait_for_upload();

    site.expect(&format!("revert k --to {good} --yes"), 1, "is ambiguous");
    let restore = format!("snapshot restore @/backups --at {good} --data-dir @/new");
    site.expect(&restore, 1, "is ambiguous");
}

#[test]
#[ignore = "needs libfaketime"]
fn a_clock_past_the_retention_deletes_nothing() {
    let flags = "--backup-url @/backups --backup-retention";
    let mut site = Site::start("--backup-retention 1h");
    site.put(2, "v");
    site.wait_for_upload();

    // A second checkpoint follows after a quarter of the retention. It could replace the first one.
    site.restart(0, &format!("{flags} 16s"));
    site.wait_for_log("uploaded a checkpoint");

    site.set_clock(0, 0);
    site.restart(0, &format!("{flags} 1h"));
    site.wait_for_upload();
    let checkpoints = site.find("-checkpoint-");

    // The clock first jumps while the member runs, and then while it is stopped.
    for (days, restarts) in [(30, false), (60, true)] {
        if restarts {
            site.cluster.members[0].stop();
        }
        site.set_clock(0, days * 86_400);
        if restarts {
            site.cluster.start_all();
        }
        site.wait_for_log("the clock has jumped");
        site.put(1, "v");

        // A deletion could come at any later time, so the test checks the age that decides it. Only
        // a new checkpoint could have reset that age.
        let age_ms = site.wait_for_upload()["backup"]["checkpoint_age_ms"].as_u64().unwrap();
        assert!(age_ms < 3_600_000, "a jump to day {days} has aged the archive by {age_ms} ms");
        assert_eq!(site.find("-checkpoint-"), checkpoints);
    }

    site.cluster.members[0].stop();
    site.expect_restorable("--at 2", 2);
}

#[test]
#[ignore = "needs libfaketime"]
fn revisions_rise_after_a_restore_whose_clock_was_far_ahead() {
    let mut site = Site::start("");
    site.put(1, "v");
    let status = site.wait_for_upload();
    let archive = status["backup"]["archive"].as_str().unwrap();

    // Anyone with access to the target can add a name that looks like an archive.
    fs::write(site.path("backups/0000000000000001-plain"), "").unwrap();

    let mut highest = 0;
    for seconds in [365 * 86_400, 0] {
        site.cluster.members[0].stop();
        site.restore(0, &format!("--from {archive}"));
        site.set_clock(0, seconds);
        site.cluster.start_all();

        let revision = site.wait_for_upload()["revision"].as_i64().unwrap();
        assert!(highest < revision, "{revision} follows {highest}");
        highest = revision;
    }
}

#[test]
#[ignore = "needs libfaketime"]
fn a_sole_survivor_measures_its_clock_against_the_former_majority() {
    let mut site = Site::new(3, "");
    site.set_clock(0, 0);
    let mut site = site.started();
    site.put(1, "v");

    site.cluster.members.iter_mut().for_each(|member| member.kill());
    site.set_clock(0, 20);
    site.set_flags(0, "--force-new-cluster");
    site.cluster.members[0].start();
    site.wait_for_log("the clock has jumped");
}

#[test]
#[ignore = "needs libfaketime"]
fn verify_checks_the_live_archive_although_an_old_one_has_later_times() {
    let mut site = Site::new(1, "");
    site.set_clock(0, 300);
    let mut site = site.started();

    site.cluster.members[0].stop();
    site.restore(0, "--from @/backups");
    site.set_clock(0, 0);
    site.cluster.start_all();
    let status = site.wait_for_upload();
    site.cluster.members[0].stop();
    site.expect("snapshot status @/backups", 0, "");

    let live = status["backup"]["archive"].as_str().unwrap();
    for entry in fs::read_dir(live).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() && path.to_str().unwrap().contains("-checkpoint-") {
            fs::remove_dir_all(path).unwrap();
        }
    }
    site.expect("snapshot status @/backups", 1, "if that archive is obsolete");
}

#[test]
#[ignore = "needs libfaketime"]
fn a_restart_of_all_members_measures_a_change_of_their_clocks() {
    let mut site = Site::new(2, "");
    (0..2).for_each(|member| site.set_clock(member, -20));
    let mut site = site.started();
    site.put(1, "good");
    let before_write = format_time(UNIX_EPOCH.elapsed().unwrap().as_secs() - 12);

    site.cluster.members.iter_mut().for_each(|member| member.kill());
    (0..2).for_each(|member| site.set_clock(member, 0));
    site.cluster.start_all();
    site.put(1, "later");
    site.expect(&format!("get k --at {before_write}"), 1, "is ambiguous");
}

//! Real members with wrong wall clocks. The simulator checks that those make nothing expire.

use std::fs;
use std::time::UNIX_EPOCH;

use quorate_backup::continuous::format_time;
use quorate_harness::wait_for;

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
fn a_delay_is_refused_until_a_third_voter_outvotes_a_slow_clock() {
    let mut site = Site::new(3, "");
    site.set_clock(1, 0);
    let mut site = site.started();
    site.expect("topic create jobs", 0, "");
    for member in &mut site.cluster.members {
        member.stop();
    }

    site.set_clock(1, -86_400);
    site.cluster.members[0].start();
    site.cluster.members[1].start();
    runtime().block_on(site.cluster.members[0].wait_until_serving());
    site.expect("send jobs plain", 0, "");
    site.expect("send jobs late --delay 1h", 1, "clocks have not agreed");

    site.cluster.members[2].start();
    let is_sent = async || (site.run("send jobs late --delay 1h").code == Some(0)).then_some(());
    runtime().block_on(wait_for("the send", is_sent));
}

#[test]
fn a_sole_voter_has_the_time_although_its_learner_is_absent() {
    let mut site = Site::start("");
    site.expect("topic create jobs", 0, "");
    site.expect("member add absent --learner --peer-urls http://127.0.0.1:1", 0, "");

    site.restart(0, "");
    site.expect("send jobs late --delay 1h", 0, "");
}

#[test]
#[ignore = "needs libfaketime"]
fn the_fast_clock_of_a_single_member_makes_commands_ask_for_a_revision() {
    let mut site = Site::start("");
    site.put(1, "old");
    site.set_clock(0, 3600);
    site.restart(0, "--backup-url @/backups");
    site.put(1, "good");
    let good = next_second();

    // The time has not gone back yet, so only the clock of the command can contradict it.
    let revert = format!("revert k --to {good} --yes");
    site.expect(&revert, 1, "this host's clock and the cluster's");

    site.set_clock(0, 0);
    site.restart(0, "--backup-url @/backups");
    site.expect(&revert, 1, "has gone back");
    site.put(1, "later");
    site.wait_for_upload();

    for source in ["", " --from @/backups"] {
        let error = site.expect(&format!("{revert}{source}"), 1, "between revision 2 (");
        assert!(error.contains("Z) and revision 3 ("), "{error}");
    }
    site.expect("get k", 0, "later");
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

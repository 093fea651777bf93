//! `--force-new-cluster-once`, which the Helm chart leaves in the settings of its survivor.

use std::fs;

use quorate_harness::process::run_command;
use quorate_harness::{Cluster, Member};

use super::succeeds;

const FIRST: &str = "--force-new-cluster-once=1";
const SECOND: &str = "--force-new-cluster-once=2";

/// Starts a member that may never become ready, and returns the id of its cluster.
fn start(member: &mut Member, flags: &[&str]) -> String {
    member.flags = flags.iter().map(ToString::to_string).collect();
    member.start();

    let line = member.process().stderr.wait_for("member started");
    line.split_once("cluster").unwrap().1.to_owned()
}

fn restart(member: &mut Member, flags: &[&str]) -> String {
    member.kill();
    start(member, flags)
}

#[test]
fn each_number_forces_one_cluster() {
    let mut cluster = Cluster::start(3);
    cluster.members[1..].iter_mut().for_each(Member::kill);
    let survivor = &mut cluster.members[0];
    let founded = restart(survivor, &[]);

    let first = restart(survivor, &[FIRST]);
    survivor.wait_until_ready();
    assert_ne!(first, founded);

    // No start without the flag lies between the two requests.
    let second = restart(survivor, &[SECOND]);
    assert_ne!(second, first);

    for flag in [SECOND, FIRST] {
        assert_eq!(restart(survivor, &[flag]), second, "{flag}");
    }
}

#[test]
fn a_request_that_has_met_an_empty_disk_does_not_force_the_later_data() {
    let mut cluster = Cluster::start(3);
    let member = &mut cluster.members[0];
    member.kill();
    fs::remove_dir_all(&member.data_dir).unwrap();
    let founded = start(member, &[FIRST]);
    member.wait_until_ready();

    cluster.members.iter_mut().for_each(Member::kill);
    assert_eq!(start(&mut cluster.members[0], &[FIRST]), founded);
}

#[test]
fn a_refused_request_does_not_succeed_when_the_others_are_down() {
    let mut cluster = Cluster::start(3);
    let [named, other, _] = &mut cluster.members[..] else { unreachable!() };
    let founded = restart(named, &[]);
    named.kill();
    succeeds(&["put", "late", "1", "--command-timeout=1m", "--endpoints", &other.client_url()]);

    named.flags = vec![FIRST.into()];
    let refused = run_command(&mut named.command());
    assert!(refused.stderr.contains("still has a majority"), "{refused:?}");

    cluster.members[1..].iter_mut().for_each(Member::kill);
    let named = &mut cluster.members[0];
    assert_eq!(start(named, &[FIRST]), founded);
    named.process().stderr.wait_for("is used up: it was refused");
}

#[test]
fn a_request_survives_an_interrupted_start() {
    let mut cluster = Cluster::start(3);
    cluster.members.iter_mut().for_each(Member::kill);
    let survivor = &mut cluster.members[0];

    survivor.flags = vec![FIRST.into()];
    survivor.start();
    survivor.process().stderr.wait_for("asking the other members");

    restart(survivor, &[FIRST]);
    survivor.wait_until_ready();
}

/// A leftover `--initial-restore` gives a member without its disk an old state.
#[test]
fn an_unused_restore_is_no_survivor() {
    let mut cluster = Cluster::start(3);
    let file = cluster.members[0].data_dir.with_file_name("old.snap").display().to_string();
    succeeds(&["snapshot", "save", &file, "--endpoints", &cluster.members[0].client_url()]);
    cluster.members.iter_mut().for_each(Member::kill);

    let member = &mut cluster.members[0];
    fs::remove_dir_all(&member.data_dir).unwrap();
    let restore = format!("--initial-restore={file}");
    let restored = start(member, &[&restore]);

    assert_eq!(restart(member, &[&restore, FIRST]), restored);
    member.process().stderr.wait_for("has no surviving data");
}

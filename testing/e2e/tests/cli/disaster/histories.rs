//! Members with equal settings but different histories never mix.

use std::fs;

use quorate_client::MemberAddOptions;
use quorate_harness::{READY, ports};

use super::*;

/// A part of the last line of a member that finds its directory to be an old copy.
const OLD_COPY: &str = "the data directory is an old copy";

fn write(member: &Member, value: &str) {
    member.wait_until_ready();
    runtime().block_on(async { put(&member.client(WAIT_MAX), "key", value).await });
}

fn read(member: &Member) -> String {
    member.wait_until_ready();
    runtime().block_on(all(member, "key")).1.pop().map(|known| known.1).unwrap_or_default()
}

/// Stops a member and moves its directory to a sibling with this extension.
fn unmount(member: &mut Member, extension: &str) {
    member.kill();
    fs::rename(&member.data_dir, member.data_dir.with_extension(extension)).unwrap();
}

/// Stops a member, and copies its directory to the sibling with the extension `copy`.
fn stop_and_copy(member: &mut Member) {
    member.kill();
    let from = &member.data_dir;
    let to = member.data_dir.with_extension("copy");
    assert!(
        std::process::Command::new("cp").arg("-a").args([from, &to]).status().unwrap().success()
    );
}

fn mount(member: &mut Member, extension: &str) {
    fs::rename(member.data_dir.with_extension(extension), &member.data_dir).unwrap();
    member.start();
}

fn save(member: &Member, name: &str) -> PathBuf {
    let file = member.data_dir.with_file_name(name);
    succeeds(&["snapshot", "save", file.to_str().unwrap(), "--endpoints", &member.client_url()]);
    file
}

fn add(at: &Member, new: &Member) {
    let urls = [new.peer_url()];
    runtime().block_on(async {
        at.client(WAIT_MAX).member_add(&urls, MemberAddOptions::new()).await.unwrap()
    });
}

/// Adds all members to the cluster of the first one.
fn add_others(cluster: &mut Cluster) {
    let (first, others) = cluster.members.split_first_mut().unwrap();
    for new in others {
        add(first, new);
        new.flags = vec!["--initial-cluster-state".into(), "existing".into()];
        new.start();
        runtime().block_on(new.votes());
    }
}

/// Returns three members, of which the first founded the cluster alone and still lists only itself.
fn grown() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.members[0].initial_cluster = format!("n1={}", cluster.members[0].peer_url());
    cluster.members[0].start();
    cluster.members[0].wait_until_ready();
    add_others(&mut cluster);
    write(&cluster.members[0], "kept");
    cluster.members.iter().for_each(|member| assert_eq!(read(member), "kept"));
    cluster
}

/// After a restore, the cluster has another id than the founder's unchanged settings yield.
#[test]
fn a_sole_founder_rejoins_its_restored_cluster() {
    let mut cluster = grown();
    let file = save(&cluster.members[0], "backup.snap");
    let all = cluster.members[2].initial_cluster.clone();
    for member in &mut cluster.members {
        unmount(member, "lost");
        let own = std::mem::replace(&mut member.initial_cluster, all.clone());
        restore(&file, member);
        member.initial_cluster = own;
    }
    // The first member's volume is missing at first.
    let (first, others) = cluster.members.split_first_mut().unwrap();
    fs::rename(&first.data_dir, first.data_dir.with_extension("late")).unwrap();
    others.iter_mut().for_each(Member::start);
    others[0].process().stderr.wait_for("member started");
    first.start_slow();
    first.process().stderr.wait_for("Restore all members from the same backup");
    first.process().stderr.wait_for("other members have the cluster's data");
    unmount(first, "empty");
    mount(first, "late");
    assert_eq!(read(first), "kept");

    unmount(&mut cluster.members[0], "restored");
    cluster.members[0].start_slow();
    assert_eq!(read(&cluster.members[0]), "kept");
    runtime().block_on(cluster.members[0].votes());
    cluster.members[0].kill();
    cluster.members[0].start();
    assert_eq!(read(&cluster.members[0]), "kept");
}

/// Member ids come from the URLs at the founding, so the settings now yield another id.
#[test]
fn a_sole_founder_rejoins_after_a_change_of_its_url() {
    let mut cluster = grown();
    let first = &mut cluster.members[0];
    first.peer_port = ports::free();
    first.peer_listener_port = first.peer_port;
    let url = first.peer_url();
    let endpoint = first.client_url();
    succeeds(&["member", "update", "n1", "--peer-urls", &url, "--endpoints", &endpoint]);
    first.initial_cluster = format!("n1={url}");
    unmount(first, "lost");
    first.start_slow();
    assert_eq!(read(first), "kept");
}

/// A member with another token may be meant for another cluster, so it does not join by itself.
#[test]
fn an_empty_member_with_another_token_rejoins_on_advice() {
    let mut cluster = Cluster::start(3);
    write(&cluster.members[0], "kept");
    let join = format!("--join={}", cluster.members[1].client_url());
    let member = &mut cluster.members[0];
    unmount(member, "lost");
    member.token = "another".into();
    member.start();
    member.process().stderr.wait_for("has lost its disk, let it join");
    member.kill();
    member.flags = vec![join];
    member.start();
    assert_eq!(read(member), "kept");
}

/// The forced member's settings still list all former founders.
#[test]
fn a_founder_rejoins_its_forced_cluster() {
    let mut cluster = Cluster::start(3);
    write(&cluster.members[0], "kept");
    cluster.members[1..].iter_mut().for_each(|member| unmount(member, "lost"));
    cluster.members[0].kill();
    cluster.members[0].flags = vec!["--force-new-cluster".into()];
    cluster.members[0].start();
    assert_eq!(read(&cluster.members[0]), "kept");
    add_others(&mut cluster);
    unmount(&mut cluster.members[0], "lost");
    cluster.members[0].flags.clear();
    cluster.members[0].start();
    assert_eq!(read(&cluster.members[0]), "kept");
}

/// A restored member founds only with members of the same restore, even under the old token.
#[test]
fn restored_members_need_the_same_backup() {
    let mut cluster = Cluster::start(3);
    write(&cluster.members[0], "older");
    let older = save(&cluster.members[0], "older.snap");
    write(&cluster.members[0], "newer");
    let newer = save(&cluster.members[0], "newer.snap");
    let restart_from = |member: &mut Member, file: Option<&Path>| {
        member.kill();
        fs::remove_dir_all(&member.data_dir).unwrap();
        file.inspect(|file| drop(restore(file, member)));
        member.start();
        member.process().stderr.clone()
    };

    let first = restart_from(&mut cluster.members[0], Some(&older));
    first.wait_for("A restored directory never joins an existing cluster");
    restart_from(&mut cluster.members[1], Some(&older));
    restart_from(&mut cluster.members[2], None).wait_for("has an empty data directory");
    restart_from(&mut cluster.members[2], Some(&newer)).wait_for("from the same backup");
    first.wait_for("To continue without a member");
    assert!(!first.text().contains(READY), "{}", first.text());

    restart_from(&mut cluster.members[2], Some(&older));
    cluster.members.iter().for_each(|member| assert_eq!(read(member), "older"));
    // The leader has no entries before the backup, so an empty member needs a snapshot.
    restart_from(&mut cluster.members[2], None);
    assert_eq!(read(&cluster.members[2]), "older");
    runtime().block_on(cluster.members[2].votes());
}

#[test]
fn a_restored_member_can_continue_without_the_others() {
    let mut cluster = Cluster::start(2);
    write(&cluster.members[0], "saved");
    let file = save(&cluster.members[0], "backup.snap");
    cluster.members.iter_mut().for_each(|member| unmount(member, "lost"));
    let member = &mut cluster.members[0];
    restore(&file, member);
    member.flags = vec!["--force-new-cluster".into()];
    for _ in 0..2 {
        member.start();
        assert_eq!(read(member), "saved");
        member.kill();
        member.flags.clear();
    }
}

/// Starts the first member from a copy that is older than the growth of its cluster. Such a copy
/// elects itself, so no leader's heartbeat reaches it.
fn mount_copy_of_only_voter(cluster: &mut Cluster) {
    let first = &mut cluster.members[0];
    first.initial_cluster = format!("n1={}", first.peer_url());
    first.start();
    write(first, "old");
    stop_and_copy(first);
    first.start();
    first.wait_until_ready();
    add_others(cluster);
    write(&cluster.members[1], "new");

    unmount(&mut cluster.members[0], "current");
    mount(&mut cluster.members[0], "copy");
}

/// Waits until a member has failed with this reason.
fn expect_exit(member: &mut Member, reason: &str) {
    member.process().stderr.wait_for(reason);
    assert_eq!(member.ended().code(), Some(1));
}

#[test]
fn an_old_copy_exits_until_its_directory_is_empty() {
    let mut cluster = Cluster::new_tls(3);
    mount_copy_of_only_voter(&mut cluster);
    let first = &mut cluster.members[0];
    expect_exit(first, OLD_COPY);
    first.start();
    expect_exit(first, "so it does not start: this member has acknowledged");

    fs::remove_dir_all(&first.data_dir).unwrap();
    first.start_slow();
    runtime().block_on(first.votes());
    assert_eq!(read(first), "new");
}

/// The learners know only the directory that has since replaced the copy's, so they reject it.
#[test]
fn an_old_copy_whose_learners_have_become_voters_stops() {
    let mut cluster = Cluster::new_tls(3);
    let [first, others @ ..] = &mut cluster.members[..] else { unreachable!() };
    first.initial_cluster = format!("n1={}", first.peer_url());
    first.start();
    first.wait_until_ready();
    others.iter().for_each(|new| add(first, new));
    write(first, "old");
    stop_and_copy(first);
    first.start();
    for new in &mut *others {
        new.flags = vec!["--initial-cluster-state=existing".into()];
        new.start();
        runtime().block_on(new.votes());
    }
    unmount(first, "lost");
    first.start_slow();
    runtime().block_on(first.votes());
    write(first, "new");

    unmount(first, "current");
    mount(first, "copy");
    // If the leader's entries arrive before the rejection, the copy learns of its replacement.
    first.process().stderr.wait_for_any(&[OLD_COPY, "replaced by a newer one"]);
    assert!(!first.ended().success());
}

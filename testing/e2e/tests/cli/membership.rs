//! Real members are added, promoted, moved and removed while clients work.

use quorate_client::MemberListOptions;
use quorate_faults::scenario::{NO_AUTO_COMPACTION, Scenario};
use quorate_harness::process::{self, Outcome, WAIT_MAX};
use quorate_harness::{Cluster, Member, ports};
use tokio::runtime::{Builder, Runtime};

fn endpoints(members: &[Member]) -> String {
    members.iter().map(Member::client_url).collect::<Vec<_>>().join(",")
}

fn quorate(members: &[Member], arguments: &[&str]) -> Outcome {
    let endpoints = endpoints(members);
    process::run(&[&["--endpoints", &endpoints], arguments].concat())
}

/// Runs a command that must succeed, and returns its output.
fn succeeds(members: &[Member], arguments: &[&str]) -> String {
    let outcome = quorate(members, arguments);
    assert_eq!(outcome.code, Some(0), "{arguments:?}: {}", outcome.stderr);
    outcome.stdout
}

/// Runs a command that must fail, and returns its error.
fn fails(members: &[Member], arguments: &[&str]) -> String {
    let outcome = quorate(members, arguments);
    assert_eq!(outcome.code, Some(1), "{arguments:?}: {}", outcome.stdout);
    outcome.stderr
}

/// Returns a replacement for `old`, which has no data and has not been added yet.
fn newcomer(name: &str, old: &Member) -> Member {
    let mut new = Member::new(name, old.data_dir.parent().unwrap());
    new.flags = vec!["--initial-cluster-state".into(), "existing".into()];
    new
}

/// Adds a member and starts it with the settings that the command prints.
fn add(members: &[Member], new: &mut Member) {
    let output = succeeds(members, &["member", "add", &new.name, "--peer-urls", &new.peer_url()]);
    let setting = |name: &str| {
        let start = format!("QUORATE_{name}=\"");
        let line = output.lines().find_map(|line| line.strip_prefix(&start)?.strip_suffix('"'));
        line.unwrap_or_else(|| panic!("no {name} in {output}")).to_owned()
    };
    assert_eq!(setting("NAME"), new.name);
    assert_eq!(setting("INITIAL_CLUSTER_STATE"), "existing");
    assert_eq!(setting("INITIAL_ADVERTISE_PEER_URLS"), new.peer_url());
    new.initial_cluster = setting("INITIAL_CLUSTER");
    // Imitate a newly formatted volume.
    std::fs::create_dir_all(new.data_dir.join("lost+found")).unwrap();
    new.start();
    new.wait_until_ready();
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// No acknowledged write is lost and no read is stale while the members are replaced in turn.
#[test]
fn all_members_are_replaced_under_load() {
    let mut scenario = Scenario::begin(11);
    for index in 0..3 {
        let old = &scenario.cluster.members[index];
        let old_name = old.name.clone();
        let old_port = old.client_port;
        let mut new = newcomer(&format!("n{}", index + 4), old);
        new.flags.push(NO_AUTO_COMPACTION.to_owned());
        add(&scenario.cluster.members, &mut new);
        scenario.runtime.block_on(new.votes());
        scenario.work();
        let others: Vec<_> = (0..3).filter(|other| *other != index).collect();
        let queried = &scenario.cluster.members[others[0]..=others[0]];
        succeeds(queried, &["member", "remove", &old_name]);
        let process = scenario.cluster.members[index].process();
        let stderr = process.stderr.clone();
        let status = scenario.cluster.members[index].ended();
        assert!(status.success(), "a removed member exits cleanly: {}", stderr.text());
        assert!(stderr.text().contains("removed from the cluster"), "{}", stderr.text());
        // The load clients have fixed endpoints, so restart the new member on the removed member's
        // client port.
        assert!(new.stop().success());
        new.client_port = old_port;
        new.start();
        new.wait_until_ready();
        scenario.cluster.members[index] = new;
        scenario.work();
    }
    let text = succeeds(&scenario.cluster.members, &["member", "list"]);
    for name in ["n4", "n5", "n6"] {
        assert!(text.contains(&format!(", started, {name}, ")), "{text}");
    }
    assert_eq!(text.lines().count(), 3, "{text}");
    scenario.end();
}

/// A follower that lost its data directory regains its vote automatically. A later start with the
/// old directory is rejected.
#[test]
fn a_lost_data_directory_is_replaced() {
    let mut cluster = Cluster::start(3);
    let leader = runtime().block_on(cluster.leader());
    let index = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    succeeds(&cluster.members, &["put", "a", "1"]);
    cluster.members[index].kill();
    let data_dir = cluster.members[index].data_dir.clone();
    let lost = data_dir.with_file_name("lost");
    std::fs::rename(&data_dir, &lost).unwrap();
    // Imitate a newly formatted volume.
    std::fs::create_dir_all(data_dir.join("lost+found")).unwrap();
    cluster.members[index].start();
    cluster.members[index].wait_until_ready();
    runtime().block_on(cluster.members[index].votes());
    let list = succeeds(&cluster.members, &["member", "list"]);
    assert_eq!(list.matches(", false").count(), 3, "{list}");
    cluster.members[other].kill();
    succeeds(&cluster.members[index..=index], &["put", "b", "2"]);
    cluster.members[other].start();
    cluster.members[other].wait_until_ready();

    cluster.members[index].kill();
    cluster.members[index].data_dir.clone_from(&lost);
    cluster.members[index].start();
    let stderr = cluster.members[index].process().stderr.clone();
    assert_eq!(cluster.members[index].ended().code(), Some(1), "{}", stderr.text());
    assert!(stderr.text().contains("rejoined with another data directory"), "{}", stderr.text());
    cluster.members[index].data_dir = data_dir;
    cluster.members[index].start();
    cluster.members[index].wait_until_ready();
    let keys = succeeds(&cluster.members[index..=index], &["get", "", "--prefix", "--keys-only"]);
    assert_eq!(keys.split_whitespace().collect::<Vec<_>>(), ["a", "b"]);
}

/// A removed member still has `--initial-cluster-state new`, so its start fails. That failure must
/// leave the data directory empty. Once the member is added again, the same settings work.
#[test]
fn a_removed_founder_starts_only_after_it_was_added_again() {
    let mut cluster = Cluster::start(3);
    let mut again = cluster.members.remove(2);
    succeeds(&cluster.members, &["member", "remove", "n3"]);
    assert!(again.ended().success());
    assert!(again.files().join("removed").exists());
    std::fs::remove_dir_all(&again.data_dir).unwrap();
    let rejected = process::run_command(&mut again.command());
    assert_eq!(rejected.code, Some(1), "{}", rejected.stderr);
    let hint = "start it with '--initial-cluster-state existing'";
    assert!(rejected.stderr.contains(hint), "{}", rejected.stderr);
    assert!(quorate_node::internal::start::is_empty(&again.files()));
    succeeds(&cluster.members, &["member", "add", "n3", "--peer-urls", &again.peer_url()]);
    again.start_slow();
    runtime().block_on(again.votes());
}

/// Member ids are initially derived from peer URLs. A member with data must keep its id after its
/// peer URL changes in `--initial-cluster`.
#[test]
fn a_moved_member_keeps_its_id_with_updated_settings() {
    let mut cluster = Cluster::start(3);
    let id = runtime().block_on(cluster.members[2].status()).unwrap().header.unwrap().member_id;
    assert!(cluster.members[2].stop().success());
    let member = &mut cluster.members[2];
    let former = member.peer_url();
    member.peer_port = ports::free();
    member.peer_listener_port = member.peer_port;
    let moved = member.peer_url();
    member.initial_cluster = member.initial_cluster.replace(&former, &moved);
    succeeds(
        &cluster.members[..2],
        &["member", "update", &format!("{id:x}"), "--peer-urls", &moved],
    );
    cluster.members[2].start();
    cluster.members[2].wait_until_ready();
    let now = runtime().block_on(cluster.members[2].status()).unwrap().header.unwrap().member_id;
    assert_eq!(now, id);
    succeeds(&cluster.members[2..], &["put", "a", "b"]);
}

#[test]
fn wrong_changes_are_rejected() {
    let cluster = Cluster::start(3);
    let members = &cluster.members;
    let taken = members[0].peer_url();
    let error = fails(members, &["member", "add", "n4", "--peer-urls", &taken]);
    assert!(error.contains("etcdserver: Peer URLs already exists"), "{error}");
    let error = fails(members, &["member", "add", "n4", "--peer-urls", "h:1"]);
    assert!(error.contains("etcdserver: given member URLs are invalid"), "{error}");
    let error = fails(members, &["member", "remove", "abc"]);
    assert!(error.contains("there is no member 'abc'"), "{error}");
    let error = fails(members, &["member", "promote", "n1"]);
    assert!(error.contains("can only promote a learner member"), "{error}");
    let runtime = runtime();
    let client = members[1].client(WAIT_MAX);
    let error = runtime.block_on(client.member_remove(0xabc)).unwrap_err().to_string();
    assert!(error.contains("etcdserver: member not found"), "{error}");
    // Add a learner that never starts.
    let url = format!("http://127.0.0.1:{}", ports::free());
    let output = succeeds(members, &["member", "add", "n4", "--peer-urls", &url, "--learner"]);
    assert!(output.contains(&format!("n4={url}")), "{output}");
    let listed = runtime.block_on(client.member_list(MemberListOptions::new())).unwrap();
    let learner = listed.members.iter().find(|member| member.is_learner).unwrap();
    let id = format!("{:x}", learner.id);
    let error = fails(members, &["member", "promote", &id]);
    assert!(error.contains("which is in sync with leader"), "{error}");
    let moved = format!("http://127.0.0.1:{}", ports::free());
    succeeds(members, &["member", "update", &id, "--peer-urls", &moved]);
    let text = succeeds(members, &["member", "list"]);
    assert!(text.contains(&format!("{id}, unstarted, , {moved}, , true")), "{text}");
    let error = fails(members, &["member", "remove", "n4"]);
    assert!(error.contains(&format!("{id} at {moved} (not started)")), "{error}");
    succeeds(members, &["member", "remove", &moved]);
    assert_eq!(succeeds(members, &["member", "list"]).lines().count(), 3);
}

/// The leader listens on its old URL until it restarts.
#[test]
fn followers_still_reach_a_leader_that_is_about_to_move() {
    let mut cluster = Cluster::start(2);
    let mut leader = cluster.members.remove(runtime().block_on(cluster.leader()));
    leader.peer_listener_port = ports::free();
    let moved = format!("http://127.0.0.1:{}", leader.peer_listener_port);
    succeeds(&cluster.members, &["member", "update", &leader.name, "--peer-urls", &moved]);
    succeeds(&cluster.members, &["put", "a", "b"]);
    leader.kill();
    leader.start();
    leader.wait_until_ready();
    succeeds(&cluster.members, &["put", "a", "c"]);
}

/// Waits until a member has logged that it was rejected by a peer that forced a new cluster.
fn wait_for_fork_warning(member: &Member) {
    let stderr = &member.process.as_ref().expect("it runs").stderr;
    stderr.wait_for("which began when a member of the caller's cluster");
}

/// After two of three members are lost, the survivor keeps all acknowledged writes and can grow
/// again. If the lost members return, it rejects them.
#[test]
fn the_last_survivor_forces_a_new_cluster() {
    let mut cluster = Cluster::start(3);
    for number in 0..30 {
        let queried = &cluster.members[number % 3..=number % 3];
        succeeds(queried, &["put", &format!("key/{number:02}"), &number.to_string()]);
    }
    let keys = succeeds(&cluster.members[2..], &["get", "key/", "--prefix"]);
    assert_eq!(keys.lines().count(), 60, "{keys}");
    for member in &mut cluster.members {
        member.kill();
    }
    let mut lost: Vec<_> = cluster.members.drain(..2).collect();
    let members = &mut cluster.members;
    members[0].flags = vec!["--force-new-cluster".into()];
    members[0].start();
    members[0].wait_until_ready();
    let output = members[0].process().stderr.text();
    assert!(output.contains("remove this flag before the next start"), "{output}");
    assert!(output.contains("forced a new cluster with id"), "{output}");
    assert_eq!(succeeds(members, &["get", "key/", "--prefix"]), keys);
    assert_eq!(succeeds(members, &["member", "list"]).lines().count(), 1);
    succeeds(members, &["put", "alone", "1"]);

    // Restart the two lost members. They are a majority of the old cluster, so that cluster resumes
    // alongside the new one.
    for member in &mut lost {
        member.start();
    }
    for member in &lost {
        member.wait_until_ready();
        wait_for_fork_warning(member);
    }
    succeeds(members, &["put", "undisturbed", "1"]);
    for member in &mut lost {
        assert!(member.stop().success());
    }

    // If `--force-new-cluster` is left set by mistake, a restart must not remove members that were
    // added after the recovery.
    let mut new = newcomer("n4", &members[0]);
    add(members, &mut new);
    runtime().block_on(new.votes());
    members.push(new);
    for flags in [vec!["--force-new-cluster".into()], vec![]] {
        assert!(members[0].stop().success());
        members[0].flags = flags;
        members[0].start();
        members[0].wait_until_ready();
        assert_eq!(succeeds(members, &["member", "list"]).lines().count(), 2);
        succeeds(members, &["put", "together", "1"]);
    }
    assert_eq!(succeeds(&members[1..], &["get", "key/", "--prefix"]), keys);
    for member in members {
        assert!(member.stop().success());
    }
}

/// An operator forces a new cluster on a stale member while the others still run. The others keep
/// serving with all acknowledged writes, and both sides log the conflict.
#[test]
fn forcing_a_new_cluster_does_not_stop_the_old_one() {
    let mut cluster = Cluster::start(3);
    succeeds(&cluster.members, &["put", "key/00", "0"]);
    let mut stale = cluster.members.remove(0);
    assert!(stale.stop().success());
    let others = &mut cluster.members;
    for number in 1..10 {
        succeeds(others, &["put", &format!("key/{number:02}"), "1"]);
    }
    stale.flags = vec!["--force-new-cluster".into(), "--accept-data-loss".into()];
    stale.start();
    stale.wait_until_ready();
    others.iter().for_each(wait_for_fork_warning);
    stale.process().stderr.wait_for("rejected a connection to the peer URL");
    for member in others.iter_mut() {
        assert_eq!(member.process().has_ended(), None, "{}", member.name);
        let keys = succeeds(std::slice::from_ref(member), &["get", "key/", "--prefix"]);
        assert_eq!(keys.lines().count(), 20, "{keys}");
    }
    succeeds(others, &["put", "after", "1"]);
    let stale = std::slice::from_ref(&stale);
    assert_eq!(succeeds(stale, &["get", "key/", "--prefix"]).lines().count(), 2);
    let cluster_of = |member: &Member| {
        let status = runtime().block_on(member.status()).unwrap();
        status.header.unwrap().cluster_id
    };
    assert_eq!(cluster_of(&others[0]), cluster_of(&others[1]));
    assert_ne!(cluster_of(&others[0]), cluster_of(&stale[0]));
}

/// A member that was removed while it was down exits with an error, which its supervisor reports.
#[test]
fn a_member_removed_while_down_fails_to_start() {
    let mut cluster = Cluster::start(3);
    let mut removed = cluster.members.remove(2);
    assert!(removed.stop().success());
    // With --wait-if-removed, a later start looks for this file.
    let marker = removed.files().join("removed");
    assert!(!marker.exists());
    succeeds(&cluster.members, &["member", "remove", "n3"]);
    removed.start();
    let stderr = removed.process().stderr.clone();
    assert_eq!(removed.ended().code(), Some(1));
    let output = stderr.text();
    assert!(output.contains("this member was removed from the cluster"), "{output}");
    assert!(output.contains("quorate member add"), "{output}");
    assert!(marker.exists());

    // A member that serves has no such file, for example after a forced new cluster.
    let member = &mut cluster.members[0];
    let marker = member.files().join("removed");
    member.kill();
    std::fs::write(&marker, "").unwrap();
    member.start();
    member.wait_until_ready();
    assert!(!marker.exists());
}

/// Forcing a new cluster from an empty directory would silently lose all data.
#[test]
fn forcing_a_new_cluster_requires_data() {
    let mut cluster = Cluster::new(1);
    let member = &mut cluster.members[0];
    member.flags = vec!["--force-new-cluster".into()];
    for state in [None, Some("existing")] {
        let state = state.map(|state| format!("--initial-cluster-state={state}"));
        member.flags.extend(state);
        let rejected = process::run_command(&mut member.command());
        assert_eq!(rejected.code, Some(1), "{}", rejected.stderr);
        assert!(rejected.stderr.contains("has no data"), "{}", rejected.stderr);
        assert_eq!(rejected.stderr.lines().count(), 1, "{}", rejected.stderr);
        assert!(!member.data_dir.exists());
    }
}

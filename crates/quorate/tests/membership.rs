//! Real members are added, promoted, moved and removed while clients work.

#![expect(clippy::unwrap_used, reason = "the helpers of a test are a test too")]

#[cfg(test)]
mod support;

use quorate_client::MemberListOptions;
use support::cluster::{Cluster, Member};
use support::process::{self, Outcome, PATIENCE};
use support::scene::{ACKS_BETWEEN, Scene};
use tokio::runtime::{Builder, Runtime};

fn endpoints(members: &[Member]) -> String {
    members.iter().map(Member::client_url).collect::<Vec<_>>().join(",")
}

fn quorate(members: &[Member], arguments: &[&str]) -> Outcome {
    let endpoints = endpoints(members);
    process::run(&[&["--endpoints", &endpoints], arguments].concat())
}

/// Runs a command that must succeed; what it prints.
fn says(members: &[Member], arguments: &[&str]) -> String {
    let outcome = quorate(members, arguments);
    assert_eq!(outcome.code, Some(0), "{arguments:?}: {}", outcome.stderr);
    outcome.stdout
}

/// Runs a command that must fail; what it says.
fn fails(members: &[Member], arguments: &[&str]) -> String {
    let outcome = quorate(members, arguments);
    assert_eq!(outcome.code, Some(1), "{arguments:?}: {}", outcome.stdout);
    outcome.stderr
}

/// A member that is to take the place of `old`: not added yet, with nothing on its disk.
fn newcomer(name: &str, old: &Member) -> Member {
    let port = quorate_ports::free();
    Member {
        name: name.into(),
        client_port: quorate_ports::free(),
        peer_port: port,
        peer_listener_port: port,
        data_dir: old.data_dir.with_file_name(name),
        initial_cluster: String::new(),
        token: old.token.clone(),
        process: None,
        wrapper: Vec::new(),
        flags: vec!["--initial-cluster-state".into(), "existing".into()],
    }
}

/// Adds a member and starts it with the settings that the command prints.
fn add(members: &[Member], new: &mut Member) {
    let said = says(members, &["member", "add", &new.name, "--peer-urls", &new.peer_url()]);
    let setting = |name: &str| {
        let start = format!("QUORATE_{name}=\"");
        let line = said.lines().find_map(|line| line.strip_prefix(&start)?.strip_suffix('"'));
        line.unwrap_or_else(|| panic!("no {name} in {said}")).to_owned()
    };
    assert_eq!(setting("NAME"), new.name);
    assert_eq!(setting("INITIAL_CLUSTER_STATE"), "existing");
    assert_eq!(setting("INITIAL_ADVERTISE_PEER_URLS"), new.peer_url());
    new.initial_cluster = setting("INITIAL_CLUSTER");
    // As on a volume that was just formatted.
    std::fs::create_dir_all(new.data_dir.join("lost+found")).unwrap();
    new.start();
    new.wait_until_ready();
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// All three members are replaced by new ones, one after the other, under load: no acknowledged
/// write is lost, no read sees the past.
#[test]
fn all_members_are_replaced_under_load() {
    let mut scene = Scene::begin(11);
    for place in 0..3 {
        let old = &scene.cluster.members[place];
        let (old_name, old_port) = (old.name.clone(), old.client_port);
        let mut new = newcomer(&format!("n{}", place + 4), old);
        add(&scene.cluster.members, &mut new);
        scene.runtime.block_on(new.votes());
        scene.work(ACKS_BETWEEN / 4);
        let others: Vec<_> = (0..3).filter(|other| *other != place).collect();
        let asked = &scene.cluster.members[others[0]..=others[0]];
        says(asked, &["member", "remove", &old_name]);
        let process = scene.cluster.members[place].process();
        let stderr = process.stderr.clone();
        let status = scene.cluster.members[place].ended();
        assert!(status.success(), "it stops by itself, in order: {}", stderr.text());
        assert!(stderr.text().contains("removed from the cluster"), "{}", stderr.text());
        // It starts again, with what it has, where the clients look for the old one.
        assert!(new.stop().success());
        new.client_port = old_port;
        new.start();
        new.wait_until_ready();
        scene.cluster.members[place] = new;
        scene.work(ACKS_BETWEEN);
    }
    let text = says(&scene.cluster.members, &["member", "list"]);
    for name in ["n4", "n5", "n6"] {
        assert!(text.contains(&format!(", started, {name}, ")), "{text}");
    }
    assert_eq!(text.lines().count(), 3, "{text}");
    scene.end("all members replaced");
}

/// A follower loses its data directory and starts again as before: it gets its vote back without a
/// command. When the lost directory turns up again, it does no harm.
#[test]
fn a_lost_data_directory_is_replaced() {
    let mut cluster = Cluster::start(3);
    let leader = runtime().block_on(cluster.leader());
    let (place, other) = ((leader + 1) % 3, (leader + 2) % 3);
    says(&cluster.members, &["put", "a", "1"]);
    cluster.members[place].kill();
    let data_dir = cluster.members[place].data_dir.clone();
    let lost = data_dir.with_file_name("lost");
    std::fs::rename(&data_dir, &lost).unwrap();
    // As on a volume that was just formatted.
    std::fs::create_dir_all(data_dir.join("lost+found")).unwrap();
    cluster.members[place].start();
    runtime().block_on(cluster.members[place].votes());
    let list = says(&cluster.members, &["member", "list"]);
    assert_eq!(list.matches(", false").count(), 3, "{list}");
    cluster.members[other].kill();
    says(&cluster.members[place..=place], &["put", "b", "2"]);
    cluster.members[other].start();
    cluster.members[other].wait_until_ready();

    cluster.members[place].kill();
    cluster.members[place].data_dir.clone_from(&lost);
    cluster.members[place].start();
    let stderr = cluster.members[place].process().stderr.clone();
    assert_eq!(cluster.members[place].ended().code(), Some(1), "{}", stderr.text());
    assert!(stderr.text().contains("came back with another data directory"), "{}", stderr.text());
    cluster.members[place].data_dir = data_dir;
    cluster.members[place].start();
    cluster.members[place].wait_until_ready();
    let keys = says(&cluster.members[place..=place], &["get", "", "--prefix", "--keys-only"]);
    assert_eq!(keys.split_whitespace().collect::<Vec<_>>(), ["a", "b"]);
}

/// The unit file still says `new`, as at the founding. Nothing may stay in the directory, or the
/// right setting would fail as well.
#[test]
fn a_removed_member_that_was_added_again_is_told_how_to_join() {
    let mut cluster = Cluster::start(3);
    let mut again = cluster.members.remove(2);
    says(&cluster.members, &["member", "remove", "n3"]);
    assert!(again.ended().success());
    std::fs::remove_dir_all(&again.data_dir).unwrap();
    says(&cluster.members, &["member", "add", "n3", "--peer-urls", &again.peer_url()]);
    let refused = process::run_command(&mut again.command());
    assert_eq!(refused.code, Some(1), "{}", refused.stderr);
    let mend = "start it with '--initial-cluster-state existing'";
    assert!(refused.stderr.contains(mend), "{}", refused.stderr);
    assert!(quorate_node::is_vacant(&again.data_dir));
    again.flags = vec!["--initial-cluster-state".into(), "existing".into()];
    again.start();
    runtime().block_on(again.votes());
}

/// Once there is data, the address counts that the cluster knows.
#[test]
fn a_member_that_moved_may_say_so_in_its_settings() {
    let mut cluster = Cluster::start(3);
    let id = runtime().block_on(cluster.members[2].status()).unwrap().header.unwrap().member_id;
    assert!(cluster.members[2].stop().success());
    let member = &mut cluster.members[2];
    let former = member.peer_url();
    member.peer_port = quorate_ports::free();
    member.peer_listener_port = member.peer_port;
    let moved = member.peer_url();
    member.initial_cluster = member.initial_cluster.replace(&former, &moved);
    says(&cluster.members[..2], &["member", "update", &format!("{id:x}"), "--peer-urls", &moved]);
    cluster.members[2].start();
    cluster.members[2].wait_until_ready();
    let now = runtime().block_on(cluster.members[2].status()).unwrap().header.unwrap().member_id;
    assert_eq!(now, id);
    says(&cluster.members[2..], &["put", "a", "b"]);
}

/// What cannot be done is refused, with words that say what.
#[test]
fn wrong_changes_are_refused() {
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
    let (runtime, client) = (runtime(), members[1].client(PATIENCE));
    let error = runtime.block_on(client.member_remove(0xabc)).unwrap_err().to_string();
    assert!(error.contains("etcdserver: member not found"), "{error}");
    // One that never starts.
    let url = format!("http://127.0.0.1:{}", quorate_ports::free());
    let said = says(members, &["member", "add", "n4", "--peer-urls", &url, "--learner"]);
    assert!(said.contains(&format!("n4={url}")), "{said}");
    let listed = runtime.block_on(client.member_list(MemberListOptions::new())).unwrap();
    let learner = listed.members.iter().find(|member| member.is_learner).unwrap();
    let id = format!("{:x}", learner.id);
    let error = fails(members, &["member", "promote", &id]);
    assert!(error.contains("which is in sync with leader"), "{error}");
    let moved = format!("http://127.0.0.1:{}", quorate_ports::free());
    says(members, &["member", "update", &id, "--peer-urls", &moved]);
    let text = says(members, &["member", "list"]);
    assert!(text.contains(&format!("{id}, unstarted, , {moved}, , true")), "{text}");
    let error = fails(members, &["member", "remove", "n4"]);
    assert!(error.contains(&format!("{id} at {moved} (not started)")), "{error}");
    says(members, &["member", "remove", &moved]);
    assert_eq!(says(members, &["member", "list"]).lines().count(), 3);
}

/// A member moves to another address: the others find it there.
#[test]
fn a_member_moves() {
    let mut cluster = Cluster::start(3);
    let leader = runtime().block_on(cluster.leader());
    let place = (leader + 1) % 3;
    let id = runtime().block_on(cluster.members[place].status()).unwrap();
    let id = format!("{:x}", id.header.unwrap().member_id);
    assert!(cluster.members[place].stop().success());
    // It listens elsewhere; its own settings still name the old address.
    cluster.members[place].peer_listener_port = quorate_ports::free();
    let moved = format!("http://127.0.0.1:{}", cluster.members[place].peer_listener_port);
    says(&cluster.members[leader..=leader], &["member", "update", &id, "--peer-urls", &moved]);
    cluster.members[place].start();
    cluster.members[place].wait_until_ready();
    says(&cluster.members[place..=place], &["put", "a", "b"]);
    let text = says(&cluster.members[leader..=leader], &["member", "list"]);
    assert!(text.contains(&moved), "{text}");
}

/// Waits until a member has logged twice that another one began a cluster of its own. It retries
/// every five seconds, so the second refusal shows that the first one did not stop it.
fn says_fork(member: &Member) {
    let stderr = &member.process.as_ref().expect("it runs").stderr;
    stderr.wait_for_times("which began when a member of the caller's cluster", 2);
}

/// Two of three are lost for good: the third goes on alone with all that was acknowledged, and
/// becomes a cluster again. Those who were lost come back, are told, and disturb nobody.
#[test]
fn the_last_member_goes_on_alone() {
    let mut cluster = Cluster::start(3);
    for number in 0..30 {
        let asked = &cluster.members[number % 3..=number % 3];
        says(asked, &["put", &format!("key/{number:02}"), &number.to_string()]);
    }
    let keys = says(&cluster.members[2..], &["get", "key/", "--prefix"]);
    assert_eq!(keys.lines().count(), 60, "{keys}");
    for member in &mut cluster.members {
        member.kill();
    }
    let mut lost: Vec<_> = cluster.members.drain(..2).collect();
    let members = &mut cluster.members;
    members[0].flags = vec!["--force-new-cluster".into()];
    members[0].start();
    members[0].wait_until_ready();
    let said = members[0].process().stderr.text();
    assert!(said.contains("remove this flag before the next start"), "{said}");
    assert!(said.contains("forced a new cluster with id"), "{said}");
    assert_eq!(says(members, &["get", "key/", "--prefix"]), keys);
    assert_eq!(says(members, &["member", "list"]).lines().count(), 1);
    says(members, &["put", "alone", "1"]);

    // They may be a majority of the old cluster, so they continue as that cluster.
    for member in &mut lost {
        member.start();
    }
    for member in &lost {
        member.wait_until_ready();
        says_fork(member);
    }
    says(members, &["put", "undisturbed", "1"]);
    for member in &mut lost {
        assert!(member.stop().success());
    }

    // The flag was left where it was: whoever was added since stays.
    let mut new = newcomer("n4", &members[0]);
    add(members, &mut new);
    runtime().block_on(new.votes());
    members.push(new);
    for flags in [vec!["--force-new-cluster".into()], vec![]] {
        assert!(members[0].stop().success());
        members[0].flags = flags;
        members[0].start();
        members[0].wait_until_ready();
        assert_eq!(says(members, &["member", "list"]).lines().count(), 2);
        says(members, &["put", "together", "1"]);
    }
    assert_eq!(says(&members[1..], &["get", "key/", "--prefix"]), keys);
    for member in members {
        assert!(member.stop().success());
    }
}

/// One of three members is behind, and its operator believes that the others are lost. They serve
/// and keep all acknowledged writes, and both sides log what the other is.
#[test]
fn a_stale_member_that_goes_on_alone_stops_nobody() {
    let mut cluster = Cluster::start(3);
    says(&cluster.members, &["put", "key/00", "0"]);
    let mut stale = cluster.members.remove(0);
    assert!(stale.stop().success());
    let others = &mut cluster.members;
    for number in 1..10 {
        says(others, &["put", &format!("key/{number:02}"), "1"]);
    }
    stale.flags = vec!["--force-new-cluster".into()];
    stale.start();
    stale.wait_until_ready();
    others.iter().for_each(says_fork);
    stale.process().stderr.wait_for("a caller at the peer URL was refused");
    for member in others.iter_mut() {
        assert_eq!(member.process().has_ended(), None, "{}", member.name);
        let keys = says(std::slice::from_ref(member), &["get", "key/", "--prefix"]);
        assert_eq!(keys.lines().count(), 20, "{keys}");
    }
    says(others, &["put", "after", "1"]);
    let stale = std::slice::from_ref(&stale);
    assert_eq!(says(stale, &["get", "key/", "--prefix"]).lines().count(), 2);
    let cluster_of = |member: &Member| {
        let status = runtime().block_on(member.status()).unwrap();
        status.header.unwrap().cluster_id
    };
    assert_eq!(cluster_of(&others[0]), cluster_of(&others[1]));
    assert_ne!(cluster_of(&others[0]), cluster_of(&stale[0]));
}

/// A member that was removed while it was away does not serve again, and its end is no success: a
/// supervisor shows it.
#[test]
fn who_was_removed_before_it_started_says_so_and_fails() {
    let mut cluster = Cluster::start(3);
    let mut removed = cluster.members.remove(2);
    assert!(removed.stop().success());
    says(&cluster.members, &["member", "remove", "n3"]);
    removed.start();
    let stderr = removed.process().stderr.clone();
    assert_eq!(removed.ended().code(), Some(1));
    let said = stderr.text();
    assert!(said.contains("this member was removed from the cluster"), "{said}");
    assert!(said.contains("quorate member add"), "{said}");
}

/// A member without data is left of nothing: to force a cluster out of it would be to lose one.
#[test]
fn nobody_goes_on_alone_without_data() {
    let mut cluster = Cluster::new(1);
    let member = &mut cluster.members[0];
    member.flags = vec!["--force-new-cluster".into()];
    for state in [None, Some("existing")] {
        let state = state.map(|state| format!("--initial-cluster-state={state}"));
        member.flags.extend(state);
        let refused = process::run_command(&mut member.command());
        assert_eq!(refused.code, Some(1), "{}", refused.stderr);
        assert!(refused.stderr.contains("has none"), "{}", refused.stderr);
        assert_eq!(refused.stderr.lines().count(), 1, "{}", refused.stderr);
        assert!(!member.data_dir.exists());
    }
}

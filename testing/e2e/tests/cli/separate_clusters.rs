//! Hosts that have each started alone before they get the settings of one cluster.

use std::process::Command;

use quorate_harness::process::run;
use quorate_harness::{Cluster, Member, READY, ports, wait_for};

const WARNING: &str = "--initial-cluster is ignored";

/// Lets `member` found a cluster alone, with the same peer URL on every host.
fn start_once_without_peers(member: &mut Member, peer_port: u16) {
    let own_port = std::mem::replace(&mut member.peer_port, peer_port);
    let members = std::mem::take(&mut member.initial_cluster);
    member.start();
    member.wait_until_ready();
    member.stop();

    member.peer_port = own_port;
    member.initial_cluster = members;
}

/// Restarts a member, and returns its log.
fn restart(member: &mut Member) -> String {
    member.stop();
    member.start();
    member.process().stderr.wait_for(READY);
    member.process().stderr.text()
}

fn assert_split(cluster: &Cluster, reason: &str) {
    let urls = Vec::from_iter(cluster.members.iter().map(Member::client_url)).join(",");

    for line in ["doctor", "doctor --skip members", "status", "status --cluster"] {
        let outcome = run(&Vec::from_iter(line.split(' ').chain(["--endpoints", &urls])));
        let text = format!("{}{}", outcome.stdout, outcome.stderr);

        assert_eq!(outcome.code, Some(1), "{line}: {text}");
        assert!(text.contains("separate clusters") && text.contains(reason), "{line}: {text}");
        assert!(!text.contains("Healthy"), "{line}: {text}");
        if line == "status" {
            assert!(outcome.stdout.contains("n1") && outcome.stdout.contains("n2"), "{text}");
        }
    }
}

#[test]
fn members_that_have_started_without_peers_warn_at_each_start_and_are_not_healthy() {
    let mut cluster = Cluster::new(2);
    let peer_port = ports::free();
    for member in &mut cluster.members {
        start_once_without_peers(member, peer_port);
        member.start();
        member.process().stderr.wait_for(WARNING);
        member.wait_until_ready();
    }

    let log = restart(&mut cluster.members[0]);
    assert!(log.contains(WARNING) && log.contains("which lacks n2."), "{log}");
    assert_split(&cluster, "their histories are");
}

#[test]
fn copies_of_one_directory_are_not_healthy() {
    let mut cluster = Cluster::new(2);
    let [original, copy] = &mut cluster.members[..] else { unreachable!() };
    start_once_without_peers(original, ports::free());

    let copied = Command::new("cp").arg("-a").args([&original.data_dir, &copy.data_dir]).status();
    assert!(copied.unwrap().success());
    for member in [original, copy] {
        member.start();
        member.wait_until_ready();
    }

    assert_split(&cluster, "n1 and n2 both run as member");
}

#[test]
fn a_cluster_that_refuses_the_caller_is_not_overlooked() {
    let open = Cluster::start(1);
    let mut closed = Cluster::start(1);
    let closed_url = closed.members[0].client_url();
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        run(&Vec::from_iter(line.split(' ').chain(["--endpoints", &closed_url])));
    }

    let urls = format!("{},{closed_url}", open.members[0].client_url());
    let outcome = run(&["doctor", "--endpoints", &urls]);
    assert_ne!(outcome.code, Some(0), "{}", outcome.stdout);
    assert!(outcome.stdout.contains("separate cluster"), "{}", outcome.stdout);

    // The address of a replaced member may stay in the endpoints for a while.
    closed.members[0].stop();
    assert_eq!(run(&["doctor", "--endpoints", &urls]).code, Some(0));
}

#[tokio::test]
async fn an_ordinary_restart_does_not_warn_even_after_a_removal() {
    let mut cluster = Cluster::start(2);
    assert!(!restart(&mut cluster.members[0]).contains(WARNING));

    let id = cluster.members[1].status().await.unwrap().header.unwrap().member_id;
    let url = cluster.members[0].client_url();
    wait_for("the removal", async || {
        let removal = run(&["--endpoints", &url, "member", "remove", &format!("{id:x}")]);
        (removal.code == Some(0)).then_some(())
    })
    .await;
    assert!(!restart(&mut cluster.members[0]).contains(WARNING));
}

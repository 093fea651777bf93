//! Members that restart at other peer URLs than their logs list.

use quorate_harness::process::{quorate, run_command};
use quorate_harness::{Cluster, ports};

const WARNING: &str = "update the member in that list";

/// After the swap, the settings yield the id of n1 for the name n2, and the reverse. No member has
/// applied the true names before the election, and the certificates name their members.
#[test]
fn members_with_tls_find_each_other_after_a_swap_and_a_move() {
    let mut cluster = Cluster::start_tls(3);
    let root = cluster.pki().folder("root");
    let members = &mut cluster.members;

    let new_ports = [members[1].peer_port, members[0].peer_port, ports::free()];
    let mut pairs = Vec::new();
    for (member, port) in members.iter_mut().zip(new_ports) {
        assert!(!member.process().stderr.text().contains(WARNING));
        member.kill();
        member.peer_port = port;
        member.peer_listener_port = port;
        pairs.push(format!("{}={}", member.name, member.peer_url()));
    }
    for member in members.iter_mut() {
        member.initial_cluster = pairs.join(",");
    }

    // Without n3, a quorum needs the link between the two that have swapped.
    members[0].start();
    members[1].start();
    members[0].wait_until_ready();
    members[2].start();
    for member in members.iter_mut() {
        member.wait_until_ready();
        member.process().stderr.wait_for(WARNING);
    }

    let moved = &mut members[2];
    let mut update = quorate(&["member", "update", "n3", "--peer-urls", &moved.peer_url()]);
    update.args(["--command-timeout=30s", "--endpoints", &moved.client_url()]);
    let outcome = run_command(update.env("QUORATE_CLIENT_CERTS", root));
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    moved.process().stderr.wait_for("the member list now has this member's peer URLs");
}

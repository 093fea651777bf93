//! `move-leader --from`, which the pre-stop hook of a pod runs.

use quorate_harness::process::{self, Outcome};
use quorate_harness::{Cluster, Member};
use tokio::runtime::Builder;

fn move_leader(member: &Member, arguments: &[&str]) -> Outcome {
    let url = member.client_url();
    let all = ["move-leader"];
    process::run(&[&all, &["--endpoints", &url][..], arguments].concat())
}

#[test]
fn from_transfers_only_if_the_member_is_the_leader() {
    let cluster = Cluster::start(3);
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    let leader = runtime.block_on(cluster.leader());
    let other = &cluster.members[(leader + 1) % 3];
    let outcome = move_leader(other, &["--from", &other.name]);
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    assert_eq!(outcome.stdout, "The member is not the leader: nothing to do\n");

    let outcome = move_leader(&cluster.members[leader], &["--from", &cluster.members[leader].name]);
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    let [old, new] =
        [leader, runtime.block_on(cluster.leader())].map(|it| &cluster.members[it].name);
    assert_ne!(old, new);
    assert_eq!(outcome.stdout, format!("Leadership transferred from {old} to {new}\n"));
    assert_eq!(move_leader(other, &[new]).stdout, format!("{new} is already the leader\n"));

    let outcome = move_leader(other, &["--from", "n7"]);
    assert_eq!(outcome.code, Some(1), "{outcome:?}");
    assert!(outcome.stderr.contains("there is no member 'n7'"), "{outcome:?}");
    let outcome = move_leader(other, &[]);
    assert_eq!(outcome.code, Some(2), "MEMBER or --from is required: {outcome:?}");
}

#[test]
fn a_single_voter_has_nothing_to_transfer() {
    let cluster = Cluster::start(1);
    let outcome = move_leader(&cluster.members[0], &["--from", "n1"]);
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    assert_eq!(outcome.stdout, "There is no other voter: nothing to do\n");
}

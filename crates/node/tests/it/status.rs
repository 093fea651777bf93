//! Freezes the serialized form of a status, which programs parse.

use quorate_node::testing::Cluster;
use quorate_node::{MemberKind, NodeStatus, Release, RoleName, StateMachine, Version};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Empty {}

impl StateMachine for Empty {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {}
}

/// Returns the status of a running member, because a program cannot construct one.
async fn any_status() -> NodeStatus {
    let cluster = Cluster::start(1, Empty::default).await;
    cluster.node(1).status()
}

#[tokio::test]
async fn the_fields_of_a_status_keep_their_names_and_types() {
    let mut status = any_status().await;
    status.role = RoleName::Follower;
    status.term = 3;
    status.leader = Some(10);
    status.commit_index = 17;
    status.applied_index = 16;
    status.last_term = 2;
    status.last_index = 18;
    status.member_kind = MemberKind::Voter;
    status.awaits_vote = false;
    status.rejects_writes = true;
    status.cluster_version = Version { release: Release { major: 0, minor: 10 }, machine: 7 };

    let expected = json!({
        "role": "follower",
        "term": 3,
        "leader": "10",
        "commit_index": 17,
        "applied_index": 16,
        "last_term": 2,
        "last_index": 18,
        "member_kind": "voter",
        "awaits_vote": false,
        "disk_full": false,
        "rejects_writes": true,
        "snapshot_failed": false,
        "cluster_version": { "release": "0.10", "machine": 7 },
    });
    assert_eq!(json!(status), expected);
}

#[tokio::test]
async fn each_role_and_kind_keeps_its_name() {
    let mut status = any_status().await;

    for (role, name) in [
        (RoleName::Follower, "follower"),
        (RoleName::PreCandidate, "pre_candidate"),
        (RoleName::Candidate, "candidate"),
        (RoleName::Leader, "leader"),
    ] {
        status.role = role;
        assert_eq!(json!(status)["role"], name);
    }

    for (kind, name) in [
        (MemberKind::Voter, "voter"),
        (MemberKind::Learner, "learner"),
        (MemberKind::NonMember, "non_member"),
    ] {
        status.member_kind = kind;
        assert_eq!(json!(status)["member_kind"], name);
    }
}

#[tokio::test]
async fn a_leader_is_null_or_a_string_with_every_digit() {
    let mut status = any_status().await;

    for (leader, expected) in [
        (None, Value::Null),
        (Some(1), json!("1")),
        (Some(u64::MAX), json!("18446744073709551615")),
    ] {
        status.leader = leader;
        assert_eq!(json!(status).get("leader"), Some(&expected));
    }
}

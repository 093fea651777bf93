//! The serialized form of the fields of [`NodeStatus`](crate::NodeStatus).
//!
//! Programs parse these names, so none of them may change. They are written out here, because the
//! crate `raft` has no dependencies, and so that renaming a variant cannot change them.

use quorate_raft::{MemberKind, RoleName};
use quorate_replica::{Release, Version};
use serde::ser::SerializeStruct;
use serde::{Serialize, Serializer};

pub(crate) fn role<S: Serializer>(role: &RoleName, serializer: S) -> Result<S::Ok, S::Error> {
    let name = match role {
        RoleName::Follower => "follower",
        RoleName::PreCandidate => "pre_candidate",
        RoleName::Candidate => "candidate",
        RoleName::Leader => "leader",
    };
    serializer.serialize_str(name)
}

pub(crate) fn member_kind<S: Serializer>(
    kind: &MemberKind,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let name = match kind {
        MemberKind::Voter => "voter",
        MemberKind::Learner => "learner",
        MemberKind::NonMember => "non_member",
    };
    serializer.serialize_str(name)
}

/// Writes an id as a string. A program may derive its ids from a hash, and JavaScript would round
/// such a number to the id of no member.
pub(crate) fn member_id<S: Serializer>(id: &Option<u64>, serializer: S) -> Result<S::Ok, S::Error> {
    let text = id.map(|id| id.to_string());
    text.serialize(serializer)
}

/// Writes the two parts of a version separately, because they rise independently.
pub(crate) fn version<S: Serializer>(version: &Version, serializer: S) -> Result<S::Ok, S::Error> {
    let Release { major, minor } = version.release;

    let mut parts = serializer.serialize_struct("Version", 2)?;
    parts.serialize_field("release", &format!("{major}.{minor}"))?;
    parts.serialize_field("machine", &version.machine)?;
    parts.end()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::NodeStatus;

    const STATUS: NodeStatus = NodeStatus {
        role: RoleName::Follower,
        term: 3,
        leader: Some(10),
        commit_index: 17,
        applied_index: 16,
        last_term: 2,
        last_index: 18,
        member_kind: MemberKind::Voter,
        awaits_vote: false,
        disk_full: false,
        rejects_writes: true,
        has_replaced_files: true,
        cluster_version: Version { release: Release { major: 0, minor: 10 }, machine: 7 },
    };

    fn to_json(status: NodeStatus) -> Value {
        serde_json::to_value(status).unwrap()
    }

    #[test]
    fn the_shape_of_a_status_is_frozen() {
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
            "cluster_version": { "release": "0.10", "machine": 7 },
        });
        assert_eq!(to_json(STATUS), expected);
    }

    #[test]
    fn the_names_of_the_variants_are_frozen() {
        for (role, name) in [
            (RoleName::Follower, "follower"),
            (RoleName::PreCandidate, "pre_candidate"),
            (RoleName::Candidate, "candidate"),
            (RoleName::Leader, "leader"),
        ] {
            assert_eq!(to_json(NodeStatus { role, ..STATUS })["role"], name);
        }

        for (member_kind, name) in [
            (MemberKind::Voter, "voter"),
            (MemberKind::Learner, "learner"),
            (MemberKind::NonMember, "non_member"),
        ] {
            assert_eq!(to_json(NodeStatus { member_kind, ..STATUS })["member_kind"], name);
        }
    }

    #[test]
    fn a_leader_is_null_or_a_string_with_every_digit() {
        for (leader, expected) in [
            (None, Value::Null),
            (Some(1), json!("1")),
            (Some(u64::MAX), json!("18446744073709551615")),
        ] {
            let status = to_json(NodeStatus { leader, ..STATUS });
            assert_eq!(status.get("leader"), Some(&expected));
        }
    }
}

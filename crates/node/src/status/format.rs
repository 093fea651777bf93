//! The serialized form of the fields of [`NodeStatus`](crate::NodeStatus).
//!
//! Programs parse these names, so none of them may change. They are written out here, because the
//! crate `raft` has no dependencies, and so that renaming a variant cannot change them.

use quorate_raft::{MemberKind, RoleName};
use quorate_replica::{Release, Version};
use serde::ser::SerializeStruct;
use serde::{Serialize, Serializer};

pub(super) fn role<S: Serializer>(role: &RoleName, serializer: S) -> Result<S::Ok, S::Error> {
    let name = match role {
        RoleName::Follower => "follower",
        RoleName::PreCandidate => "pre_candidate",
        RoleName::Candidate => "candidate",
        RoleName::Leader => "leader",
    };
    serializer.serialize_str(name)
}

pub(super) fn member_kind<S: Serializer>(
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
pub(super) fn member_id<S: Serializer>(id: &Option<u64>, serializer: S) -> Result<S::Ok, S::Error> {
    let text = id.map(|id| id.to_string());
    text.serialize(serializer)
}

/// Writes the two parts of a version separately, because they rise independently.
pub(super) fn version<S: Serializer>(version: &Version, serializer: S) -> Result<S::Ok, S::Error> {
    let Release { major, minor } = version.release;

    let mut parts = serializer.serialize_struct("Version", 2)?;
    parts.serialize_field("release", &format!("{major}.{minor}"))?;
    parts.serialize_field("machine", &version.machine)?;
    parts.end()
}

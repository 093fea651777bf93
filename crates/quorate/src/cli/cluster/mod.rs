//! The commands that inspect or change the cluster.

pub(super) mod member;
pub(super) mod move_leader;
pub(super) mod probe;
pub(super) mod status;

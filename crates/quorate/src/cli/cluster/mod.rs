//! The commands that inspect or change the cluster.

mod display;
pub(super) mod member;
pub(super) mod move_leader;
pub(super) mod probe;
pub(super) mod status;
pub(super) mod upgrade;

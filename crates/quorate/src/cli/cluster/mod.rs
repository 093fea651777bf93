//! The commands that inspect or change the cluster.

pub(super) mod alarm;
mod display;
pub(super) mod doctor;
pub(super) mod member;
pub(super) mod move_leader;
pub(super) mod probe;
pub(super) mod status;
mod topic_health;
pub(super) mod upgrade;
pub(super) mod usage;

//! The commands that inspect or change the cluster.

pub(super) mod alarm;
mod bundle;
mod display;
pub(super) mod doctor;
pub(super) mod events;
pub(super) mod join;
pub(super) mod member;
pub(super) mod move_leader;
pub(super) mod probe;
mod split;
pub(super) mod status;
pub(super) mod survey;
pub(super) mod upgrade;
pub(super) mod usage;

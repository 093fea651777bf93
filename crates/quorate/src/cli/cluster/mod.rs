//! The commands that inspect or change the cluster.

pub(super) mod alarm;
mod bundle;
mod display;
pub(super) mod doctor;
pub(super) mod events;
pub(super) mod join;
mod lookup;
pub(super) mod member;
pub(super) mod move_leader;
pub(super) mod probe;
pub(super) mod status;
pub(super) mod upgrade;
pub(super) mod usage;

//! The commands, as methods of the state. Each checks everything before its first change.

pub(crate) mod appends;
mod dead;
mod deliveries;
mod purge;
pub(crate) mod settings;
mod time;

use crate::snapshot::NUMBER_MAX;

/// The facts that the proposer has added to an entry, because apply cannot measure them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Proposal {
    /// The cluster's time, in milliseconds since 1970. A later entry may have an earlier time.
    pub time_ms: u64,
    /// True if the voters have not agreed on that time, so it may be far too early.
    pub is_time_estimated: bool,
    /// The usage that all topics together may reach.
    pub usage_max: Option<u64>,
}

impl Proposal {
    /// Returns the time, limited so that a snapshot can store its sum with any delay.
    fn now_ms(self) -> u64 {
        self.time_ms.min(NUMBER_MAX / 2)
    }
}

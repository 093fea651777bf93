//! Generates leader priorities.

use crate::schedule::{Profile, Random, Settings};
use crate::world::Time;

/// The longest suspension of the priorities, in election timeouts.
pub(crate) const SUSPENSION_TIMEOUTS_MAX: Time = 20;

/// Gives each member one of a few priorities, so that some members share the highest one.
pub(super) fn draw_priorities(profile: &Profile, settings: &mut Settings, random: &mut Random) {
    if *profile != Profile::Priorities {
        return;
    }

    let levels = random.between(2, 5);
    let draw = |_| u32::try_from(random.below(levels)).expect("small");
    settings.priorities = (0..settings.all()).map(draw).collect();
}

impl Settings {
    /// Returns the leader priority of the member in this slot.
    pub(crate) fn priority_of(&self, member: usize) -> u32 {
        self.priorities.get(member).copied().unwrap_or(0)
    }
}

//! Losses of power after which only two voters can compare their wall clocks.

use crate::schedule::{Action, Fault, Profile, Random, Settings};
use crate::world::{SECOND, Time};

/// The mean time between two outages.
const INTERVAL: Time = 10 * SECOND;

/// Gives every second run with jobs three members, and returns their outages. In each, all members
/// crash, and one returns much later than the others.
///
/// A majority of five members always has a median, so one wrong clock leaves it with a time.
pub(super) fn draw_outages(profile: &Profile, settings: &mut Settings, seed: u64) -> Vec<Fault> {
    if *profile != Profile::Jobs || !seed.is_multiple_of(2) {
        return Vec::new();
    }
    settings.members = 3;

    let mut random = Random::new(seed, 93);
    let mut faults = Vec::new();
    for _ in 0..settings.duration.div_ceil(INTERVAL) {
        let at = random.below(settings.duration);
        let late_member = 1 + random.index(settings.members);

        for member in 1..=settings.members {
            let down_max = if member == late_member { 10 * SECOND } else { SECOND / 2 };
            let down = random.between(down_max / 2, down_max);
            let salt = u32::try_from(random.below(1 << 31)).expect("it fits");
            faults.push(Fault { at, action: Action::Crash { member, steps: 0, down, salt } });
        }
    }
    faults
}

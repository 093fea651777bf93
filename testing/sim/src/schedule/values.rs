//! Generates the settings and the faults of a run whose values leave the memory.

use crate::schedule::{Action, Fault, Profile, Random, Settings};
use crate::world::SECOND;

/// Decides whether nearly all values of a run are large. Returns the damage to their files.
pub(super) fn draw_values(
    profile: &Profile,
    settings: &mut Settings,
    random: &mut Random,
) -> Vec<Fault> {
    // Only checkpoints write value files.
    let is_focused = *profile == Profile::Values;
    if settings.snapshot_bytes == 0 || !(is_focused || random.below(2) == 0) {
        return Vec::new();
    }
    settings.inline_bytes = Some(random.index(settings.value_bytes));

    let may_rot = matches!(
        profile,
        Profile::Standard | Profile::Mixed | Profile::Coordination | Profile::Storm
    );
    if !(is_focused && random.below(4) > 0 || may_rot && random.below(4) == 0) {
        return Vec::new();
    }

    // The same members are hit again, because the cluster survives damage only to a minority.
    let victims = [(); 2].map(|()| 1 + random.index(settings.members));
    let count = random.magnitude(1, 1 + settings.duration / (2 * SECOND));
    let fault = |_| {
        let member = victims[random.index(victims.len())];
        let salt = u32::try_from(random.below(1 << 31)).expect("it fits");
        Fault { at: random.below(settings.duration), action: Action::RotValues { member, salt } }
    };
    (0..count).map(fault).collect()
}

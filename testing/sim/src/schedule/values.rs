//! Generates the settings and the faults of a run whose values leave the memory.

use quorate_store::ValueLimits;

use crate::schedule::{Action, Fault, Profile, Random, Settings, wide};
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

impl Settings {
    /// Returns the limits of one store's large values. Only the threshold is equal for all stores.
    pub(crate) fn value_limits(&self, random: &mut Random) -> ValueLimits {
        let Some(inline_bytes_max) = self.inline_bytes else { return ValueLimits::STANDARD };
        let value_bytes = wide(self.value_bytes);

        // A flush sometimes makes a checkpoint urgent, but not after every few entries.
        let flush_bytes_min = (self.snapshot_bytes / 4).max(16 * value_bytes);
        let has_cache = random.below(3) > 0;

        ValueLimits {
            inline_bytes_max,
            block_bytes: usize::try_from(random.magnitude(1, 8 * value_bytes))
                .expect("it is small"),
            file_bytes: random.magnitude(16 * value_bytes, 256 * value_bytes),
            unflushed_bytes_max: random.magnitude(flush_bytes_min, 16 * flush_bytes_min),
            cache_bytes: if has_cache { random.magnitude(1, 64) * (value_bytes + 200) } else { 0 },
        }
    }
}

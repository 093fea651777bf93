//! The only randomness of the core: SplitMix64, seeded by the configuration.
//!
//! The generator is deterministic on all platforms and good enough to spread election timeouts. It
//! is not cryptographically secure.

use core::hash::{Hash, Hasher};
use core::time::Duration;

#[derive(Clone, Debug)]
pub(crate) struct Rng(u64);

/// Hashes nothing. The generator only affects the lengths of future timeouts, so the exhaustive
/// check treats members that differ only in it as equal.
impl Hash for Rng {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Rng {
    pub(crate) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) const fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a duration in `least..=most`. The slight modulo bias does not matter here.
    pub(crate) fn between(&mut self, least: Duration, most: Duration) -> Duration {
        let width = u64::try_from(most.saturating_sub(least).as_nanos()).unwrap_or(u64::MAX);
        let extra = self.next() % width.saturating_add(1).max(1);
        least.saturating_add(Duration::from_nanos(extra))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_cover_the_range_and_stay_within() {
        let least = Duration::from_nanos(3);
        let most = Duration::from_nanos(6);
        let mut rng = Rng::new(1);

        // Count the draws of each number of nanoseconds.
        let mut seen = [0_u32; 8];
        for _ in 0..1_000 {
            let drawn = rng.between(least, most);
            seen[usize::try_from(drawn.as_nanos()).unwrap()] += 1;
        }

        // A uniform distribution would draw each of the four values 250 times.
        for (nanos, count) in seen.into_iter().enumerate() {
            if (3..=6).contains(&nanos) {
                assert!(150 < count, "not uniform: {seen:?}");
            } else {
                assert_eq!(count, 0, "{nanos} ns is outside the range");
            }
        }
    }

    #[test]
    fn an_empty_range_gives_its_only_value() {
        let only = Duration::from_millis(5);
        assert_eq!(Rng::new(7).between(only, only), only);
    }
}

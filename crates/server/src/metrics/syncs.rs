//! The number of slow syncs in the last minute. Unlike a total, it falls once the disk recovers.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_node::internal::metrics::Histogram;

/// The longest duration of a sync that is not slow. It is a bound of the histogram.
const FAST_MAX: Duration = Duration::from_millis(128);

/// The number of samples, which are a second apart.
const SAMPLES_MAX: usize = 61;

/// The recent totals of a member's syncs.
#[derive(Debug, Default)]
pub(crate) struct RecentSyncs {
    samples: Mutex<VecDeque<SyncCounts>>,
}

/// The numbers of syncs in a period.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SyncCounts {
    pub(crate) all: u64,
    pub(crate) slow: u64,
}

impl RecentSyncs {
    /// Samples the durations of all syncs since the start.
    pub(crate) fn add(&self, durations: &Histogram) {
        let (buckets, all) = durations.buckets();
        let fast = buckets.iter().rfind(|(bound, _)| *bound <= FAST_MAX);
        let slow = all.saturating_sub(fast.map_or(0, |(_, count)| *count));

        let mut samples = self.samples.lock();
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(SyncCounts { all, slow });
    }

    /// Returns the syncs between the oldest sample and the newest.
    pub(crate) fn counts(&self) -> SyncCounts {
        let samples = self.samples.lock();
        let Some((first, last)) = samples.front().zip(samples.back()) else {
            return SyncCounts::default();
        };

        SyncCounts {
            all: last.all.saturating_sub(first.all),
            slow: last.slow.saturating_sub(first.slow),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_sync_counts_for_a_minute() {
        let durations = Histogram::new([FAST_MAX, 2 * FAST_MAX]);
        let recent = RecentSyncs::default();
        recent.add(&durations);

        durations.record(FAST_MAX);
        durations.record(2 * FAST_MAX);
        for _ in 0..60 {
            recent.add(&durations);
            assert_eq!((recent.counts().all, recent.counts().slow), (2, 1));
        }

        recent.add(&durations);
        assert_eq!(recent.counts().slow, 0);
    }
}

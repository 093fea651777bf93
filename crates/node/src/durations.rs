//! How long things take, counted by length: atomics, so that whoever measures waits for nobody.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A lock-free histogram of durations. A reader may see its buckets at slightly different moments.
#[derive(Debug)]
pub struct DurationHistogram {
    bounds: &'static [Duration],
    /// The size of each bucket, not cumulative. An extra last bucket holds the durations above all
    /// bounds.
    counts: Box<[AtomicU64]>,
    nanos: AtomicU64,
}

/// The values of a [`DurationHistogram`] histogram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Durations {
    /// The cumulative buckets in ascending order: each upper bound, with the number of durations up
    /// to it.
    pub at_most: Vec<(Duration, u64)>,
    /// The number of durations.
    pub count: u64,
    /// The sum of all durations.
    pub sum: Duration,
}

impl DurationHistogram {
    /// Creates a histogram with these upper bounds, which must be in ascending order.
    #[must_use]
    pub fn new(bounds: &'static [Duration]) -> Self {
        assert!(bounds.is_sorted(), "the bounds must be in ascending order");
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Self { bounds, counts, nanos: AtomicU64::new(0) }
    }

    /// Records one duration.
    pub fn add(&self, duration: Duration) {
        let bucket = self.bounds.partition_point(|bound| *bound < duration);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        // The sum overflows only after 584 years.
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.nanos.fetch_add(nanos, Ordering::Relaxed);
    }

    /// Returns the current values.
    #[must_use]
    pub fn read(&self) -> Durations {
        let mut count = 0;
        let mut cumulative = self.counts.iter().map(|more| {
            count += more.load(Ordering::Relaxed);
            count
        });
        let at_most = self.bounds.iter().copied().zip(&mut cumulative).collect();
        cumulative.for_each(drop);
        let sum = Duration::from_nanos(self.nanos.load(Ordering::Relaxed));
        Durations { at_most, count, sum }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: [Duration; 2] = [Duration::from_millis(1), Duration::from_millis(2)];

    #[test]
    fn histogram_buckets_are_cumulative() {
        let counts = DurationHistogram::new(&BOUNDS);
        for micros in [0, 1000, 1001, 2000, 2001, 90_000] {
            counts.add(Duration::from_micros(micros));
        }
        let read = counts.read();
        assert_eq!(read.at_most, [(BOUNDS[0], 2), (BOUNDS[1], 4)]);
        assert_eq!((read.count, read.sum), (6, Duration::from_micros(96_002)));
    }

    #[test]
    fn a_new_histogram_is_empty() {
        let read = DurationHistogram::new(&BOUNDS).read();
        assert_eq!((read.count, read.sum), (0, Duration::ZERO));
        assert_eq!(read.at_most, [(BOUNDS[0], 0), (BOUNDS[1], 0)]);
    }
}

//! A histogram of latencies, with 64 buckets for each power of two.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

const BUCKETS: usize = 64 * 64;

/// The callers share this many copies of the buckets, so that they rarely contend.
const COPIES: usize = 16;

pub(crate) struct Histogram {
    counts: Box<[AtomicU64]>,
}

impl Histogram {
    pub(crate) fn new() -> Self {
        Self { counts: (0..COPIES * BUCKETS).map(|_| AtomicU64::new(0)).collect() }
    }

    pub(crate) fn record(&self, caller: u64, latency: Duration) {
        let nanoseconds = latency.as_nanos() as u64;
        let shift = (nanoseconds | 64).ilog2() - 6;
        let bucket = (u64::from(shift) * 64 + (nanoseconds >> shift)) as usize;

        self.counts[caller as usize % COPIES * BUCKETS + bucket].fetch_add(1, Relaxed);
    }

    pub(crate) fn count(&self) -> u64 {
        self.counts.iter().map(|count| count.load(Relaxed)).sum()
    }

    /// Returns the microseconds within which this many thousandths of the calls have ended.
    pub(crate) fn quantile(&self, thousandths: u64) -> f64 {
        let mut remaining = (self.count() * thousandths).div_ceil(1000);

        for bucket in 0..BUCKETS {
            let copies = self.counts[bucket..].iter().step_by(BUCKETS);
            remaining = remaining.saturating_sub(copies.map(|count| count.load(Relaxed)).sum());
            if remaining == 0 {
                let shift = (bucket / 64).max(1) - 1;
                return ((bucket - shift * 64) << shift) as f64 / 1000.0;
            }
        }
        unreachable!("the buckets hold every call")
    }
}

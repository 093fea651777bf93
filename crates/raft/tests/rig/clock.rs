//! A member's clock: it runs at a rate of its own, and may jump.

use std::time::Duration;

use quorate_raft::Instant;

/// A member's clock, which has its own rate and may jump.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// The cluster time of the last rate change or jump.
    since: Instant,
    /// The reading of this clock at `since`.
    shown: Instant,
    /// The rate, in thousandths of the cluster's rate.
    rate: u128,
}

fn scaled(duration: Duration, by: u128, of: u128) -> Duration {
    let scaled = (duration.as_nanos() * by).div_ceil(of);
    Duration::from_nanos(u64::try_from(scaled).expect("runs of tests are short"))
}

impl Clock {
    /// Returns a clock that shows the cluster time.
    pub fn exact() -> Self {
        Self { since: Instant::default(), shown: Instant::default(), rate: 1000 }
    }

    /// Returns the reading at cluster time `now`.
    pub fn at(&self, now: Instant) -> Instant {
        self.shown.after(scaled(now.since(self.since), self.rate, 1000))
    }

    /// Returns the earliest cluster time at which this clock reads `shown`.
    pub fn when(&self, shown: Instant) -> Instant {
        self.since.after(scaled(shown.since(self.shown), 1000, self.rate))
    }

    /// Changes the rate.
    pub fn run_at(&mut self, now: Instant, rate: u64) {
        *self = Self { since: now, shown: self.at(now), rate: u128::from(rate) };
    }

    pub fn jump_forward(&mut self, now: Instant, ahead: Duration) {
        *self = Self { since: now, shown: self.at(now).after(ahead), rate: self.rate };
    }

    pub fn jump_back(&mut self, now: Instant, back: Duration) {
        let shown = self.at(now).since_epoch().saturating_sub(back);
        *self = Self { since: now, shown: Instant::new(shown), rate: self.rate };
    }
}

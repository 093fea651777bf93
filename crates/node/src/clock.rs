//! The node's time.

use std::time::Duration;

use quorate_raft::Instant;

/// The core's clock, which measures the time since the node started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    epoch: tokio::time::Instant,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self { epoch: tokio::time::Instant::now() }
    }

    pub(crate) fn now(self) -> Instant {
        Instant::new(self.epoch.elapsed())
    }

    pub(crate) fn at(self, instant: Instant) -> tokio::time::Instant {
        // Cap distant deadlines, so that they stay within the range of the timer.
        const FAR: Duration = Duration::from_secs(60 * 60 * 24 * 365);
        self.epoch + instant.since_origin().min(FAR)
    }
}

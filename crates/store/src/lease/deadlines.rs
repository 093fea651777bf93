//! The deadlines of the leases that a leader has inherited (`docs/using/keys.md#leases`).
//!
//! A deadline is in the cluster's time. The leader compares that time with its monotonic clock once
//! in its term, so a later jump of the wall clocks moves no timer.

use std::num::NonZeroU64;
use std::ops::Bound::{self, Excluded, Unbounded};
use std::time::Duration;

use super::LeaseTable;

/// An entry of [`LeaseTable::by_deadline`].
type Position = (NonZeroU64, i64);

/// A cursor through the inherited leases, in the order of their deadlines.
#[derive(Debug)]
pub(super) struct InheritedDeadlines {
    /// The cluster's time and the monotonic time, at the same moment.
    cluster_time: Duration,
    local_time: Duration,
    /// The last lease that was found to be due.
    passed: Bound<Position>,
    /// The last lease at the start. All later ones were granted in this term, and have timers.
    last: Option<Position>,
}

impl InheritedDeadlines {
    pub(super) fn new(table: &LeaseTable, cluster_time: Duration, local_time: Duration) -> Self {
        let last = table.by_deadline.last().copied();
        Self { cluster_time, local_time, passed: Unbounded, last }
    }

    /// Converts a deadline to the monotonic clock. One that has passed is due at once.
    pub(super) fn local(&self, deadline_ms: NonZeroU64) -> Duration {
        let remaining = Duration::from_millis(deadline_ms.get()).saturating_sub(self.cluster_time);
        self.local_time + remaining
    }

    /// Returns the monotonic time at which the next lease is due.
    pub(super) fn next_due(&self, table: &LeaseTable) -> Option<Duration> {
        let (deadline_ms, _) = self.next(table)?;
        Some(self.local(deadline_ms))
    }

    /// Passes the next lease and returns its id, if it is due.
    pub(super) fn pop_due(&mut self, table: &LeaseTable, now: Duration) -> Option<i64> {
        let (deadline_ms, id) = self.next(table)?;
        if now < self.local(deadline_ms) {
            return None;
        }

        self.passed = Excluded((deadline_ms, id));
        Some(id)
    }

    fn next(&self, table: &LeaseTable) -> Option<Position> {
        let next = table.by_deadline.range((self.passed, Unbounded)).next().copied();
        next.filter(|next| Some(*next) <= self.last)
    }
}

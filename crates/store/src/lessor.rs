//! The handle through which the leader uses its lease timers. Their rules are in `lease/timers.rs`.

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::lessor::{Expiry, TimerQuery, TimerState};

use crate::lease::Margins;
use crate::shared::Shared;

/// A handle to the lease timers of a member, created by [`Store::lessor`](crate::Store::lessor).
///
/// All times come from one monotonic clock. A `clock` argument is read under the store's lock, so
/// that no timer starts before its grant.
#[derive(Clone, Debug)]
pub struct Lessor {
    shared: Arc<Shared>,
    margins: Margins,
    has_checkpoints: bool,
}

impl Lessor {
    pub(crate) fn new(shared: Arc<Shared>, grace: Duration) -> Self {
        Self { shared, margins: Margins { grace, renewed_ttl_min: 0 }, has_checkpoints: false }
    }

    /// Lets each renewal grant at least this many seconds, even if its lease has asked for fewer.
    #[must_use]
    pub fn with_renewed_ttl_min(mut self, seconds: i64) -> Self {
        self.margins.renewed_ttl_min = seconds;
        self
    }

    /// Selects whether this member proposes checkpoints, which record the remaining time of leases.
    /// The checkpoints of other leaders take effect in either case.
    #[must_use]
    pub fn with_checkpoints(self, has_checkpoints: bool) -> Self {
        Self { has_checkpoints, ..self }
    }

    /// Extends the timers of the renewed leases as soon as the queries arrive. Otherwise a lease
    /// could expire while its renewal waits for a batch, or for the confirmation of the leadership.
    pub fn on_received(&self, now: Duration, queries: &[TimerQuery]) {
        self.shared.write().leases.on_received(now, queries);
    }

    /// Answers queries as the leader of `term`. Returns `None` if that leadership has ended. The
    /// first call in a term starts all timers, in constant time.
    ///
    /// After the queries have arrived, the caller must complete a linearizable read. It must be the
    /// leader of `term` both before and after that read.
    pub fn answer(
        &self,
        term: u64,
        clock: impl FnOnce() -> Duration,
        queries: &[TimerQuery],
    ) -> Option<Vec<TimerState>> {
        let leases = &mut self.shared.write().leases;
        leases.answer(term, clock(), self.margins, queries)
    }

    /// Lets the leases from before `term` end at their deadlines. Call this after the first
    /// [`Self::answer`] of that term, once the members agree on the `cluster_time`.
    pub fn follow_deadlines(
        &self,
        term: u64,
        cluster_time: Duration,
        clock: impl FnOnce() -> Duration,
    ) {
        let leases = &mut self.shared.write().leases;
        leases.follow_deadlines(term, cluster_time, clock());
    }

    /// Starts the timers of new leases. If a timer is due, returns the time for [`Self::expire`].
    /// The caller should first pass the renewals that have arrived to [`Self::on_received`].
    pub fn tick(&self, clock: impl FnOnce() -> Duration) -> Option<Duration> {
        self.shared.write().leases.tick(clock, self.has_checkpoints)
    }

    /// Returns the time from which [`Self::tick`] has work, or `None` if no timer is running. Only
    /// a grant, an answer with `is_expiring` or [`Self::follow_deadlines`] can bring that time
    /// forward.
    #[must_use]
    pub fn deadline(&self) -> Option<Duration> {
        self.shared.read().leases.deadline(self.has_checkpoints)
    }

    /// Returns the next batch of leases that were due at `now`, or `None` after the last batch. The
    /// caller proposes the expiry unless it is empty, and calls again. A lease is included until it
    /// has ended, so a failed proposal needs no other retry.
    pub fn expire(&self, now: Duration) -> Option<Expiry> {
        self.shared.write().leases.expire(now)
    }

    /// Frees the timers of `term` and of earlier terms.
    pub fn step_down(&self, term: u64) {
        let timers = self.shared.write().leases.take_timers(term);

        // Freeing many timers is slow, so do it outside the lock.
        drop(timers);
    }
}

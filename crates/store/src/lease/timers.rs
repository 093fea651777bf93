//! The leader's lease timers.
//!
//! **Guarantee.** If a renewal succeeds, the lease lasts for its time to live from the moment at
//! which the client sent the request.
//!
//! **Proof.** The leader of term `T` confirms its leadership with a linearizable read after the
//! request has arrived. Consider the term of an expiry for the lease:
//!
//! - An expiry has an effect only in a log entry of its own term. If that term is before `T`, the
//!   read has applied the entry, and the renewal finds no lease.
//! - In term `T`, the leader renews no lease for which it has created an expiry. A later expiry
//!   follows the new deadline.
//! - A later leader is elected after the read, and starts every timer at its full time to live,
//!   unless a checkpoint has recorded less, or the lease has a deadline.
//! - A renewal succeeds only while the lease has neither, and no checkpoint can take effect. The
//!   leader first proposes a checkpoint with the full time to live, which removes the deadline.
//!   That entry changes the lease's generation, and so voids all earlier proposals. A later
//!   checkpoint follows the new timer.
//!
//! A new leader creates no timer for the *inherited* leases, which were granted before its term.
//! Each of them expires at its remaining time after a common start. One cursor through the leases,
//! sorted by that time, finds the due ones. A second one finds those whose deadline in the
//! cluster's time comes sooner ([`InheritedDeadlines`]).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use quorate_proto::lessor::{ExpiredLease, Expiry, LeaseCheckpoint, TimerQuery, TimerState};

use super::deadlines::InheritedDeadlines;
use super::{Lease, LeaseTable, Leases};

/// The maximum number of leases in one expiry. It also limits the leases that one call examines for
/// an expiry or a checkpoint, because the call holds the store's lock.
const EXPIRY_LEASES_MAX: usize = 1024;

/// The time between two rounds of checkpoints, as in etcd.
const CHECKPOINT_INTERVAL: Duration = Duration::from_mins(5);

/// The minimum number of seconds by which a checkpoint lowers a lease's remaining time. Most leases
/// are renewed sooner, and so need no log entry.
const CHECKPOINT_SECONDS_MIN: i64 = 150;

/// The extra time with which a leader protects the clients that renew their leases.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Margins {
    /// The time that is added to each inherited lease, so that its client can find the new leader.
    pub(crate) grace: Duration,
    /// The least number of seconds that a renewal grants. Only a lease that began with a deadline
    /// can have a shorter time to live.
    pub(crate) renewed_ttl_min: i64,
}

impl Leases {
    /// Extends the timers of the renewed leases as soon as the queries arrive. Otherwise a lease
    /// could expire while its renewal waits for a batch, or for the confirmation of the leadership.
    pub(crate) fn on_received(&mut self, now: Duration, queries: &[TimerQuery]) {
        let Self { table, timers, .. } = self;
        let Some(timers) = timers else { return };
        for query in queries {
            timers.answer(table, now, *query);
        }
    }

    /// Answers queries as the leader of `term`, or returns `None` if that leadership has ended. The
    /// first call in a term starts the timers of all leases.
    pub(crate) fn answer(
        &mut self,
        term: u64,
        now: Duration,
        margins: Margins,
        queries: &[TimerQuery],
    ) -> Option<Vec<TimerState>> {
        if self.term < term {
            self.term = term;
            let Margins { grace, renewed_ttl_min } = margins;
            self.timers = Some(Timers { start: now + grace, renewed_ttl_min, ..Timers::default() });
        }

        let timers = self.timers.as_mut().filter(|_| self.term == term)?;
        let answer = |query: &TimerQuery| {
            let state = timers.answer(&self.table, now, *query);
            self.counters.renewed += u64::from(query.renews && state.ttl > 0);
            state
        };
        Some(queries.iter().map(answer).collect())
    }

    /// Lets the inherited leases end at their deadlines. The monotonic time `now` corresponds to
    /// `cluster_time`. Only the first call after the start of the timers of `term` has an effect.
    pub(crate) fn follow_deadlines(&mut self, term: u64, cluster_time: Duration, now: Duration) {
        let Some(timers) = self.timers.as_mut().filter(|_| self.term == term) else { return };
        let start = || InheritedDeadlines::new(&self.table, cluster_time, now);
        timers.inherited_deadlines.get_or_insert_with(start);
    }

    /// Starts the timers of new leases. Returns the current time if [`Self::expire`] has work.
    pub(crate) fn tick(
        &mut self,
        clock: impl FnOnce() -> Duration,
        has_checkpoints: bool,
    ) -> Option<Duration> {
        let Self { table, timers, .. } = self;
        let timers = timers.as_mut()?;
        let now = clock();

        while let Some(id) = timers.granted.pop_first() {
            timers.extend(id, now + seconds(table.leases[&id].ttl));
        }
        if has_checkpoints && timers.round_at <= now && timers.checkpoints.is_empty() {
            timers.continue_round(table, now);
        }

        let is_due = timers.next_due(table).is_some_and(|due| due <= now);
        (is_due || !timers.expiring.is_empty() || !timers.checkpoints.is_empty()).then_some(now)
    }

    /// Returns the time from which [`Self::tick`] has work, if any.
    pub(crate) fn deadline(&self, has_checkpoints: bool) -> Option<Duration> {
        let Self { table, timers, .. } = self;
        let timers = timers.as_ref()?;

        let is_waiting = timers.expiring.is_empty() && timers.checkpoints.is_empty();
        if !is_waiting || !timers.granted.is_empty() {
            return Some(Duration::ZERO);
        }

        let round = has_checkpoints.then_some(timers.round_at);
        [timers.next_due(table), round].into_iter().flatten().min()
    }

    /// Returns the next batch of leases that were due at `now`, or `None` after the last batch.
    pub(crate) fn expire(&mut self, now: Duration) -> Option<Expiry> {
        let Self { table, timers, term, .. } = self;
        let timers = timers.as_mut()?;
        let has_more = timers.advance(table, now);

        let expired = |&id| ExpiredLease { id, generation: table.leases[&id].generation };
        let leases: Vec<_> = timers.expiring.iter().map(expired).collect();

        let checkpoint = |(&id, &remaining)| LeaseCheckpoint {
            id,
            generation: table.leases[&id].generation,
            remaining,
        };
        let checkpoints: Vec<_> =
            timers.checkpoints.iter().take(EXPIRY_LEASES_MAX).map(checkpoint).collect();

        let has_work = has_more || !leases.is_empty() || !checkpoints.is_empty();
        has_work.then_some(Expiry { term: *term, leases, checkpoints })
    }

    /// Removes and returns the timers, if they belong to `term` or to an earlier term.
    pub(crate) fn take_timers(&mut self, term: u64) -> Option<Timers> {
        self.timers.take_if(|_| self.term <= term)
    }
}

/// The timers of one term. A lease is in at most one of `granted`, `deadlines` and `expiring`.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    /// The start of the timers of the inherited leases.
    start: Duration,
    /// See [`Margins::renewed_ttl_min`].
    renewed_ttl_min: i64,
    /// The cursor through the inherited leases: the remaining time and the id of the last entry of
    /// [`LeaseTable::by_ttl`] that was found to be due.
    inherited: (i64, i64),
    /// The cursor through their deadlines, once this member knows the cluster's time.
    inherited_deadlines: Option<InheritedDeadlines>,
    /// The new leases, whose timers start at the next tick.
    granted: BTreeSet<i64>,
    /// The deadlines of the leases that were granted or renewed in this term.
    pub(super) deadlines: BTreeMap<i64, Duration>,
    pub(super) by_deadline: BTreeSet<(Duration, i64)>,
    /// The leases for which an expiry may be in the log.
    expiring: BTreeSet<i64>,
    /// The remaining time to record for each lease, in seconds. A checkpoint for these leases may
    /// already be in the log.
    checkpoints: BTreeMap<i64, i64>,
    /// The start of the current or the next round of checkpoints.
    round_at: Duration,
    /// The last lease that the current round has examined.
    examined: Option<i64>,
}

impl Timers {
    pub(super) fn on_granted(&mut self, id: i64) {
        self.granted.insert(id);
    }

    pub(super) fn on_checkpoint(&mut self, id: i64) {
        self.checkpoints.remove(&id);
    }

    pub(super) fn on_revoked(&mut self, id: i64) {
        self.checkpoints.remove(&id);
        self.granted.remove(&id);
        self.expiring.remove(&id);
        if let Some(deadline) = self.deadlines.remove(&id) {
            self.by_deadline.remove(&(deadline, id));
        }
    }

    /// Returns the state of a lease's timer, after renewing it if the query requests that.
    fn answer(&mut self, table: &LeaseTable, now: Duration, query: TimerQuery) -> TimerState {
        let TimerQuery { id, renews } = query;
        let Some(lease) = table.get(id) else {
            return TimerState { granted_ttl: 0, ttl: -1, is_expiring: false };
        };

        let full = TimerState { granted_ttl: lease.ttl, ttl: lease.ttl, is_expiring: false };
        let refused = TimerState { ttl: 0, is_expiring: true, ..full };

        // Refuse a lease that is expiring. Its expiry may already be in the log, and would end it
        // despite a renewal.
        if self.expiring.contains(&id) {
            return refused;
        }

        // The timer of a new lease starts only at the next tick, so its whole time remains.
        let is_new = self.granted.contains(&id);

        if renews {
            let ttl = lease.ttl.max(self.renewed_ttl_min);
            if !is_new || lease.ttl < ttl {
                self.granted.remove(&id);
                self.extend(id, now + seconds(ttl));
            }

            // If a deadline or a checkpoint has shortened the lease, or may still do so, refuse the
            // renewal until the log has reset it. Otherwise the next leader would end the lease too
            // early.
            if lease.is_shortened() || self.checkpoints.contains_key(&id) {
                self.checkpoints.insert(id, lease.ttl);
                return refused;
            }
            return TimerState { granted_ttl: ttl, ttl, is_expiring: false };
        }
        if is_new {
            return full;
        }

        // Report at most the granted time to live. The grace after an election can put the deadline
        // beyond it.
        let remaining = self.deadline(id, lease).saturating_sub(now).as_secs().cast_signed();
        TimerState { ttl: remaining.min(lease.ttl), ..full }
    }

    /// Returns the time at which a lease is due. An inherited lease has no timer of its own. It is
    /// due at its remaining time after the common start, or at its deadline if that comes first.
    fn deadline(&self, id: i64, lease: Lease) -> Duration {
        if let Some(&own) = self.deadlines.get(&id) {
            return own;
        }

        let after_start = self.start + seconds(lease.remaining);
        match (&self.inherited_deadlines, lease.deadline_ms) {
            (Some(inherited), Some(deadline_ms)) => after_start.min(inherited.local(deadline_ms)),
            (None, _) | (_, None) => after_start,
        }
    }

    /// Returns the earliest time at which a timer or one of the two cursors has a due lease.
    fn next_due(&self, table: &LeaseTable) -> Option<Duration> {
        let own = self.by_deadline.first().map(|(deadline, _)| *deadline);
        let after_start = self.next_inherited(table).map(|(ttl, _)| self.start + seconds(ttl));
        let at_deadline =
            self.inherited_deadlines.as_ref().and_then(|cursor| cursor.next_due(table));

        [own, after_start, at_deadline].into_iter().flatten().min()
    }

    /// Examines the next batch of leases, and queues a checkpoint for each whose remaining time has
    /// dropped by at least [`CHECKPOINT_SECONDS_MIN`]. Once no lease is left to examine, schedules
    /// the next round.
    fn continue_round(&mut self, table: &LeaseTable, now: Duration) {
        let from = self.examined.take().map_or(Unbounded, Excluded);
        for (&id, &lease) in table.leases.range((from, Unbounded)).take(EXPIRY_LEASES_MAX) {
            self.examined = Some(id);
            let deadline = self.deadline(id, lease);
            let remaining = deadline.saturating_sub(now).as_secs().cast_signed() + 1;
            if remaining + CHECKPOINT_SECONDS_MIN <= lease.remaining && !self.expiring.contains(&id)
            {
                // Give the lease an explicit deadline first. An inherited deadline is computed from
                // the remaining time, so the checkpoint would bring it forward.
                self.extend(id, deadline);
                self.checkpoints.insert(id, remaining);
            }
        }

        if self.examined.is_none() {
            self.round_at = now + CHECKPOINT_INTERVAL;
        }
    }

    /// Sets a lease's deadline, but never moves it earlier. Another thread may already have set one
    /// from a later reading of the clock.
    fn extend(&mut self, id: i64, deadline: Duration) {
        let known = self.deadlines.entry(id).or_default();
        self.by_deadline.remove(&(*known, id));
        *known = deadline.max(*known);
        self.by_deadline.insert((*known, id));
    }

    /// Returns the id of the lease with the earliest deadline of its own, if that has passed.
    fn first_due(&self, now: Duration) -> Option<i64> {
        self.by_deadline.first().filter(|(deadline, _)| *deadline <= now).map(|(_, id)| *id)
    }

    /// Returns the remaining time and the id of the next inherited lease, if its time has passed.
    fn inherited_due(&self, table: &LeaseTable, now: Duration) -> Option<(i64, i64)> {
        self.next_inherited(table).filter(|(ttl, _)| self.start + seconds(*ttl) <= now)
    }

    /// Returns the remaining time and the id of the lease after the cursor `inherited`.
    fn next_inherited(&self, table: &LeaseTable) -> Option<(i64, i64)> {
        table.by_ttl.range((Excluded(self.inherited), Unbounded)).next().copied()
    }

    /// Marks due leases as expiring. Returns whether more may be due.
    fn advance(&mut self, table: &LeaseTable, now: Duration) -> bool {
        for _ in self.expiring.len()..EXPIRY_LEASES_MAX {
            if let Some(id) = self.first_due(now) {
                self.by_deadline.pop_first();
                self.deadlines.remove(&id);
                self.expiring.insert(id);
            } else if let Some((ttl, id)) = self.inherited_due(table, now) {
                self.inherited = (ttl, id);
                self.expire_inherited(id);
            } else if let Some(cursor) = &mut self.inherited_deadlines
                && let Some(id) = cursor.pop_due(table, now)
            {
                self.expire_inherited(id);
            } else {
                return false;
            }
        }

        true
    }

    /// Marks a lease that a cursor has found due, unless it has a timer of its own.
    fn expire_inherited(&mut self, id: i64) {
        if !self.deadlines.contains_key(&id) && !self.granted.contains(&id) {
            self.expiring.insert(id);
        }
    }
}

fn seconds(ttl: i64) -> Duration {
    Duration::from_secs(ttl.cast_unsigned())
}

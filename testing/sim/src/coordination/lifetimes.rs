//! Checks that no lease expires early.
//!
//! An acknowledged grant or renewal promises the time to live from the moment of its request. The
//! time is measured on the monotonic clock of the leader that decides the expiry. If that clock is
//! not fast, the promise also holds in real time.

use std::collections::BTreeMap;

use crate::checkers::ensure;
use crate::world::{SECOND, Time};

/// An instant, with the reading of each member's monotonic clock.
#[derive(Clone, Debug)]
pub(crate) struct Moment {
    pub(crate) at: Time,
    pub(crate) clocks: Vec<Time>,
}

impl Moment {
    /// Moves to a later instant, at which the members' clocks have these readings.
    pub(crate) fn advance(&mut self, at: Time, clocks: impl Iterator<Item = Time>) {
        self.at = at;
        self.clocks.clear();
        self.clocks.extend(clocks);
    }

    /// Returns the time since `earlier` on the clock of `member`.
    pub(super) fn since(&self, earlier: &Self, member: usize) -> Time {
        self.clocks[member].saturating_sub(earlier.clocks[member])
    }
}

/// All leases that have existed, by id and then in log order.
#[derive(Debug, Default)]
pub(super) struct Lifetimes(BTreeMap<i64, Vec<Lease>>);

#[derive(Debug)]
pub(super) struct Lease {
    id: i64,
    ttl: i64,
    /// The log index of the grant.
    pub(super) index: u64,
    /// The term of the grant.
    pub(super) term: u64,
    /// The moment at which the latest successful grant or renewal was sent.
    promised: Moment,
    end: Option<End>,
}

/// The end of a lease.
#[derive(Clone, Copy, Debug)]
pub(super) struct End {
    pub(super) index: u64,
    pub(super) at: Time,
    /// The leader that decided an expiry, and the reading of its clock.
    pub(super) expiry: Option<(usize, Time)>,
}

impl Lifetimes {
    /// Returns the ids of the current leases, in ascending order.
    pub(super) fn ids(&self) -> impl Iterator<Item = i64> {
        self.0.keys().copied().filter(|id| self.get(*id).is_some())
    }

    pub(super) fn get(&self, id: i64) -> Option<&Lease> {
        self.0.get(&id)?.last().filter(|lease| lease.end.is_none())
    }

    pub(super) fn grant(&mut self, id: i64, ttl: i64, (index, term): (u64, u64), sent: Moment) {
        let lease = Lease { id, ttl, index, term, promised: sent, end: None };
        self.0.entry(id).or_default().push(lease);
    }

    pub(super) fn end(&mut self, id: i64, end: End) {
        let lease = self.0.get_mut(&id).and_then(|all| all.last_mut()).expect("the lease exists");
        lease.end = Some(end);
        lease.check();
    }

    /// Checks the answer to a renewal from the state at `index`. A missing lease has the `ttl` -1.
    pub(super) fn on_renewed(&mut self, id: i64, ttl: i64, index: u64, sent: Moment) {
        let lease = self.0.entry(id).or_default().iter_mut().rfind(|lease| lease.index <= index);
        let lease = lease.filter(|lease| lease.end.is_none_or(|end| index < end.index));
        ensure!(
            ttl == lease.as_ref().map_or(-1, |lease| lease.ttl),
            Lease,
            "a renewal of lease {id} at index {index} returned {ttl} s; the model has {lease:?}"
        );

        if let Some(lease) = lease.filter(|lease| lease.promised.at < sent.at) {
            lease.promised = sent;
            lease.check();
        }
    }
}

impl Lease {
    fn check(&self) {
        let Self { id, ttl, promised, end: Some(end), .. } = self else { return };
        let sent = promised.at;
        ensure!(
            sent < end.at,
            Lease,
            "lease {id} ended at {} us, but a renewal that was sent at {sent} us succeeded",
            end.at
        );

        let Some((leader, clock)) = end.expiry else { return };
        let elapsed = clock.saturating_sub(promised.clocks[leader]);
        ensure!(
            ttl.cast_unsigned() * SECOND <= elapsed,
            Lease,
            "lease {id} was promised {ttl} s at {sent} us, but member {} ended it after {elapsed} \
             us on its clock, at index {}",
            leader + 1,
            end.index
        );
    }
}

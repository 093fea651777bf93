//! Leases: reads that the leader confirms without a message (thesis 6.4.1), off by default.
//!
//! A lease consists of promises. In each heartbeat reply, a voter promises to support the leader
//! for a stated duration, measured from receipt on its own clock. During that time it does not
//! campaign and grants no votes or pre-votes to other members.
//!
//! The leader measures each promise from the time at which it *sent* the heartbeat, and subtracts
//! the maximum clock drift. While the promises of a quorum last, no other leader can be elected.
//! The leader's commit index is then up to date.
//!
//! Invariants:
//! - Clocks of different members are never compared. A reply echoes the heartbeat's timestamp,
//!   which only the leader interprets.
//! - A promise survives changes of role, term and connection. After a restart, a member assumes
//!   that it has just made the longest possible promise.
//! - Before a leadership transfer, the leader releases its lease for the rest of the term. Voters
//!   ignore their promises in the successor's election, which may start even after the transfer was
//!   aborted.
//! - If the leader's clock jumps backwards, promises measured across the jump are discarded.
//!
//! Leases assume only that clock drift stays within [`LeaseConfig::clock_drift_max`]. See
//! docs/internals/raft.md for the safety argument.

use core::time::Duration;

use crate::core::Core;
use crate::membership::quorum;
use crate::roles::leader::Leader;
use crate::{HardState, Instant, NodeId, Refusal, Term};

/// The lease settings. All members of a cluster should use the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LeaseConfig {
    /// The length of a lease on the leader's clock. It starts when the leader sends heartbeats that
    /// a quorum later acknowledges.
    pub duration: Duration,
    /// The maximum clock drift between members, in thousandths of `duration`. While one member's
    /// clock advances by up to `duration`, another member's clock may advance further by at most
    /// this amount. The bound includes clock jumps.
    pub clock_drift_max: u32,
}

/// The largest drift that may be configured: one clock runs at twice the rate of the other.
pub(crate) const CLOCK_DRIFT_LIMIT: u32 = 1000;

impl LeaseConfig {
    /// Returns the length of a voter's promise: `duration` plus the maximum drift, rounded up. The
    /// promise then lasts at least `duration` on the slowest clock.
    #[must_use]
    pub fn support(&self) -> Duration {
        self.duration.saturating_add(self.drift())
    }

    /// Returns the part of a promise that the leader may rely on: the promised time minus the
    /// drift, and at most `duration`.
    fn usable(&self, promised: Duration) -> Duration {
        self.duration.min(promised.saturating_sub(self.drift()))
    }

    /// Returns the maximum amount by which one clock can run ahead of another during a lease,
    /// rounded up.
    fn drift(&self) -> Duration {
        let drift = (self.duration.as_nanos() * u128::from(self.clock_drift_max)).div_ceil(1000);
        Duration::from_nanos(u64::try_from(drift).unwrap_or(u64::MAX))
    }
}

/// A promise not to help elect another leader. It is never shortened and ends only by expiring.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct Promise {
    /// The leader that received the promise, if known. This member may still vote for that leader,
    /// because a former leader that campaigns no longer uses its lease.
    to: Option<NodeId>,
    /// The expiry time.
    pub(crate) until: Instant,
}

impl Promise {
    /// Returns the promise that a member may have made just before it restarted. A member whose
    /// durable term is zero has never replied to a heartbeat, so it has made no promise.
    pub(crate) fn at_start(
        lease: Option<&LeaseConfig>,
        hard_state: HardState,
        now: Instant,
    ) -> Self {
        match lease {
            Some(lease) if Term::ZERO < hard_state.term => {
                Self { to: None, until: now.after(lease.support()) }
            }
            Some(_) | None => Self::default(),
        }
    }
}

impl Core {
    /// Promises to support `leader` and returns the length of the promise.
    pub(crate) fn promise_support(&mut self, leader: NodeId) -> Duration {
        let Some(lease) = &self.config.lease else { return Duration::ZERO };

        let support = lease.support();
        let until = self.promise.until.max(self.now.after(support));
        self.promise = Promise { to: Some(leader), until };
        support
    }

    /// Returns whether a promise is in effect, which forbids campaigning.
    pub(crate) fn is_promised(&self) -> bool {
        self.now < self.promise.until
    }

    /// Returns a refusal if a promise forbids granting `candidate` a vote or pre-vote.
    pub(crate) fn refuse_for_promise(&self, candidate: NodeId) -> Option<Refusal> {
        let leader = self.promise.to;
        (self.is_promised() && leader != Some(candidate)).then_some(Refusal::Promised { leader })
    }

    /// Returns a random election deadline shortly after the promise expires.
    pub(crate) fn deadline_after_promise(&mut self) -> Instant {
        let delay = self.rng.between(Duration::ZERO, self.config.heartbeat_interval);
        self.timer_set_at = self.now;
        self.promise.until.max(self.now).after(delay)
    }
}

/// The leader's record of one peer's latest promise.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct Support {
    /// The send time of the newest heartbeat that the peer acknowledged.
    sent_at: Instant,
    /// The expiry time on the leader's clock.
    until: Instant,
}

/// The leader's permission to use leases in its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum LeaseUse {
    /// The leader has a lease while the promises of a quorum last.
    Allowed,
    /// A leadership transfer has started in this term, so the promises are no longer reliable.
    Released,
}

impl Support {
    /// Records the promise in the reply to the heartbeat sent at `sent_at`.
    pub(crate) fn on_promised(&mut self, core: &Core, sent_at: Instant, promised: Duration) {
        let Some(lease) = &core.config.lease else { return };
        if self.sent_at <= sent_at {
            self.sent_at = sent_at;
            self.until = sent_at.after(lease.usable(promised));
        }
    }

    /// Returns the expiry time. The promise is void if the leader's clock has jumped backwards
    /// since the heartbeat was sent.
    fn until(&self, core: &Core) -> Instant {
        match core.clock_rewound_at {
            Some(rewound_at) if self.sent_at <= rewound_at => Instant::default(),
            Some(_) | None => self.until,
        }
    }
}

impl Leader {
    /// Returns whether the promises of a quorum, including this member, are still in effect.
    pub(crate) fn has_lease(&self, core: &Core) -> bool {
        if core.config.lease.is_none() || self.lease_use == LeaseUse::Released {
            return false;
        }

        let until = quorum::reached(core.membership(), |id| match self.slot(id) {
            Some(slot) => self.peers[slot].support.until(core),
            None if id == core.id() => Instant::NEVER,
            None => Instant::default(),
        });
        until.is_some_and(|until| core.now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_promise_lasts_for_the_lease_by_the_slowest_clock() {
        // Each case has the duration in ms, the drift in thousandths, and the promise in ms.
        for (duration, drift, support) in [(800, 100, 880), (1, 0, 1), (900, 1000, 1800)] {
            let lease =
                LeaseConfig { duration: Duration::from_millis(duration), clock_drift_max: drift };

            assert_eq!(lease.support(), Duration::from_millis(support));
            assert_eq!(lease.usable(lease.support()), lease.duration);
        }
    }

    #[test]
    fn the_drift_is_rounded_up() {
        // A thousandth of three nanoseconds is rounded up to one nanosecond.
        let lease = LeaseConfig { duration: Duration::from_nanos(3), clock_drift_max: 1 };

        assert_eq!(lease.support(), Duration::from_nanos(4));
        assert_eq!(lease.usable(Duration::from_nanos(3)), Duration::from_nanos(2));
    }

    #[test]
    fn a_lease_is_capped_by_the_promise_and_the_duration() {
        let lease = LeaseConfig { duration: Duration::from_millis(800), clock_drift_max: 100 };

        // The leader subtracts the drift of 80 ms from each promise.
        assert_eq!(lease.usable(Duration::ZERO), Duration::ZERO);
        assert_eq!(lease.usable(Duration::from_millis(440)), Duration::from_millis(360));
        assert_eq!(lease.usable(Duration::from_millis(79)), Duration::ZERO);
        assert_eq!(lease.usable(Duration::MAX), lease.duration);
    }
}

//! Checks that no lease expires early, and that no election extends a deadline.
//!
//! An acknowledged grant or renewal promises the time to live from the moment of its request. The
//! time is measured on the monotonic clock of the leader that decides the expiry. If that clock is
//! not fast, the promise also holds in real time.
//!
//! Until a renewal is answered, a lease with a deadline may also end at that deadline, as far as
//! the leader's clocks can tell. Faults can delay an expiry for any time, so lateness is checked at
//! its source: the leader's task must not sleep beyond the deadline of an inherited lease.

use std::collections::BTreeMap;
use std::time::Duration;

use super::wall_clocks::{Start, Stopwatch};
use crate::checkers::ensure;
use crate::world::{SECOND, Time};

/// The longest time for which a leader may sleep after a deadline.
const LATE_MAX: Duration = Duration::from_millis(100);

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
    index: u64,
    /// The log index of the grant or of the last checkpoint. It voids all earlier decisions.
    pub(super) changed_index: u64,
    /// The term of the grant.
    pub(super) term: u64,
    /// The moment at which the latest successful grant or renewal was sent.
    promised: Moment,
    deadline: Deadline,
    end: Option<End>,
}

#[derive(Debug)]
enum Deadline {
    /// The lease never had a deadline, or a renewal was answered.
    None,
    /// No renewal was sent, so the lease must end at its deadline.
    Binding(Start),
    /// A renewal was sent but not answered, so the lease may end at its deadline.
    Uncertain(Start),
}

/// The request and the entry that create a lease.
#[derive(Debug)]
pub(super) struct Grant {
    pub(super) ttl: i64,
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) sent: Moment,
    pub(super) start: Option<Start>,
}

/// The end of a lease.
#[derive(Clone, Copy, Debug)]
pub(super) struct End {
    pub(super) index: u64,
    pub(super) at: Time,
    pub(super) expiry: Option<Decision>,
}

/// The leader that decided an expiry, and the readings of its clocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Decision {
    pub(super) leader: usize,
    pub(super) clock: Time,
    pub(super) stopwatch: Stopwatch,
}

impl Lifetimes {
    /// Returns the ids of the current leases, in ascending order.
    pub(super) fn ids(&self) -> impl DoubleEndedIterator<Item = i64> {
        self.0.keys().copied().filter(|id| self.get(*id).is_some())
    }

    pub(super) fn get(&self, id: i64) -> Option<&Lease> {
        self.0.get(&id)?.last().filter(|lease| lease.end.is_none())
    }

    pub(super) fn grant(&mut self, id: i64, Grant { ttl, index, term, sent, start }: Grant) {
        let deadline = start.map_or(Deadline::None, Deadline::Binding);
        let changed_index = index;
        let lease =
            Lease { id, ttl, index, changed_index, term, promised: sent, deadline, end: None };
        self.0.entry(id).or_default().push(lease);
    }

    pub(super) fn on_checkpoint(&mut self, id: i64, index: u64) {
        self.last_mut(id).expect("the lease exists").changed_index = index;
    }

    pub(super) fn on_renewal_sent(&mut self, id: i64) {
        if let Some(lease) = self.last_mut(id)
            && let Deadline::Binding(start) = &lease.deadline
        {
            lease.deadline = Deadline::Uncertain(start.clone());
        }
    }

    pub(super) fn end(&mut self, id: i64, end: End) {
        let lease = self.last_mut(id).expect("the lease exists");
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

        let Some(lease) = lease else { return };
        if lease.promised.at < sent.at {
            lease.promised = sent;
        }
        lease.deadline = Deadline::None;
        lease.check();
    }

    /// Checks the time for which the leader of `term` wants to sleep, on its monotonic clock.
    pub(super) fn check_sleep(&self, leader: usize, term: u64, now: Stopwatch, sleep: Duration) {
        if sleep <= LATE_MAX {
            return;
        }

        let leases = self.0.values().filter_map(|all| all.last());
        for lease in leases.filter(|lease| lease.end.is_none() && lease.term < term) {
            let Deadline::Binding(start) = &lease.deadline else { continue };
            let remaining = Duration::from_micros(start.remaining_max(lease.ttl, leader, now));
            ensure!(
                sleep <= remaining + LATE_MAX,
                Lease,
                "at most {remaining:?} remain until the deadline of lease {} from term {}, but \
                 member {} sleeps for {sleep:?} as the leader of term {term}",
                lease.id,
                lease.term,
                leader + 1
            );
        }
    }

    fn last_mut(&mut self, id: i64) -> Option<&mut Lease> {
        self.0.get_mut(&id)?.last_mut()
    }
}

impl Lease {
    /// Returns whether the lease was granted with a deadline, and no renewal was answered.
    pub(super) fn has_deadline(&self) -> bool {
        !matches!(self.deadline, Deadline::None)
    }

    fn check(&self) {
        let Self { id, ttl, promised, deadline, end: Some(end), .. } = self else { return };
        let sent = promised.at;
        ensure!(
            sent < end.at,
            Lease,
            "lease {id} ended at {} us, but a renewal that was sent at {sent} us succeeded",
            end.at
        );

        let Some(Decision { leader, clock, stopwatch }) = end.expiry else { return };
        if let Deadline::Binding(start) | Deadline::Uncertain(start) = deadline
            && start.may_be_over(*ttl, leader, stopwatch)
        {
            return;
        }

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::collect;

    const ID: i64 = 7;
    const TTL: i64 = 4;

    fn moment(at: Time) -> Moment {
        Moment { at, clocks: vec![at] }
    }

    fn stopwatch(elapsed: Time) -> Stopwatch {
        Stopwatch { slow: elapsed, fast: elapsed, error: 0 }
    }

    /// Returns a lease that was requested at the time 0 with a deadline, and granted in term 1.
    fn granted() -> Lifetimes {
        let start = Some(Start { ms: 0, true_time: 0, stopwatches: vec![stopwatch(0)] });
        let mut leases = Lifetimes::default();
        leases.grant(ID, Grant { ttl: TTL, index: 1, term: 1, sent: moment(0), start });
        leases
    }

    /// Returns whether a leader may end the lease after one second on its monotonic clock.
    fn may_expire(mut leases: Lifetimes, stopwatch: Stopwatch) -> bool {
        let expiry = Some(Decision { leader: 0, clock: SECOND, stopwatch });
        let violations = collect(|| leases.end(ID, End { index: 9, at: SECOND, expiry }));
        violations.is_empty()
    }

    fn may_sleep(leases: &Lifetimes, term: u64, sleep: Duration) -> bool {
        let violations = collect(|| leases.check_sleep(0, term, stopwatch(SECOND), sleep));
        violations.is_empty()
    }

    #[test]
    fn an_expiry_before_the_deadline_is_refused_unless_the_clocks_explain_it() {
        let early = stopwatch(4 * SECOND - 1);

        assert!(may_expire(granted(), stopwatch(4 * SECOND)));
        assert!(!may_expire(granted(), early));
        assert!(may_expire(granted(), Stopwatch { error: 1, ..early }));
    }

    #[test]
    fn only_an_answered_renewal_forbids_an_expiry_at_the_deadline() {
        let mut unanswered = granted();
        unanswered.on_renewal_sent(ID);
        assert!(may_expire(unanswered, stopwatch(4 * SECOND)));

        let mut answered = granted();
        answered.on_renewal_sent(ID);
        answered.on_renewed(ID, TTL, 2, moment(1));
        assert!(!may_expire(answered, stopwatch(4 * SECOND)));
    }

    #[test]
    fn a_later_leader_may_not_sleep_beyond_the_deadline() {
        let mut leases = granted();
        let remaining = Duration::from_secs(3);

        assert!(may_sleep(&leases, 2, remaining + LATE_MAX));
        assert!(!may_sleep(&leases, 2, remaining + 2 * LATE_MAX));
        assert!(may_sleep(&leases, 1, Duration::MAX));

        leases.on_renewal_sent(ID);
        assert!(may_sleep(&leases, 2, Duration::MAX));
    }
}

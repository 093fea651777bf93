//! Linearizable reads, and reads with bounded staleness. The latter are usually served without
//! contacting another member.
//!
//! **Rule.** A member records the local time at which it requests a linearizable read. The read is
//! *released* once its read index is applied. The state then includes every write acknowledged
//! before the recorded time. A read that allows staleness `s` is served immediately if that time is
//! at most `s` ago. Otherwise it becomes a linearizable read, which advances the recorded time. A
//! member thus contacts the leader about once per `s`, regardless of load.
//!
//! **Guarantee.** The result reflects every write that any member acknowledged at least `s` before
//! the read arrived.
//!
//! **Proof.** Suppose that a ticket is requested at time `a`. The leader reads its commit index
//! after `a` and then confirms its leadership (thesis 6.4). The read index therefore covers every
//! write acknowledged before `a`. The ticket is released once that index is applied locally, and
//! applied entries are never undone. A later read at time `t` with `t - a <= s` thus sees every
//! write acknowledged before `t - s`. One incarnation measures both `a` and `t`, so other clocks
//! and message delays do not matter.
//!
//! The driver must read `now` from the clock after the read has arrived, as for
//! [`crate::Replica::read`]. If `a` is too early, the state only seems older than it is. If `t` is
//! too early, the state seems fresher, which breaks the guarantee.
//!
//! Heartbeats are not used as evidence of freshness, because they do not prove that the sender is
//! still the leader.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_raft::{Index, Instant, ReadReady, ReadTicket};

/// The maximum number of tracked tickets. Tickets accumulate while there is no leader, and the
/// newest one matters most.
const PENDING_MAX: usize = 64;

/// The way in which a read with bounded staleness is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BoundedRead {
    /// The state machine is fresh enough, so the read can be served immediately.
    Fresh,
    /// The read must wait for this ticket, like a linearizable read.
    Ticket(ReadTicket),
}

/// The pending reads, and the known age of the local state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reads {
    /// The unreleased tickets with their request times, in ascending order.
    pending: VecDeque<(ReadTicket, Instant)>,
    /// The confirmed reads whose read index is not applied yet, by index.
    confirmed: VecDeque<ReadReady>,
    /// The time before which every acknowledged write is known to be in the local state.
    since: Option<Instant>,
    /// The last ticket that was released.
    released: Option<ReadTicket>,
}

impl Reads {
    pub(crate) fn pending_count(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn confirmed_count(&self) -> usize {
        self.confirmed.len()
    }

    /// Returns the newest read that waits until its read index is applied.
    pub(crate) fn last_confirmed(&self) -> Option<&ReadReady> {
        self.confirmed.back()
    }

    /// Returns the newest ticket, unless it is released.
    pub(crate) fn requested(&self) -> Option<ReadTicket> {
        self.pending.back().map(|(ticket, _)| *ticket)
    }

    /// Returns the last ticket that was released.
    pub(crate) const fn released(&self) -> Option<ReadTicket> {
        self.released
    }

    /// Records the time at which `ticket` was requested.
    pub(crate) fn on_requested(&mut self, ticket: ReadTicket, now: Instant) {
        if self.pending.len() == PENDING_MAX {
            // The queue is full. Drop its last ticket instead of the new one, because the core
            // sends only the newest ticket to the leader.
            self.pending.pop_back();
        }
        self.pending.push_back((ticket, now));
    }

    /// Records reads that have received their read index.
    pub(crate) fn on_confirmed(&mut self, reads: impl IntoIterator<Item = ReadReady>) {
        self.confirmed.extend(reads);
    }

    /// Releases the reads whose read index is at most `applied`, and returns their newest ticket.
    pub(crate) fn release(&mut self, applied: Index) -> Option<ReadTicket> {
        let mut newest = None;
        while let Some(read) = self.confirmed.pop_front_if(|read| read.index <= applied) {
            newest = newest.max(Some(read.ticket));
            self.on_released(read.ticket);
        }
        newest
    }

    /// Records that the reads up to `ticket` were released.
    fn on_released(&mut self, ticket: ReadTicket) {
        self.released = self.released.max(Some(ticket));
        while let Some((_, at)) = self.pending.pop_front_if(|(pending, _)| *pending <= ticket) {
            self.since = self.since.max(Some(at));
        }
    }

    /// Returns whether the state includes every write acknowledged at least `staleness` before
    /// `now`. Returns false if the clock went back before the recorded time.
    pub(crate) fn is_within(&self, now: Instant, staleness: Duration) -> bool {
        self.since.is_some_and(|since| since <= now && now.since(since) <= staleness)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(milliseconds: u64) -> Instant {
        Instant::new(Duration::from_millis(milliseconds))
    }

    fn is_fresh(reads: &Reads, now: Instant, staleness_ms: u64) -> bool {
        reads.is_within(now, Duration::from_millis(staleness_ms))
    }

    #[test]
    fn the_state_is_not_fresh_before_a_read_is_released() {
        let any_staleness_ms = 1_000_000;
        let mut reads = Reads::default();
        assert!(!is_fresh(&reads, at(0), any_staleness_ms));

        reads.on_requested(ReadTicket(1), at(100));

        assert!(!is_fresh(&reads, at(100), any_staleness_ms));
    }

    #[test]
    fn the_age_is_measured_from_the_request() {
        let staleness_ms = 200;
        let mut reads = Reads::default();
        reads.on_requested(ReadTicket(1), at(100));
        reads.on_requested(ReadTicket(2), at(200));

        reads.on_released(ReadTicket(1));
        // Ticket 1 was requested at 100 ms, so the state is fresh until 300 ms.
        assert!(is_fresh(&reads, at(300), staleness_ms));
        assert!(!is_fresh(&reads, at(301), staleness_ms));

        reads.on_released(ReadTicket(2));
        assert!(is_fresh(&reads, at(400), staleness_ms));
    }

    #[test]
    fn the_state_is_not_fresh_if_the_clock_went_back() {
        let staleness_ms = 1_000;
        let mut reads = Reads::default();

        reads.on_requested(ReadTicket(1), at(100));
        reads.on_released(ReadTicket(1));

        assert!(!is_fresh(&reads, at(99), staleness_ms));
    }

    #[test]
    fn pending_tickets_are_bounded_and_include_the_newest() {
        let mut reads = Reads::default();
        for ticket in 1..=1_000 {
            reads.on_requested(ReadTicket(ticket), at(ticket));
        }
        assert_eq!(reads.pending.len(), PENDING_MAX);

        // The full queue kept the tickets 1 to 63, and the newest one. Releasing ticket 999
        // therefore only shows that the state is as fresh as the request of ticket 63.
        reads.on_released(ReadTicket(999));
        assert!(is_fresh(&reads, at(63), 0));
        assert!(!is_fresh(&reads, at(64), 0));

        reads.on_released(ReadTicket(1_000));
        assert!(is_fresh(&reads, at(1_000), 0));
    }
}

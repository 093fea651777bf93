//! Transfers leadership away from a leader whose disk is much slower than its peers' disks.
//!
//! A quorum can commit entries that the leader has not persisted. The leader holds these entries in
//! memory, up to a limit (`admission.rs`). At the limit, all clients wait for the leader's disk.
//!
//! The leader samples one entry at a time and compares its own write latency with the quorum's. It
//! transfers leadership only if its disk is several times slower. If all disks are equally slow,
//! the leader stays. The target is one of the faster members, so leadership does not return to the
//! slow disk.

use std::time::Duration;

use quorate_log::Disk;
use quorate_raft::{Index, Instant, PeerView, Term};

use crate::effects::Note;
use crate::machine::StateMachine;
use crate::replica::Replica;

/// A disk is slow if its latency reaches this multiple of the quorum's. A write may have to wait
/// for the previous one, so even equal disks can differ by a factor of two.
const TIMES_SLOWER: u32 = 4;

/// The minimum time between two transfer attempts, in election timeouts.
const PAUSE: u32 = 8;

/// The comparison of the local disk's latency with the quorum's.
#[derive(Debug, Default)]
pub(crate) struct Lag {
    measured: Option<Measured>,
    next_attempt: Instant,
}

/// The entry whose write latency is being measured.
#[derive(Clone, Copy, Debug)]
struct Measured {
    term: Term,
    index: Index,
    since: Instant,
    /// The time that a quorum needed to persist the entry, once known.
    quorum_took: Option<Duration>,
}

/// An entry that this leader's disk should have stored by now.
#[derive(Clone, Copy, Debug)]
struct Missing {
    index: Index,
    /// The time that the entry has been waiting for the local disk.
    own: Duration,
    /// The time that a quorum needed.
    others: Duration,
}

impl<D: Disk, M: StateMachine> Replica<D, M> {
    /// Transfers leadership if the local disk is too slow.
    pub(crate) fn maybe_leave_to_faster(&mut self, now: Instant) {
        let Some(missing) = self.find_missing(now).filter(|_| self.lag.next_attempt <= now) else {
            return;
        };
        let Missing { index, own, others } = missing;
        self.lag.next_attempt = now.after(self.patience * PAUSE);
        if self.hand_over(now, |peer: &PeerView| index <= peer.matched) {
            self.effects.notes.push(Note::SlowDisk { own, others });
        }
    }

    /// Returns an entry that a quorum stored long ago and this leader has not.
    fn find_missing(&mut self, now: Instant) -> Option<Missing> {
        let (term, last, durable) = (self.raft.term(), self.raft.last().index, self.raft.durable());
        if !self.raft.is_leader() || durable == last {
            self.lag.measured = None;
            return None;
        }
        let is_open = |measured: &Measured| measured.term == term && durable < measured.index;
        let Some(measured) = self.lag.measured.as_mut().filter(|measured| is_open(measured)) else {
            self.lag.measured = Some(Measured { term, index: last, since: now, quorum_took: None });
            return None;
        };
        if self.raft.commit() < measured.index {
            return None;
        }
        let own = now.since(measured.since);
        let others = *measured.quorum_took.get_or_insert(own);
        let index = measured.index;
        // React sooner once half of the admission limit is used.
        let patience = if self.has_taken(1) { self.patience / 4 } else { self.patience };
        (patience.max(others * TIMES_SLOWER) <= own).then_some(Missing { index, own, others })
    }
}

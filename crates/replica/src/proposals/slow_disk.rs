//! Keeps one slow disk from delaying clients.
//!
//! # Followers
//!
//! A follower may apply a committed entry before its own sync, because a majority already has that
//! entry on disk. If its disk is slow, it therefore reports the entries that it has *received*, and
//! the leader sends more. The core limits the unsynced entries to one window.
//!
//! # Leaders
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
use quorate_raft::{Index, Instant, NodeId, PeerView, Term};

use crate::effects::Notice;
use crate::message::Body;
use crate::replica::Replica;
use crate::retry::Retry;
use crate::state_machine::RawStateMachine;

/// The leader's disk is slow if its latency reaches this multiple of the quorum's latency. A write
/// may have to wait for the previous one, so even equal disks can differ by a factor of two.
const TIMES_SLOWER: u32 = 4;

/// The minimum time between two transfer attempts, in election timeouts.
const RETRY_TIMEOUTS: u32 = 8;

/// A follower's disk is slow if a write needs the election timeout divided by this number.
const SLOW_WRITE_DIVISOR: u32 = 10;

/// The comparison of the local disk's latency with the quorum's.
#[derive(Debug)]
pub(crate) struct SlowDiskDetector {
    /// The entry that is being measured.
    sample: Option<Sample>,
    /// The last entry of the log, which is measured next. Its clock runs from the append. A later
    /// start would hide most of the quorum's latency.
    newest: Option<Sample>,
    retry: Retry,
}

impl SlowDiskDetector {
    pub(crate) fn new(election_timeout: Duration) -> Self {
        Self { sample: None, newest: None, retry: Retry::new(election_timeout * RETRY_TIMEOUTS) }
    }
}

/// An entry whose write latency is measured from the time of its append.
#[derive(Clone, Copy, Debug)]
struct Sample {
    term: Term,
    index: Index,
    since: Instant,
    /// The time that a quorum needed to persist the entry, once known.
    quorum_latency: Option<Duration>,
}

/// An entry that this leader's disk should have stored by now.
#[derive(Clone, Copy, Debug)]
struct SlowWrite {
    index: Index,
    /// The time that the entry has been waiting for the local disk.
    own: Duration,
    /// The time that a quorum needed.
    others: Duration,
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Answers an append from `sender` before its sync, if this follower's disk is slow.
    pub(crate) fn maybe_report_received(&mut self, now: Instant, sender: NodeId) {
        let is_slow = self.election_timeout / SLOW_WRITE_DIVISOR <= self.monitor.write_time(now);
        if is_slow
            && self.raft.leader() == Some(sender)
            && let Some(index) = self.raft.unsynced_index()
        {
            self.send(sender, Body::Received { index });
        }
    }

    /// Transfers leadership if the local disk is too slow.
    pub(crate) fn maybe_transfer_from_slow_disk(&mut self, now: Instant) {
        let Some(slow) = self.find_slow_write(now).filter(|_| self.slow_disk.retry.is_due(now))
        else {
            return;
        };

        let SlowWrite { index, own, others } = slow;
        if self.transfer_to_eligible(now, |peer: &PeerView| index <= peer.match_index) {
            self.slow_disk.retry.start(now);
            self.effects.notices.push(Notice::SlowDisk { own, others });
        }
    }

    /// Returns an entry that a quorum stored long ago and this leader has not.
    fn find_slow_write(&mut self, now: Instant) -> Option<SlowWrite> {
        let term = self.raft.term();
        let last = self.raft.last().index;
        let durable = self.raft.durable_index();
        let SlowDiskDetector { sample, newest, .. } = &mut self.slow_disk;
        if !self.raft.is_leader() || durable == last {
            *sample = None;
            *newest = None;
            return None;
        }

        if newest.is_none_or(|newest| (newest.term, newest.index) != (term, last)) {
            *newest = Some(Sample { term, index: last, since: now, quorum_latency: None });
        }
        if sample.is_none_or(|sample| sample.term != term || sample.index <= durable) {
            *sample = *newest;
        }

        for measured in sample.iter_mut().chain(newest) {
            if measured.index <= self.raft.commit_index() {
                measured.quorum_latency.get_or_insert(now.since(measured.since));
            }
        }

        let Sample { index, since, quorum_latency, .. } = (*sample)?;
        let own = now.since(since);
        let others = quorum_latency?;

        // Use a shorter threshold once the entries held in memory reach half of the leader's limit
        // (`admission.rs`).
        let threshold = if self.unsettled_reaches(1) {
            self.election_timeout / 4
        } else {
            self.election_timeout
        };
        (threshold.max(others * TIMES_SLOWER) <= own).then_some(SlowWrite { index, own, others })
    }
}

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

use quorate_raft::{Index, Instant, NodeId, Raft, Term};

use crate::context::{Context, Outbox};
use crate::message::Body;
use crate::proposals::admission::Admission;
use crate::retry::Retry;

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
    /// The last entry of the log, which is measured next. Its time is recorded at the append,
    /// because a later start would miss most of the quorum's latency.
    newest: Option<Sample>,
    retry: Retry,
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
pub(crate) struct SlowWrite {
    pub(crate) index: Index,
    /// The time that the entry has been waiting for the local disk.
    pub(crate) own_latency: Duration,
    /// The time that a quorum needed to store the entry.
    pub(crate) quorum_latency: Duration,
}

impl SlowDiskDetector {
    pub(crate) fn new(election_timeout: Duration) -> Self {
        Self { sample: None, newest: None, retry: Retry::new(election_timeout * RETRY_TIMEOUTS) }
    }

    /// Returns an entry that a quorum stored long ago and this leader has not. The leadership
    /// should then move to a member that has the entry.
    pub(crate) fn poll(
        &mut self,
        context: &Context<'_>,
        admission: &mut Admission,
    ) -> Option<SlowWrite> {
        self.measure(context.now, context.raft);

        let Sample { index, since, quorum_latency, .. } = self.sample?;
        let own_latency = context.now.since(since);
        let quorum_latency = quorum_latency?;

        // Use a shorter threshold once the entries held in memory reach one member's limit, which
        // is half of the leader's limit (`admission.rs`). Clients would soon be rejected otherwise.
        let threshold = if admission.check_unsettled_limit(context.raft, 1) {
            context.election_timeout / 4
        } else {
            context.election_timeout
        };

        let is_slow = threshold.max(quorum_latency * TIMES_SLOWER) <= own_latency;
        let write = SlowWrite { index, own_latency, quorum_latency };
        (is_slow && self.retry.is_due(context.now)).then_some(write)
    }

    /// Records that a slow write has started a transfer.
    pub(crate) fn on_transfer(&mut self, now: Instant) {
        self.retry.start(now);
    }

    /// Chooses the entry to measure, and records the time that a quorum needed to store it.
    fn measure(&mut self, now: Instant, raft: &Raft) {
        let term = raft.term();
        let last = raft.last().index;
        let durable = raft.durable_index();
        if !raft.is_leader() || durable == last {
            self.sample = None;
            self.newest = None;
            return;
        }

        if self.newest.is_none_or(|newest| newest.term != term || newest.index != last) {
            self.newest = Some(Sample { term, index: last, since: now, quorum_latency: None });
        }

        // Replace the sample once it is durable. Its waiting time would otherwise keep growing, and
        // make any busy disk look slow.
        if self.sample.is_none_or(|sample| sample.term != term || sample.index <= durable) {
            self.sample = self.newest;
        }

        for measured in self.sample.iter_mut().chain(&mut self.newest) {
            if measured.index <= raft.commit_index() {
                measured.quorum_latency.get_or_insert(now.since(measured.since));
            }
        }
    }
}

/// Tells the leader which entries this follower has received but not yet synced, if `write_time`
/// shows a slow disk. The leader can then send more entries without waiting for the sync.
pub(crate) fn maybe_report_received(
    context: &Context<'_>,
    sender: NodeId,
    write_time: Duration,
    outbox: &mut Outbox,
) {
    let is_slow = context.election_timeout / SLOW_WRITE_DIVISOR <= write_time;
    if is_slow
        && context.raft.leader() == Some(sender)
        && let Some(index) = context.raft.unsynced_index()
    {
        outbox.send(context, sender, Body::Received { index });
    }
}

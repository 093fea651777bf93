//! The metrics of a node.
//!
//! The driver, the disk thread and the streams update a few atomics per round or message, never per
//! entry. Readers block no other thread, and may see values from slightly different moments. All
//! counters start at zero with the process.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate_raft::{Event as CoreEvent, NodeId};
use quorate_replica::Notice;

use crate::membership::change::ChangeErrorKind;
use crate::status::NodeStatus;

/// The durations above which etcd reports an apply and a read index as slow.
const APPLY_SLOW: Duration = Duration::from_millis(100);
const READ_SLOW: Duration = Duration::from_millis(500);

/// The counters and gauges of a node.
#[derive(Clone, Debug)]
pub struct NodeMetrics {
    /// The status summary.
    pub status: NodeStatus,
    /// The index of the last log entry.
    pub last_index: u64,
    /// The highest index that is synced to disk.
    pub durable_index: u64,
    /// The last index covered by the newest snapshot, or 0 without a snapshot.
    pub snapshot_index: u64,
    /// The size of the last snapshot written, or 0 before the first.
    pub snapshot_bytes: u64,
    /// The number of snapshots written.
    pub snapshots_taken: u64,
    /// The number of snapshots installed from other members.
    pub snapshots_installed: u64,
    /// The number of snapshot downloads that restarted with a newer snapshot.
    pub snapshot_transfers_restarted: u64,
    /// The number of snapshots that could not be written.
    pub snapshots_failed: u64,
    /// The number of leader changes seen.
    pub leader_changes: u64,
    /// The number of elections that this member started.
    pub campaigns: u64,
    /// The number of local proposals that are not applied yet.
    pub proposals_pending: u64,
    /// The number of local proposals that failed or that their caller abandoned.
    pub proposals_failed: u64,
    /// The number of local reads that wait for confirmation.
    pub reads_waiting: u64,
    /// The number of local reads that failed or that their caller abandoned.
    pub reads_failed: u64,
    /// The longest processor time that the driver thread has needed from one round to the next.
    pub turn_max: Duration,
    /// The durations of log writes, including the sync.
    pub syncs: Durations,
    /// The durations of whole checkpoints.
    pub checkpoints: Durations,
    /// The durations of the last step of checkpoints, which writes and syncs the snapshot file.
    pub checkpoint_commits: Durations,
    /// The durations of syncing and verifying downloaded snapshot files and segments.
    pub download_syncs: Durations,
    /// The size of the records written to the log.
    pub log_bytes: u64,
    /// The number of heartbeats that were late by more than the heartbeat interval.
    pub heartbeats_late: u64,
    /// The number of apply jobs that needed more than 100 ms.
    pub applies_slow: u64,
    /// The number of reads that waited more than 500 ms for the leader.
    pub reads_slow: u64,
    /// The number of peers' snapshots that are being restored, which is 0 or 1.
    pub restores_running: u64,
    /// The number of promotions that this member accepted as the leader.
    pub promotions: u64,
    /// The number of promotions rejected because the learner had not caught up.
    pub promotions_early: u64,
    /// The number of promotions rejected for other reasons.
    pub promotions_rejected: u64,
    /// The other members, by id.
    pub peers: Vec<PeerMetrics>,
}

/// The metrics of one peer.
#[derive(Clone, Debug)]
pub struct PeerMetrics {
    /// The member id.
    pub id: NodeId,
    /// True if the connection to the peer is up.
    pub is_connected: bool,
    /// The total size of the messages sent to the peer.
    pub sent_bytes: u64,
    /// The total size of the messages received from the peer.
    pub received_bytes: u64,
    /// The number of messages dropped because there was no connection or the queue was full.
    pub dropped: u64,
    /// The number of times that the connection to the peer was lost.
    pub disconnects: u64,
    /// The number of messages from the peer that could not be decoded.
    pub malformed: u64,
    /// The highest index known to be durable on the peer. Only a leader knows it.
    pub match_index: Option<u64>,
    /// The heartbeat round-trip times, which only a leader measures.
    pub round_trips: Durations,
}

/// The histogram buckets for sync durations. Those from 1 ms to 8 s match etcd's, so that its
/// dashboards work. Three smaller buckets precede them.
static SYNC_BOUNDS: [Duration; 17] = DurationHistogram::doubling(125);

/// etcd's buckets, from 0.1 ms to 3 s.
static ROUND_TRIP_BOUNDS: [Duration; 16] = DurationHistogram::doubling(100);

/// The counters that are not specific to a peer.
#[derive(Debug)]
pub(crate) struct Counters {
    last_index: AtomicU64,
    durable_index: AtomicU64,
    snapshot_index: AtomicU64,
    snapshot_bytes: AtomicU64,
    snapshots_taken: AtomicU64,
    snapshots_installed: AtomicU64,
    snapshot_transfers_restarted: AtomicU64,
    snapshots_failed: AtomicU64,
    /// The last leader that was known, 0 before the first.
    leader: AtomicU64,
    leader_changes: AtomicU64,
    campaigns: AtomicU64,
    proposals_pending: AtomicU64,
    reads_waiting: AtomicU64,
    turn_micros_max: AtomicU64,
    heartbeats_late: AtomicU64,
    applies_slow: AtomicU64,
    reads_slow: AtomicU64,
    restores_running: AtomicU64,
    promotions: AtomicU64,
    promotions_early: AtomicU64,
    promotions_rejected: AtomicU64,
    pub(crate) log_bytes: AtomicU64,
    pub(crate) proposals_failed: AtomicU64,
    pub(crate) reads_failed: AtomicU64,
    pub(crate) syncs: DurationHistogram,
    pub(crate) checkpoints: DurationHistogram,
    pub(crate) checkpoint_commits: DurationHistogram,
    pub(crate) download_syncs: DurationHistogram,
}

/// The gauges that the driver publishes after each round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gauges {
    pub(crate) leader: Option<NodeId>,
    pub(crate) last_index: u64,
    pub(crate) durable_index: u64,
    pub(crate) snapshot_index: u64,
    pub(crate) proposals_pending: u64,
    pub(crate) reads_waiting: u64,
}

impl Default for Counters {
    fn default() -> Self {
        Self {
            last_index: AtomicU64::new(0),
            durable_index: AtomicU64::new(0),
            snapshot_index: AtomicU64::new(0),
            snapshot_bytes: AtomicU64::new(0),
            snapshots_taken: AtomicU64::new(0),
            snapshots_installed: AtomicU64::new(0),
            snapshot_transfers_restarted: AtomicU64::new(0),
            snapshots_failed: AtomicU64::new(0),
            leader: AtomicU64::new(0),
            leader_changes: AtomicU64::new(0),
            campaigns: AtomicU64::new(0),
            proposals_pending: AtomicU64::new(0),
            reads_waiting: AtomicU64::new(0),
            turn_micros_max: AtomicU64::new(0),
            proposals_failed: AtomicU64::new(0),
            reads_failed: AtomicU64::new(0),
            syncs: DurationHistogram::new(&SYNC_BOUNDS),
            checkpoints: DurationHistogram::new(&SYNC_BOUNDS),
            checkpoint_commits: DurationHistogram::new(&SYNC_BOUNDS),
            download_syncs: DurationHistogram::new(&SYNC_BOUNDS),
            log_bytes: AtomicU64::new(0),
            heartbeats_late: AtomicU64::new(0),
            applies_slow: AtomicU64::new(0),
            reads_slow: AtomicU64::new(0),
            restores_running: AtomicU64::new(0),
            promotions: AtomicU64::new(0),
            promotions_early: AtomicU64::new(0),
            promotions_rejected: AtomicU64::new(0),
        }
    }
}

impl Counters {
    /// Records the processor time of one turn of the driver thread.
    pub(crate) fn on_turn(&self, time: Duration) {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        self.turn_micros_max.fetch_max(micros, Ordering::Relaxed);
    }

    pub(crate) fn on_late_heartbeats(&self, peers: usize) {
        self.heartbeats_late.fetch_add(peers as u64, Ordering::Relaxed);
    }

    pub(crate) fn on_read(&self, leader_wait: Duration) {
        if READ_SLOW < leader_wait {
            count(&self.reads_slow);
        }
    }

    pub(crate) fn on_promotion(&self) {
        count(&self.promotions);
    }

    pub(crate) fn on_promotion_rejected(&self, kind: ChangeErrorKind) {
        let is_early = kind == ChangeErrorKind::NotReady;
        count(if is_early { &self.promotions_early } else { &self.promotions_rejected });
    }

    /// Runs a job of the apply thread.
    pub(crate) fn measure_apply<T>(&self, is_restore: bool, job: impl FnOnce() -> T) -> T {
        self.restores_running.store(is_restore.into(), Ordering::Relaxed);
        let (begun, done) = (Instant::now(), job());
        self.restores_running.store(0, Ordering::Relaxed);
        if !is_restore && APPLY_SLOW < begun.elapsed() {
            count(&self.applies_slow);
        }
        done
    }

    /// Publishes the gauges. Only the driver calls this.
    pub(crate) fn publish(&self, gauges: Gauges) {
        self.last_index.store(gauges.last_index, Ordering::Relaxed);
        self.durable_index.store(gauges.durable_index, Ordering::Relaxed);
        self.snapshot_index.store(gauges.snapshot_index, Ordering::Relaxed);
        self.proposals_pending.store(gauges.proposals_pending, Ordering::Relaxed);
        self.reads_waiting.store(gauges.reads_waiting, Ordering::Relaxed);
        // The re-election of the same leader is not a leader change.
        if let Some(leader) = gauges.leader.map(NodeId::value)
            && leader != self.leader.load(Ordering::Relaxed)
        {
            self.leader.store(leader, Ordering::Relaxed);
            count(&self.leader_changes);
        }
    }

    /// Records an event of the core.
    pub(crate) fn on_event(&self, event: &CoreEvent) {
        if let CoreEvent::BecameCandidate { .. } = event {
            count(&self.campaigns);
        }
    }

    /// Records a snapshot event of the replica.
    pub(crate) fn on_note(&self, note: &Notice) {
        if let Notice::Taken { bytes, .. } = note {
            self.snapshot_bytes.store(*bytes, Ordering::Relaxed);
            count(&self.snapshots_taken);
        } else if let Notice::Installed { .. } = note {
            count(&self.snapshots_installed);
        } else if let Notice::StartedOver { .. }
        | Notice::NotReceived { .. }
        | Notice::SenderDamaged { .. } = note
        {
            count(&self.snapshot_transfers_restarted);
        } else if let Notice::NotTaken { .. } = note {
            count(&self.snapshots_failed);
        }
    }

    pub(crate) fn read(&self, status: NodeStatus, peers: Vec<PeerMetrics>) -> NodeMetrics {
        let load = |number: &AtomicU64| number.load(Ordering::Relaxed);
        NodeMetrics {
            status,
            last_index: load(&self.last_index),
            durable_index: load(&self.durable_index),
            snapshot_index: load(&self.snapshot_index),
            snapshot_bytes: load(&self.snapshot_bytes),
            snapshots_taken: load(&self.snapshots_taken),
            snapshots_installed: load(&self.snapshots_installed),
            snapshot_transfers_restarted: load(&self.snapshot_transfers_restarted),
            snapshots_failed: load(&self.snapshots_failed),
            leader_changes: load(&self.leader_changes),
            campaigns: load(&self.campaigns),
            proposals_pending: load(&self.proposals_pending),
            proposals_failed: load(&self.proposals_failed),
            reads_waiting: load(&self.reads_waiting),
            turn_max: Duration::from_micros(load(&self.turn_micros_max)),
            reads_failed: load(&self.reads_failed),
            syncs: self.syncs.read(),
            checkpoints: self.checkpoints.read(),
            checkpoint_commits: self.checkpoint_commits.read(),
            download_syncs: self.download_syncs.read(),
            log_bytes: load(&self.log_bytes),
            heartbeats_late: load(&self.heartbeats_late),
            applies_slow: load(&self.applies_slow),
            reads_slow: load(&self.reads_slow),
            restores_running: load(&self.restores_running),
            promotions: load(&self.promotions),
            promotions_early: load(&self.promotions_early),
            promotions_rejected: load(&self.promotions_rejected),
            peers,
        }
    }
}

/// The counters of one peer.
#[derive(Debug)]
pub(crate) struct PeerCounters {
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    dropped: AtomicU64,
    disconnects: AtomicU64,
    malformed: AtomicU64,
    /// The peer's match index, or [`NOT_LEADING`] if this member is not the leader.
    match_index: AtomicU64,
    round_trips: DurationHistogram,
}

/// The match index stored while this member is not the leader.
const NOT_LEADING: u64 = u64::MAX;

impl Default for PeerCounters {
    fn default() -> Self {
        Self {
            sent_bytes: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
            disconnects: AtomicU64::new(0),
            malformed: AtomicU64::new(0),
            match_index: AtomicU64::new(NOT_LEADING),
            round_trips: DurationHistogram::new(&ROUND_TRIP_BOUNDS),
        }
    }
}

impl PeerCounters {
    pub(crate) fn on_sent(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn on_received(&self, bytes: usize) {
        self.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn on_dropped(&self) {
        count(&self.dropped);
    }

    pub(crate) fn on_disconnected(&self) {
        count(&self.disconnects);
    }

    pub(crate) fn on_malformed(&self) {
        count(&self.malformed);
    }

    pub(crate) fn on_round_trip(&self, time: Duration) {
        self.round_trips.add(time);
    }

    pub(crate) fn publish_match_index(&self, match_index: Option<u64>) {
        self.match_index.store(match_index.unwrap_or(NOT_LEADING), Ordering::Relaxed);
    }

    pub(crate) fn read(&self, id: NodeId, is_connected: bool) -> PeerMetrics {
        let match_index = self.match_index.load(Ordering::Relaxed);
        PeerMetrics {
            id,
            is_connected,
            sent_bytes: self.sent_bytes.load(Ordering::Relaxed),
            received_bytes: self.received_bytes.load(Ordering::Relaxed),
            dropped: self.dropped.load(Ordering::Relaxed),
            disconnects: self.disconnects.load(Ordering::Relaxed),
            malformed: self.malformed.load(Ordering::Relaxed),
            match_index: (match_index != NOT_LEADING).then_some(match_index),
            round_trips: self.round_trips.read(),
        }
    }
}

/// A guard that records a failure unless the request succeeds. It also records one if the request's
/// future is dropped, for example by a timeout.
#[derive(Debug)]
pub(crate) struct Attempt<'a> {
    failed: &'a AtomicU64,
    is_done: bool,
}

impl<'a> Attempt<'a> {
    pub(crate) const fn new(failed: &'a AtomicU64) -> Self {
        Self { failed, is_done: false }
    }

    /// Records the outcome and returns it.
    pub(crate) fn end<T, E>(mut self, outcome: Result<T, E>) -> Result<T, E> {
        self.is_done = outcome.is_ok();
        outcome
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if !self.is_done {
            count(self.failed);
        }
    }
}

fn count(number: &AtomicU64) {
    number.fetch_add(1, Ordering::Relaxed);
}

/// A lock-free histogram of durations. A reader may see its buckets at slightly different moments.
#[derive(Debug)]
pub struct DurationHistogram {
    bounds: &'static [Duration],
    /// The size of each bucket, not cumulative. An extra last bucket holds the durations above all
    /// bounds.
    counts: Box<[AtomicU64]>,
    nanos: AtomicU64,
}

/// The values read from a [`DurationHistogram`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Durations {
    /// The cumulative buckets in ascending order: each upper bound, with the number of durations up
    /// to it.
    pub at_most: Vec<(Duration, u64)>,
    /// The number of durations.
    pub count: u64,
    /// The sum of all durations.
    pub sum: Duration,
}

impl DurationHistogram {
    /// Creates a histogram with these upper bounds, which must be in ascending order.
    #[must_use]
    pub fn new(bounds: &'static [Duration]) -> Self {
        assert!(bounds.is_sorted(), "the bounds must be in ascending order");
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Self { bounds, counts, nanos: AtomicU64::new(0) }
    }

    /// Returns bounds that begin at `first_micros` microseconds and double each time.
    #[must_use]
    pub const fn doubling<const N: usize>(first_micros: u64) -> [Duration; N] {
        let (mut bounds, mut index) = ([Duration::ZERO; N], 0);
        while index < N {
            bounds[index] = Duration::from_micros(first_micros << index);
            index += 1;
        }
        bounds
    }

    /// Records one duration.
    pub fn add(&self, duration: Duration) {
        let bucket = self.bounds.partition_point(|bound| *bound < duration);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        // The sum overflows only after 584 years.
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.nanos.fetch_add(nanos, Ordering::Relaxed);
    }

    /// Returns the current values.
    #[must_use]
    pub fn read(&self) -> Durations {
        let mut count = 0;
        let mut cumulative = self.counts.iter().map(|more| {
            count += more.load(Ordering::Relaxed);
            count
        });
        let at_most = self.bounds.iter().copied().zip(&mut cumulative).collect();
        cumulative.for_each(drop);
        let sum = Duration::from_nanos(self.nanos.load(Ordering::Relaxed));
        Durations { at_most, count, sum }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gauges(leader: Option<u64>) -> Gauges {
        let leader = leader.map(NodeId::new);
        Gauges {
            leader,
            last_index: 0,
            durable_index: 0,
            snapshot_index: 0,
            proposals_pending: 0,
            reads_waiting: 0,
        }
    }

    #[test]
    fn a_re_election_is_not_a_leader_change() {
        let counters = Counters::default();
        let changes = || counters.leader_changes.load(Ordering::Relaxed);
        let seen = [(None, 0), (Some(1), 1), (Some(1), 1), (None, 1), (Some(1), 1), (Some(2), 2)];
        for (leader, expected) in seen {
            counters.publish(gauges(leader));
            assert_eq!(changes(), expected, "after {leader:?}");
        }
    }

    #[test]
    fn an_attempt_fails_unless_it_succeeds() {
        let failed = AtomicU64::new(0);
        assert_eq!(Attempt::new(&failed).end(Ok::<_, ()>(1)), Ok(1));
        assert_eq!(failed.load(Ordering::Relaxed), 0);
        assert_eq!(Attempt::new(&failed).end(Err::<(), _>(2)), Err(2));
        assert_eq!(failed.load(Ordering::Relaxed), 1);
        drop(Attempt::new(&failed));
        assert_eq!(failed.load(Ordering::Relaxed), 2, "a dropped attempt is a failure");
    }

    #[test]
    fn only_a_leader_reports_a_match_index() {
        let counters = PeerCounters::default();
        let match_index = || counters.read(NodeId::new(1), true).match_index;
        assert_eq!(match_index(), None);
        counters.publish_match_index(Some(0));
        assert_eq!(match_index(), Some(0));
        counters.publish_match_index(None);
        assert_eq!(match_index(), None);
    }

    const BOUNDS: [Duration; 2] = [Duration::from_millis(1), Duration::from_millis(2)];

    #[test]
    fn histogram_buckets_are_cumulative() {
        let counts = DurationHistogram::new(&BOUNDS);
        for micros in [0, 1000, 1001, 2000, 2001, 90_000] {
            counts.add(Duration::from_micros(micros));
        }
        let read = counts.read();
        assert_eq!(read.at_most, [(BOUNDS[0], 2), (BOUNDS[1], 4)]);
        assert_eq!((read.count, read.sum), (6, Duration::from_micros(96_002)));
    }

    #[test]
    fn a_new_histogram_is_empty() {
        let read = DurationHistogram::new(&BOUNDS).read();
        assert_eq!((read.count, read.sum), (0, Duration::ZERO));
        assert_eq!(read.at_most, [(BOUNDS[0], 0), (BOUNDS[1], 0)]);
    }
}

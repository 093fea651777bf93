//! The metrics of a node.
//!
//! Each metric is one row of a [`Table`], with its name, help text and kind. The driver, the disk
//! thread and the streams update a few atomics per round or message, never per entry. Readers block
//! no other thread, and may see values from slightly different moments. All counters start at zero
//! with the process.

mod kinds;
#[cfg(feature = "prometheus")]
pub mod page;

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_raft::NodeId;
use quorate_replica::Notice;

pub use self::kinds::{Counter, Gauge, Histogram, Longest, Row, Sample, Table, doubling};
use crate::metric_table;

/// The durations above which etcd reports an apply and a read index as slow.
const APPLY_SLOW: Duration = Duration::from_millis(100);
pub(crate) const READ_SLOW: Duration = Duration::from_millis(500);

/// Returns the bucket bounds for syncs: 125, 250 and 500 µs, followed by etcd's bounds from 1 ms to
/// 8 s.
fn sync_bounds() -> impl Iterator<Item = Duration> {
    doubling(125, 17)
}

metric_table! {
    /// The metrics of a node that are not specific to a peer.
    pub struct NodeMetrics {
        /// The last log index.
        last_index: Gauge = "quorate_raft_last_index",
        /// The highest log index synced to disk.
        durable_index: Gauge = "quorate_raft_durable_index",
        /// The number of leader changes seen.
        leader_changes: Counter = "etcd_server_leader_changes_seen_total",
        /// The number of elections that this member started.
        campaigns: Counter = "quorate_raft_campaigns_total",
        /// The number of heartbeats that this leader sent more than one interval late.
        heartbeats_late: Counter = "etcd_server_heartbeat_send_failures_total",
        /// The longest processor time of one turn of the driver thread since the start.
        turn_max: Longest = "quorate_driver_turn_cpu_seconds_max",

        /// The number of local proposals that are not yet applied.
        proposals_pending: Gauge = "etcd_server_proposals_pending",
        /// The number of local proposals that were rejected or timed out.
        proposals_failed: Counter = "etcd_server_proposals_failed_total",
        /// The number of batches that occupied the apply thread for more than 100 ms.
        applies_slow: Counter = "etcd_server_slow_apply_total",
        /// The number of local linearizable reads waiting for confirmation.
        reads_waiting: Gauge = "quorate_reads_waiting",
        /// The number of local linearizable reads that were rejected or timed out.
        reads_failed: Counter = "etcd_server_read_indexes_failed_total",
        /// The number of reads that waited more than 500 ms for the leader.
        reads_slow: Counter = "etcd_server_slow_read_indexes_total",

        /// The size of the records written to the log.
        log_bytes: Gauge = "etcd_disk_wal_write_bytes_total",
        /// The latency of log writes, including the sync.
        syncs: Histogram(sync_bounds()) = "etcd_disk_wal_fsync_duration_seconds",
        /// The latency of log writes. One step writes and syncs, so this includes the sync.
        writes: Histogram(sync_bounds()) = "etcd_disk_wal_write_duration_seconds",
        /// The duration of whole checkpoints, including their deltas.
        checkpoints: Histogram(sync_bounds()) = "etcd_debugging_snap_save_total_duration_seconds",
        /// The time to write and sync the file that commits a checkpoint.
        checkpoint_commits: Histogram(sync_bounds()) = "etcd_disk_backend_commit_duration_seconds",
        /// The time to write and sync a checkpoint file.
        snapshot_syncs: Histogram(sync_bounds()) = "etcd_snap_fsync_duration_seconds",
        /// The time to download, sync and verify each file of a peer's checkpoint.
        downloads: Histogram(doubling(100_000, 10)) = "etcd_snap_db_save_total_duration_seconds",
        /// The time to sync and verify each downloaded file of a peer's checkpoint.
        download_syncs: Histogram(sync_bounds()) = "etcd_snap_db_fsync_duration_seconds",

        /// The last log index covered by the newest local checkpoint.
        snapshot_index: Gauge = "quorate_snapshot_index",
        /// The size of the last checkpoint that this member wrote.
        snapshot_bytes: Gauge = "quorate_snapshot_size_bytes",
        /// The number of checkpoints that this member wrote.
        snapshots_taken: Counter = "quorate_snapshots_taken_total",
        /// The number of checkpoints that could not be written.
        snapshots_failed: Counter = "quorate_snapshots_failed_total",
        /// The number of checkpoints installed from other members.
        snapshots_installed: Counter = "quorate_snapshots_installed_total",
        /// The number of checkpoint downloads that restarted with a newer checkpoint.
        snapshot_transfers_restarted: Counter = "quorate_snapshot_transfers_restarted_total",
        /// 1 while the member restores a peer's checkpoint.
        restores_running: Gauge = "etcd_server_snapshot_apply_in_progress_total",

        /// The number of promotions that this member accepted as the leader.
        promotions: Counter = "etcd_server_learner_promote_successes",
        /// The number of requested promotions that this member rejected as the leader.
        /// The learner had not caught up.
        promotions_early: Counter = "etcd_server_learner_promote_failures"
            {"Reason" = "not caught up"},
        /// The number of requested promotions that this member rejected as the leader.
        /// The reason was another one.
        promotions_rejected: Counter = "etcd_server_learner_promote_failures" {"Reason" = "other"},
    }
}

metric_table! {
    /// The metrics of the messages to one peer.
    pub struct SentMetrics {
        /// The number of message bytes sent to the peer.
        bytes: Counter = "etcd_network_peer_sent_bytes_total",
        /// The number of messages dropped because the peer was disconnected or its queue was full.
        dropped: Counter = "etcd_network_peer_sent_failures_total",
        /// The round-trip time of heartbeats to the peer. Leader only.
        round_trips: Histogram(doubling(100, 16)) = "etcd_network_peer_round_trip_time_seconds",
    }
}

metric_table! {
    /// The metrics of the messages from one peer.
    pub struct ReceivedMetrics {
        /// The number of message bytes received from the peer.
        bytes: Counter = "etcd_network_peer_received_bytes_total",
        /// The number of malformed messages from the peer.
        malformed: Counter = "etcd_network_peer_received_failures_total",
    }
}

/// The metrics of one peer.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PeerMetrics {
    /// The member id.
    pub id: NodeId,
    /// True if the connection to the peer is up.
    pub is_connected: bool,
    /// The number of times that the connection to the peer was lost.
    pub disconnects: u64,
    /// The highest index known to be durable on the peer. Only a leader knows it.
    pub match_index: Option<u64>,
    /// The messages to the peer.
    pub sent: Arc<SentMetrics>,
    /// The messages from the peer.
    pub received: Arc<ReceivedMetrics>,
}

impl NodeMetrics {
    /// Runs a job of the apply thread, and counts it if it is slow.
    pub(crate) fn measure_apply<T>(&self, is_restore: bool, job: impl FnOnce() -> T) -> T {
        self.restores_running.set(is_restore.into());
        let begun = Instant::now();
        let done = job();
        self.restores_running.set(0);

        if !is_restore && APPLY_SLOW < begun.elapsed() {
            self.applies_slow.increment();
        }
        done
    }

    /// Records a log write of `bytes` bytes. One step writes and syncs, so the latencies are equal.
    pub(crate) fn on_sync(&self, duration: Duration, bytes: u64) {
        self.syncs.record(duration);
        self.writes.record(duration);
        self.log_bytes.add(bytes);
    }

    /// Counts a leader change and updates `last`, if `leader` is another member than `last`. The
    /// re-election of the same leader is not a change.
    pub(crate) fn on_leader(&self, last: &mut Option<NodeId>, leader: Option<NodeId>) {
        let Some(leader) = leader else { return };

        let is_same_member = last.is_some_and(|last| last.value() == leader.value());
        if !is_same_member {
            *last = Some(leader);
            self.leader_changes.increment();
        }
    }

    /// Records a snapshot event of the replica.
    #[expect(clippy::wildcard_enum_match_arm, reason = "only a few of the notices have a metric")]
    pub(crate) fn on_notice(&self, notice: &Notice) {
        match notice {
            Notice::Taken { bytes, .. } => {
                self.snapshot_bytes.set(*bytes);
                self.snapshots_taken.increment();
            }
            Notice::NotTaken { .. } => self.snapshots_failed.increment(),
            Notice::Installed { .. } => self.snapshots_installed.increment(),
            Notice::StartedOver { .. }
            | Notice::NotReceived { .. }
            | Notice::SenderDamaged { .. } => self.snapshot_transfers_restarted.increment(),
            _ => {}
        }
    }
}

/// A guard that records a failure unless the request succeeds. It also records one if the request's
/// future is dropped, for example by a timeout.
#[derive(Debug)]
pub(crate) struct Attempt<'a> {
    failed: &'a Counter,
    has_succeeded: bool,
}

impl<'a> Attempt<'a> {
    pub(crate) const fn new(failed: &'a Counter) -> Self {
        Self { failed, has_succeeded: false }
    }

    /// Records the outcome and returns it.
    pub(crate) fn end<T, E>(mut self, outcome: Result<T, E>) -> Result<T, E> {
        self.has_succeeded = outcome.is_ok();
        outcome
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if !self.has_succeeded {
            self.failed.increment();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_re_election_is_not_a_leader_change() {
        let metrics = NodeMetrics::default();
        let mut last = None;

        // Each step has the known leader, and the expected total of changes.
        let steps = [(None, 0), (Some(1), 1), (Some(1), 1), (None, 1), (Some(1), 1), (Some(2), 2)];
        for (leader, changes) in steps {
            metrics.on_leader(&mut last, leader.map(NodeId::new));
            assert_eq!(metrics.leader_changes.value(), changes, "after {leader:?}");
        }
    }

    #[test]
    fn a_successful_attempt_is_not_counted() {
        let failures = Counter::new();

        let result = Attempt::new(&failures).end(Ok::<_, ()>("reply"));

        assert_eq!(result, Ok("reply"));
        assert_eq!(failures.value(), 0);
    }

    #[test]
    fn a_failed_attempt_is_counted() {
        let failures = Counter::new();

        let result = Attempt::new(&failures).end(Err::<(), _>("error"));

        assert_eq!(result, Err("error"));
        assert_eq!(failures.value(), 1);
    }

    #[test]
    fn a_dropped_attempt_counts_as_a_failure() {
        let failures = Counter::new();

        drop(Attempt::new(&failures));

        assert_eq!(failures.value(), 1);
    }

    #[test]
    fn a_row_has_the_first_line_of_its_comment_and_the_current_value() {
        let metrics = NodeMetrics::default();
        metrics.promotions_early.add(2);

        let rows = metrics.rows();
        let row = rows.iter().find(|row| row.labels == [("Reason", "not caught up")]).unwrap();

        assert_eq!(row.name, "etcd_server_learner_promote_failures");
        assert_eq!(
            row.help,
            "The number of requested promotions that this member rejected as the leader."
        );
        assert!(matches!(row.sample, Sample::Counter(2.0)));
    }
}

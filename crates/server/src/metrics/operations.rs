//! Metrics of the store's operations. The store counts them, and the server measures their time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

use quorate_node::DurationHistogram;
use quorate_store::Store;

use super::page::{Page, number};
use crate::member::LocalMember;

/// etcd's buckets.
static RANGE_BOUNDS: [Duration; 20] = DurationHistogram::doubling(100);
static TTL_BOUNDS: [Duration; 24] = DurationHistogram::doubling(1_000_000);
static PAUSE_BOUNDS: [Duration; 13] = DurationHistogram::doubling(1_000);
static COMPACTION_BOUNDS: [Duration; 14] = DurationHistogram::doubling(100_000);

/// The measurements that the request handlers and the state machine share.
#[derive(Debug)]
pub(crate) struct Operations {
    /// The durations of the failed and of the successful reads.
    pub(crate) ranges: [DurationHistogram; 2],
    pub(crate) lease_ttls: DurationHistogram,
    compactions: DurationHistogram,
    compaction_pauses: DurationHistogram,
    /// The end of the last compaction, in seconds since the Unix epoch.
    compacted_at: AtomicU64,
}

impl Default for Operations {
    fn default() -> Self {
        Self {
            ranges: [(); 2].map(|()| DurationHistogram::new(&RANGE_BOUNDS)),
            lease_ttls: DurationHistogram::new(&TTL_BOUNDS),
            compactions: DurationHistogram::new(&COMPACTION_BOUNDS),
            compaction_pauses: DurationHistogram::new(&PAUSE_BOUNDS),
            compacted_at: AtomicU64::new(0),
        }
    }
}

/// The timer of the compaction in progress. It has no effect on the replicated state.
#[derive(Debug, Default)]
pub(crate) struct CompactionTimer {
    pub(crate) operations: Arc<Operations>,
    /// The compacted revision as last seen.
    pub(crate) compacted: i64,
    begun: Option<Instant>,
}

impl CompactionTimer {
    /// Calls [`Store::free_compacted`], and measures it during a compaction.
    pub(crate) fn free_compacted(&mut self, store: &mut Store) -> bool {
        let compacted = store.status().compacted;
        if self.compacted < compacted {
            self.compacted = compacted;
            self.begun.get_or_insert_with(Instant::now);
        }
        let Some(begun) = self.begun else { return store.free_compacted() };
        let (paused, has_more) = (Instant::now(), store.free_compacted());
        self.operations.compaction_pauses.add(paused.elapsed());
        if !has_more {
            self.begun = None;
            self.operations.compactions.add(begun.elapsed());
            let now = UNIX_EPOCH.elapsed().unwrap_or_default();
            self.operations.compacted_at.store(now.as_secs(), Ordering::Relaxed);
        }
        has_more
    }
}

pub(super) fn add(page: &mut Page, member: &LocalMember) {
    let (activity, operations) = (member.reader.activity(), &member.operations);
    page.counter(
        "etcd_mvcc_range_total",
        "Reads of a key or range.",
        number(activity.ranges.value()),
    );
    page.counter("etcd_mvcc_put_total", "Puts applied.", number(activity.puts.value()));
    page.counter("etcd_mvcc_delete_total", "Deletions applied.", number(activity.deletes.value()));
    page.counter("etcd_mvcc_txn_total", "Transactions executed.", number(activity.txns.value()));
    page.gauge(
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "The size of the keys and values of all applied puts.",
        number(activity.put_bytes.value()),
    );
    page.gauge(
        "etcd_mvcc_db_open_read_transactions",
        "The number of open views, for long reads and snapshots.",
        number(member.reader.open_views() as u64),
    );
    page.histogram(
        "etcd_server_range_duration_seconds",
        "The duration of reads from the store, without the wait for the leader.",
        [false, true]
            .into_iter()
            .zip(&operations.ranges)
            .map(|(is_success, times)| (vec![("success", is_success.to_string())], times.read())),
    );
    page.counter(
        "etcd_debugging_mvcc_db_compaction_keys_total",
        "The number of versions that compactions have freed.",
        number(activity.freed.value()),
    );
    page.gauge(
        "etcd_debugging_mvcc_db_compaction_last",
        "The end of the last compaction, in seconds since 1970; 0 before the first.",
        number(operations.compacted_at.load(Ordering::Relaxed)),
    );
    page.histogram(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "The time in which a compaction freed the versions that no view needs.",
        [(vec![], operations.compactions.read())],
    );
    page.histogram(
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "The duration of the steps of a compaction, during which writes wait.",
        [(vec![], operations.compaction_pauses.read())],
    );
    page.histogram(
        "etcd_debugging_lease_ttl_total",
        "The time to live of the leases that were granted through this member.",
        [(vec![], operations.lease_ttls.read())],
    );
}

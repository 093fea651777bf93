//! The durations of compactions. The store frees the versions, and the server measures the time.

use std::sync::Arc;
use std::time::{Instant, UNIX_EPOCH};

use quorate_store::Store;

use super::ServerMetrics;

/// The timer of the compaction in progress. It has no effect on the replicated state.
#[derive(Debug, Default)]
pub(crate) struct CompactionTimer {
    pub(crate) metrics: Arc<ServerMetrics>,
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
        self.metrics.compaction_pauses.record(paused.elapsed());
        if !has_more {
            self.begun = None;
            self.metrics.compactions.record(begun.elapsed());
            let now = UNIX_EPOCH.elapsed().unwrap_or_default();
            self.metrics.compacted_at.set(now.as_secs());
        }
        has_more
    }
}

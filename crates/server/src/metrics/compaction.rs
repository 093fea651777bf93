//! The durations of compactions. The store frees the versions, and the server measures the time.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use tokio::time::Instant;

use super::ServerMetrics;

/// The timer of the compaction in progress. It has no effect on the replicated state.
#[derive(Debug, Default)]
pub(crate) struct CompactionTimer {
    pub(crate) metrics: Arc<ServerMetrics>,
    /// The compacted revision as last seen.
    pub(crate) compacted: i64,
    /// The start of the compaction whose versions are still being freed.
    begun: Option<Instant>,
}

impl CompactionTimer {
    /// Calls `free`, which returns whether more can be freed. Measures it during a compaction.
    pub(crate) fn measure(&mut self, compacted: i64, free: impl FnOnce() -> bool) -> bool {
        if self.compacted < compacted {
            self.compacted = compacted;
            // A compaction that begins before the previous one has ended is measured with it.
            self.begun.get_or_insert_with(Instant::now);
        }
        let Some(begun) = self.begun else { return free() };

        let pause_start = Instant::now();
        let has_more = free();
        self.metrics.compaction_pauses.record(pause_start.elapsed());

        if !has_more {
            self.begun = None;
            self.metrics.compactions.record(begun.elapsed());

            let now = UNIX_EPOCH.elapsed().unwrap_or_default();
            self.metrics.compacted_at.set(now.as_secs());
        }

        has_more
    }
}

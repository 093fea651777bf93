//! The defragmentation, which moves the state together, so that the allocator can return the pages
//! between its parts.

use std::time::Duration;

use quorate_queue::Defragmentation;
use quorate_store::LeaseDefragmentation;
use tokio::time::{Instant, sleep};

use super::LocalMember;

/// The pause between two steps, which leaves the lock to the writer.
const STEP_PAUSE: Duration = Duration::from_millis(1);

/// The total time for which one defragmentation waits for the snapshots of the topics. A slow
/// client can hold that of a backup for much longer.
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(5);

/// The time between two checks whether those snapshots have ended.
const SNAPSHOT_CHECK_INTERVAL: Duration = Duration::from_millis(10);

impl LocalMember {
    /// Moves the keys, the leases and the topics to new allocations, in short steps.
    pub(crate) async fn defragment(&self) {
        let _active = self.telemetry.metrics.defragmenting.raise();
        let started = Instant::now();

        self.defragment_store().await;
        self.defragment_topics().await;

        self.telemetry.metrics.defragmentations.record(started.elapsed());
    }

    async fn defragment_store(&self) {
        // The empty key is the lowest one.
        let mut next_key = Some(Box::default());
        while let Some(from) = next_key {
            next_key = self.data.reader.defragment(&from);
            sleep(STEP_PAUSE).await;
        }

        let mut next = Some(LeaseDefragmentation::default());
        while let Some(progress) = next {
            next = self.data.reader.defragment_leases(progress);
            sleep(STEP_PAUSE).await;
        }
    }

    async fn defragment_topics(&self) {
        let mut waited = Duration::ZERO;
        let mut next = Some(Defragmentation::default());
        while let Some(progress) = next {
            // A burst of jobs causes both the waste and a checkpoint. A pass beside that checkpoint
            // would skip every message, and the waste would then count as permanent.
            while waited < SNAPSHOT_WAIT_MAX && self.data.topics.has_shared_messages() {
                sleep(SNAPSHOT_CHECK_INTERVAL).await;
                waited += SNAPSHOT_CHECK_INTERVAL;
            }

            next = self.data.topics.defragment(progress);
            sleep(STEP_PAUSE).await;
        }
    }
}

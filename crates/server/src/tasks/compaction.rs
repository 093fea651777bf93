//! Automatic compaction of the store's history.
//!
//! Every member samples its revision, but only the leader proposes compactions. A new leader
//! therefore continues with its own samples.
//!
//! **Invariant:** a sample's revision was committed no later than the sample's time. A member that
//! lags or restarts therefore retains more history than configured, and never less.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb::CompactionRequest;

use crate::common::Error;
use crate::member::LocalMember;

/// The number of samples, and of compactions, within one retention period.
const SAMPLES_PER_RETENTION: u32 = 10;

/// The minimum time between two compactions.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The time between two compactions by revision, as in etcd.
const REVISION_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The revision of an empty store. No history precedes it.
const FIRST_REVISION: i64 = 1;

/// The history that automatic compaction retains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Every revision that was current within this period.
    Periodic(Duration),
    /// This number of revisions before the current one.
    Revision(u64),
}

impl Default for AutoCompaction {
    /// Retains one hour of history.
    fn default() -> Self {
        Self::Periodic(Duration::from_secs(3600))
    }
}

/// Compacts the store whenever this member is the leader and some history has expired.
pub(crate) async fn run(member: Arc<LocalMember>, mode: AutoCompaction) {
    let started = Instant::now();
    let leadership = member.node.leadership();
    let mut policy = Policy::new(mode);
    loop {
        // The module's invariant requires reading the revision before the clock.
        let store = member.reader.status();
        let target = policy.on_tick(started.elapsed(), store.revision, store.compacted);
        if let Some(revision) = target.filter(|_| leadership.borrow().is_leader) {
            compact(&member, revision).await;
        }
        tokio::time::sleep(policy.interval()).await;
    }
}

async fn compact(member: &LocalMember, revision: i64) {
    match member.propose_as_system(CompactionRequest { revision, physical: false }).await {
        Ok(_) => tracing::info!(revision, "compacted the history"),
        // A client or a former leader has already compacted this revision.
        Err(Error::Store(_)) => {}
        Err(error) => {
            tracing::warn!(revision, %error, "automatic compaction failed and will be retried");
        }
    }
}

/// The choice of the revision to compact to. It reads no clock.
#[derive(Debug)]
struct Policy {
    mode: AutoCompaction,
    /// The samples in order of time. Only the first one may be older than the retention.
    samples: VecDeque<Sample>,
}

#[derive(Debug)]
struct Sample {
    time: Duration,
    revision: i64,
}

impl Policy {
    fn new(mode: AutoCompaction) -> Self {
        Self { mode, samples: VecDeque::new() }
    }

    /// Returns the time between two ticks.
    fn interval(&self) -> Duration {
        match self.mode {
            AutoCompaction::Periodic(retention) => {
                INTERVAL_MIN.max(retention / SAMPLES_PER_RETENTION)
            }
            AutoCompaction::Revision(_) => REVISION_INTERVAL,
        }
    }

    /// Records the store's revision. Returns the oldest revision to retain, if the store still has
    /// older history.
    fn on_tick(&mut self, now: Duration, revision: i64, compacted: i64) -> Option<i64> {
        let target = match self.mode {
            AutoCompaction::Periodic(retention) => {
                self.samples.push_back(Sample { time: now, revision });
                let cutoff = now.checked_sub(retention)?;
                let expired = self.samples.partition_point(|sample| sample.time <= cutoff);
                // The newest expired sample remains, so that a failed compaction is retried.
                self.samples.drain(..expired.checked_sub(1)?);
                self.samples.front()?.revision
            }
            AutoCompaction::Revision(count) => revision.saturating_sub_unsigned(count),
        };
        (compacted.max(FIRST_REVISION) < target).then_some(target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);
    /// The compacted revision of a store that was never compacted.
    const NEVER: i64 = -1;

    fn hourly() -> Policy {
        Policy::new(AutoCompaction::default())
    }

    #[test]
    fn a_steady_load_retains_between_60_and_66_minutes_after_each_tick() {
        let mut policy = hourly();
        // Each tick is a second late, and each second has one revision.
        let step = policy.interval() + Duration::from_secs(1);
        let mut compacted = NEVER;
        for now in (0..100).map(|tick| step * tick) {
            let revision = 100 + i64::try_from(now.as_secs()).unwrap();
            let target = policy.on_tick(now, revision, compacted);
            assert_eq!(target.is_some(), 60 * MINUTE <= now, "{now:?}");
            if let Some(target) = target {
                assert!((3600..=3960).contains(&(revision - target)), "{target} at {now:?}");
                compacted = target;
            }
            assert!(policy.samples.len() <= 11);
        }
    }

    #[test]
    fn a_sample_expires_by_its_age_and_not_by_the_number_of_ticks() {
        let mut policy = hourly();
        for revision in 2..=50 {
            assert_eq!(policy.on_tick(10 * MINUTE, revision, NEVER), None);
        }
        assert_eq!(policy.on_tick(70 * MINUTE - Duration::from_nanos(1), 60, NEVER), None);
        assert_eq!(policy.on_tick(70 * MINUTE, 70, NEVER), Some(50));
        assert_eq!(policy.on_tick(9000 * MINUTE, 80, 50), Some(70), "after a long pause");
    }

    #[test]
    fn a_compaction_is_due_until_it_is_applied() {
        let mut policy = hourly();
        policy.on_tick(Duration::ZERO, 7, NEVER);
        assert_eq!(policy.on_tick(60 * MINUTE, 7, NEVER), Some(7));
        assert_eq!(policy.on_tick(66 * MINUTE, 7, NEVER), Some(7));
        assert_eq!(policy.on_tick(600 * MINUTE, 7, 7), None, "the store is idle");
    }

    #[test]
    fn an_empty_store_is_not_compacted() {
        let mut policy = hourly();
        policy.on_tick(Duration::ZERO, 1, NEVER);
        assert_eq!(policy.on_tick(60 * MINUTE, 1, NEVER), None);
    }

    #[test]
    fn a_later_compaction_by_a_client_replaces_the_automatic_one() {
        let mut policy = hourly();
        policy.on_tick(Duration::ZERO, 10, NEVER);
        assert_eq!(policy.on_tick(60 * MINUTE, 30, 20), None);
        assert_eq!(policy.on_tick(120 * MINUTE, 40, 20), Some(30));
    }

    #[test]
    fn the_revision_mode_retains_a_number_of_revisions() {
        let target = |count, revision, compacted| {
            Policy::new(AutoCompaction::Revision(count)).on_tick(MINUTE, revision, compacted)
        };
        assert_eq!(target(100, 101, NEVER), None);
        assert_eq!(target(100, 250, NEVER), Some(150));
        assert_eq!(target(100, 250, 150), None);
        assert_eq!(target(u64::MAX, 250, NEVER), None);
    }

    #[test]
    fn a_tiny_retention_causes_no_busy_loop() {
        let policy = Policy::new(AutoCompaction::Periodic(Duration::from_nanos(1)));
        assert_eq!(policy.interval(), INTERVAL_MIN);
    }
}

//! Automatic compaction of the store's history.
//!
//! Every member samples its revision, but only the leader proposes compactions. A new leader
//! therefore continues with its own samples.
//!
//! The default retention also gives way to new data. Any member whose quota fills then compacts the
//! oldest history early, because the members' quotas may differ ([`early_target`]).
//!
//! **Invariant:** a sample's revision was committed no later than the sample's time. A member that
//! lags or restarts therefore retains more history than configured, and never less.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_store::Status;

use super::{Context, Event, Step, Task};
use crate::Operation;
use crate::space::Usage;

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
    /// The history of this period, or less if it does not fit into the quota.
    UpTo(Duration),
    /// Every revision that was current within this period.
    Periodic(Duration),
    /// This number of revisions before the current one.
    Revision(u64),
}

impl Default for AutoCompaction {
    /// Retains up to one hour of history.
    fn default() -> Self {
        Self::UpTo(Duration::from_secs(3600))
    }
}

/// The task that compacts the store whenever this member is the leader and some history has
/// expired.
#[derive(Debug)]
pub struct Compaction {
    mode: AutoCompaction,
    /// The samples in order of time. Only the first one may be older than the retention.
    samples: VecDeque<Sample>,
    next_tick: Duration,
}

/// The revision of the store at a time.
#[derive(Debug)]
struct Sample {
    time: Duration,
    revision: i64,
}

impl Task for Compaction {
    fn step(&mut self, _: Event, context: &Context<'_>) -> Step {
        // The module's invariant requires reading the revision before the clock.
        let status = context.store.status();
        let now = (context.clock)();
        if now < self.next_tick {
            return Step::Sleep(Some(self.next_tick));
        }
        self.next_tick = now.saturating_add(self.interval());

        // A follower records samples too, because it may become the leader.
        let target = self.on_tick(now, status.revision, status.compacted);
        if let Some(revision) = target
            && context.leader_term.is_some()
        {
            let request = CompactionRequest { revision, physical: false };
            return Step::Propose(Operation::Compact(request));
        }

        Step::Sleep(Some(self.next_tick))
    }
}

impl Compaction {
    /// Returns a task without samples.
    #[must_use]
    pub fn new(mode: AutoCompaction) -> Self {
        Self { mode, samples: VecDeque::new(), next_tick: Duration::ZERO }
    }

    /// Returns the time between two ticks.
    fn interval(&self) -> Duration {
        match self.mode {
            AutoCompaction::UpTo(retention) | AutoCompaction::Periodic(retention) => {
                INTERVAL_MIN.max(retention / SAMPLES_PER_RETENTION)
            }
            AutoCompaction::Revision(_) => REVISION_INTERVAL,
        }
    }

    /// Records the store's revision. Returns the oldest revision to retain, if the store still has
    /// older history.
    fn on_tick(&mut self, now: Duration, revision: i64, compacted: i64) -> Option<i64> {
        let target = match self.mode {
            AutoCompaction::UpTo(retention) | AutoCompaction::Periodic(retention) => {
                self.samples.push_back(Sample { time: now, revision });
                self.newest_expired_revision(now, retention)?
            }
            AutoCompaction::Revision(count) => revision.saturating_sub_unsigned(count),
        };

        let oldest = compacted.max(FIRST_REVISION);
        (oldest < target).then_some(target)
    }

    /// Returns the revision of the newest sample that has expired, and drops all older samples.
    fn newest_expired_revision(&mut self, now: Duration, retention: Duration) -> Option<i64> {
        let cutoff = now.checked_sub(retention)?;
        let expired_count = self.samples.partition_point(|sample| sample.time <= cutoff);
        if expired_count == 0 {
            return None;
        }

        // The newest expired sample remains, so that a failed compaction is retried.
        self.samples.drain(..expired_count - 1);
        self.samples.front().map(|sample| sample.revision)
    }
}

/// Returns the oldest revision to retain, if the history crowds the quota.
///
/// The live data leaves a part of the quota as free space. The history may fill three
/// quarters of it, and is then cut to five eighths. The rest takes new data until the old is freed.
///
/// A delete turns live data into history, but needs no space. So the three quarters apply to the
/// space that `live_peak` leaves, which includes the deleted data. A mistaken delete can then be
/// reverted until writes need the space.
///
/// The result assumes that all revisions free equally much. The caller repeats the call once the
/// usage shows the real effect.
pub(super) fn early_target(usage: Usage, live_peak: u64, store: &Status) -> Option<i64> {
    let Usage { quota, history, freed, .. } = usage;

    // If the live data alone exceeds the quota, no compaction lets the writes resume. The quota
    // may also rise again, but the history would be lost for good.
    let space = quota.checked_sub(usage.live())?;
    let space_at_peak = quota.saturating_sub(live_peak);

    let history_max = space / 4 * 3;
    let used_max = quota - space_at_peak / 4;
    let is_crowded = history_max < history && used_max < usage.used();
    if !is_crowded {
        return None;
    }

    // Until the previous compaction has freed its versions, the usage overstates the history.
    if freed < store.compacted {
        return None;
    }

    let oldest = store.compacted.max(FIRST_REVISION);
    if store.revision <= oldest {
        return None;
    }

    // Compact the same share of the revisions as the excess has of the history.
    let excess = u128::from(history - space / 8 * 5);
    let retained_revisions = u128::from(store.revision.abs_diff(oldest));
    let excess_revisions = (retained_revisions * excess).div_ceil(history.into());
    Some(oldest + i64::try_from(excess_revisions).expect("the excess is a part of the history"))
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::PutRequest;

    use super::super::fixture::{Member, sleep_until};
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// The compacted revision of a store that was never compacted.
    const NEVER: i64 = -1;

    fn hourly() -> Compaction {
        Compaction::new(AutoCompaction::default())
    }

    #[test]
    fn a_new_leader_compacts_with_its_samples_as_a_follower_once_per_tick() {
        let mut member = Member { leader_term: None, ..Member::leader() };
        let mut task = hourly();
        member.apply(Operation::Put(PutRequest { key: "k".into(), ..PutRequest::default() }));
        assert_eq!(member.step(&mut task, Event::Woken), sleep_until(360_000));

        member.now = 60 * MINUTE;
        assert_eq!(member.step(&mut task, Event::Woken), sleep_until(3_960_000));

        member.leader_term = Some(2);
        assert_eq!(member.step(&mut task, Event::Woken), sleep_until(3_960_000));

        member.now = 66 * MINUTE;
        let compact = Operation::Compact(CompactionRequest { revision: 2, physical: false });
        assert_eq!(member.step(&mut task, Event::Woken), Step::Propose(compact));
        assert_eq!(member.step(&mut task, Event::Failed), sleep_until(4_320_000));
    }

    #[test]
    fn a_steady_load_retains_between_60_and_66_minutes_after_each_tick() {
        let mut task = hourly();
        // Each tick is a second late, and each second has one revision.
        let step = task.interval() + Duration::from_secs(1);
        let mut compacted = NEVER;

        for now in (0..100).map(|tick| step * tick) {
            let revision = 100 + i64::try_from(now.as_secs()).unwrap();
            let target = task.on_tick(now, revision, compacted);
            assert_eq!(target.is_some(), 60 * MINUTE <= now, "{now:?}");
            if let Some(target) = target {
                assert!((3600..=3960).contains(&(revision - target)), "{target} at {now:?}");
                compacted = target;
            }
            assert!(task.samples.len() <= 11);
        }
    }

    #[test]
    fn a_sample_expires_by_its_age_and_not_by_the_number_of_ticks() {
        let mut task = hourly();
        for revision in 2..=50 {
            assert_eq!(task.on_tick(10 * MINUTE, revision, NEVER), None);
        }
        assert_eq!(task.on_tick(70 * MINUTE - Duration::from_nanos(1), 60, NEVER), None);
        assert_eq!(task.on_tick(70 * MINUTE, 70, NEVER), Some(50));
        assert_eq!(task.on_tick(9000 * MINUTE, 80, 50), Some(70), "after a long pause");
    }

    #[test]
    fn a_compaction_is_due_until_it_is_applied() {
        let mut task = hourly();
        task.on_tick(Duration::ZERO, 7, NEVER);
        assert_eq!(task.on_tick(60 * MINUTE, 7, NEVER), Some(7));
        assert_eq!(task.on_tick(66 * MINUTE, 7, NEVER), Some(7));
        assert_eq!(task.on_tick(600 * MINUTE, 7, 7), None, "the store is idle");
    }

    #[test]
    fn an_empty_store_is_not_compacted() {
        let mut task = hourly();
        task.on_tick(Duration::ZERO, 1, NEVER);
        assert_eq!(task.on_tick(60 * MINUTE, 1, NEVER), None);
    }

    #[test]
    fn a_later_compaction_by_a_client_replaces_the_automatic_one() {
        let mut task = hourly();
        task.on_tick(Duration::ZERO, 10, NEVER);
        assert_eq!(task.on_tick(60 * MINUTE, 30, 20), None);
        assert_eq!(task.on_tick(120 * MINUTE, 40, 20), Some(30));
    }

    #[test]
    fn the_revision_mode_retains_a_number_of_revisions() {
        let target = |count, revision, compacted| {
            Compaction::new(AutoCompaction::Revision(count)).on_tick(MINUTE, revision, compacted)
        };
        assert_eq!(target(100, 101, NEVER), None);
        assert_eq!(target(100, 250, NEVER), Some(150));
        assert_eq!(target(100, 250, 150), None);
        assert_eq!(target(u64::MAX, 250, NEVER), None);
    }

    #[test]
    fn a_tiny_retention_causes_no_busy_loop() {
        let task = Compaction::new(AutoCompaction::Periodic(Duration::from_nanos(1)));
        assert_eq!(task.interval(), INTERVAL_MIN);
    }
}

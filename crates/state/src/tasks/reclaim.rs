//! The checkpoints that free compacted values and tombstones, even if the cluster is idle.
//!
//! Only a checkpoint rewrites value files, and it copies a bounded amount. Replaced value files and
//! deltas still belong to the previous checkpoint, so one more must follow. Each needs a new entry.
//! A compacted tombstone likewise stays in memory until two checkpoints have recorded its deletion.

use std::time::Duration;

use quorate_proto::entry::TrimSessions;

use super::{Context, Step};
use crate::Operation;
use crate::space::{Resource, Tombstones};

/// An operation without an effect, for work that only a new entry starts or resumes.
pub(super) const NO_CHANGE: Operation =
    Operation::TrimSessions(TrimSessions { bytes_max: u64::MAX });

/// The time between two checkpoints while each one frees space.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The longest time between two checkpoints that free nothing, for example on a failing disk.
const INTERVAL_MAX: Duration = Duration::from_mins(1);

/// The divisor of a full file's size that yields the garbage which justifies a checkpoint.
const GARBAGE_DIVISOR: u64 = 8;

/// The progress of one member towards a resource without much garbage.
#[derive(Debug, Default)]
pub(super) struct Reclaim {
    due_at: Duration,
    interval: Duration,
    /// The length of all values in the files at the previous look.
    value_bytes: u64,
    /// True if the previous look requested a checkpoint.
    was_needed: bool,
    /// True between the entry and the request for its checkpoint.
    has_proposed: bool,
}

impl Reclaim {
    /// Returns the next step towards a checkpoint, if one is due.
    pub(super) fn step(&mut self, context: &Context<'_>, now: Duration) -> Option<Step> {
        if std::mem::take(&mut self.has_proposed) {
            return Some(Step::TakeCheckpoint);
        }

        // Writes that begin to wait must not wait for the end of a long interval.
        if context.tombstones == Tombstones::Awaited {
            self.due_at = self.due_at.min(now + INTERVAL_MIN);
        }
        if now < self.due_at || !self.needs_checkpoint(context, now) {
            return None;
        }

        // A learner proposes nothing. It has the voters' garbage, and uses their entries.
        if context.is_learner {
            return Some(Step::TakeCheckpoint);
        }

        self.has_proposed = true;
        Some(Step::Propose(NO_CHANGE))
    }

    /// Looks at the garbage of the task's resource, and schedules the next look.
    fn needs_checkpoint(&mut self, context: &Context<'_>, now: Duration) -> bool {
        let value_bytes = context.store.files_status().value_bytes;
        let is_needed = match context.usage.resource {
            Resource::Memory => context.tombstones != Tombstones::Few,
            Resource::Disk => has_obsolete_files(context),
        };

        // The checkpoints follow quickly while writes wait for them, or while they change files.
        let is_urgent = match context.usage.resource {
            Resource::Memory => context.tombstones == Tombstones::Awaited,
            Resource::Disk => self.value_bytes != value_bytes,
        };

        let is_stuck = is_needed && self.was_needed && !is_urgent;
        self.interval = if is_stuck { INTERVAL_MAX.min(2 * self.interval) } else { INTERVAL_MIN };
        self.due_at = now + self.interval;

        self.value_bytes = value_bytes;
        self.was_needed = is_needed;
        is_needed
    }
}

/// Returns whether a checkpoint would rewrite, repair or remove files.
fn has_obsolete_files(context: &Context<'_>) -> bool {
    let files = context.store.files_status();
    let garbage_max = context.store.value_limits().file_bytes / GARBAGE_DIVISOR;

    // A damaged file whose lost values are all compacted needs only a rewrite.
    let is_repairable = 0 < files.damaged_files && context.store.lost_values().is_empty();
    let has_garbage = garbage_max < files.reclaimable_bytes || is_repairable;

    // A read error may end, which only another attempt at the repair reveals.
    has_garbage || files.has_uncertain_loss || context.has_replaced_files
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::fixture::Member;
    use crate::tasks::{Event, Task};

    impl Task for Reclaim {
        fn step(&mut self, _: Event, context: &Context<'_>) -> Step {
            Self::step(self, context, (context.clock)()).unwrap_or(Step::Sleep(None))
        }
    }

    /// Returns the seconds of the next ten at which the task requests a checkpoint.
    fn checkpoints(member: &mut Member, task: &mut Reclaim) -> Vec<u64> {
        let mut seconds = Vec::new();
        for second in 0..10 {
            if let Step::Propose(_) = member.step(task, Event::Woken) {
                assert_eq!(member.step(task, Event::Applied), Step::TakeCheckpoint);
                seconds.push(second);
            }
            member.now += Duration::from_secs(1);
        }
        seconds
    }

    #[test]
    fn checkpoints_follow_ever_more_slowly_while_replaced_files_remain() {
        let mut member = Member::leader();
        member.usage.resource = Resource::Disk;
        let mut task = Reclaim::default();
        assert!(checkpoints(&mut member, &mut task).is_empty());

        member.has_replaced_files = true;
        assert_eq!(checkpoints(&mut member, &mut task), [0, 1, 3, 7]);

        member.has_replaced_files = false;
        assert!(checkpoints(&mut member, &mut task).is_empty());
    }

    #[test]
    fn checkpoints_free_many_tombstones_and_hurry_while_writes_wait() {
        let mut member = Member::leader();
        let mut task = Reclaim::default();

        member.tombstones = Tombstones::Many;
        assert_eq!(checkpoints(&mut member, &mut task), [0, 1, 3, 7]);

        member.tombstones = Tombstones::Awaited;
        assert_eq!(checkpoints(&mut member, &mut task), [1, 2, 3, 4, 5, 6, 7, 8, 9]);

        member.tombstones = Tombstones::Few;
        assert!(checkpoints(&mut member, &mut task).is_empty());
    }
}

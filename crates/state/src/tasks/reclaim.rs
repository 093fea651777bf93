//! The checkpoints that free the space of compacted values, even if the cluster is idle.
//!
//! Only a checkpoint rewrites value files, and it copies a bounded amount. The replaced files then
//! still belong to the previous checkpoint, so one more must follow. Each needs a new entry.

use std::time::Duration;

use quorate_proto::entry::TrimSessions;

use super::{Context, Step};
use crate::Operation;

/// The time between two checkpoints while each one frees space.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The longest time between two checkpoints that free nothing, for example on a failing disk.
const INTERVAL_MAX: Duration = Duration::from_mins(1);

/// The divisor of a full file's size that yields the garbage which justifies a checkpoint.
const GARBAGE_DIVISOR: u64 = 8;

/// The checkpoints after the last garbage. A request is ignored while another one is written.
const FINAL_CHECKPOINTS: u32 = 2;

/// The progress of one member towards files without much garbage.
#[derive(Debug, Default)]
pub(super) struct Reclaim {
    due_at: Duration,
    interval: Duration,
    /// The length of all values in the files at the previous look.
    value_bytes: u64,
    /// The number of checkpoints that must follow, even without further garbage.
    checkpoints_left: u32,
    /// True between the entry and the request for its checkpoint.
    has_proposed: bool,
}

impl Reclaim {
    /// Returns the next step towards a checkpoint, if one is due.
    pub(super) fn step(&mut self, context: &Context<'_>, now: Duration) -> Option<Step> {
        if std::mem::take(&mut self.has_proposed) {
            return Some(Step::TakeSnapshot);
        }
        if now < self.due_at || !self.needs_checkpoint(context, now) {
            return None;
        }

        // A learner proposes nothing. It has the voters' garbage, and uses their entries.
        if context.is_learner {
            return Some(Step::TakeSnapshot);
        }

        self.has_proposed = true;
        let changes_nothing = TrimSessions { bytes_max: u64::MAX };
        Some(Step::Propose(Operation::TrimSessions(changes_nothing)))
    }

    /// Looks at the files, and schedules the next look.
    fn needs_checkpoint(&mut self, context: &Context<'_>, now: Duration) -> bool {
        let files = context.store.files_status();
        let garbage_max = context.store.value_limits().file_bytes / GARBAGE_DIVISOR;

        // A damaged file whose lost values are all compacted needs only a rewrite.
        let is_repairable = 0 < files.damaged_files && context.store.lost_values().is_empty();
        let has_garbage = garbage_max < files.reclaimable_bytes || is_repairable;

        // Another checkpoint may have rewritten the files since the last look. Its predecessor
        // still has the old ones.
        if garbage_max < self.value_bytes.saturating_sub(files.value_bytes) {
            self.checkpoints_left = FINAL_CHECKPOINTS;
        }

        let has_changed = self.value_bytes != files.value_bytes;
        let is_stuck = has_garbage && !has_changed && 0 < self.checkpoints_left;
        self.value_bytes = files.value_bytes;
        self.interval = if is_stuck { INTERVAL_MAX.min(2 * self.interval) } else { INTERVAL_MIN };
        self.due_at = now + self.interval;

        if has_garbage {
            self.checkpoints_left = FINAL_CHECKPOINTS;
            return true;
        }

        let is_needed = 0 < self.checkpoints_left;
        self.checkpoints_left = self.checkpoints_left.saturating_sub(1);
        is_needed
    }
}

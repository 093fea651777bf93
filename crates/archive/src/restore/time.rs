//! The search for the entry at a time. It reads the times of the entries, but applies none.

use quorate_log::{Block, EntryKind};
use quorate_state::Entry;
use quorate_state::time::{Bounds, Timeline};

use super::branch::{Branch, StoredCheckpoint};
use super::download::{Downloaded, Logs};
use super::replay::{Goal, Replay};
use super::{Executor, Point, Reader, format_time, too_early, unreachable_point};
use crate::objects::content::Log;
use crate::{Error, Target};

/// The causes of an ambiguous time, and the way to find a revision instead.
const AMBIGUITY: &str = "the recorded time has gone back or is missing there";
const ADVICE: &str = "To compare a revision with a running cluster, use 'quorate revert --dry-run'";

impl<'a, T: Target, E: Executor> Reader<'a, T, E> {
    /// Reproduces the state at the start of the second `time`.
    pub(super) fn replay_time(&self, branch: &Branch<'a, T>, time: u64) -> Result<Replay, Error> {
        let Some(first) = branch.checkpoints.first() else {
            return Err(Error::new("no point can be restored"));
        };

        // The wanted state lies between two indexes. They differ if entries are missing, have no
        // time, or have times that are out of order.
        let Scan { bounds, last_command, .. } = self.scan(branch, first, time)?;
        let lowest = bounds.lower().unwrap_or(0);
        let highest = bounds.upper().unwrap_or(last_command);

        // No replay can begin before the first checkpoint.
        if highest < first.folder.index {
            return Err(Error::new(too_early(first.point())));
        }
        if lowest < first.folder.index {
            return Err(ambiguous_start(time, first.point()));
        }

        let earliest = self.replay(branch, Goal::Index(lowest))?;
        if lowest == highest && bounds.upper().is_some() {
            return Ok(earliest);
        }

        // The range is harmless if both ends have the same state. Two states may not fit into the
        // memory, so only the digest of the first one is kept.
        let earliest_point = earliest.point();
        let earliest_digest = earliest.digest();
        drop(earliest);

        let latest = self.replay(branch, Goal::Index(highest))?;
        if latest.digest() != earliest_digest {
            return Err(ambiguous_range(time, earliest_point, latest.point()));
        }

        // Only a later entry proves that the archive has all writes up to that time.
        if bounds.upper().is_none() {
            let time = format_time(time);
            let cause = format!("it ends before {time}; omit the time to restore its end");
            return Err(unreachable_point(&cause, latest.point()));
        }
        Ok(latest)
    }

    /// Returns the indexes between which the state at `time` lies.
    pub(super) fn bounds_of(
        &self,
        branch: &Branch<'a, T>,
        time: u64,
    ) -> Result<Bounds<u64>, Error> {
        let Some(first) = branch.checkpoints.first() else { return Ok(Bounds::new(time)) };
        Ok(self.scan(branch, first, time)?.bounds)
    }

    /// Reads the times of all entries that can decide the bounds of `time`.
    fn scan(
        &self,
        branch: &Branch<'a, T>,
        first: &StoredCheckpoint,
        time: u64,
    ) -> Result<Scan, Error> {
        // Unless the time has gone back, the entries between two checkpoints are enough.
        let is_ordered = branch.end.last_regression <= first.folder.index;
        let start = if is_ordered {
            last_before(&branch.checkpoints, time).unwrap_or(first)
        } else {
            first
        };

        let mut scan = Scan::new(time);
        scan.on_checkpoint(start);
        self.expect_downloads(branch.bytes_between(start, Goal::Index(u64::MAX)));

        let objects = branch.logs_between(start.folder.index, u64::MAX);
        let mut logs = Logs::new(self, &branch.archive, objects);
        loop {
            // If the times are in order, no later entry can move the upper bound.
            if is_ordered && scan.bounds.upper().is_some() {
                return Ok(scan);
            }

            let Some(Downloaded { object, log }) = logs.next()? else { break };
            scan.fill_gap(&branch.checkpoints, object.first);
            if let Some(log) = log {
                scan.on_log(&log);
            }
        }

        // The newest checkpoints may be ahead of the log.
        scan.fill_gap(&branch.checkpoints, u64::MAX);
        Ok(scan)
    }
}

/// Returns the last checkpoint that is known to precede `time`.
fn last_before(checkpoints: &[StoredCheckpoint], time: u64) -> Option<&StoredCheckpoint> {
    checkpoints.iter().rfind(|stored| stored.point().time.is_some_and(|taken| taken < time))
}

fn ambiguous_start(time: u64, first: Point) -> Error {
    Error::new(format!(
        "the state at {} is ambiguous, because {AMBIGUITY}. It may precede {first}, the first \
         point that can be restored; pass that revision or a later one. {ADVICE}",
        format_time(time)
    ))
}

fn ambiguous_range(time: u64, earliest: Point, latest: Point) -> Error {
    Error::new(format!(
        "the state at {} is ambiguous, because {AMBIGUITY}. It lies between {earliest} and \
         {latest}; pass a revision in that range. {ADVICE}",
        format_time(time)
    ))
}

/// A pass over the entries in order. Some are missing, and some have no time.
struct Scan {
    bounds: Bounds<u64>,
    timeline: Timeline,
    /// The last entry that was received.
    position: u64,
    /// The last entry that is a command, or is missing and may be one.
    last_command: u64,
}

impl Scan {
    fn new(time: u64) -> Self {
        Self {
            bounds: Bounds::new(time),
            timeline: Timeline::default(),
            position: 0,
            last_command: 0,
        }
    }

    /// Adds the checkpoints among the missing entries before `end`, which narrow down their times.
    fn fill_gap(&mut self, checkpoints: &[StoredCheckpoint], end: u64) {
        for checkpoint in checkpoints {
            if (self.position + 1..end).contains(&checkpoint.folder.index) {
                self.on_checkpoint(checkpoint);
            }
        }
    }

    fn on_checkpoint(&mut self, checkpoint: &StoredCheckpoint) {
        let point = checkpoint.point();
        self.move_to(point.index);
        self.on_command(point.time);
    }

    fn on_log(&mut self, log: &Log) {
        for entry in log.blocks.iter().flat_map(Block::borrowed_entries) {
            if entry.id.index.value() <= self.position {
                continue;
            }

            self.move_to(entry.id.index.value());
            if entry.kind == EntryKind::Command {
                self.on_command(Entry::time_of(entry.body));
            }
        }
    }

    fn move_to(&mut self, index: u64) {
        if self.position + 1 < index {
            self.last_command = index - 1;
        }
        self.position = index;
    }

    /// Adds the command at the current position. At its time, the cluster had both the state before
    /// it and the state after it.
    fn on_command(&mut self, time: Option<u64>) {
        if let Some(time) = time {
            let time = self.timeline.record(time);
            self.bounds.add(self.last_command, time);
            self.bounds.add(self.position, time);
        }
        self.last_command = self.position;
    }
}

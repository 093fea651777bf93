//! The search for the entry at a time. It reads the times of the entries, but applies none.

use quorate_log::{Block, EntryKind};
use quorate_state::Entry;
use quorate_state::time::{Bounds, Timeline};

use super::branch::{Branch, StoredCheckpoint};
use super::download::Logs;
use super::replay::{Goal, Replay};
use super::{Executor, Reader, format_time, too_early, unreachable_point};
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

        let Scan { bounds, last_command, .. } = self.scan(branch, first, time)?;
        let lowest = bounds.lower().unwrap_or(0);
        let highest = bounds.upper().unwrap_or(last_command);
        if highest < first.folder.index {
            return Err(Error::new(too_early(first.point())));
        }
        if lowest < first.folder.index {
            return Err(Error::new(format!(
                "the state at {} is ambiguous, because {AMBIGUITY}. It may precede {}, the first \
                 point that can be restored; pass that revision or a later one. {ADVICE}",
                format_time(time),
                first.point()
            )));
        }

        let earliest = self.replay(branch, Goal::Index(lowest))?;
        if lowest == highest && bounds.upper().is_some() {
            return Ok(earliest);
        }

        // Only one state is in memory at a time.
        let point = earliest.point();
        let digest = earliest.digest();
        drop(earliest);
        let latest = self.replay(branch, Goal::Index(highest))?;

        let time = format_time(time);
        if latest.digest() != digest {
            return Err(Error::new(format!(
                "the state at {time} is ambiguous, because {AMBIGUITY}. It lies between {point} \
                 and {}; pass a revision in that range. {ADVICE}",
                latest.point()
            )));
        }

        // Only a later entry proves that the archive has all writes up to that time.
        if bounds.upper().is_none() {
            let cause = format!("it ends before {time}; omit the time to restore its end");
            return Err(unreachable_point(&cause, latest.point()));
        }
        Ok(latest)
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
        let precedes = |stored: &&StoredCheckpoint| stored.point().time.is_some_and(|at| at < time);
        let start = branch.checkpoints.iter().rev().find(precedes).filter(|_| is_ordered);
        let start = start.unwrap_or(first);

        let mut scan = Scan::new(time);
        scan.on_checkpoint(start);
        self.expect_downloads(branch.bytes_between(start, Goal::Index(u64::MAX)));

        let objects = branch.logs_between(start.folder.index, u64::MAX);
        let mut logs = Logs::new(self, &branch.archive, objects);
        while !(is_ordered && scan.bounds.upper().is_some()) {
            let next = logs.next()?;
            let first_missing = next.as_ref().map_or(u64::MAX, |(object, _)| object.first);

            // The checkpoints within a gap of the log narrow down its times.
            for checkpoint in &branch.checkpoints {
                if (scan.position + 1..first_missing).contains(&checkpoint.folder.index) {
                    scan.on_checkpoint(checkpoint);
                }
            }

            match next {
                Some((_, Some(log))) => scan.on_log(&log),
                Some((_, None)) => {}
                None => break,
            }
        }
        Ok(scan)
    }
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

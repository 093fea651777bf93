//! The search for the entry at a time. It reads the times of the entries, but applies none.

use quorate_log::{Block, EntryKind};
use quorate_state::Entry;
use quorate_state::time::{Candidates, ClockSteps, Scale, Search, Timeline};

use super::branch::{Branch, StoredCheckpoint};
use super::download::Logs;
use super::replay::{Goal, Replay};
use super::{Executor, Reader, format_time, too_early, unreachable_point};
use crate::archive::content::Log;
use crate::{Error, Target};

impl<'a, T: Target, E: Executor> Reader<'a, T, E> {
    /// Reproduces the state at the start of the second `time`.
    pub(super) fn replay_time(&self, branch: &Branch<'a, T>, time: u64) -> Result<Replay, Error> {
        let replay = self.replay_recorded_time(branch, time)?;

        // A later correction of the clock would put this result in doubt.
        if branch.end.index < branch.last_index() {
            return Err(Error::new(format!(
                "its end is damaged, and may have recorded a jump of the clock. If the clock was \
                 right, {} selects {}; pass that revision",
                format_time(time),
                replay.point()
            )));
        }
        Ok(replay)
    }

    /// Reproduces the state at `time`, by the times and the jumps in the intact objects.
    fn replay_recorded_time(&self, branch: &Branch<'a, T>, time: u64) -> Result<Replay, Error> {
        let Some(first) = branch.checkpoints.first() else {
            return Err(Error::new("no point can be restored"));
        };
        let Found { candidates: Candidates { lowest, highest }, last } =
            self.search(branch, first, time)?;
        if highest < first.folder.index {
            return Err(Error::new(too_early(first.point())));
        }
        if lowest < first.folder.index {
            return Err(Error::new(format!(
                "the state at {} is ambiguous, because the clock jumped. It may precede {}, the \
                 first point that can be restored; pass a revision",
                format_time(time),
                first.point()
            )));
        }

        let earliest = self.replay(branch, Goal::Index(lowest))?;
        if lowest == highest && highest < last {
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
                "the state at {time} is ambiguous, because the clock jumped or the log has a gap \
                 there. It lies between {point} and {}; pass one of these revisions, or one \
                 between them",
                latest.point()
            )));
        }

        // Only a later entry proves that the archive has all writes up to that time.
        if highest == last {
            let cause = format!("it ends before {time}; omit the time to restore its end");
            return Err(unreachable_point(&cause, latest.point()));
        }
        Ok(latest)
    }

    fn search(
        &self,
        branch: &Branch<'a, T>,
        first: &StoredCheckpoint,
        time: u64,
    ) -> Result<Found, Error> {
        // If the clock ran evenly, the entries between two checkpoints are enough.
        let is_even = !branch.end.steps.affect(first.folder.index, time);
        let precedes = |it: &&StoredCheckpoint| it.point().time.is_some_and(|at| at < time);
        let start = branch.checkpoints.iter().rev().find(precedes).filter(|_| is_even);
        let start = start.unwrap_or(first);

        let mut scan = Scan::new(time, &branch.end.steps);
        scan.on_checkpoint(start);
        self.expect_downloads(branch.bytes_between(start, Goal::Index(u64::MAX)));

        let objects = branch.logs_between(start.folder.index, u64::MAX);
        let mut logs = Logs::new(self, &branch.archive, objects);
        while !(is_even && scan.has_passed()) {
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
        Ok(scan.finish())
    }
}

struct Found {
    candidates: Candidates,
    /// The last entry that the search has seen.
    last: u64,
}

/// A search that receives the entries in order. Some are missing, and some have no time.
struct Scan<'s> {
    search: Search,
    steps: &'s ClockSteps,
    timeline: Timeline,
    /// The last entry that was received.
    position: u64,
    /// The last entry that the search has.
    added: u64,
    /// The first of the entries whose time is unknown, if they have no successor with a time yet.
    unknown_from: Option<u64>,
}

impl<'s> Scan<'s> {
    fn new(time: u64, steps: &'s ClockSteps) -> Self {
        let search = Search::new(time, steps, Scale::Index, 0);
        let timeline = Timeline::default();
        Self { search, steps, timeline, position: 0, added: 0, unknown_from: None }
    }

    /// Returns true if an entry certainly follows the time.
    fn has_passed(&self) -> bool {
        self.search.candidates().highest < self.added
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
        if 0 < self.position && self.position + 1 < index {
            self.unknown_from.get_or_insert(self.position + 1);
        }
        self.position = index;
    }

    /// Adds the command at the current position.
    fn on_command(&mut self, time: Option<u64>) {
        let index = self.position;
        let jump = self.steps.jump_at(index);
        let Some(time) = jump.map(|jump| jump.from).or(time) else {
            self.unknown_from.get_or_insert(index);
            return;
        };

        let before = self.timeline.latest;
        self.timeline.advance(time);
        let now = self.timeline.latest;

        if let Some(first) = self.unknown_from.take() {
            self.search.add(first..=index - 1, before.min(now)..=before.max(now));
        }
        self.search.add(index..=index, now..=now);
        self.added = index;

        if let Some(jump) = jump {
            self.timeline.latest = jump.to;
        }
    }

    fn finish(mut self) -> Found {
        if let Some(first) = self.unknown_from {
            self.search.add(first..=self.position, self.timeline.latest..=u64::MAX);
            self.added = self.position;
        }
        Found { candidates: self.search.candidates(), last: self.added }
    }
}

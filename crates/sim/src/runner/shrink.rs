//! Shrinks a failing schedule to a small one that fails in the same way.
//!
//! A generated schedule may have a hundred faults, of which two or three matter. The search removes
//! faults in ever smaller groups (delta debugging). It then removes members, clients, message
//! faults and idle time, with the most promising steps first.
//!
//! Each candidate is run, and is kept only if the same checker fails. A candidate is always valid,
//! simpler in one respect and no more complex in any other, so the search terminates. Shrinking is
//! deterministic.

use std::collections::BTreeSet;

use crate::checkers::Checker;
use crate::runner::{Failure, record_workload, run_workload};
use crate::schedule::Schedule;
use crate::schedule::random::mix;
use crate::simpler;
use crate::workload::Workload;
use crate::workloads::server::ServerWorkload;

/// The progress of shrinking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The number of runs so far.
    pub runs: u32,
    /// The maximum number of runs.
    pub budget: u32,
    /// The number of faults in the smallest schedule so far.
    pub faults: usize,
    /// The number of events until that schedule fails.
    pub events: u64,
}

/// The result of shrinking.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The smallest schedule that was found, with a recording of its run.
    pub schedule: Schedule,
    /// The failure, or `None` if even the original schedule did not fail again.
    pub failure: Option<Failure>,
    /// The number of runs used, excluding those for the recording.
    pub runs: u32,
    /// True if the search ran out of candidates before it ran out of budget.
    pub is_smallest: bool,
}

/// The default number of runs for shrinking.
pub const SHRINK_BUDGET: u32 = 400;

/// The number of other seeds with which a large change is tried.
const SEED_TRIALS: u64 = 8;

/// The number of faults that are also moved earlier with other seeds.
const MOVED_MAX: usize = 3;

/// Finds a smaller schedule that fails in the same way with [`ServerWorkload`].
///
/// Uses at most `budget` runs, plus two for the recording. Calls `progress` after every run of the
/// search.
#[must_use]
pub fn shrink(
    schedule: &Schedule,
    failure: &Failure,
    budget: u32,
    progress: &mut dyn FnMut(&Progress),
) -> Shrunk {
    shrink_workload(&ServerWorkload::default(), schedule, failure, budget, progress)
}

/// Shrinks a schedule like [`shrink`], but with `workload`.
pub(crate) fn shrink_workload<W: Workload>(
    workload: &W,
    schedule: &Schedule,
    failure: &Failure,
    budget: u32,
    progress: &mut dyn FnMut(&Progress),
) -> Shrunk {
    let mut best = Schedule { recording: None, ..schedule.clone() };
    best.faults.sort_by_key(|fault| fault.at);
    let mut search = Search {
        workload,
        best,
        failure: failure.clone(),
        first_seed: schedule.seed,
        tried: BTreeSet::new(),
        runs: 0,
        budget,
        progress,
    };
    while search.round() || search.try_other_seeds() {}
    let is_smallest = !search.is_spent();
    let (schedule, outcome) = record_workload(workload, &search.best);
    Shrunk { schedule, failure: outcome.failure, runs: search.runs, is_smallest }
}

struct Search<'a, W> {
    workload: &'a W,
    /// The smallest schedule so far.
    best: Schedule,
    /// The failure of `best`.
    failure: Failure,
    /// The original seed, from which other seeds are derived.
    first_seed: u64,
    /// Every candidate that was run.
    tried: BTreeSet<String>,
    runs: u32,
    budget: u32,
    progress: &'a mut dyn FnMut(&Progress),
}

impl<W: Workload> Search<'_, W> {
    /// Tries every simplification once, and returns whether any succeeded.
    fn round(&mut self) -> bool {
        let before = self.best.clone();
        self.shorten();
        self.drop_faults();
        self.try_all(simpler::without_spares);
        self.try_all(simpler::without_members);
        self.try_each(simpler::CLIENTS);
        self.try_each(simpler::RATES);
        self.try_each(simpler::SETTINGS);
        self.try_faults(simpler::sooner);
        self.try_faults(simpler::weaker);
        self.best != before
    }

    /// Tries large changes with other seeds. Such a change alters the timing, so a timing-dependent
    /// failure may need several attempts to recur.
    fn try_other_seeds(&mut self) -> bool {
        let each = [simpler::CLIENTS, simpler::RATES, simpler::SETTINGS].concat();
        let mut candidates = simpler::without_members(&self.best);
        candidates.extend(each.iter().map(|change| {
            let mut candidate = self.best.clone();
            change(&mut candidate);
            candidate
        }));
        candidates.extend(simpler::without_some_faults(&self.best));
        let first = 0..self.best.faults.len().min(MOVED_MAX);
        candidates.extend(first.flat_map(|number| simpler::sooner(&self.best, number)));
        candidates.retain(|candidate| *candidate != self.best);
        candidates.into_iter().any(|candidate| {
            (1..=SEED_TRIALS).any(|trial| {
                let seed = mix(self.first_seed ^ trial);
                self.attempt(Schedule { seed, ..candidate.clone() })
            })
        })
    }

    /// Ends the fault phase at the time of the failure.
    fn shorten(&mut self) {
        let duration = self.best.settings.duration;
        if self.failure.at < duration {
            self.attempt(simpler::until(&self.best, self.failure.at + 1));
        }
        // A shorter run may still fail, during the healing or by another path.
        self.try_all(simpler::shorter);
    }

    /// Removes faults in groups of decreasing size: all, halves, quarters, down to single faults.
    fn drop_faults(&mut self) {
        let mut size = self.best.faults.len();
        while size > 0 && !self.is_spent() {
            let mut at = 0;
            while at < self.best.faults.len() {
                let end = self.best.faults.len().min(at + size);
                let mut candidate = self.best.clone();
                candidate.faults.drain(at..end);
                if !self.attempt(candidate) {
                    at = end;
                }
            }
            size /= 2;
        }
    }

    /// Applies each change repeatedly, as long as the schedule still fails.
    fn try_each(&mut self, changes: &[fn(&mut Schedule)]) {
        for change in changes {
            loop {
                let mut candidate = self.best.clone();
                change(&mut candidate);
                if !self.attempt(candidate) {
                    break;
                }
            }
        }
    }

    /// Tries candidates in order. After a success, starts again from the new schedule.
    fn try_all(&mut self, candidates: fn(&Schedule) -> Vec<Schedule>) {
        while candidates(&self.best).into_iter().any(|candidate| self.attempt(candidate)) {}
    }

    /// Tries the candidates for each fault, like `try_all`.
    fn try_faults(&mut self, candidates: fn(&Schedule, usize) -> Vec<Schedule>) {
        for number in 0..self.best.faults.len() {
            while candidates(&self.best, number).into_iter().any(|one| self.attempt(one)) {}
        }
    }

    /// Runs a candidate and keeps it if it reproduces the failure.
    fn attempt(&mut self, candidate: Schedule) -> bool {
        if self.is_spent() || candidate == self.best || !self.tried.insert(candidate.to_text()) {
            return false;
        }
        self.runs += 1;
        let outcome = run_workload(self.workload, &candidate, None, 0);
        let failure = outcome.failure.filter(|failure| is_same(failure, &self.failure));
        let is_better = failure.is_some();
        if let Some(failure) = failure {
            self.failure = failure;
            self.best = candidate;
        }
        (self.progress)(&Progress {
            runs: self.runs,
            budget: self.budget,
            faults: self.best.faults.len(),
            events: self.failure.event,
        });
        is_better
    }

    fn is_spent(&self) -> bool {
        self.runs >= self.budget
    }
}

/// Returns whether two failures probably have the same cause. The checkers must be equal, and
/// assertions must also have the same location.
fn is_same(one: &Failure, other: &Failure) -> bool {
    one.checker == other.checker
        && (one.checker != Checker::Assertion || location(&one.message) == location(&other.message))
}

/// Returns the source location at the end of an assertion's message.
fn location(message: &str) -> Option<&str> {
    let (_, location) = message.strip_suffix(')')?.rsplit_once('(')?;
    location.contains(".rs:").then_some(location)
}

//! Searches for a sequential order that explains the answers of a history.
//!
//! The algorithm is Wing and Gong's: try any operation that can be next, and backtrack on failure.
//! Lowe's optimisation skips each combination of completed operations and state that was already
//! visited.
//!
//! Serializable reads are ignored, because they may be stale.

use std::collections::BTreeMap;

use super::state::State;
use super::{Operation, Outcome, Request, Response};

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Some order explains the answers.
    Linearizable,
    /// No order explains the answers.
    NotLinearizable,
    /// The budget ran out before the search finished.
    OutOfBudget,
}

/// Searches for a linearization in at most `budget` steps of the model.
///
/// The search relies only on the answers. An unknown operation may run at any time after its
/// invocation or never, regardless of its `effect`. Each step stores at most one state, so the
/// budget also bounds the memory.
///
/// # Panics
/// Panics if there are more than 64 operations, excluding rejected operations, serializable reads
/// and unanswered reads.
pub fn search(history: &[Operation], budget: u64) -> Verdict {
    let mut entries: Vec<_> = history.iter().filter_map(Entry::new).collect();
    assert!(entries.len() <= 64, "a search supports at most 64 operations, got {}", entries.len());

    // Sort by return time, with unknown operations last. That is usually the right order.
    entries.sort_by_key(|entry| (entry.returned(), entry.invoked));
    let answered = entries.iter().enumerate().filter(|(_, entry)| entry.answer.is_some());
    let answered = answered.fold(0, |set, (at, _)| set | bit(at));

    let mut search = Search { entries, answered, tried: BTreeMap::new(), budget };
    search.explore(0, State::new())
}

/// An operation included in the search.
struct Entry<'h> {
    invoked: u64,
    request: &'h Request,
    /// The return time and the response.
    answer: Option<(u64, &'h Response)>,
}

impl<'h> Entry<'h> {
    fn new(operation: &'h Operation) -> Option<Self> {
        let Operation { invoked, request, outcome, .. } = operation;
        let answer = match outcome {
            Outcome::Returned { at, response } => Some((*at, response)),
            Outcome::Unknown { .. } => None,
            Outcome::Rejected => return None,
        };

        let takes_part = match request {
            Request::Range { serializable, .. } => answer.is_some() && !serializable,
            Request::Put { .. }
            | Request::Delete { .. }
            | Request::Swap { .. }
            | Request::Compact { .. } => true,
        };

        takes_part.then_some(Self { invoked: *invoked, request, answer })
    }

    fn returned(&self) -> u64 {
        self.answer.map_or(u64::MAX, |(returned, _)| returned)
    }
}

/// The state of a search. Sets of operations are bit masks over `entries`.
struct Search<'h> {
    entries: Vec<Entry<'h>>,
    /// The operations that every linearization must contain.
    answered: u64,
    /// The visited states for each set of completed operations.
    tried: BTreeMap<u64, Vec<State>>,
    /// The steps left.
    budget: u64,
}

/// The result of running an operation next.
enum Step {
    /// The answer differs from the recorded one.
    Differs,
    /// The answer is right, and the state is unchanged.
    Stays,
    /// The answer is right or unknown, and the state changes.
    Changes(State),
    OutOfBudget,
}

impl Search<'_> {
    /// Searches for an order of the remaining operations, after those in `done` produced `state`.
    fn explore(&mut self, mut done: u64, state: State) -> Verdict {
        let mut ways = Vec::new();

        // Run operations that leave the state unchanged immediately, because doing so excludes no
        // valid order. Their successors in real time then become candidates, so repeat.
        loop {
            let before = done;
            ways.clear();
            for at in self.candidates(done) {
                match self.step(at, &state) {
                    Step::Differs => {}
                    Step::Stays => done |= bit(at),
                    Step::Changes(next) => ways.push((at, next)),
                    Step::OutOfBudget => return Verdict::OutOfBudget,
                }
            }

            if done == before {
                break;
            }
        }

        if done & self.answered == self.answered {
            return Verdict::Linearizable;
        }
        if self.is_too_late(done, &state) || !self.is_new(done, state) {
            return Verdict::NotLinearizable;
        }

        for (at, next) in ways {
            match self.explore(done | bit(at), next) {
                Verdict::NotLinearizable => {}
                found @ (Verdict::Linearizable | Verdict::OutOfBudget) => return found,
            }
        }

        Verdict::NotLinearizable
    }

    /// Returns the operations that can run next. An operation qualifies if no remaining operation
    /// returned before it was invoked.
    fn candidates(&self, done: u64) -> Vec<usize> {
        let open = || self.entries.iter().enumerate().filter(|(at, _)| done & bit(*at) == 0);
        let first = open().map(|(_, entry)| entry.returned()).min().unwrap_or(u64::MAX);
        open().filter(|(_, entry)| entry.invoked <= first).map(|(at, _)| at).collect()
    }

    fn step(&mut self, at: usize, state: &State) -> Step {
        let Some(budget) = self.budget.checked_sub(1) else { return Step::OutOfBudget };
        self.budget = budget;

        let entry = &self.entries[at];
        let (response, next) = state.step(entry.request);
        match (entry.answer, next) {
            (Some((_, answer)), _) if *answer != response => Step::Differs,
            (Some(_), None) => Step::Stays,
            // An unanswered operation would change nothing here, so skip it. It may still run
            // later.
            (None, None) => Step::Differs,
            (Some(_) | None, Some(next)) => Step::Changes(next),
        }
    }

    /// Returns whether a remaining answer has a revision older than that of `state`.
    fn is_too_late(&self, done: u64, state: &State) -> bool {
        let open = self.entries.iter().enumerate().filter(|(at, _)| done & bit(*at) == 0);
        open.filter_map(|(_, entry)| entry.answer?.1.revision())
            .any(|revision| revision < state.revision())
    }

    /// Records a visit and returns whether it is the first.
    fn is_new(&mut self, done: u64, state: State) -> bool {
        let states = self.tried.entry(done).or_default();
        let is_new = !states.contains(&state);
        if is_new {
            states.push(state);
        }
        is_new
    }
}

fn bit(at: usize) -> u64 {
    1 << at
}

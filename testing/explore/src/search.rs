//! The search of one bound: visits every history, checks it, and confirms each finding.

//! The search over all histories of a bound, shortest first.
//!
//! The network never forgets a message, so each may arrive at any time, any number of times, or
//! never. Between two facts, members then affect each other only by adding messages. One set of
//! states for each member therefore represents all their combinations.
//!
//! Runs with the same history are merged. This loses no run, but may add impossible ones, so
//! [`witness`] confirms every finding with a real run.

use std::collections::VecDeque;

use crate::bounds::{self, MEMBERS, Situation};
use crate::frontier::{Frontier, Group};
use crate::history::{self, Observation, Output};
use crate::member::{self, Action, Member};
use crate::space::{Id, Map, Set, Space, unite};
use crate::witness::{self, Goal, Run};

/// The number of histories in which one finding is searched for a real run.
const ATTEMPTS_MAX: usize = 20;

/// The limit on the steps of one scene of a prologue, which ends the loops of a broken core.
const SCENE_STEPS_MAX: usize = 1000;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) histories: u64,
    /// The number of combinations of a history and one state for each member.
    pub(crate) states: u128,
}

/// The reason that a bound did not pass.
#[derive(Debug)]
pub(crate) enum Failure {
    /// This run violates an invariant.
    Violation(String, Run),
    /// A merged state violates an invariant, but no real run to it was found.
    Unconfirmed(String),
    /// No real run to these situations was found.
    NotReached(Vec<Situation>),
    TooManyStates,
}

/// The first state of a search.
#[derive(Clone, Debug)]
pub(crate) struct Start {
    pub(crate) members: [Member; MEMBERS],
    pub(crate) history: Vec<Id>,
    pub(crate) messages: Vec<Id>,
}

#[derive(Debug)]
pub(crate) struct Search {
    pub(crate) space: Space,
    pub(crate) start: Start,
    pub(crate) counts: Counts,
    pub(crate) frontier: Frontier,
    /// The situations that no real run has reached yet.
    missing: Vec<Situation>,
    /// The findings without a real run, each with its number of histories.
    unconfirmed: Map<String, usize>,
}

impl Search {
    pub(crate) fn new(mut space: Space, start: Start) -> Self {
        let bound = space.bound;
        let frontier =
            Frontier::new(start.history.clone(), start.states(&mut space), start.messages.clone());
        Self {
            space,
            frontier,
            start,
            counts: Counts::default(),
            missing: bound.situations.to_vec(),
            unconfirmed: Map::default(),
        }
    }

    /// Explores the bound. Calls `visit` with each group.
    pub(crate) fn run(&mut self, mut visit: impl FnMut(&Self, &Group)) -> Result<(), Failure> {
        let bound = self.space.bound;
        while let Some(mut group) = self.frontier.pop(&mut self.space) {
            if self.space.is_full() {
                return Err(Failure::TooManyStates);
            }
            let sizes = group.states().map(|set| self.space.ids(set).len() as u128);
            self.counts.states += sizes.iter().product::<u128>();
            self.counts.histories += 1;
            visit(self, &group);
            self.check(&group.history, &group.outputs)?;
            group.outputs.retain(|&output| self.space.is_message(output));
            self.frontier.expand(&mut self.space, &group, |space, new| {
                let mut new = space.facts(new).into_iter();
                !new.any(|fact| bound.is_mirrored(|| space.facts(&group.history), fact))
            });
        }
        match self.unconfirmed.first() {
            Some((reason, _)) => Err(Failure::Unconfirmed(reason.clone())),
            None if self.missing.is_empty() => Ok(()),
            None => Err(Failure::NotReached(self.missing.clone())),
        }
    }

    /// Checks the invariants, and records the situations.
    fn check(&mut self, history: &[Id], outputs: &[Id]) -> Result<(), Failure> {
        let facts = self.space.facts(history);
        let mut findings =
            Vec::from_iter(history::check(&facts).err().map(|reason| (reason, None)));
        let mut situations = Vec::new();
        for &id in outputs {
            let Output::Observation(observation) = self.space.output(id) else { continue };
            findings.extend(observation.check(&facts).err().map(|reason| (reason, Some(id))));
            if let Observation::Reached(situation) = observation
                && self.missing.contains(situation)
            {
                situations.push((*situation, id));
            }
        }
        for (reason, observation) in findings {
            let attempts = self.unconfirmed.entry(reason.clone()).or_default();
            *attempts += 1;
            let goal = Goal { history, observation, is_minimized: true };
            if *attempts <= ATTEMPTS_MAX
                && let Some(run) = witness::find(&mut self.space, &self.start, goal)
            {
                return Err(Failure::Violation(reason, run));
            }
        }
        for (situation, id) in situations {
            let goal = Goal { history, observation: Some(id), is_minimized: false };
            if witness::find(&mut self.space, &self.start, goal).is_some() {
                self.missing.retain(|&missing| missing != situation);
            }
        }
        Ok(())
    }
}

impl Start {
    /// Starts the members, and runs the bound's prologue.
    pub(crate) fn new(space: &mut Space) -> Result<Self, Failure> {
        let bound = space.bound;
        let mut members =
            member::catch(|| Ok(std::array::from_fn(|slot| Member::new(&bound, slot))))
                .map_err(|reason| Failure::Violation(reason, Run::new()))?;
        let mut history = Vec::new();
        let mut messages = Vec::new();
        for (slot, action, is_delivered) in bound.prologue {
            let mut queue = VecDeque::from([(*slot, action.clone())]);
            for _ in 0..SCENE_STEPS_MAX {
                let Some((slot, action)) = queue.pop_front() else { break };
                let Some((member, outputs)) = members[slot].after(&bound, &action) else {
                    continue;
                };
                members[slot] = member;
                queue.push_front((slot, Action::Persist(1)));
                for output in outputs {
                    match output {
                        Output::Message(envelope) if is_delivered(&envelope) => {
                            queue.push_back((bounds::slot(envelope.to), Action::Receive(envelope)));
                        }
                        Output::Fact(_) => history.push(space.add_output(output)),
                        Output::Observation(Observation::Failed(_)) => {
                            // The bounds without a prologue report this failure.
                            queue.clear();
                        }
                        Output::Message(_) => unite(&mut messages, &[space.add_output(output)]),
                        Output::Observation(_) => {}
                    }
                }
            }
        }
        history.sort_unstable();
        Ok(Self { members, history, messages })
    }

    /// Returns a set with the first state of each member.
    pub(crate) fn states(&self, space: &mut Space) -> [Set; MEMBERS] {
        self.members.clone().map(|member| {
            let state = space.add_state(member);
            space.add_set(vec![state])
        })
    }
}

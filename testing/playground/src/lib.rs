//! The engine of the playground: a world that a visitor controls and watches.
//!
//! The page sends a [`Link`] with each request, and receives a [`view::View`].
//!
//! **Invariants**
//! - A link determines its view. Earlier requests only decide whether a run continues or restarts.
//! - At each instant, the world's events come first, then a random action, then the visitor's.

mod action;
mod apply;
mod explain;
mod lessons;
mod link;
mod rules;
mod switch;
#[cfg(test)]
mod tests;
mod view;

use std::any::Any;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_replica::CheckPolicy;
use serde::Serialize;

use self::action::Action;
pub(crate) use self::explain::Observation;
use self::explain::{Level, Step};
pub use self::lessons::broken_rules;
use self::link::{Link, Position, Setup};
pub use self::rules::Rule;
use crate::checkers::{Checker, Violation, collect};
use crate::schedule::Random;
use crate::workloads::server::ServerWorkload;
use crate::world::{Event, SECOND, Time, World};

/// The time of everything that waits for the visitor, such as the restart of a stopped member.
const NEVER: Time = 1 << 50;

/// The length of the longest run.
const TIME_MAX: Time = 3600 * SECOND;

/// The time by which a failing seed opens before its violation.
const LEAD_TIME: Time = SECOND / 4;

/// The numbers of retained explanations, and of retained times of sending.
const STEPS_MAX: usize = 40;
const SENDINGS_MAX: usize = 4096;

/// The properties of Figure 3, and linearizability (§8). A violation ends the visitor's run.
const PROPERTIES: [Checker; 6] = [
    Checker::ElectionSafety,
    Checker::LeaderAppendOnly,
    Checker::LogMatching,
    Checker::LeaderCompleteness,
    Checker::StateMachineSafety,
    Checker::Linearizability,
];

thread_local! {
    /// The time of the current run, for [`describe_panic`].
    static NOW: Cell<Time> = const { Cell::new(0) };
}

/// Returns the simulated time of a panic in [`Playground::call`], and its message.
#[must_use]
pub fn describe_panic(payload: &(dyn Any + Send)) -> (Time, String) {
    (NOW.get(), super::classify_panic(payload).1)
}

/// The engine. It keeps its last run, so that a later time of the same link needs no replay.
#[derive(Default)]
pub struct Playground(Option<Run>);

impl std::fmt::Debug for Playground {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Playground").finish_non_exhaustive()
    }
}

#[derive(Serialize)]
#[serde(untagged)]
enum Response {
    View(Box<view::View>),
    Lesson(lessons::Recorded),
    Contents(Vec<lessons::Heading>),
    Error { error: String },
}

impl Playground {
    /// Answers a request of the page.
    ///
    /// | request | response |
    /// |---|---|
    /// | `view LINK` | the view at the link's time |
    /// | `step LINK`, `skip LINK` | the view at the next step; `skip` omits routine steps |
    /// | `lesson NAME` | the link and the stages of a lesson |
    /// | `contents` | the list of lessons |
    ///
    /// # Panics
    /// Panics if an assertion fails in the code under test. The engine is then unusable.
    pub fn call(&mut self, request: &str) -> impl Serialize + use<> {
        let (verb, rest) = request.split_once(' ').unwrap_or((request, ""));
        let response = match verb {
            "view" => self.show(rest, None),
            "step" => self.show(rest, Some(Level::Routine)),
            "skip" => self.show(rest, Some(Level::Normal)),
            "lesson" => lessons::record(rest).map(Response::Lesson),
            "contents" => Ok(Response::Contents(lessons::contents())),
            _ => Err(format!("the request {verb:?} is unknown")),
        };
        response.unwrap_or_else(|error| Response::Error { error })
    }

    /// Shows a link. With `level`, it first continues to the next step of at least that level.
    fn show(&mut self, text: &str, level: Option<Level>) -> Result<Response, String> {
        let link: Link = text.parse().map_err(|error| format!("This link is damaged: {error}."))?;
        select(link.setup.bug.as_deref())?;
        if usize::BITS != 64 && link.setup.schedule().settings.coordination {
            // The store measures the memory of its watchers, which depends on the size of pointers.
            return Err("This seed has watchers, so open it with 'cargo playground'.".to_owned());
        }
        let mut violated_at = None;
        let at = match link.at {
            Position::Time(at) => at,
            Position::Violation => {
                let run = self.seek(&link, TIME_MAX);
                violated_at = run.violation.is_some().then_some(run.world.now);
                violated_at.map_or(0, |at| at.saturating_sub(LEAD_TIME))
            }
        };
        let run = self.seek(&link, at);
        if let Some(level) = level {
            let end = TIME_MAX.min(at + SECOND);
            let has_step = |run: &Run| run.last_step_at(level).is_some_and(|time| at < time);
            while !run.is_over() && run.world.now < end && !has_step(run) {
                let action = link.actions.get(run.actions.len()).map_or(end, |(time, _)| *time);
                run.follow(&link.actions, run.next_time().min(action).min(end));
            }
        }
        Ok(Response::View(Box::new(view::View { violated_at, ..run.view() })))
    }

    fn seek(&mut self, link: &Link, at: Time) -> &mut Run {
        let kept = self.0.take().filter(|run| {
            let next = link.actions.get(run.actions.len()).map_or(at, |(time, _)| *time);
            run.setup == link.setup
                && link.actions.starts_with(&run.actions)
                && run.world.now <= at.min(next)
        });
        let run = self.0.insert(kept.unwrap_or_else(|| Run::new(link.setup.clone())));
        run.follow(&link.actions, at);
        run
    }
}

fn select(bug: Option<&str>) -> Result<(), String> {
    switch::select(bug).then_some(()).ok_or_else(|| {
        let bug = bug.unwrap_or_default();
        format!("This build cannot break the rule {bug:?}. 'cargo playground' lists its rules.")
    })
}

/// A world, and the record of its course.
struct Run {
    setup: Setup,
    world: World<ServerWorkload>,
    /// The visitor's past actions.
    actions: Vec<(Time, Action)>,
    random: Random,
    /// The time of the next random action.
    random_at: Time,
    /// The words of each client operation, and the member of each attempt.
    requests: Vec<Vec<String>>,
    attempts: Vec<usize>,
    /// The time at which the events from a number on were scheduled.
    sendings: VecDeque<(u64, Time)>,
    /// The last steps that are not routine, and the routine steps of one later instant.
    steps: VecDeque<Step>,
    routine: Vec<Step>,
    /// The time of each election.
    elections: Vec<Time>,
    /// The violation that has ended the run.
    violation: Option<Violation>,
    /// The other checkers that have reported a violation.
    warned: BTreeSet<Checker>,
    /// The logs on the disks of the stopped members.
    stored: BTreeMap<usize, view::Stored>,
}

impl Run {
    fn new(setup: Setup) -> Self {
        let mut world = World::new(ServerWorkload::default(), setup.schedule(), None, 0);
        world.observations = Some(Vec::new());
        if setup.is_interactive() {
            // The entries of these checks are no part of Raft, and would only distract.
            world.checks = CheckPolicy { entries: u64::MAX, bytes: u64::MAX };
        }
        NOW.set(0);
        // As in `World::run`, so that both have the same trace.
        world.run_small_simulations();
        let (actions, requests, attempts, sendings, steps, routine) = Default::default();
        let (elections, violation, warned, stored) = Default::default();
        Self {
            random: Random::new(setup.seed, 60),
            random_at: NEVER,
            setup,
            world,
            actions,
            requests,
            attempts,
            sendings,
            steps,
            routine,
            elections,
            violation,
            warned,
            stored,
        }
    }

    fn is_over(&self) -> bool {
        self.violation.is_some() || self.world.is_over || TIME_MAX <= self.world.now
    }

    /// Returns the time of the next event or random action.
    fn next_time(&self) -> Time {
        self.world.queue.next_time().unwrap_or(NEVER).min(self.random_at)
    }

    /// Continues to the time `end`, and performs the actions that are due and new.
    fn follow(&mut self, actions: &[(Time, Action)], end: Time) {
        for (at, action) in actions[self.actions.len()..].iter().take_while(|it| it.0 <= end) {
            self.advance(*at);
            self.act(action.clone());
        }
        self.advance(end);
    }

    /// Performs an action of the visitor now.
    fn act(&mut self, action: Action) {
        if !self.is_over() {
            self.check(|run| run.apply(&action));
            self.actions.push((self.world.now, action));
            self.advance(self.world.now);
        }
    }

    /// Processes everything up to the time `end`.
    fn advance(&mut self, end: Time) {
        while !self.is_over() && self.next_time() <= end {
            self.world.now = self.next_time();
            NOW.set(self.world.now);
            if self.world.queue.next_time() == Some(self.world.now) {
                self.check(Self::process_event);
            } else {
                self.check(Self::act_randomly);
            }
        }
        if !self.is_over() {
            self.world.now = end;
            NOW.set(end);
        }
    }

    fn process_event(&mut self) {
        let Some((_, event)) = self.world.queue.pop() else { return };
        // Only the visitor retries a request.
        if self.setup.is_interactive() && matches!(event, Event::Retry { .. }) {
            return;
        }
        let before = self.before(&event);
        self.world.process_event(event);
        self.explain(before);
        if self.world.is_over {
            self.world.finish();
        }
    }

    /// Runs `work`, and records its violations.
    fn check(&mut self, work: impl FnOnce(&mut Self)) {
        if self.sendings.back().is_none_or(|(_, time)| *time < self.world.now) {
            if self.sendings.len() == SENDINGS_MAX {
                self.sendings.pop_front();
            }
            self.sendings.push_back((self.world.queue.pushed(), self.world.now));
        }
        for violation in collect(|| work(self)) {
            let Violation { checker, message } = &violation;
            if PROPERTIES.contains(checker) || !self.setup.is_interactive() {
                if self.violation.is_none() {
                    let text = format!("This violates {checker}: {}.", explain::named(message));
                    self.note(Level::Violation, None, text, Rule::of_property(*checker));
                    self.violation = Some(violation);
                }
            } else if self.violation.is_none() && self.warned.insert(*checker) {
                let text =
                    format!("No property has failed yet, but the checker “{checker}” sees a risk.");
                self.note(Level::Warning, None, text, Rule::Checkers);
            }
        }
    }

    fn note(&mut self, level: Level, member: Option<usize>, text: String, rule: Rule) {
        let (at, member) = (self.world.now, member.map(|slot| slot + 1));
        let step = Step { at, level, member, text, rule: rule.name() };
        self.routine.retain(|earlier| earlier.at == at);
        if level == Level::Routine {
            return self.routine.push(step);
        }
        if self.steps.len() == STEPS_MAX {
            self.steps.pop_front();
        }
        self.steps.push_back(step);
    }

    /// Returns the time of the last step that has at least this level.
    fn last_step_at(&self, level: Level) -> Option<Time> {
        let routine = self.routine.last().filter(|_| level == Level::Routine);
        routine.or(self.steps.back()).map(|step| step.at)
    }
}

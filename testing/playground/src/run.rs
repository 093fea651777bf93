//! A run: the simulation of one link, and the record of its course.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_sim::manual::{Event, NEVER, SECOND, Simulation, Time, Violation, collect};
use quorate_sim::{Checker, Random};

use crate::action::Action;
use crate::explain::{Level, Step, violation};
use crate::link::{Link, Setup, TimedAction};
use crate::view::{Refusals, Stored};
use crate::{NOW, Rule, TIME_MAX, lessons};

/// The number of retained explanations.
const STEPS_MAX: usize = 40;

/// The number of retained times of sending.
const SENDINGS_MAX: usize = 4096;

/// The stream of random numbers for random actions.
const RANDOM_STREAM: u64 = 60;

/// The properties of Figure 3, and linearizability (§8). A violation ends the visitor's run.
pub(super) const PROPERTIES: [Checker; 6] = [
    Checker::ElectionSafety,
    Checker::LeaderAppendOnly,
    Checker::LogMatching,
    Checker::LeaderCompleteness,
    Checker::StateMachineSafety,
    Checker::Linearizability,
];

/// A simulation, and the record of its course.
///
/// This file advances the time. The other methods are in `apply.rs`, `explain/mod.rs`,
/// `view/mod.rs` and `lessons/mod.rs`.
pub(super) struct Run {
    pub(super) setup: Setup,
    pub(super) simulation: Simulation,
    /// The visitor's past actions.
    pub(super) actions: Vec<TimedAction>,
    /// The reason why the last of `actions` was impossible, if it was.
    pub(super) objection: Option<String>,
    pub(super) random: Random,
    /// The time of the next random action.
    pub(super) random_at: Time,
    /// The words of each client operation.
    pub(super) requests: Vec<Vec<String>>,
    /// The member of each attempt at an operation.
    pub(super) attempts: Vec<usize>,
    /// The last instants at which events may have been scheduled.
    sendings: VecDeque<Sending>,
    /// The last steps that are not routine.
    pub(super) steps: VecDeque<Step>,
    /// The routine steps of one instant, which is not before the last of `steps`.
    pub(super) routine: Vec<Step>,
    /// The time of each election.
    pub(super) elections: Vec<Time>,
    /// The violation that has ended the run.
    pub(super) violation: Option<Violation>,
    /// The last step in which a member has broken the rule of the planted bug.
    breach: Option<Step>,
    /// The other checkers that have reported a violation.
    pub(super) warned: BTreeSet<Checker>,
    /// The logs on the disks of the stopped members.
    pub(super) stored: BTreeMap<usize, Stored>,
    /// The refused votes of each member.
    pub(super) refusals: BTreeMap<usize, Refusals>,
}

/// The time at which the events from a number on were scheduled.
struct Sending {
    first_number: u64,
    at: Time,
}

impl Run {
    pub(super) fn new(setup: Setup) -> Self {
        NOW.set(0);
        let mut simulation = Simulation::new(setup.schedule());
        if setup.is_interactive() {
            // The entries of these checks are no part of Raft, and would only distract.
            simulation.disable_consistency_checks();
        }

        Self {
            random: Random::new(setup.seed, RANDOM_STREAM),
            random_at: NEVER,
            setup,
            simulation,
            actions: Vec::new(),
            objection: None,
            requests: Vec::new(),
            attempts: Vec::new(),
            sendings: VecDeque::new(),
            steps: VecDeque::new(),
            routine: Vec::new(),
            elections: Vec::new(),
            violation: None,
            breach: None,
            warned: BTreeSet::new(),
            stored: BTreeMap::new(),
            refusals: BTreeMap::new(),
        }
    }

    pub(super) fn now(&self) -> Time {
        self.simulation.now()
    }

    pub(super) fn is_over(&self) -> bool {
        self.violation.is_some() || self.simulation.is_over() || TIME_MAX <= self.now()
    }

    /// Returns the time of the next event or random action.
    pub(super) fn next_time(&self) -> Time {
        self.simulation.next_time().unwrap_or(NEVER).min(self.random_at)
    }

    /// Returns whether this run is a beginning of the link's run up to the time `end`.
    pub(super) fn can_continue(&self, link: &Link, end: Time) -> bool {
        let has_same_past = self.setup == link.setup && link.actions.starts_with(&self.actions);
        has_same_past && self.now() <= self.next_stop(&link.actions, end)
    }

    /// Returns the time of the first new action, or `end` if that is earlier.
    fn next_stop(&self, actions: &[TimedAction], end: Time) -> Time {
        actions.get(self.actions.len()).map_or(end, |next| next.at.min(end))
    }

    /// Continues to the time `end`, and performs the actions that are due and new.
    pub(super) fn follow(&mut self, actions: &[TimedAction], end: Time) {
        let new = &actions[self.actions.len()..];
        for due in new.iter().take_while(|next| next.at <= end) {
            self.advance(due.at);
            self.act(due.action.clone());
        }
        self.advance(end);
    }

    /// Continues to the first step after `start` with at least this level, but at most a second.
    pub(super) fn follow_to_step(&mut self, actions: &[TimedAction], start: Time, level: Level) {
        let end = TIME_MAX.min(start + SECOND);
        while !self.is_over() && self.now() < end {
            if self.last_step_at(level).is_some_and(|at| start < at) {
                return;
            }

            let next = self.next_time().min(self.next_stop(actions, end));
            self.follow(actions, next);
        }
    }

    /// Performs an action of the visitor now.
    pub(super) fn act(&mut self, action: Action) {
        if self.is_over() {
            return;
        }

        self.check(|run| run.apply(&action));
        self.actions.push(TimedAction { at: self.now(), action });
        self.advance(self.now());
    }

    /// Processes everything up to the time `end`.
    pub(super) fn advance(&mut self, end: Time) {
        while !self.is_over() && self.next_time() <= end {
            self.set_now(self.next_time());
            if self.simulation.next_time() == Some(self.now()) {
                self.check(Self::process_event);
            } else {
                self.check(Self::act_randomly);
            }
        }

        if !self.is_over() {
            self.set_now(end);
        }
    }

    fn set_now(&mut self, now: Time) {
        self.simulation.set_now(now);
        NOW.set(now);
    }

    fn process_event(&mut self) {
        let Some(event) = self.simulation.pop_event() else { return };

        // Only the visitor retries a request.
        if self.setup.is_interactive() && matches!(event, Event::Retry { .. }) {
            return;
        }

        let before = self.before(&event);
        let observations = self.simulation.process_event(event);
        self.explain(before, &observations);

        if self.simulation.is_over() {
            self.simulation.finish();
        }
    }

    /// Runs `work`, and records its violations.
    fn check(&mut self, work: impl FnOnce(&mut Self)) {
        self.record_sending();
        for violation in collect(|| work(self)) {
            if self.violation.is_none() {
                self.on_violation(violation);
            }
        }
    }

    /// Ends the run, or only warns if the visitor can still watch the consequences.
    fn on_violation(&mut self, violation: Violation) {
        let checker = violation.checker;
        let is_interactive = self.setup.is_interactive();
        if is_interactive && !PROPERTIES.contains(&checker) {
            let is_first = self.warned.insert(checker);
            if is_first {
                self.note(Level::Warning, None, violation::warning(checker), Rule::Checkers);
            }
            return;
        }

        let text = if is_interactive {
            violation::for_student(&violation, self.breach.as_ref())
        } else {
            violation::for_developer(&violation)
        };

        // The broken rule is the cause. The property's own function would only show the checker.
        let rule = self.broken_rule().unwrap_or_else(|| Rule::of_property(checker));
        self.note(Level::Violation, None, text, rule);
        self.violation = Some(violation);
    }

    /// Returns the rule that the planted bug breaks, if there is one.
    fn broken_rule(&self) -> Option<Rule> {
        self.setup.bug.as_deref().and_then(lessons::rule_broken_by)
    }

    /// Records that the following events are scheduled now. The queue knows only their due times.
    fn record_sending(&mut self) {
        let now = self.now();
        if self.sendings.back().is_some_and(|last| now <= last.at) {
            return;
        }

        if self.sendings.len() == SENDINGS_MAX {
            self.sendings.pop_front();
        }
        self.sendings.push_back(Sending { first_number: self.simulation.next_number(), at: now });
    }

    /// Returns the time at which an event was scheduled, or the oldest retained time.
    pub(super) fn scheduled_at(&self, number: u64) -> Option<Time> {
        let after = self.sendings.partition_point(|sending| sending.first_number <= number);
        self.sendings.get(after.saturating_sub(1)).map(|sending| sending.at)
    }

    /// Adds a step, which concerns the member in `slot`, if any.
    pub(super) fn note(&mut self, level: Level, slot: Option<usize>, text: String, rule: Rule) {
        let at = self.now();
        let member = slot.map(|slot| slot + 1);
        let step = Step { at, level, member, text, rule: rule.name() };

        self.routine.retain(|earlier| earlier.at == at);
        if level == Level::Routine {
            // Several messages of one member can arrive in the same instant.
            if self.routine.iter().all(|earlier| earlier.text != step.text) {
                self.routine.push(step);
            }
            return;
        }

        if level == Level::Warning && self.broken_rule() == Some(rule) {
            self.breach = Some(step.clone());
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

    /// Returns the text of an operation, such as `put x 1`.
    pub(super) fn request_text(&self, operation: usize) -> String {
        self.requests[operation].join(" ")
    }
}

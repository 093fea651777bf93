//! The lessons, and the runs that break a rule.
//!
//! A script names actions and conditions, but no times. [`record`] plays it with the first seed for
//! which all conditions come true. A script therefore survives most changes of the code under test.

mod basics;
mod broken;
mod repair;

use quorate_sim::Checker;
use quorate_sim::manual::{SECOND, Time};
use serde::Serialize;

use self::Move::{Do, Until, Wait};
use crate::explain::Level;
use crate::link::{Cluster, Setup};
use crate::view::{Member, View};
use crate::{Rule, Run, select};

/// The number of seeds that a script may try.
const SEEDS_MAX: u64 = 200;

/// The time within which a condition must come true.
const WAIT_MAX: Time = 3 * SECOND;

/// The usual time for which a run continues past its violation, if its rule is in force.
const EPILOGUE: Time = SECOND / 2;

struct Script {
    /// The name in links. For a broken rule, it is also the name of the planted bug.
    name: &'static str,
    title: &'static str,
    members: usize,
    /// The property that the broken rule violates.
    violates: Option<Checker>,
    /// The broken rule. The planted bug changes its function.
    breaks: Option<Rule>,
    stages: &'static [Stage],
}

/// One page of a lesson, and the moves that it describes.
struct Stage {
    text: &'static str,
    /// The text while the rule is in force, unless it is the same.
    kept: Option<&'static str>,
    /// The numbers of the rules for nextIndex that the stage needs. The page keeps them in view.
    cites: &'static [usize],
    /// True if the text asks for a prediction. The next text appears once its stage has ended.
    is_question: bool,
    /// The time for which the stage continues past a violation, if the rule is in force.
    epilogue: Time,
    moves: &'static [Move],
}

enum Move {
    /// Performs actions, with spaces between them.
    Do(&'static str),
    Until(fn(&View) -> bool),
    /// Waits for this number of milliseconds.
    Wait(u64),
}

const fn stage(text: &'static str, moves: &'static [Move]) -> Stage {
    Stage { text, kept: None, cites: &[], is_question: false, epilogue: EPILOGUE, moves }
}

impl Stage {
    const fn or_kept(self, text: &'static str) -> Self {
        Self { kept: Some(text), ..self }
    }

    const fn citing(self, cites: &'static [usize]) -> Self {
        Self { cites, ..self }
    }

    const fn asking(self) -> Self {
        Self { is_question: true, ..self }
    }

    /// Ends the stage at the time of its violation, by which the rule has had its whole effect.
    const fn without_epilogue(self) -> Self {
        Self { epilogue: 0, ..self }
    }
}

/// The moves before each script. They make n1 the leader of term 1, with two entries everywhere.
const PRELUDE: &[Move] = &[
    Wait(21),
    Do("timeout.1"),
    Until(|view| view.members.iter().any(Member::is_leader)),
    Until(|view| {
        view.n(1).is_leader() && view.n(1).term == 1 && view.all(|member| member.applied == 2)
    }),
    Until(View::is_calm),
];

impl View {
    fn n(&self, number: usize) -> &Member {
        let found = self.members.iter().find(|member| member.number == number);
        found.expect("a script names its members")
    }

    /// Returns whether a condition holds for all running members.
    fn all(&self, holds: fn(&Member) -> bool) -> bool {
        self.members.iter().filter(|member| member.role != "down").all(holds)
    }

    fn is_calm(&self) -> bool {
        self.messages.is_empty()
    }

    fn has_step(&self, text: &str) -> bool {
        self.steps.iter().any(|step| step.text.contains(text))
    }

    /// Returns the number of refusals in the tally of a member.
    fn refusals(&self, number: usize) -> usize {
        self.n(number).tally.as_ref().map_or(0, |tally| tally.refused.len())
    }

    fn has_no_warning(&self) -> bool {
        self.steps.iter().all(|step| step.level != Level::Warning)
    }

    fn is_answered(&self) -> bool {
        self.requests.last().is_some_and(|call| call.answer.is_some())
    }
}

impl Member {
    fn is_leader(&self) -> bool {
        self.role == "leader"
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Heading {
    pub(super) name: &'static str,
    title: &'static str,
    violates: Option<&'static str>,
    breaks: Option<&'static str>,
}

/// A script, with the times of its actions.
#[derive(Debug, Serialize)]
pub(super) struct Recorded {
    #[serde(flatten)]
    heading: Heading,
    /// The link, without its planted bug and its time.
    pub(super) link: String,
    start: Time,
    pub(super) stages: Vec<RecordedStage>,
}

#[derive(Debug, Serialize)]
pub(super) struct RecordedStage {
    text: &'static str,
    kept: &'static str,
    cites: &'static [usize],
    is_question: bool,
    pub(super) end: Time,
}

/// The move at which a script has failed. The prelude is stage 0.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct FailedMove {
    stage: usize,
    position: usize,
}

fn scripts() -> impl Iterator<Item = &'static Script> {
    basics::SCRIPTS.iter().chain(broken::SCRIPTS)
}

/// Returns the names of the planted bugs that the playground offers.
pub fn broken_rules() -> impl Iterator<Item = &'static str> {
    broken::SCRIPTS.iter().map(|script| script.name)
}

/// Returns the rule that a planted bug breaks.
pub(super) fn rule_broken_by(bug: &str) -> Option<Rule> {
    broken::SCRIPTS.iter().find(|script| script.name == bug)?.breaks
}

pub(super) fn contents() -> Vec<Heading> {
    scripts().map(Script::heading).collect()
}

pub(super) fn record(name: &str) -> Result<Recorded, String> {
    let script = scripts().find(|script| script.name == name);
    let script = script.ok_or_else(|| format!("There is no lesson “{name:.40}”."))?;
    select(script.violates.map(|_| script.name))?;

    let mut furthest = FailedMove::default();
    for seed in 1..=SEEDS_MAX {
        match script.play(seed) {
            Ok(recorded) => return Ok(recorded),
            Err(failed) => furthest = furthest.max(failed),
        }
    }

    let FailedMove { stage, position } = furthest;
    Err(format!("No seed plays {name} past move {position} of stage {stage}."))
}

impl Script {
    fn heading(&self) -> Heading {
        Heading {
            name: self.name,
            title: self.title,
            violates: self.violates.map(Checker::name),
            breaks: self.breaks.map(Rule::name),
        }
    }

    /// Plays the script with one seed.
    fn play(&self, seed: u64) -> Result<Recorded, FailedMove> {
        let members = self.members;
        let bug = self.violates.map(|_| self.name.to_owned());
        let mut run = Run::new(Setup { seed, cluster: Cluster::Interactive { members }, bug });

        let mut actions = Vec::new();
        run.play(PRELUDE, &mut actions).map_err(|position| FailedMove { stage: 0, position })?;
        let start = run.now();

        let mut stages = Vec::new();
        for (stage, page) in (1..).zip(self.stages) {
            let Stage { text, kept, cites, is_question, epilogue, moves } = *page;

            // The view at the end of a stage must not include the actions of the next one.
            run.advance(run.now() + 1);
            run.play(moves, &mut actions).map_err(|position| FailedMove { stage, position })?;

            let epilogue = if run.is_over() { epilogue } else { 0 };
            stages.push(RecordedStage {
                text,
                kept: kept.unwrap_or(text),
                cites,
                is_question,
                end: run.now() + epilogue,
            });
        }

        if run.violation.map(|violation| violation.checker) != self.violates {
            return Err(FailedMove { stage: self.stages.len() + 1, position: 0 });
        }

        let link = format!("seed={seed}&members={members}&do={}", actions.join("~"));
        Ok(Recorded { heading: self.heading(), link, start, stages })
    }
}

impl Run {
    /// Makes the moves, and appends their actions. The error is the position of the failed move.
    fn play(&mut self, moves: &[Move], actions: &mut Vec<String>) -> Result<(), usize> {
        for (position, next) in moves.iter().enumerate() {
            if self.is_over() {
                return Err(position);
            }

            match *next {
                Do(texts) => {
                    for text in texts.split(' ') {
                        actions.push(format!("{}.{text}", self.now()));
                        self.act(text.parse().expect("a script has valid actions"));
                    }
                }
                Wait(millis) => self.advance(self.now() + 1000 * millis),
                Until(holds) => self.advance_until(holds).ok_or(position)?,
            }
        }
        Ok(())
    }

    /// Advances until a condition holds. Returns `None` if the run or [`WAIT_MAX`] ends first.
    fn advance_until(&mut self, holds: fn(&View) -> bool) -> Option<()> {
        let end = self.now() + WAIT_MAX;
        while !holds(&self.view()) {
            if self.is_over() || end < self.next_time() {
                return None;
            }
            self.advance(self.next_time());
        }
        Some(())
    }
}

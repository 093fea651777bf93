//! The engine of the playground: a simulation that a visitor controls and watches.
//!
//! The page sends a link with each request, and receives a view (`README.md`).
//!
//! **Invariants**
//! - A link determines its view. Earlier requests only decide whether a run continues or restarts.
//! - At each instant, the simulator's events come first, then a random action, then the visitor's.

mod action;
mod apply;
mod explain;
mod lessons;
mod link;
mod rules;
mod run;
mod switch;
#[cfg(test)]
mod tests;
mod view;

use std::any::Any;
use std::cell::Cell;
use std::fmt;

use quorate_sim::manual::{SECOND, Time, classify_panic};
use serde::Serialize;

use self::explain::Level;
use self::link::{Link, Position};
use self::run::Run;

pub use self::lessons::broken_rules;
pub use self::rules::Rule;

/// The length of the longest run.
const TIME_MAX: Time = 3600 * SECOND;

/// The time by which a failing seed opens before its violation.
const LEAD_TIME: Time = SECOND / 4;

thread_local! {
    /// The time of the current run, for [`describe_panic`].
    static NOW: Cell<Time> = const { Cell::new(0) };
}

/// Returns the simulated time of a panic in [`Playground::call`], and its message.
#[must_use]
pub fn describe_panic(payload: &(dyn Any + Send)) -> (Time, String) {
    let (_, message) = classify_panic(payload);
    (NOW.get(), message)
}

/// The engine. It keeps its last run, so that a later time of the same link needs no replay.
#[derive(Default)]
pub struct Playground {
    run: Option<Run>,
}

impl fmt::Debug for Playground {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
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

        // The store measures the memory of its watchers, which depends on the size of pointers.
        if usize::BITS != 64 && link.setup.schedule().settings.coordination {
            return Err("This seed has watchers, so open it with 'cargo playground'.".to_owned());
        }

        let mut violated_at = None;
        let at = match link.at {
            Position::Time(at) => at,
            Position::Violation => {
                let run = self.seek(&link, TIME_MAX);
                violated_at = run.violation.is_some().then_some(run.now());
                violated_at.map_or(0, |at| at.saturating_sub(LEAD_TIME))
            }
        };

        let run = self.seek(&link, at);
        if let Some(level) = level {
            run.follow_to_step(&link.actions, at, level);
        }
        Ok(Response::View(Box::new(view::View { violated_at, ..run.view() })))
    }

    /// Returns the run of a link at the time `at`. It continues the last run if that is possible.
    fn seek(&mut self, link: &Link, at: Time) -> &mut Run {
        let kept = self.run.take().filter(|run| run.can_continue(link, at));
        let run = self.run.insert(kept.unwrap_or_else(|| Run::new(link.setup.clone())));
        run.follow(&link.actions, at);
        run
    }
}

/// Activates a planted bug on this thread, or none.
fn select(bug: Option<&str>) -> Result<(), String> {
    if switch::select(bug) {
        return Ok(());
    }

    let bug = bug.unwrap_or_default();
    Err(format!("This build cannot break the rule {bug:?}. 'cargo playground' lists its rules."))
}

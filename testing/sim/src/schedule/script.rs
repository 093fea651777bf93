//! Scripts: handwritten schedules, which list their faults and only the settings that matter.
//!
//! A script does not use the generator, so a change of the random draws leaves its faults intact.

use toml::{Table, Value};

use super::{Limits, Schedule, ScheduleError, VERSION, one_line};
use crate::runner::Mark;

/// A handwritten schedule, and the situations for which it was written.
#[derive(Clone, Debug)]
pub struct Script {
    /// The marks that its runs must reach. Otherwise a script could pass and test nothing.
    pub reaches: Vec<Mark>,
    schedule: Schedule,
}

impl Script {
    /// Parses and validates a script, which may omit any setting.
    ///
    /// # Errors
    /// Fails if the text is malformed, or contains invalid values.
    pub fn parse(text: &str) -> Result<Self, ScheduleError> {
        let damaged = |error: toml::de::Error| ScheduleError::Damaged(one_line(&error.to_string()));
        let mut script = text.parse::<Table>().map_err(damaged)?;

        let names: Vec<String> = match script.remove("reaches") {
            Some(names) => names.try_into().map_err(damaged)?,
            None => Vec::new(),
        };
        let reaches = names.iter().map(|name| parse_mark(name)).collect::<Result<_, _>>()?;

        let mut schedule = defaults();
        merge(&mut schedule, script);
        Ok(Self { reaches, schedule: Schedule::parse(&schedule.to_string())? })
    }

    /// Returns the complete schedule of a seed.
    #[must_use]
    pub fn schedule(&self, seed: u64) -> Schedule {
        Schedule { seed, ..self.schedule.clone() }
    }
}

fn parse_mark(name: &str) -> Result<Mark, ScheduleError> {
    let mark = Mark::ALL.iter().copied().find(|mark| format!("{mark:?}") == name);
    mark.ok_or_else(|| {
        ScheduleError::Impossible(format!("{name:?} is not a mark; use a variant of the enum Mark"))
    })
}

/// Returns the values that a script inherits.
fn defaults() -> Table {
    let settings = include_str!("script.toml");
    let limits = toml::to_string(&Limits::STANDARD).expect("the limits are numbers");
    let text = format!("version = {VERSION}\n{settings}[settings.limits]\n{limits}");
    text.parse().expect("the defaults are valid TOML")
}

/// Writes `changes` into `table`. A nested table keeps the values that `changes` omits.
fn merge(table: &mut Table, changes: Table) {
    for (key, change) in changes {
        match (table.get_mut(&key), change) {
            (Some(Value::Table(nested)), Value::Table(change)) => merge(nested, change),
            (_, change) => {
                table.insert(key, change);
            }
        }
    }
}

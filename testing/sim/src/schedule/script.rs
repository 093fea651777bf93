//! Scripts: handwritten schedules, which list their faults and only the settings that matter.
//!
//! A script does not use the generator, so a change of the random draws leaves its faults intact.

use toml::{Table, Value};

use super::{Limits, Schedule, ScheduleError, VERSION, one_line};

impl Schedule {
    /// Parses and validates a script, which is a schedule that may omit any setting.
    ///
    /// # Errors
    /// Fails if the text is malformed, or contains invalid values.
    pub fn parse_script(text: &str) -> Result<Self, ScheduleError> {
        let script = text
            .parse::<Table>()
            .map_err(|error| ScheduleError::Damaged(one_line(&error.to_string())))?;

        let mut schedule = defaults();
        merge(&mut schedule, script);
        Self::parse(&schedule.to_string())
    }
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

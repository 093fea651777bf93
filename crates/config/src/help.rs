//! The defaults in the help texts of flags.
//!
//! A setting cannot use clap's `default_value`, because a flag that nobody has set would then hide
//! the value of a file. [`ShowDefault`] only shows the value that the code applies later.

use std::fmt::Display;
use std::time::Duration;

use clap::{Arg, ValueEnum};
use quorate_server::AutoCompaction;

const DAY: Duration = Duration::from_hours(24);

/// The units that every flag with a duration accepts, from the largest to the smallest.
const UNITS: [(Duration, &str); 4] = [
    (Duration::from_hours(1), "h"),
    (Duration::from_mins(1), "m"),
    (Duration::from_secs(1), "s"),
    (Duration::from_millis(1), "ms"),
];

/// The attribute `#[arg(show_default = VALUE)]`. clap's derive calls it as a method of [`Arg`].
pub trait ShowDefault {
    /// Appends `[default: VALUE]` to the help text. The flag still has no value unless it is set.
    #[must_use]
    fn show_default(self, value: impl Display) -> Self;
}

impl ShowDefault for Arg {
    fn show_default(mut self, value: impl Display) -> Self {
        // A comment with several paragraphs also gives the flag a long help text.
        if let Some(text) = self.get_long_help() {
            let text = format!("{text} [default: {value}]");
            self = self.long_help(text);
        }

        let text = self.get_help().expect("a flag has a help text");
        let text = format!("{text} [default: {value}]");
        self.help(text)
    }
}

/// Returns a duration in the largest unit that divides it, such as `10m`. Zero is `none`.
pub fn duration(value: Duration) -> String {
    if value.is_zero() {
        return "none".to_owned();
    }

    let text = UNITS.iter().find_map(|&(unit, symbol)| in_unit(value, unit, symbol));
    text.unwrap_or_else(|| format!("{value:?}"))
}

/// Works like [`duration`], for a flag that also accepts days. The flags of etcd do not.
pub(crate) fn period(value: Duration) -> String {
    in_unit(value, DAY, "d").unwrap_or_else(|| duration(value))
}

/// Returns the word that selects this value of a flag.
pub fn choice(value: impl ValueEnum) -> String {
    let choice = value.to_possible_value().expect("a user can select the default");
    choice.get_name().to_owned()
}

/// Describes the history that automatic compaction retains.
pub fn retention(compaction: AutoCompaction) -> String {
    match compaction {
        AutoCompaction::UpTo(period) => format!("{}, or less if the quota fills", duration(period)),
        AutoCompaction::Periodic(period) => duration(period),
        AutoCompaction::Revision(count) => count.to_string(),
    }
}

/// Returns `value` as a whole number of `unit`, or `None` if that leaves a remainder.
fn in_unit(value: Duration, unit: Duration, symbol: &str) -> Option<String> {
    let count = value.as_nanos() / unit.as_nanos();
    let is_whole = value.as_nanos().is_multiple_of(unit.as_nanos());
    is_whole.then(|| format!("{count}{symbol}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::duration::parse_go;

    #[test]
    fn a_shown_default_sets_no_value() {
        let flag = Arg::new("count").help("Short").long_help("Long").show_default(3);

        assert_eq!(flag.get_help().unwrap().to_string(), "Short [default: 3]");
        assert_eq!(flag.get_long_help().unwrap().to_string(), "Long [default: 3]");
        assert!(flag.get_default_values().is_empty());
    }

    #[test]
    fn a_duration_is_shown_as_a_user_would_type_it() {
        for text in ["48h", "90m", "1s", "1500ms", "1.5ms"] {
            assert_eq!(duration(parse_go(text).unwrap()), text);
        }

        assert_eq!(duration(Duration::ZERO), "none");
        assert_eq!(period(Duration::from_hours(48)), "2d");
        assert_eq!(period(Duration::from_hours(36)), "36h");
    }
}

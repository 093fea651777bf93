//! The words of `watch` that are not options.
//!
//! `--` has two meanings. To etcdctl, a command follows it. Under any other name, it only allows
//! keys that begin with a dash.
//!
//! **Invariant:** a word that could be a command is never taken for the end of a range.

use std::env;
use std::ffi::OsString;

use crate::cli::failure::Failure;

const NO_KEY: &str = "no key was specified; for example: quorate watch colour";

const AMBIGUOUS: &str = "the words after -- could be a command or the end of a range; for a \
    command, use --exec 'echo hi', and for a range, write -- before both keys";

const NO_COMMAND: &str = "no command follows --; add one, or remove the --";

const TWO_KEYS: &str = "both ETCDCTL_WATCH_KEY and the arguments name a key; remove one of them";

const ONLY_END: &str =
    "ETCDCTL_WATCH_RANGE_END is set without ETCDCTL_WATCH_KEY; set or remove both";

/// The meaning of the words.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) key: OsString,
    pub(super) end: Option<OsString>,
    /// etcdctl's command with its arguments. It is empty if there is none.
    pub(super) command: Vec<OsString>,
}

/// A key and the end of its range, as far as they were given.
#[derive(Default)]
pub(super) struct Keys {
    pub(super) key: Option<OsString>,
    pub(super) end: Option<OsString>,
}

impl Keys {
    /// Returns the keys in etcdctl's variables.
    pub(super) fn of_environment() -> Self {
        let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
        Self { key: variable("ETCDCTL_WATCH_KEY"), end: variable("ETCDCTL_WATCH_RANGE_END") }
    }
}

/// The words as they were typed.
pub(super) struct Words {
    /// The words before `--`.
    pub(super) keys: Keys,
    /// The words after `--`, if the line has that.
    pub(super) escaped: Option<Vec<OsString>>,
}

impl Words {
    pub(super) fn for_quorate(self) -> Result<Target, Failure> {
        let escaped = self.escaped.unwrap_or_default();
        let is_ambiguous = escaped.len() > if self.keys.key.is_some() { 0 } else { 2 };
        if is_ambiguous {
            return Err(Failure::usage(AMBIGUOUS));
        }

        let mut keys = self.keys.key.into_iter().chain(self.keys.end).chain(escaped);
        let key = keys.next().ok_or_else(|| Failure::usage(NO_KEY))?;
        Ok(Target { key, end: keys.next(), command: Vec::new() })
    }

    pub(super) fn for_etcdctl(self, variables: Keys) -> Result<Target, Failure> {
        if self.escaped.as_ref().is_some_and(Vec::is_empty) {
            return Err(Failure::usage(NO_COMMAND));
        }
        if variables.key.is_none() && variables.end.is_some() {
            return Err(Failure::usage(ONLY_END));
        }
        if variables.key.is_some() && self.keys.key.is_some() {
            return Err(Failure::usage(TWO_KEYS));
        }

        let Keys { key, end } = if variables.key.is_some() { variables } else { self.keys };
        let key = key.ok_or_else(|| Failure::usage(NO_KEY))?;
        Ok(Target { key, end, command: self.escaped.unwrap_or_default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(text: &str) -> Vec<OsString> {
        text.split_whitespace().map(OsString::from).collect()
    }

    fn keys(text: &str) -> Keys {
        let mut words = split(text).into_iter();
        Keys { key: words.next(), end: words.next() }
    }

    fn words(line: &str) -> Words {
        match line.split_once("--") {
            Some((before, after)) => Words { keys: keys(before), escaped: Some(split(after)) },
            None => Words { keys: keys(line), escaped: None },
        }
    }

    /// Returns the target of a line in which only a command follows `--`.
    fn target(line: &str) -> Target {
        let Words { keys, escaped } = words(line);
        Target { key: keys.key.unwrap(), end: keys.end, command: escaped.unwrap_or_default() }
    }

    #[track_caller]
    fn assert_meaning(found: Result<Target, Failure>, expected: Result<&str, &str>, line: &str) {
        let found = found.map_err(|failure| failure.to_string());
        assert_eq!(found, expected.map(target).map_err(str::to_owned), "{line}");
    }

    #[test]
    fn a_command_is_never_the_end_of_a_range() {
        for (line, for_quorate, for_etcdctl) in [
            ("", Err(NO_KEY), Err(NO_KEY)),
            ("a", Ok("a"), Ok("a")),
            ("a z", Ok("a z"), Ok("a z")),
            ("a --", Ok("a"), Err(NO_COMMAND)),
            ("-- -a", Ok("-a"), Err(NO_KEY)),
            ("-- -a z", Ok("-a z"), Err(NO_KEY)),
            ("-- a sh run", Err(AMBIGUOUS), Err(NO_KEY)),
            ("a -- run", Err(AMBIGUOUS), Ok("a -- run")),
            ("a z -- sh run", Err(AMBIGUOUS), Ok("a z -- sh run")),
        ] {
            assert_meaning(words(line).for_quorate(), for_quorate, line);
            assert_meaning(words(line).for_etcdctl(Keys::default()), for_etcdctl, line);
        }
    }

    #[test]
    fn etcdctls_variables_replace_the_keys() {
        for (variables, line, expected) in [
            (keys("a"), "", Ok("a")),
            (keys("a z"), "-- sh run", Ok("a z -- sh run")),
            (keys("a"), "b", Err(TWO_KEYS)),
            (Keys { key: None, end: Some("z".into()) }, "a", Err(ONLY_END)),
        ] {
            assert_meaning(words(line).for_etcdctl(variables), expected, line);
        }
    }
}

//! The reasons why a member cannot start with its settings.

use std::fmt::{self, Display};
use std::{slice, vec};

/// A reason why a member cannot start. It is displayed as `cause; remedy`.
#[derive(Clone, Debug)]
pub struct Problem {
    /// The name of the setting, without dashes. A problem of a whole source or port has none.
    pub setting: Option<String>,
    /// A description of the fault.
    pub cause: String,
    /// The fix. It is missing if the cause is another crate's error, whose text may include one.
    pub remedy: Option<String>,
    /// The other settings that contribute to the fault.
    related: Vec<String>,
    is_usage_error: bool,
}

impl Problem {
    /// Creates a problem of one setting.
    pub(crate) fn new(setting: &str, cause: impl Display, remedy: impl Display) -> Self {
        Self::general(cause, remedy).of(setting)
    }

    /// Creates a problem that belongs to no single setting.
    pub fn general(cause: impl Display, remedy: impl Display) -> Self {
        Self { remedy: Some(remedy.to_string()), ..Self::from_error(cause) }
    }

    /// Creates a problem from an error that has no separate remedy.
    pub fn from_error(error: impl Display) -> Self {
        let cause = error.to_string();
        Self { setting: None, cause, remedy: None, related: Vec::new(), is_usage_error: false }
    }

    /// Marks the problem as an error in the syntax of a flag or a variable.
    pub(crate) fn into_usage_error(self) -> Self {
        Self { is_usage_error: true, ..self }
    }

    /// Adds another setting that contributes to the fault.
    pub(crate) fn involving(mut self, setting: &str) -> Self {
        self.related.push(setting.to_owned());
        self
    }

    /// Returns the names of all settings that contribute to the fault.
    pub(crate) fn settings(&self) -> impl Iterator<Item = &String> {
        self.setting.iter().chain(&self.related)
    }

    /// Attributes the problem to a setting.
    pub(crate) fn of(self, setting: &str) -> Self {
        Self { setting: Some(setting.to_owned()), ..self }
    }

    /// Prefixes the cause with its location, such as a line.
    pub(crate) fn at(self, location: impl Display) -> Self {
        Self { cause: format!("{location}: {}", self.cause), ..self }
    }

    /// Attributes the problem to a setting that its cause does not name yet.
    pub(crate) fn at_flag(self, setting: &str) -> Self {
        self.at(format!("--{setting}")).of(setting)
    }

    /// Returns whether the syntax of a flag or a variable is wrong.
    pub fn is_usage_error(&self) -> bool {
        self.is_usage_error
    }
}

impl Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.remedy {
            Some(remedy) => write!(f, "{}; {remedy}", self.cause),
            None => f.write_str(&self.cause),
        }
    }
}

impl std::error::Error for Problem {}

/// Problems in the order of their discovery. They are displayed one to a line.
#[derive(Clone, Debug, Default)]
pub struct Problems(Vec<Problem>);

impl Problems {
    /// Returns whether there is no problem.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns an iterator over the problems.
    pub fn iter(&self) -> slice::Iter<'_, Problem> {
        self.0.iter()
    }

    /// Adds the problems of another member, except for those that the members have in common.
    pub fn merge(&mut self, other: Self) {
        for problem in other {
            if !self.iter().any(|known| known.cause == problem.cause) {
                self.0.push(problem);
            }
        }
    }

    /// Adds a problem, unless one of its settings already has one. A second one usually follows
    /// from the first, because the checks continue without the faulty value.
    pub(crate) fn push(&mut self, problem: Problem) {
        let is_faulty = |name| self.iter().any(|known| known.setting.as_ref() == Some(name));
        let is_repeated = problem.settings().any(is_faulty);
        if !is_repeated {
            self.0.push(problem);
        }
    }

    /// Returns the value of a check, or records its problem.
    pub(crate) fn check<T>(&mut self, result: Result<T, Problem>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(problem) => {
                self.push(problem);
                None
            }
        }
    }

    /// Returns `value` if there is no problem.
    pub(crate) fn into_result<T>(self, value: T) -> Result<T, Self> {
        if self.is_empty() { Ok(value) } else { Err(self) }
    }
}

impl From<Problem> for Problems {
    fn from(problem: Problem) -> Self {
        Self(vec![problem])
    }
}

impl Extend<Problem> for Problems {
    fn extend<I: IntoIterator<Item = Problem>>(&mut self, problems: I) {
        for problem in problems {
            self.push(problem);
        }
    }
}

impl IntoIterator for Problems {
    type Item = Problem;
    type IntoIter = vec::IntoIter<Problem>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines: Vec<_> = self.iter().map(Problem::to_string).collect();
        f.write_str(&lines.join("\n"))
    }
}

impl std::error::Error for Problems {}

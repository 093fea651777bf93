//! The origins of the effective values of settings.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use crate::Problem;

/// The variable with the defaults of an image.
pub(crate) const DEFAULTS_VARIABLE: &str = "QUORATE_DEFAULTS";

/// The source of a setting. It is displayed as the user wrote it, but without the value.
#[derive(Clone, Debug)]
pub(crate) enum Origin {
    /// The default of a member that is started as etcd.
    EtcdDefault,
    /// A flag in the variable with the defaults of an image.
    Defaults,
    /// A flag, by its name without dashes.
    Flag(String),
    /// A `QUORATE_…` variable.
    Variable(String),
    /// An `ETCD_…` variable.
    EtcdVariable(String),
    /// A line in one of quorate's files. The first line is 1.
    Line { file: PathBuf, line: usize },
    /// A key in etcd's file.
    EtcdKey { file: PathBuf, key: String },
    /// An item in a list of feature gates.
    Gate { gate: String, list: Box<Self> },
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EtcdDefault => f.write_str("the default"),
            Self::Defaults => f.write_str(DEFAULTS_VARIABLE),
            Self::Flag(name) => write!(f, "--{name}"),
            Self::Variable(name) | Self::EtcdVariable(name) => f.write_str(name),
            Self::Line { file, line } => write!(f, "{}, line {line}", file.display()),
            Self::EtcdKey { file, key } => write!(f, "'{key}' in {}", file.display()),
            Self::Gate { gate, list } => write!(f, "{gate} in {list}"),
        }
    }
}

impl Origin {
    /// Returns whether the origin is a part of a file.
    pub(crate) fn is_in_file(&self) -> bool {
        match self {
            Self::Line { .. } | Self::EtcdKey { .. } => true,
            Self::Gate { list, .. } => list.is_in_file(),
            Self::EtcdDefault
            | Self::Defaults
            | Self::Flag(_)
            | Self::Variable(_)
            | Self::EtcdVariable(_) => false,
        }
    }
}

/// The origins of the effective values that are no flags, by the names of their settings.
///
/// The checks write each setting as its flag. This type corrects that for the other sources.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origins(BTreeMap<String, Origin>);

impl Origins {
    pub(crate) fn record(&mut self, name: &str, origin: &Origin) {
        if !matches!(origin, Origin::Flag(_) | Origin::EtcdDefault) {
            self.0.insert(name.to_owned(), origin.clone());
        }
    }

    /// Returns whether a setting has its value from the defaults of an image.
    pub(crate) fn is_default(&self, name: &str) -> bool {
        matches!(self.0.get(name), Some(Origin::Defaults))
    }

    /// Returns a setting's flag, or else its origin and its name.
    pub(crate) fn label(&self, name: &str) -> String {
        match self.0.get(name) {
            Some(origin) => format!("{origin}: {name}"),
            None => format!("--{name}"),
        }
    }

    /// Prefixes a problem with the origins of its settings, whose names then lose their dashes.
    pub(crate) fn locate(&self, mut problem: Problem) -> Problem {
        let mut cause = problem.cause.clone();
        let mut origins = Vec::new();

        for name in problem.settings() {
            let Some(origin) = self.0.get(name) else { continue };
            cause = cause.replace(&format!("--{name}"), name);
            origins.push(origin.to_string());
        }

        // One line of a cluster file can set several settings.
        origins.dedup();
        problem.cause = cause;
        if origins.is_empty() { problem } else { problem.at(origins.join(" and ")) }
    }
}

//! The form in which every source yields its settings, and the origins of the effective values.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;

use super::etcd::flags;
use crate::Problem;

/// The value of a flag, a variable or a key.
#[derive(Clone, Debug)]
pub(crate) struct Setting {
    /// The flag's name, without dashes and without an optional `experimental-`.
    pub(super) name: String,
    /// The value in the syntax of the command line. It may be a path that is not UTF-8.
    pub(super) value: OsString,
    pub(super) origin: Origin,
}

impl Setting {
    pub(super) fn new(name: &str, value: impl Into<OsString>, origin: Origin) -> Self {
        let name = match flags::find(name) {
            Some((flag, _)) => flag.name,
            None => name,
        };
        Self { name: name.to_owned(), value: value.into(), origin }
    }
}

/// The source of a setting. It is displayed as the user wrote it, but without the value.
#[derive(Clone, Debug)]
pub(super) enum Origin {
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
            Self::Defaults => f.write_str(super::defaults::VARIABLE),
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
    pub(super) fn is_in_file(&self) -> bool {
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
    pub(super) fn record(&mut self, setting: &Setting) {
        if !matches!(setting.origin, Origin::Flag(_) | Origin::EtcdDefault) {
            self.0.insert(setting.name.clone(), setting.origin.clone());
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

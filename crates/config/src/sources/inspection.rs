//! The settings of another process, which `migrate check` reads as a member would.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use quorate_server::ServerConfig;

use super::etcd::flags::{self, Kind};
use super::{CommandLine, Configuration, Environment, etcd};
use crate::sources::setting::Setting;
use crate::{Problem, Problems};

/// The inputs of an etcd process.
#[derive(Debug, Default)]
pub struct Invoked {
    /// The arguments after the program's name.
    pub arguments: Vec<OsString>,
    /// The variables.
    pub environment: Environment,
    /// The path at which this process finds etcd's root directory.
    pub root: PathBuf,
    /// The path at which this process finds etcd's working directory.
    pub working_directory: PathBuf,
}

impl Invoked {
    /// Replaces the paths in a setting with those at which this process finds the same files.
    pub(super) fn locate(&self, setting: &mut Setting) {
        let Some((flag, _)) = flags::find(&setting.name) else { return };
        if setting.value.is_empty() {
            return;
        }

        match flag.kind {
            Kind::File => setting.value = self.locate_file(setting.value.as_ref()).into(),
            Kind::Tokens => {
                let text = setting.value.to_string_lossy();
                let options: Vec<_> = text.split(',').map(|text| self.locate_key(text)).collect();
                setting.value = options.join(",").into();
            }
            Kind::Text | Kind::Switch | Kind::Number | Kind::Duration => {}
        }
    }

    /// Returns the path at which this process finds a file of etcd.
    pub(super) fn locate_file(&self, path: &Path) -> PathBuf {
        match path.strip_prefix("/") {
            Ok(below_root) => self.root.join(below_root),
            Err(_) => self.working_directory.join(path),
        }
    }

    /// Locates the file of the token options `pub-key` and `priv-key`, and keeps any other option.
    fn locate_key(&self, option: &str) -> String {
        let Some((kind, path)) = option.split_once("-key=") else { return option.to_owned() };
        format!("{kind}-key={}", self.locate_file(path.as_ref()).display())
    }
}

impl Configuration {
    /// Reads the flags, the variables and the YAML file of an etcd.
    ///
    /// # Errors
    /// Fails if the process is no member, or its file is unusable as a whole.
    pub fn of_etcd(invoked: &Invoked) -> Result<Self, Problem> {
        let line = CommandLine::read(&invoked.arguments);
        if line.subcommand.is_some() {
            return Err(Problem::general("the command is not that of a member", "pass its flags"));
        }
        let mut problems = unusable_arguments(&line);

        // The environment may be that of a client command, whose QUORATE_CERTS is not a member's.
        let mut environment = invoked.environment.clone();
        environment.retain(|name, _| name.to_string_lossy().starts_with(etcd::VARIABLE_PREFIX));

        let configuration = Self::read_with(line, &environment, Some(invoked))?;
        problems.extend(configuration.problems);
        Ok(Self { problems, ..configuration })
    }

    /// Validates the settings and loads their files, as a member in `data_dir` would. Adds the
    /// problems and the warnings to `self`.
    ///
    /// The result has defaults for faulty values, and lacks faulty files. It is `None` if a problem
    /// prevents the loading.
    pub fn rehearse(&mut self, data_dir: &Path) -> Option<ServerConfig> {
        self.flags.settings.data_dir = Some(data_dir.to_owned());

        let plan = self.validate()?;
        self.warnings.extend_from_slice(plan.warnings());
        Some(plan.load_valid_files(&mut self.problems))
    }
}

/// Returns the problems of the flags that are unknown or lack their value.
fn unusable_arguments(line: &CommandLine) -> Problems {
    let mut problems = Problems::default();

    for argument in &line.others {
        // The other unknown arguments are values, which may be secrets.
        if argument.as_encoded_bytes().starts_with(b"-") {
            let cause = format!("{} is unknown", argument.display());
            problems.push(Problem::general(cause, "remove it"));
        }
    }

    if let Some(name) = &line.incomplete {
        problems.push(Problem::new(name, format!("--{name} has no value"), "add one"));
    }

    problems
}

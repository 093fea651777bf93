//! The sources of a member's settings, and their precedence.
//!
//! In ascending order of precedence, the sources are the defaults of an image, quorate's file, the
//! `QUORATE_…` variables, the `ETCD_…` variables, the flags, and etcd's file. The last three first
//! pass through etcd's table.

mod command_line;
pub(crate) mod defaults;
mod etcd;
mod file;
mod inspection;
mod setting;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::builder::Resettable;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Args, FromArgMatches};

pub use self::command_line::{CommandLine, Invocation};
use self::etcd::Translation;
pub use self::etcd::parse_boolean;
use self::file::ClusterFile;
pub use self::inspection::Invoked;
use self::setting::Setting;
use crate::help::ShowDefault;
use crate::log::{Logging, OUTPUT_DEFAULT};
use crate::origin::{Origin, Origins};
use crate::{Plan, Problem, Problems, Settings, url_password};

/// The variables of a process.
pub type Environment = BTreeMap<OsString, OsString>;

/// The arguments of `serve`, which are the settings and the file that has further ones.
#[derive(Args, Debug, Default)]
pub struct ServeFlags {
    /// File that describes the whole cluster, in TOML or JSON; flags and environment variables
    /// override it. Validate it with 'quorate config check FILE'
    #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
    config: Option<PathBuf>,

    /// The member of the cluster file to run, by name or by zero-based index
    #[arg(long, value_name = "NAME|INDEX", env = "QUORATE_MEMBER", requires = "config")]
    member: Option<String>,

    /// Log destinations, comma-separated: stderr, stdout or files
    #[arg(long, value_name = "OUTPUTS", env = "QUORATE_LOG_OUTPUTS", value_delimiter = ',')]
    #[arg(show_default = OUTPUT_DEFAULT)]
    pub log_outputs: Vec<String>,

    /// The settings that a file can also have.
    #[command(flatten)]
    pub settings: Settings,
}

/// The settings of all sources. The methods are here, in `defaults.rs` and in `inspection.rs`.
#[derive(Debug, Default)]
pub struct Configuration {
    /// The values that could be parsed.
    pub flags: ServeFlags,
    /// The options of the log.
    pub logging: Logging,
    /// The warnings to log once the log has started.
    pub warnings: Vec<String>,
    /// The problems of the sources. [`Self::plan`] adds those of the validation.
    pub problems: Problems,
    /// True if there is a problem in a source that can configure the log, which is any but
    /// quorate's file.
    has_early_problem: bool,
    /// The names of the settings that any source has set.
    given: BTreeSet<String>,
    origins: Origins,
    extent: Extent,
}

/// The part of the settings that could be read.
#[derive(Clone, Copy, Debug, Default)]
enum Extent {
    /// All sources.
    #[default]
    Complete,
    /// All but the member's entry in a cluster file, because the list is faulty or lacks it.
    WithoutMember,
    /// All but quorate's file, which is unusable as a whole.
    WithoutFile,
}

impl Configuration {
    /// Reads the sources of the member that `line` starts.
    ///
    /// # Errors
    /// Fails if etcd's file is unusable as a whole. The result lists all other problems.
    pub fn read(line: CommandLine, environment: &Environment) -> Result<Self, Problem> {
        Self::read_with(line, environment, None)
    }

    /// Reads the sources as `quorate serve` would with these flags, whose names have no dashes.
    ///
    /// # Errors
    /// As for [`Self::read`].
    pub fn of_flags(
        flags: Vec<(&str, OsString)>,
        environment: &Environment,
    ) -> Result<Self, Problem> {
        let mut line = CommandLine::read(&["serve".into()]);
        for (name, value) in flags {
            line.settings.push(Setting::new(name, value, Origin::Flag(name.to_owned())));
        }
        Self::read(line, environment)
    }

    /// Returns the configuration of each member in one of quorate's files, without other sources.
    ///
    /// # Errors
    /// Fails if the file is unusable as a whole.
    pub fn all_in_file(path: &Path) -> Result<Vec<Self>, Problems> {
        let mut problems = Problems::default();
        let cluster = file::read(path, &mut problems)?;

        let configure = |extent, settings: &[Setting]| {
            let mut configuration = Self { problems: problems.clone(), extent, ..Self::default() };
            configuration.apply(settings);
            configuration
        };

        // A faulty list of members must not hide the problems of the shared settings.
        if cluster.members.is_empty() {
            return Ok(vec![configure(Extent::WithoutMember, &cluster.common)]);
        }

        let all_settings = cluster.members.iter().map(|listed| cluster.settings(listed, false));
        Ok(all_settings.map(|settings| configure(Extent::Complete, &settings)).collect())
    }

    /// Starts the log of the member, and returns the configuration.
    ///
    /// # Errors
    /// Returns all problems, if the log cannot start or its own settings may be faulty.
    pub fn start_log(mut self) -> Result<Self, Problems> {
        if !self.has_early_problem {
            let Err(problem) = self.logging.start("info", &self.flags.log_outputs) else {
                return Ok(self);
            };
            self.problems.push(self.origins.locate(problem));
        }

        self.validate();
        Err(self.problems)
    }

    /// Applies the defaults and validates the settings, without binding ports or writing files.
    ///
    /// # Errors
    /// Returns all problems of the sources and of the settings.
    pub fn plan(mut self) -> Result<Plan, Problems> {
        match self.validate() {
            Some(plan) => self.problems.into_result(plan),
            None => Err(self.problems),
        }
    }

    /// Records the problems of the settings. Returns a plan if defaults can replace all faulty
    /// values.
    fn validate(&mut self) -> Option<Plan> {
        let settings = &self.flags.settings;
        let mut found = Problems::default();

        let plan = match self.extent {
            Extent::Complete => Plan::new(settings, self.origins.clone(), &mut found),
            Extent::WithoutMember => {
                Plan::check_shared(settings, &mut found);
                None
            }
            // Without the file, the problems would be those of the defaults.
            Extent::WithoutFile => None,
        };

        self.add_located(found);
        plan
    }

    /// Records the problems of a check, with the origins of their settings.
    fn add_located(&mut self, found: Problems) {
        self.problems.extend(found.into_iter().map(|problem| self.origins.locate(problem)));
    }

    /// Reads all sources. If they belong to another `process`, its files are located first.
    fn read_with(
        line: CommandLine,
        environment: &Environment,
        process: Option<&Invoked>,
    ) -> Result<Self, Problem> {
        let variables = own_variables(environment);
        let Translation { settings, has_etcd_defaults, wal_dir, warnings, problems } =
            Translation::new(line, environment, &variables, process)?;

        // The sources are chained in rising order of precedence.
        let defaults = if has_etcd_defaults { etcd::defaults() } else { Vec::new() };
        let given = keep_last(defaults.into_iter().chain(variables).chain(settings));

        let mut configuration = Self { warnings, problems, ..Self::default() };
        configuration.flags.settings.has_etcd_defaults = has_etcd_defaults;
        configuration.flags.settings.etcd_wal_dir = wal_dir;
        configuration.apply(&given);
        configuration.check_member_has_file();
        configuration.check_log(process);

        // quorate's file cannot configure the log, so its problems are not early problems.
        configuration.has_early_problem = !configuration.problems.is_empty();

        if let Some(path) = configuration.flags.config.clone() {
            let added = configuration.add_file(&path, &given);
            if let Err(problem) = added {
                configuration.problems.push(problem);
                configuration.extent = Extent::WithoutFile;
            }
        }

        configuration.add_defaults(environment);
        Ok(configuration)
    }

    /// Parses each value into its field. A faulty value is recorded, and leaves its field as it is.
    fn apply(&mut self, settings: &[Setting]) {
        let mut parser = value_parser();

        for setting in settings {
            self.given.insert(setting.name.clone());
            self.origins.record(&setting.name, &setting.origin);

            // This check comes first, because the problem of an invalid value shows that value.
            if let Some(flag) = own_flag(&parser, &setting.name)
                && let Err(problem) = url_password::check_flag(flag, &setting.value)
            {
                self.problems.push(self.origins.locate(problem));
            } else if let Err(error) = self.parse_value(&mut parser, setting) {
                self.problems.push(self.origins.locate(invalid_value(setting, &error)));
            }
        }
    }

    /// Runs the parser of a setting's flag, so that a value has one syntax in all sources.
    fn parse_value(
        &mut self,
        parser: &mut clap::Command,
        setting: &Setting,
    ) -> Result<(), clap::Error> {
        // clap runs the parser of a flag only for an argument that names the flag.
        let mut argument = OsString::from(format!("--{}=", setting.name));
        argument.push(&setting.value);
        let matches = parser.try_get_matches_from_mut([argument])?;

        self.flags.update_from_arg_matches(&matches)?;
        self.logging.update_from_arg_matches(&matches)
    }

    /// Rejects `--member` without `--config`.
    fn check_member_has_file(&mut self) {
        if self.flags.member.is_some() && self.flags.config.is_none() {
            let problem =
                Problem::new("member", "--member requires a cluster file", "set --config");
            self.problems.push(self.origins.locate(problem.into_usage_error()));
        }
    }

    /// Checks the settings of the log, which may belong to another `process`.
    fn check_log(&mut self, process: Option<&Invoked>) {
        let found = self.logging.check(&self.flags.log_outputs, |path| match process {
            Some(process) => process.locate_file(path),
            None => path.to_owned(),
        });
        self.add_located(found);
    }

    /// Adds the settings of quorate's file, except for those that other sources have `given`.
    fn add_file(&mut self, path: &Path, given: &[Setting]) -> Result<(), Problem> {
        let cluster = file::read(path, &mut self.problems)?;

        let mut settings = self.select_member(&cluster);
        settings.retain(|setting| given.iter().all(|other| other.name != setting.name));
        self.apply(&settings);
        Ok(())
    }

    /// Returns the settings of the selected member, or else those that all members share.
    fn select_member(&mut self, cluster: &ClusterFile) -> Vec<Setting> {
        let Settings { name, certs, .. } = &self.flags.settings;
        let has_certs = certs.is_some();

        let selected = cluster.select(self.flags.member.as_deref(), name.as_deref());
        let selected = selected.map_err(|problem| self.origins.locate(problem));
        let Some(listed) = self.problems.check(selected).flatten() else {
            self.extent = Extent::WithoutMember;
            return cluster.common.clone();
        };

        // Without --member, --name selects the member and may be a list index.
        self.flags.settings.name = Some(listed.name.clone());
        cluster.settings(listed, has_certs)
    }
}

/// Converts the error of a flag's parser.
fn invalid_value(setting: &Setting, error: &clap::Error) -> Problem {
    let Setting { name, value, origin } = setting;

    let problem = if error.kind() == ErrorKind::InvalidUtf8 {
        // The value may be a password.
        Problem::new(name, format!("--{name} is not valid text"), "use UTF-8")
    } else {
        let cause = format!("invalid value '{}' for --{name}", value.display());
        Problem::new(name, cause, expected_form(error))
    };

    if origin.is_in_file() { problem } else { problem.into_usage_error() }
}

/// Returns the remedy for a value that the parser of a flag has rejected.
fn expected_form(error: &clap::Error) -> String {
    if let Some(ContextValue::Strings(choices)) = error.get(ContextKind::ValidValue)
        && !choices.is_empty()
    {
        return format!("use one of {}", choices.join(", "));
    }

    match error.source() {
        Some(form) => form.to_string(),
        None => "see 'quorate serve --help' for its form".to_owned(),
    }
}

/// Returns a command with all flags that `serve` accepts.
fn serve_command() -> clap::Command {
    Logging::augment_args(ServeFlags::augment_args(clap::Command::new("serve")))
}

/// Returns a command that parses one flag at a time, and yields no value for any other flag.
fn value_parser() -> clap::Command {
    serve_command().no_binary_name(true).mut_args(|flag| {
        flag.env(None::<&str>).default_value(None::<&str>).requires(Resettable::<clap::Id>::Reset)
    })
}

/// Returns the flag of `serve` with this name.
fn own_flag<'a>(serve: &'a clap::Command, name: &str) -> Option<&'a clap::Arg> {
    serve.get_arguments().find(|flag| flag.get_long() == Some(name))
}

/// Returns the settings of the `QUORATE_…` variables. As in etcd, an empty variable is unset.
fn own_variables(environment: &Environment) -> Vec<Setting> {
    let mut settings = Vec::new();

    for flag in serve_command().get_arguments() {
        if let Some(name) = flag.get_long()
            && let Some(variable) = flag.get_env()
            && let Some(value) = environment.get(variable)
            && !value.is_empty()
        {
            let origin = Origin::Variable(variable.display().to_string());
            settings.push(Setting::new(name, value, origin));
        }
    }

    settings
}

/// Keeps the last value of each setting, and sorts the settings by name.
fn keep_last(settings: impl IntoIterator<Item = Setting>) -> Vec<Setting> {
    let mut by_name = BTreeMap::new();
    for setting in settings {
        by_name.insert(setting.name.clone(), setting);
    }
    by_name.into_values().collect()
}

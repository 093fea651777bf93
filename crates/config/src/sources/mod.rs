//! The sources of a member's settings, and their precedence.
//!
//! In ascending order of precedence, the sources are quorate's file, the `QUORATE_…` variables, the
//! `ETCD_…` variables, the flags, and etcd's file. The last three first pass through etcd's table.

mod command_line;
mod etcd;
mod file;
mod inspection;
mod setting;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::builder::Resettable;
use clap::error::ErrorKind;
use clap::{Args, FromArgMatches};

pub use self::command_line::{CommandLine, Invocation};
use self::etcd::Translation;
pub use self::etcd::parse_boolean;
use self::file::File;
pub use self::inspection::Invoked;
use self::setting::{Origin, Setting};
use crate::log::Logging;
use crate::{Plan, Problem, Problems, Settings};

/// The variables of a process.
pub type Environment = BTreeMap<OsString, OsString>;

/// The arguments of `serve`, which are the settings and the file that has further ones.
#[derive(Args, Debug, Default)]
pub struct ServeFlags {
    /// Configuration file for this member or the whole cluster; flags and environment variables
    /// override it. Validate it with 'quorate config check FILE'
    #[arg(long, value_name = "FILE", env = "QUORATE_CONFIG")]
    config: Option<PathBuf>,

    /// The member of the cluster file to run, by name or by zero-based index
    #[arg(long, value_name = "NAME|INDEX", env = "QUORATE_MEMBER", requires = "config")]
    member: Option<String>,

    /// Log destinations, comma-separated: stderr, stdout or files [default: stderr]
    #[arg(long, value_name = "OUTPUTS", env = "QUORATE_LOG_OUTPUTS", value_delimiter = ',')]
    pub log_outputs: Vec<String>,

    /// The settings that a file can also have.
    #[command(flatten)]
    pub settings: Settings,
}

/// The settings of all sources. The methods are in this file and in `inspection.rs`.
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
    pub has_early_problem: bool,
    /// True if quorate's file is unusable as a whole.
    lacks_file: bool,
}

impl Configuration {
    /// Reads the sources of the member that `line` starts.
    ///
    /// # Errors
    /// Fails if etcd's file is unusable as a whole. The result lists all other problems.
    pub fn read(line: CommandLine, environment: &Environment) -> Result<Self, Problem> {
        Self::read_with(line, environment, None)
    }

    /// Returns the configuration of each member in one of quorate's files, without other sources.
    ///
    /// # Errors
    /// Fails if the file is unusable as a whole.
    pub fn all_in_file(path: &Path) -> Result<Vec<Self>, Problems> {
        let mut problems = Problems::default();
        let file = File::read(path, &mut problems)?;

        let mut configurations = Vec::new();
        for settings in file.all_members() {
            let mut configuration = Self { problems: problems.clone(), ..Self::default() };
            configuration.apply(&settings);
            configurations.push(configuration);
        }
        Ok(configurations)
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
        // Without the file, the problems would be those of the defaults.
        if self.lacks_file {
            return None;
        }
        Plan::new(&self.flags.settings, &mut self.problems)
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

        // quorate's file cannot configure the log, so its problems are not early problems.
        configuration.has_early_problem = !configuration.problems.is_empty();

        let Some(path) = configuration.flags.config.clone() else { return Ok(configuration) };
        let added = configuration.add_file(&path, &given);
        if let Err(problems) = added {
            configuration.problems.extend(problems);
            configuration.lacks_file = true;
        }

        Ok(configuration)
    }

    /// Parses each value into its field. A faulty value is recorded, and leaves its field as it is.
    fn apply(&mut self, settings: &[Setting]) {
        let mut parser = value_parser();

        for setting in settings {
            let Err(error) = self.parse_value(&mut parser, setting) else { continue };

            let problem = Problem::from_usage(error).of(&setting.name);
            if matches!(setting.origin, Origin::Line { .. }) {
                self.problems.push(problem.at(&setting.origin));
            } else {
                self.problems.push(problem);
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
            let text = "--member requires a cluster file; set --config\n";
            let error = clap::Error::raw(ErrorKind::MissingRequiredArgument, text);
            self.problems.push(Problem::from_usage(error).of("member"));
        }
    }

    /// Adds the settings of quorate's file, except for those that other sources have `given`.
    fn add_file(&mut self, path: &Path, given: &[Setting]) -> Result<(), Problems> {
        let member = self.flags.member.as_deref();
        let Settings { name, certs, .. } = &self.flags.settings;

        let mut settings = match File::read(path, &mut self.problems)? {
            File::Member(_) if member.is_some() => return Err(not_a_cluster_file(path).into()),
            File::Member(settings) => settings,
            File::Cluster(cluster) => {
                let listed = cluster.select(member, name.as_deref())?;
                let settings = cluster.settings(listed, certs.is_some());

                // Without --member, --name selects the member and may be a list index.
                self.flags.settings.name = Some(listed.name.clone());
                settings
            }
        };

        settings.retain(|setting| given.iter().all(|other| other.name != setting.name));
        self.apply(&settings);
        Ok(())
    }
}

fn not_a_cluster_file(path: &Path) -> Problem {
    let file = path.display();
    Problem::new(
        "member",
        format!("--member requires a cluster file, but {file} configures a single member"),
        "list the members under [[member]], or use --name",
    )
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

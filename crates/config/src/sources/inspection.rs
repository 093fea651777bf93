//! The steps of `serve` for the settings of another process, which continue after an error.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Error, Result, anyhow, ensure};
use clap::FromArgMatches;
use quorate_server::ServerConfig;

use super::{CommandLine, Compatibility, Environment, Setting, Sources, apply, effective};
use crate::settings::{Settings, serve_flags};

/// The words in the flags that depend on each other. Without one of them, others would be invalid.
const INTERDEPENDENT: [&str; 6] = ["urls", "cluster", "cert", "-file", "auto-tls", "--name"];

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
    fn locate(&self, setting: &mut Setting) {
        let locate = |path: &Path| match path.strip_prefix("/") {
            Ok(below) => self.root.join(below),
            Err(_) => self.working_directory.join(path),
        };
        if setting.name.ends_with("-file") && !setting.value.is_empty() {
            setting.value = locate(setting.value.as_ref()).into();
        } else if setting.name == "auth-token" {
            let option = |text: &str| match text.split_once("-key=") {
                Some((kind, path)) => format!("{kind}-key={}", locate(path.as_ref()).display()),
                None => text.to_owned(),
            };
            let options: Vec<_> = setting.value.to_string_lossy().split(',').map(option).collect();
            setting.value = options.join(",").into();
        }
    }
}

/// The settings of an etcd, with all errors and warnings that they would cause in `serve`.
#[derive(Debug, Default)]
pub struct Inspection {
    /// The reasons why a member would not start.
    pub errors: Vec<Error>,
    /// The warnings that a member would log.
    pub warnings: Vec<String>,
    /// The valid settings.
    pub settings: Settings,
    /// The arguments of `serve` that produce `settings`.
    arguments: Vec<OsString>,
}

impl Inspection {
    /// Reads the flags, the variables and the YAML file. Fails if a whole source is unusable.
    pub fn read(invoked: &Invoked) -> Result<Self> {
        let serve = serve_flags();
        let line = CommandLine::read(&invoked.arguments, &serve);
        ensure!(line.subcommand.is_none(), "the command is not that of a member; pass its flags");
        let mut inspection = Self::default();
        // The other unknown arguments are values, which may be secrets.
        let unknown = line.others.iter().filter(|it| it.as_encoded_bytes().starts_with(b"-"));
        let unknown = unknown.map(|flag| anyhow!("{} is unknown; remove it", flag.display()));
        let incomplete = line.incomplete.map(|flag| anyhow!("{flag} has no value; add one"));
        inspection.errors.extend(unknown.chain(incomplete));

        let mut environment = invoked.environment.clone();
        environment.retain(|_, value| !value.is_empty());
        let sources = Sources { environment, serve: &serve };
        // The file must be located before it is read, even if a variable names it.
        let is_file = |setting: &Setting| setting.name == "config-file";
        let mut flags: Vec<_> = sources.variables(&mut Vec::new());
        flags.retain(is_file);
        flags.extend(line.settings);
        flags.iter_mut().filter(|it| is_file(it)).for_each(|file| invoked.locate(file));
        let mut compatibility = Compatibility { has_etcd_defaults: true, ..Default::default() };
        for mut setting in effective(sources.collect(flags, &mut compatibility)?)? {
            invoked.locate(&mut setting);
            let argument = apply(setting, &mut compatibility);
            match argument.and_then(|argument| parse(argument.as_slice()).map(|_| argument)) {
                Ok(argument) => inspection.arguments.extend(argument),
                Err(error) => inspection.errors.push(error),
            }
        }
        inspection.warnings = compatibility.warnings;
        inspection.settings = parse(&inspection.arguments)?;
        Ok(inspection)
    }

    /// Validates the settings and loads their files, as a member in `data_dir` would. The result
    /// lacks the files that have errors. Returns `None` if an error prevents the loading.
    pub fn load(&mut self, data_dir: &Path) -> Option<ServerConfig> {
        let mut plan = loop {
            let planned = parse(&self.arguments).and_then(|settings| {
                let data_dir = Some(data_dir.to_owned());
                Settings { data_dir, has_etcd_defaults: true, ..settings }.plan()
            });
            let error = match planned {
                Ok(plan) => break plan,
                Err(error) => error,
            };
            // The next attempt omits the flags that the error names, and so finds the next error.
            let (text, count) = (format!("{error:#}"), self.arguments.len());
            self.errors.push(error);
            self.arguments.retain(|argument| {
                let argument = argument.to_string_lossy();
                let flag = argument.split('=').next().unwrap_or_default();
                !text.contains(flag) || INTERDEPENDENT.iter().any(|word| flag.contains(word))
            });
            if self.arguments.len() == count {
                return None;
            }
        };
        self.warnings.extend_from_slice(plan.warnings());
        let results = plan.security.load(&mut plan.config);
        self.errors.extend(results.into_iter().filter_map(Result::err));
        Some(plan.config)
    }
}

/// Parses arguments of `serve`, and ignores the variables of this process.
fn parse(arguments: &[OsString]) -> Result<Settings> {
    let serve = serve_flags().no_binary_name(true).mut_args(|flag| flag.env(None::<&str>));
    let parsed = serve.try_get_matches_from(arguments);
    parsed.and_then(|matches| Settings::from_arg_matches(&matches)).map_err(|error| {
        let text = error.to_string();
        anyhow!("{}", text.lines().next().unwrap_or_default().trim_start_matches("error: "))
    })
}

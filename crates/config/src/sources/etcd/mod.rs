//! The settings that follow etcd's rules: the flags, the `ETCD_…` variables and the YAML file.
//!
//! One table (`flags.rs`) decides which of them are honoured. Messages about the others never
//! contain a value, which may be a secret.

mod adapters;
mod document;
pub(super) mod flags;
mod yaml;

use std::fmt::Display;
use std::path::{Path, PathBuf};

use self::flags::{CONFIG_FILE, FEATURE_GATES, Flag, Kind, Rule};
use super::{CommandLine, Environment, Invoked, keep_last};
use crate::origin::Origin;
use crate::sources::setting::Setting;
use crate::{Problem, Problems, url_password};

/// The start of the names of etcd's variables.
pub(super) const VARIABLE_PREFIX: &str = "ETCD_";

/// Parses a boolean in Go's syntax.
pub fn parse_boolean(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

/// Returns the defaults of the log for a member that is started as etcd.
pub(super) fn defaults() -> Vec<Setting> {
    vec![Setting::new("log-format", "json", Origin::EtcdDefault)]
}

/// The result of etcd's rules.
#[derive(Debug, Default)]
pub(super) struct Translation {
    /// The honoured settings, and the flags that only quorate has.
    pub(super) settings: Vec<Setting>,
    /// True if the member was started without `serve`, or with etcd's file.
    pub(super) has_etcd_defaults: bool,
    /// The value of `--wal-dir`, which is used only to import etcd's data.
    pub(super) wal_dir: Option<PathBuf>,
    pub(super) warnings: Vec<String>,
    pub(super) problems: Problems,
}

impl Translation {
    /// Reads etcd's variables, flags and YAML file, and applies the rules of [`flags`] to the
    /// effective value of each setting.
    ///
    /// `process` is the etcd to which the sources belong, unless they are this process's own.
    /// Fails if etcd's file is unusable as a whole.
    pub(super) fn new(
        line: CommandLine,
        environment: &Environment,
        own_variables: &[Setting],
        process: Option<&Invoked>,
    ) -> Result<Self, Problem> {
        let mut translation =
            Self { has_etcd_defaults: line.subcommand.is_none(), ..Self::default() };
        let has_own_file =
            own_variables.iter().chain(&line.settings).any(|setting| setting.name == "config");

        // The flags come last, because the last value of a setting is the effective one.
        let mut given = translation.variables(environment, has_own_file);
        given.extend(line.settings);

        if let Some(mut file) = take_config_file(&mut given) {
            if has_own_file {
                let cause = "--config and --config-file are both set";
                return Err(Problem::new(CONFIG_FILE, cause, "remove one of them"));
            }
            check_no_password(&file)?;
            if let Some(process) = process {
                process.locate(&mut file);
            }
            translation.replace_by_file(&mut given, file.value.as_ref())?;
        }

        for mut setting in keep_last(translation.split_gates(given)) {
            if let Some(process) = process {
                process.locate(&mut setting);
            }
            match check_conflict(&setting, own_variables) {
                Ok(()) => translation.add(setting),
                Err(problem) => translation.problems.push(problem),
            }
        }

        if translation.has_etcd_defaults {
            let warning = adapters::count_revisions(&mut translation.settings);
            translation.warnings.extend(warning);
        }

        Ok(translation)
    }

    /// Returns the `ETCD_…` variables that apply, and warns of the others.
    fn variables(&mut self, environment: &Environment, has_own_file: bool) -> Vec<Setting> {
        let mut settings = Vec::new();
        let mut unknown = Vec::new();

        for (variable, value) in environment.iter().filter(|(_, value)| !value.is_empty()) {
            let variable = variable.to_string_lossy().into_owned();
            let Some(name) = variable.strip_prefix(VARIABLE_PREFIX) else { continue };

            let name = name.to_ascii_lowercase().replace('_', "-");
            if flags::find(&name).is_some() {
                settings.push(Setting::new(&name, value, Origin::EtcdVariable(variable)));
            } else {
                unknown.push(variable);
            }
        }
        self.warn_of_ignored(unknown, "etcd has no such setting");

        // Variables meant for an etcd on the same host must not override quorate's own file.
        if has_own_file {
            self.ignore(settings, "--config is set");
            return Vec::new();
        }

        // The scripts that set these variables create root themselves, and fail if it exists.
        if self.has_etcd_defaults {
            let for_scripts = settings
                .extract_if(.., |setting| flag_of(setting).is_some_and(|flag| flag.is_for_scripts));
            let reason = "as with etcd, a script must enable users; or set QUORATE_ROOT_PASSWORD";
            self.ignore(for_scripts, reason);
        }

        settings
    }

    /// Replaces the settings for which etcd's file has a key with the contents of that file.
    fn replace_by_file(&mut self, given: &mut Vec<Setting>, path: &Path) -> Result<(), Problem> {
        let replaced = given
            .extract_if(.., |setting| flag_of(setting).is_some_and(|flag| !flag.is_for_scripts));
        self.ignore(replaced, "as in etcd, --config-file replaces flags and variables");

        given.extend(yaml::read(path, &mut self.warnings, &mut self.problems)?);
        self.has_etcd_defaults = true;
        Ok(())
    }

    /// Replaces each list of feature gates with one setting per gate, because the lists add up.
    fn split_gates(&mut self, given: Vec<Setting>) -> Vec<Setting> {
        let mut settings = Vec::new();

        for setting in given {
            if setting.name != FEATURE_GATES {
                settings.push(setting);
                continue;
            }

            if let Err(problem) = check_no_password(&setting) {
                self.problems.push(problem);
                continue;
            }

            let list = setting.value.to_string_lossy().replace(' ', "");
            for item in list.split(',').filter(|item| !item.is_empty()) {
                let gate = self.problems.check(parse_gate(item, &setting.origin));
                settings.extend(gate);
            }
        }

        settings
    }

    /// Honours, ignores or refuses a setting, according to its rule in [`flags`].
    fn add(&mut self, mut setting: Setting) {
        // A flag that only `serve` has needs no translation.
        let Some((flag, rule)) = flags::find(&setting.name) else {
            self.settings.push(setting);
            return;
        };

        if flag.is_secret && matches!(setting.origin, Origin::Flag(_)) {
            let remedy = format!("use --{}-file", flag.name);
            return self.refuse(&setting, "other users can read a command line", &remedy);
        }

        // To etcd, an empty value means the default. `serve` validates it, if the flag is its own.
        let is_empty = setting.value.is_empty() && flag.kind != Kind::Tokens;
        if is_empty && (self.has_etcd_defaults || rule != Rule::Honoured) {
            return;
        }

        if flag.kind == Kind::Switch
            && let Some(is_on) = setting.value.to_str().and_then(parse_boolean)
        {
            setting.value = is_on.to_string().into();
        }

        match rule {
            Rule::Honoured => self.honour(setting, flag),
            // The neutral value requests the behaviour that quorate has anyway.
            Rule::Ignored(_) | Rule::Refused { .. } if setting.value == flag.neutral => {}
            Rule::Ignored(reason) => self.ignore([setting], reason),
            Rule::OnlyForImport(reason) => {
                self.wal_dir = Some(setting.value.clone().into());
                self.ignore([setting], reason);
            }
            Rule::Refused { reason, remedy } => self.refuse(&setting, reason, remedy),
        }
    }

    fn honour(&mut self, mut setting: Setting, flag: Flag) {
        if self.has_etcd_defaults && flag.kind == Kind::Number {
            adapters::normalize_number(&mut setting);
        }

        if self.has_etcd_defaults
            && let Some(adapt) = flag.adapter
        {
            let warning = adapt(&mut setting);
            self.warnings.extend(warning);
        }
        self.settings.push(setting);
    }

    fn refuse(&mut self, setting: &Setting, reason: &str, remedy: &str) {
        let cause = format!("{} cannot be used: {reason}", setting.origin);
        self.problems.push(Problem::new(&setting.name, cause, remedy));
    }

    fn ignore(&mut self, settings: impl IntoIterator<Item = Setting>, reason: &str) {
        self.warn_of_ignored(settings.into_iter().map(|setting| setting.origin), reason);
    }

    /// Adds one warning for all these origins, if there are any.
    fn warn_of_ignored(&mut self, origins: impl IntoIterator<Item = impl Display>, reason: &str) {
        let origins: Vec<_> = origins.into_iter().map(|origin| origin.to_string()).collect();
        let verb = match origins.len() {
            0 => return,
            1 => "is",
            _ => "are",
        };
        self.warnings.push(format!("{} {verb} ignored: {reason}", origins.join(", ")));
    }
}

/// Returns the table's entry for a setting, unless only quorate has it.
fn flag_of(setting: &Setting) -> Option<Flag> {
    flags::find(&setting.name).map(|(flag, _)| flag)
}

/// Refuses a URL with a password, in a setting that the translation itself uses.
fn check_no_password(setting: &Setting) -> Result<(), Problem> {
    url_password::check(&setting.origin.to_string(), &setting.value.to_string_lossy())
}

/// Removes the settings that name etcd's file, and returns the last one that is not empty.
fn take_config_file(settings: &mut Vec<Setting>) -> Option<Setting> {
    let files = settings.extract_if(.., |setting| setting.name == CONFIG_FILE);
    files.filter(|file| !file.value.is_empty()).last()
}

/// Parses an item of the form `Gate=true` from the list of feature gates at `list`.
fn parse_gate(item: &str, list: &Origin) -> Result<Setting, Problem> {
    let (gate, value) = item.split_once('=').unwrap_or((item, ""));
    let name = flags::name_of_gate(gate);
    let origin = Origin::Gate { gate: gate.to_owned(), list: Box::new(list.clone()) };

    if flags::find(&name).is_none() {
        return Err(Problem::new(&name, format!("{origin} is unknown"), "correct or remove it"));
    }
    if parse_boolean(value).is_none() {
        let remedy = format!("use {gate}=true or false");
        return Err(Problem::new(&name, format!("{origin} is invalid"), remedy));
    }

    Ok(Setting::new(&name, value, origin))
}

/// Rejects an `ETCD_…` variable that contradicts a `QUORATE_…` variable. Either may be a default
/// from an image or a unit file, so neither can take precedence.
fn check_conflict(setting: &Setting, own_variables: &[Setting]) -> Result<(), Problem> {
    let Setting { name, value, origin } = setting;

    if matches!(origin, Origin::EtcdVariable(_))
        && let Some(own) = own_variables.iter().find(|own| own.name == *name)
        && own.value != *value
    {
        return Err(Problem::new(
            name,
            format!("{origin} and {} differ", own.origin),
            format!("set one of them to the empty string, or use --{name}"),
        ));
    }

    Ok(())
}

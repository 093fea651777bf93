//! The translation of etcd's flags, `ETCD_…` variables and YAML file into flags of `serve`.
//!
//! Settings from all three sources pass through one table (`flags.rs`). `clap` then validates the
//! honoured ones. Messages about the others never contain a value, which may be a secret.

mod command_line;
mod flags;
mod inspection;
#[cfg(test)]
mod tests;
mod yaml;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use clap::error::ErrorKind;

use super::limits::REQUEST_BYTES;
use command_line::CommandLine;
use flags::{Kind, Rule};
pub use inspection::{Inspection, Invoked};

/// The variables of a process.
pub type Environment = BTreeMap<OsString, OsString>;

/// The action that a command line requests.
#[derive(Debug)]
pub enum Invocation {
    /// A request for the version in etcd's format.
    Version,
    /// A command line for `clap`, including the program's name.
    Command(Vec<OsString>, Compatibility),
}

/// The results of the translation that are not flags.
#[derive(Debug, Default)]
pub struct Compatibility {
    /// True if the member was started without `serve`, or with etcd's file.
    pub has_etcd_defaults: bool,
    /// The value of `--wal-dir`, which is used only to import etcd's data.
    pub wal_dir: Option<PathBuf>,
    /// The warnings to log once logging has started.
    pub warnings: Vec<String>,
}

/// The value of a flag, a variable or a key.
#[derive(Debug)]
struct Setting {
    /// The flag's name, without an optional `experimental-`.
    name: String,
    value: OsString,
    /// The setting as the user wrote it, for messages.
    origin: String,
}

impl Setting {
    fn new(name: &str, value: impl Into<OsString>, origin: String) -> Self {
        let name = flags::find(name).map_or(name, |(flag, _)| flag.name).to_owned();
        Self { name, value: value.into(), origin }
    }
}

/// Translates a command line that starts a member, and returns any other unchanged. `serve` has all
/// flags of that subcommand.
pub fn translate(
    arguments: Vec<OsString>,
    mut environment: Environment,
    serve: &clap::Command,
) -> Result<Invocation> {
    let program = arguments.first().cloned().unwrap_or_default();
    let line = CommandLine::read(arguments.get(1..).unwrap_or_default(), serve);
    let starts_member = match &line.subcommand {
        Some(name) if name == "gateway" || name == "grpc-proxy" => {
            bail!("quorate has no '{}'; run that command with etcd's binary", name.display())
        }
        Some(name) => name == "serve",
        None => line.has_member_flag || Path::new(&program).ends_with("etcd"),
    };
    let mut compatibility = Compatibility::default();
    if !starts_member {
        return Ok(Invocation::Command(arguments, compatibility));
    }
    let mut arguments = vec![program, "serve".into()];
    if !line.others.is_empty() {
        return Ok(Invocation::Command([arguments, line.others].concat(), compatibility));
    }
    if let Some(flag) = line.incomplete {
        let text = format!("{flag} has no value; use {flag}=VALUE\n");
        bail!(clap::Error::raw(ErrorKind::InvalidValue, text));
    }
    if line.has_version_flag {
        return Ok(Invocation::Version);
    }
    environment.retain(|_, value| !value.is_empty());
    compatibility.has_etcd_defaults = line.subcommand.is_none();
    let sources = Sources { environment, serve };
    for setting in effective(sources.collect(line.settings, &mut compatibility)?)? {
        sources.check_conflict(&setting)?;
        arguments.extend(apply(setting, &mut compatibility)?);
    }
    Ok(Invocation::Command(arguments, compatibility))
}

fn own_flag<'a>(serve: &'a clap::Command, name: &str) -> Option<&'a clap::Arg> {
    serve.get_arguments().find(|argument| argument.get_long() == Some(name))
}

/// The sources of settings other than the command line.
struct Sources<'a> {
    /// The variables that are not empty.
    environment: Environment,
    serve: &'a clap::Command,
}

impl Sources<'_> {
    /// Returns the settings of all sources, in ascending order of precedence.
    fn collect(
        &self,
        flags: Vec<Setting>,
        compatibility: &mut Compatibility,
    ) -> Result<Vec<Setting>> {
        let Compatibility { has_etcd_defaults, warnings, .. } = compatibility;
        let mut settings = self.variables(warnings);
        let has_own_file =
            self.has_own_variable("config") || flags.iter().any(|flag| flag.name == "config");
        // Variables meant for an etcd on the same host must not override quorate's own file.
        if has_own_file {
            warnings.extend(ignored(settings.drain(..).map(|it| it.origin), "--config is set"));
        }
        // The scripts that set these variables create root themselves, and fail if it exists.
        let is_for_script =
            |it: &mut Setting| *has_etcd_defaults && it.name.starts_with("root-password");
        let passwords = settings.extract_if(.., is_for_script).map(|it| it.origin);
        let reason = "as with etcd, a script must enable users; or set QUORATE_ROOT_PASSWORD";
        warnings.extend(ignored(passwords, reason));
        settings.extend(flags);
        let files = settings.extract_if(.., |setting| setting.name == "config-file");
        if let Some(file) = files.filter(|file| !file.value.is_empty()).last() {
            ensure!(!has_own_file, "--config and --config-file are both set; remove one of them");
            // etcd's file has no key for the password.
            let replaced = settings.extract_if(.., |Setting { name, .. }| {
                flags::find(name).is_some() && !name.starts_with("root-password")
            });
            let reason = "as in etcd, --config-file replaces flags and variables";
            warnings.extend(ignored(replaced.map(|setting| setting.origin), reason));
            settings.extend(yaml::read(Path::new(&file.value), warnings)?);
            *has_etcd_defaults = true;
        }
        if *has_etcd_defaults && !self.has_own_variable("log-format") {
            settings.insert(0, Setting::new("log-format", "json", "the default".into()));
        }
        Ok(settings)
    }

    /// Returns the `ETCD_…` variables.
    fn variables(&self, warnings: &mut Vec<String>) -> Vec<Setting> {
        let (mut settings, mut unknown) = (Vec::new(), Vec::new());
        for (variable, value) in &self.environment {
            let variable = variable.to_string_lossy().into_owned();
            let Some(name) = variable.strip_prefix("ETCD_") else { continue };
            match flags::find(&name.to_ascii_lowercase().replace('_', "-")) {
                Some((flag, _)) => settings.push(Setting::new(flag.name, value, variable)),
                None => unknown.push(variable),
            }
        }
        warnings.extend(ignored(unknown, "etcd has no such setting"));
        settings
    }

    /// Rejects an `ETCD_…` variable that contradicts a `QUORATE_…` variable. Either may be a
    /// default from an image or a unit file, so neither can take precedence.
    fn check_conflict(&self, Setting { name, value, origin }: &Setting) -> Result<()> {
        let own = own_flag(self.serve, name).and_then(clap::Arg::get_env);
        if let Some(own) = own.filter(|_| origin.starts_with("ETCD_")) {
            ensure!(
                self.environment.get(own).is_none_or(|other| other == value),
                "{origin} and {} differ; set one of them to the empty string, or use --{name}",
                own.display()
            );
        }
        Ok(())
    }

    fn has_own_variable(&self, flag: &str) -> bool {
        let variable = own_flag(self.serve, flag).and_then(clap::Arg::get_env);
        variable.is_some_and(|variable| self.environment.contains_key(variable))
    }
}

/// Returns one warning for all these settings, if there are any.
fn ignored(origins: impl IntoIterator<Item = String>, reason: &str) -> Option<String> {
    let origins: Vec<_> = origins.into_iter().collect();
    let verb = if origins.len() == 1 { "is" } else { "are" };
    (!origins.is_empty()).then(|| format!("{} {verb} ignored: {reason}", origins.join(", ")))
}

/// Keeps the last value of each setting. Each feature gate is a separate setting.
fn effective(settings: Vec<Setting>) -> Result<impl Iterator<Item = Setting>> {
    let mut by_name = BTreeMap::new();
    for setting in settings {
        if setting.name != "feature-gates" {
            by_name.insert(setting.name.clone(), setting);
            continue;
        }
        let pairs = setting.value.to_string_lossy().replace(' ', "");
        for pair in pairs.split(',').filter(|pair| !pair.is_empty()) {
            let (gate, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = match gate {
                "SetMemberLocalAddr" => "set-member-localaddr".to_owned(),
                "LeaseCheckpoint" => "enable-lease-checkpoint".to_owned(),
                _ => format!("feature-gates={gate}"),
            };
            let origin = format!("{gate} in {}", setting.origin);
            ensure!(flags::find(&name).is_some(), "{origin} is unknown; correct or remove it");
            ensure!(boolean(value).is_some(), "{origin} is invalid; use {gate}=true or false");
            by_name.insert(name.clone(), Setting { name, value: value.into(), origin });
        }
    }
    Ok(by_name.into_values())
}

/// Applies the table to a setting. If the setting is honoured, returns the argument for `serve`.
fn apply(setting: Setting, compatibility: &mut Compatibility) -> Result<Option<OsString>> {
    let Setting { name, mut value, origin } = setting;
    ensure!(
        name != "root-password" || !origin.starts_with("--"),
        "{origin} cannot be used: other users can read a command line; use --root-password-file"
    );
    if let Some((flag, rule)) = flags::find(&name) {
        // An empty --auth-token disables passwords and tokens.
        let is_unset = value.is_empty() && name != "auth-token";
        if is_unset && (compatibility.has_etcd_defaults || rule != Rule::Honoured) {
            return Ok(None);
        }
        if flag.kind == Kind::Switch {
            value = value.to_str().and_then(boolean).map_or(value, OsString::from);
        }
        if name == "wal-dir" {
            compatibility.wal_dir = Some(value.clone().into());
        }
        match rule {
            Rule::Honoured => {}
            Rule::Ignored(_) | Rule::Refused(_) if value == flag.neutral => return Ok(None),
            Rule::Ignored(reason) => {
                compatibility.warnings.extend(ignored([origin], reason));
                return Ok(None);
            }
            Rule::Refused(reason) => bail!("{origin} cannot be used: {reason}"),
        }
    }
    // The libraries would log every HTTP/2 frame, and etcd's sample file selects this level.
    if compatibility.has_etcd_defaults && name == "log-level" && value == "debug" {
        value = "info,quorate=debug".into();
    }
    // Many deployments of etcd set a generous limit that their requests never reach.
    let bytes_max = *REQUEST_BYTES.end();
    if compatibility.has_etcd_defaults
        && name == "max-request-bytes"
        && value.to_string_lossy().parse().is_ok_and(|bytes: usize| bytes_max < bytes)
    {
        let warning = format!("{origin} is lowered to {bytes_max}: larger requests are rejected");
        compatibility.warnings.push(warning);
        value = bytes_max.to_string().into();
    }
    let mut argument = OsString::from(format!("--{name}="));
    argument.push(value);
    Ok(Some(argument))
}

/// Normalizes a boolean in Go's syntax.
pub fn boolean(text: &str) -> Option<&'static str> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some("true"),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some("false"),
        _ => None,
    }
}

//! The user and the variables with which systemd starts this host's member.
//!
//! systemd itself reports the unit, so that the result includes every drop-in. Only the files with
//! variables are read here, because systemd reads them anew at each start.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_config::Environment;

use crate::account::Account;

/// The name of the packages' unit.
pub(super) const UNIT: &str = "quorate.service";

/// This directory exists if the host was booted with systemd.
const SYSTEMD_DIRECTORY: &str = "/run/systemd/system";

const PROPERTIES: &str = "LoadState,ExecStart,User,WorkingDirectory,Environment,EnvironmentFiles";

/// The settings of [`UNIT`].
#[derive(Debug)]
pub(super) struct Service {
    pub(super) user: Account,
    pub(super) working_directory: PathBuf,
    pub(super) environment: Environment,
}

impl Service {
    /// Returns this host's service, or the reason why its settings are unknown.
    pub(super) fn installed() -> Result<Self, String> {
        if !Path::new(SYSTEMD_DIRECTORY).is_dir() {
            return Err(format!("this host has no {UNIT}"));
        }

        let mut show = Command::new("systemctl");
        show.args(["show", "--property", PROPERTIES, UNIT]);
        let output = show.output().map_err(|error| format!("systemctl cannot run ({error})"))?;
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            return Err(format!("systemctl cannot show {UNIT} ({})", error.trim()));
        }

        Self::of_properties(&String::from_utf8_lossy(&output.stdout))
    }

    /// Interprets the output of `systemctl show`.
    fn of_properties(properties: &str) -> Result<Self, String> {
        let first = |name| values(properties, name).next().unwrap_or_default();

        if first("LoadState") != "loaded" {
            return Err(format!("this host has no usable {UNIT}"));
        }

        // systemd prints the arguments without their quotes, so flags could only be guessed.
        if !is_plain_serve(first("ExecStart")) {
            return Err(format!("{UNIT} runs another command than a plain 'quorate serve'"));
        }

        let user = Some(first("User")).filter(|user| !user.is_empty()).unwrap_or("0");
        let user = Account::find(user)
            .ok_or_else(|| format!("{UNIT} runs as the user {user}, which /etc/passwd lacks"))?;

        // The mark in front means that the directory may be missing.
        let directory = first("WorkingDirectory").trim_start_matches('!');
        if directory.starts_with('~') {
            return Err(format!("{UNIT} has no absolute working directory"));
        }
        let working_directory = Path::new("/").join(directory);

        let mut environment = assignments(first("Environment"), char::is_whitespace);
        for file in values(properties, "EnvironmentFiles").filter(|file| !file.is_empty()) {
            environment.extend(read_variables(file)?);
        }

        Ok(Self { user, working_directory, environment })
    }
}

/// Returns the values of a property, which has one line for each of them.
fn values<'a>(properties: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    properties.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix('='))
}

/// Returns whether a value of `ExecStart` runs `quorate serve` without flags.
fn is_plain_serve(exec_start: &str) -> bool {
    let arguments = exec_start.split(" ; ").find_map(|field| field.strip_prefix("argv[]="));
    let program = arguments.and_then(|arguments| arguments.strip_suffix(" serve"));
    program.is_some_and(|program| !program.contains(' ') && Path::new(program).ends_with("quorate"))
}

/// Reads the file that a value of `EnvironmentFiles` names.
fn read_variables(value: &str) -> Result<Environment, String> {
    let (path, option) = value.rsplit_once(" (ignore_errors=").unwrap_or((value, ""));

    // systemd expands a pattern, so its files must not count as missing.
    let is_optional = option == "yes)" && !path.contains(['*', '?', '[']);

    match fs::read(path) {
        Ok(bytes) => Ok(assignments(&String::from_utf8_lossy(&bytes), |letter| letter == '\n')),
        Err(error) if error.kind() == ErrorKind::NotFound && is_optional => Ok(Environment::new()),
        Err(error) => {
            Err(format!("{UNIT} has its settings in {path}, which is unreadable ({error})"))
        }
    }
}

/// Parses assignments such as `NAME="a value"`, with the quotes, escapes and comments of systemd.
/// `is_end` accepts the characters that separate them. The last value of a name wins.
fn assignments(text: &str, is_end: fn(char) -> bool) -> Environment {
    let mut environment = Environment::new();
    let mut rest = text.trim_start();

    while !rest.is_empty() {
        if rest.starts_with(['#', ';']) {
            rest = rest.split_once('\n').unwrap_or_default().1.trim_start();
            continue;
        }

        let assignment = take_assignment(&mut rest, is_end);
        if let Some((name, value)) = assignment.split_once('=') {
            environment.insert(name.trim().into(), value.trim().into());
        }
        rest = rest.trim_start();
    }

    environment
}

/// Removes the first assignment from `text`, and returns it without its quotes and escapes.
fn take_assignment(text: &mut &str, is_end: fn(char) -> bool) -> String {
    let mut assignment = String::new();
    let mut quote = None;
    let mut letters = text.chars();

    while let Some(letter) = letters.next() {
        // A quote inside a value is an ordinary character.
        let value = assignment.split_once('=').map(|(_, value)| value);
        let may_quote = value.unwrap_or(&assignment).trim().is_empty();

        match (quote, letter) {
            (Some(open), _) if letter == open => quote = None,
            (None | Some('"'), '\\') => {
                assignment.extend(letters.next().filter(|escaped| *escaped != '\n'));
            }
            (None, '"' | '\'') if may_quote => quote = Some(letter),
            (None, _) if is_end(letter) => break,
            _ => assignment.push(letter),
        }
    }

    *text = letters.as_str();
    assignment
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOADED: &str = "LoadState=loaded\nExecStart={ path=/usr/bin/quorate ; \
                          argv[]=/usr/bin/quorate serve ; ignore_errors=no ; pid=0 }\n";

    fn listed(environment: &Environment) -> Vec<String> {
        let pairs = environment.iter();
        pairs.map(|(name, value)| format!("{}={}", name.display(), value.display())).collect()
    }

    #[test]
    fn a_file_overrides_the_variables_of_the_unit() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("default");
        let text = "#A=it's unset\n; B=0\n B = \"two\nlines\" \nC=it's\r\nD=0\nD='\\1'\nE=a\\\nb";
        fs::write(&file, text).unwrap();

        let file = file.display();
        let properties = format!(
            "{LOADED}User=\nWorkingDirectory=!/srv\nEnvironment=\"A=a \\\"b\" B=unit\n\
             EnvironmentFiles={file} (ignore_errors=no)\n\
             EnvironmentFiles={file}.missing (ignore_errors=yes)\n"
        );

        let service = Service::of_properties(&properties).unwrap();
        assert_eq!(service.user.user_id, 0);
        assert_eq!(service.working_directory, Path::new("/srv"));
        let expected = ["A=a \"b", "B=two\nlines", "C=it's", "D=\\1", "E=ab"];
        assert_eq!(listed(&service.environment), expected);
    }

    #[test]
    fn unknown_settings_are_not_guessed() {
        for (properties, reason) in [
            ("LoadState=not-found".to_owned(), "no usable"),
            (LOADED.replace(" serve", " serve --data-dir /srv"), "another command"),
            (LOADED.replace("]=/usr", "]=env A=b /usr"), "another command"),
            (format!("{LOADED}User=no such user"), "/etc/passwd lacks"),
            (format!("{LOADED}WorkingDirectory=~"), "working directory"),
            (format!("{LOADED}EnvironmentFiles=/missing/file (ignore_errors=no)"), "unreadable"),
            (format!("{LOADED}EnvironmentFiles=/missing/* (ignore_errors=yes)"), "unreadable"),
        ] {
            let error = Service::of_properties(&properties).unwrap_err();
            assert!(error.contains(reason), "{properties}: {error}");
        }
    }
}

//! Configuration files: format detection, and errors with line numbers. There are three formats:
//!
//! - The settings of one member: TOML whose keys are the names of the flags.
//! - A cluster: TOML with a list `[[member]]` ([`cluster_file`]).
//! - A cluster as JSON: `{"addresses": [{"ip": …, "port": …, "internal_port": …}, …]}`
//!   ([`addresses`]).

mod addresses;
mod cluster_file;

use std::path::{Path, PathBuf};

use anyhow::{Context, Error, Result, anyhow, ensure};
use clap::{ArgMatches, Args, FromArgMatches};
use serde::de::DeserializeOwned;

use super::Settings;
use cluster_file::ClusterFile;

/// The hint for errors about keys.
const SEE_HELP: &str = "see 'quorate serve --help' for the keys";

/// The arguments of `serve`, which are the settings and the file that has further ones.
#[derive(Args, Debug)]
pub struct Sources {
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

    #[command(flatten)]
    settings: Settings,
}

impl Sources {
    /// Returns the settings of all sources. `flags` are the matches from which `self` was parsed.
    pub fn read(self, flags: &ArgMatches) -> Result<Settings> {
        match &self.config {
            Some(path) => Settings::with_file(flags, path, self.member.as_deref()),
            None => Ok(self.settings),
        }
    }
}

/// A parsed configuration file.
#[derive(Debug)]
enum File {
    /// The settings of one member.
    Member(Settings),
    /// A cluster.
    Cluster(ClusterFile),
}

impl File {
    /// Reads a file in any of the formats.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid. The one-line message has the file name and, for
    /// an invalid file, the line number.
    fn read(path: &Path) -> Result<Self> {
        let text = std::fs::read_to_string(path)
            .with_context(|| format!("the configuration file {} cannot be read", path.display()))?;
        let text = Text { path, text: &text };
        // A TOML document cannot begin with a brace.
        if text.text.trim_start().starts_with('{') || path.extension().is_some_and(is_json) {
            return addresses::read(&text).map(Self::Cluster);
        }
        let table: toml::Table = text.toml(SEE_HELP)?;
        if cluster_file::is_cluster_file(&table) {
            return cluster_file::read(&text).map(Self::Cluster);
        }
        text.toml(SEE_HELP).map(Self::Member)
    }
}

fn is_json(extension: &std::ffi::OsStr) -> bool {
    extension.eq_ignore_ascii_case("json")
}

impl Settings {
    /// Reads a file, and overrides it with the flags and variables in `flags`. `member` selects a
    /// member of a cluster file.
    pub fn with_file(flags: &ArgMatches, path: &Path, member: Option<&str>) -> Result<Self> {
        match File::read(path)? {
            File::Member(mut settings) => {
                ensure!(
                    member.is_none(),
                    "--member requires a cluster file, but {} configures a single member; list the \
                     members under [[member]], or use --name",
                    path.display()
                );
                settings.update_from_arg_matches(flags)?;
                Ok(settings)
            }
            File::Cluster(cluster) => {
                let given = Self::from_arg_matches(flags)?;
                let requested = given.name.as_deref();
                let listed = cluster.find(path, member.or(requested))?;
                ensure!(
                    member.is_none() || requested.is_none_or(|name| name == listed.name),
                    "--name is {}, but --member selects {} from {}; remove one of the flags",
                    requested.unwrap_or_default(),
                    listed.name,
                    path.display()
                );
                let mut settings = cluster.settings(listed, given.certs.is_some());
                settings.update_from_arg_matches(flags)?;
                // Without --member, --name selects the member and may be a list index.
                Ok(Self { name: Some(listed.name.clone()), ..settings })
            }
        }
    }

    /// Returns the settings of each member in a file.
    pub fn all_in_file(path: &Path) -> Result<Vec<Self>> {
        Ok(match File::read(path)? {
            File::Member(settings) => vec![settings],
            File::Cluster(cluster) => {
                cluster.members.iter().map(|listed| cluster.settings(listed, false)).collect()
            }
        })
    }
}

/// The path and contents of a file, for errors with line numbers.
#[derive(Clone, Copy, Debug)]
struct Text<'a> {
    path: &'a Path,
    text: &'a str,
}

impl Text<'_> {
    /// Returns the one-based line number of a byte offset.
    fn line(&self, at: usize) -> usize {
        let before = self.text.as_bytes().iter().take(at);
        1 + before.filter(|byte| **byte == b'\n').count()
    }

    /// Returns an error that is prefixed with the path and the line number.
    fn invalid(&self, line: usize, what: impl std::fmt::Display) -> Error {
        anyhow!("{}, line {line}: {what}", self.path.display())
    }

    /// Parses the text as TOML. `help` is appended to an error.
    fn toml<T: DeserializeOwned>(&self, help: &str) -> Result<T> {
        toml::from_str(self.text).map_err(|error| {
            let line = error.span().map_or(1, |span| self.line(span.start));
            self.invalid(line, format!("{}; {help}", error.message().replace('\n', " ")))
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Parses the flags of `serve`, without the variables of this process.
    fn flags(line: &[&str]) -> ArgMatches {
        let command = Settings::augment_args(clap::Command::new("serve").no_binary_name(true));
        command.mut_args(|flag| flag.env(None::<&str>)).get_matches_from(line)
    }

    /// Writes a file with this name and text, and loads the settings of `member` from it.
    pub(crate) fn settings(name: &str, text: &str, member: Option<&str>) -> Result<Settings> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        Settings::with_file(&flags(&[]), &path, member)
    }

    /// Returns the one-line error for an invalid file, without the directory of the path.
    pub(crate) fn load_error(name: &str, text: &str, member: Option<&str>) -> String {
        let error = format!("{:#}", settings(name, text, member).unwrap_err());
        assert_eq!(error.lines().count(), 1, "{error}");
        error[error.find(name).unwrap()..].to_owned()
    }

    #[test]
    fn flags_come_before_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("quorate.toml");
        std::fs::write(&path, "name = 'b'\nelection-timeout = 300").unwrap();
        let both = Settings::with_file(&flags(&["--name=a"]), &path, None).unwrap();
        assert_eq!((both.name.as_deref(), both.election_timeout), (Some("a"), Some(300)));
    }

    #[test]
    fn flags_come_before_a_cluster_file_except_for_the_name() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "[[member]]\nname = 'n1'\npeer = 'h:1'\nclient = 'h:2'\ndata-dir = 'a'\n\
                    [settings]\nmax-txn-ops = 5";
        std::fs::write(&file, text).unwrap();
        let flags = flags(&["--name=0", "--data-dir=b", "--certs=c"]);
        let both = Settings::with_file(&flags, file.path(), None).unwrap();
        assert_eq!((both.name.as_deref(), both.max_txn_ops), (Some("n1"), Some(5)));
        assert_eq!(both.data_dir, Some("b".into()));
        assert_eq!(both.initial_cluster.as_deref(), Some("n1=https://h:1"));
    }

    #[test]
    fn an_unknown_key_is_named_with_its_line() {
        let error = load_error("q.toml", "name = 'a'\nelection-time = 3", None);
        assert!(error.starts_with("q.toml, line 2: unknown field `election-time`"), "{error}");
    }

    #[test]
    fn syntax_errors_have_line_numbers() {
        let error = load_error("q.toml", "name = 'a'\n\nelection timeout = 3", None);
        assert!(error.starts_with("q.toml, line 3: "), "{error}");
    }

    #[test]
    fn the_member_flag_requires_a_cluster_file() {
        let error = settings("q.toml", "name = 'a'", Some("0")).unwrap_err().to_string();
        assert!(error.contains("list the members under [[member]], or use --name"), "{error}");
    }
}

//! Configuration files: format detection, and errors with line numbers. There are three formats:
//!
//! - The settings of one member: TOML whose keys are the names of the flags.
//! - A cluster: TOML with a list `[[member]]` ([`cluster_file`]).
//! - A cluster as JSON: `{"addresses": [{"ip": …, "port": …, "internal_port": …}, …]}`
//!   ([`addresses`]).

use std::path::{Path, PathBuf};

use anyhow::{Context, Error, Result, anyhow, ensure};
use serde::de::DeserializeOwned;

use super::cluster_file::{self, ClusterFile};
use super::{Settings, addresses};

/// The hint for errors about keys.
pub(super) const SEE_HELP: &str = "see 'quorate serve --help' for the keys";

/// A parsed configuration file.
#[derive(Debug)]
pub(crate) enum File {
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
    pub(crate) fn read(path: &Path) -> Result<Self> {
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
    /// Fills unset settings from a file. `member` selects a member of a cluster file.
    ///
    /// # Errors
    /// Fails if [`File::read`] fails or the file does not list the member.
    pub(crate) fn or_file(self, path: &Path, member: Option<&str>) -> Result<Self> {
        match File::read(path)? {
            File::Member(rest) => {
                ensure!(
                    member.is_none(),
                    "--member requires a cluster file, but {} configures a single member; list the \
                     members under [[member]], or use --name",
                    path.display()
                );
                Ok(self.or(rest))
            }
            File::Cluster(cluster) => {
                let rest = cluster.settings(path, member.or(self.name.as_deref()), &self)?;
                let (requested, found) = (self.name.as_deref(), rest.name.as_deref());
                ensure!(
                    member.is_none() || requested.is_none() || requested == found,
                    "--name is {}, but --member selects {} from {}; remove one of the flags",
                    requested.unwrap_or_default(),
                    found.unwrap_or_default(),
                    path.display()
                );
                // Without --member, --name selects the member and may be a list index. Replace it
                // with the member's name from the file.
                Ok(Self { name: None, ..self }.or(rest))
            }
        }
    }

    /// Overrides the data directory if `data_dir` is set.
    pub(super) fn with_data_dir(self, data_dir: Option<PathBuf>) -> Self {
        Self { data_dir: data_dir.or(self.data_dir), ..self }
    }
}

/// The path and contents of a file, for errors with line numbers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Text<'a> {
    pub(super) path: &'a Path,
    pub(super) text: &'a str,
}

impl Text<'_> {
    /// Returns the one-based line number of a byte offset.
    pub(super) fn line(&self, at: usize) -> usize {
        let before = self.text.as_bytes().iter().take(at);
        1 + before.filter(|byte| **byte == b'\n').count()
    }

    /// Returns an error that is prefixed with the path and the line number.
    pub(super) fn invalid(&self, line: usize, what: impl std::fmt::Display) -> Error {
        anyhow!("{}, line {line}: {what}", self.path.display())
    }

    /// Parses the text as TOML. `help` is appended to an error.
    pub(super) fn toml<T: DeserializeOwned>(&self, help: &str) -> Result<T> {
        toml::from_str(self.text).map_err(|error| {
            let line = error.span().map_or(1, |span| self.line(span.start));
            self.invalid(line, format!("{}; {help}", error.message().replace('\n', " ")))
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Writes a file with this name and text, and loads the settings of `member` from it.
    pub(crate) fn settings(name: &str, text: &str, member: Option<&str>) -> Result<Settings> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        Settings::default().or_file(&path, member)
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
        let flags = Settings { name: Some("a".into()), ..Settings::default() };
        let both = flags.or_file(&path, None).unwrap();
        assert_eq!((both.name.as_deref(), both.election_timeout), (Some("a"), Some(300)));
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

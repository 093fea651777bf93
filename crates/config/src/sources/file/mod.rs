//! The configuration files of quorate. Their problems have line numbers. There are three formats:
//!
//! - The settings of one member: TOML whose keys are the names of the flags.
//! - A cluster: TOML with a list `[[member]]` ([`cluster_file`]).
//! - A cluster as JSON: `{"addresses": [{"ip": …, "port": …, "internal_port": …}, …]}`
//!   ([`addresses`]).

mod addresses;
mod cluster_file;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use toml::Spanned;

use self::cluster_file::ClusterFile;
use super::setting::{Origin, Setting};
use crate::{Problem, Problems, Settings};

/// The remedy for a fault in a key or in its value.
const SEE_HELP: &str = "see 'quorate serve --help' for the keys";

/// The remedy for a fault in the structure of a cluster file.
const SEE_GUIDE: &str = "see docs/operating/configuration.md for the format";

/// A TOML table whose keys are the names of flags.
type Keys = BTreeMap<Spanned<String>, toml::Value>;

/// A parsed configuration file.
#[derive(Debug)]
pub(super) enum File {
    /// The settings of one member.
    Member(Vec<Setting>),
    /// A cluster.
    Cluster(ClusterFile),
}

impl File {
    /// Reads a file in any of the formats, and records the problems of single keys. Fails if the
    /// file is unusable as a whole.
    pub(super) fn read(path: &Path, problems: &mut Problems) -> Result<Self, Problems> {
        let content = read_text(path)?;
        let text = Text { path, content: &content };

        if text.is_json() {
            return addresses::read(text).map(Self::Cluster);
        }

        let keys: Keys = text.parse_toml(SEE_HELP)?;
        if cluster_file::is_cluster_file(&keys) {
            return cluster_file::read(text, problems).map(Self::Cluster);
        }

        Ok(Self::Member(text.settings(keys, "", problems)))
    }

    /// Returns the settings of each member.
    pub(super) fn all_members(self) -> Vec<Vec<Setting>> {
        match self {
            Self::Member(settings) => vec![settings],
            Self::Cluster(cluster) => {
                cluster.members.iter().map(|listed| cluster.settings(listed, false)).collect()
            }
        }
    }
}

/// Reads a configuration file of quorate or of etcd.
pub(super) fn read_text(path: &Path) -> Result<String, Problem> {
    fs::read_to_string(path).map_err(|error| {
        let file = path.display();
        Problem::from_error(format!("the configuration file {file} cannot be read: {error}"))
    })
}

/// The path and the contents of a file.
#[derive(Clone, Copy, Debug)]
struct Text<'a> {
    path: &'a Path,
    content: &'a str,
}

impl Text<'_> {
    fn is_json(self) -> bool {
        let extension = self.path.extension().unwrap_or_default();

        // A TOML document cannot begin with a brace.
        extension.eq_ignore_ascii_case("json") || self.content.trim_start().starts_with('{')
    }

    /// Returns the one-based line number of a byte offset.
    fn line_at(self, offset: usize) -> usize {
        let before = self.content.bytes().take(offset);
        1 + before.filter(|byte| *byte == b'\n').count()
    }

    fn origin(self, line: usize) -> Origin {
        Origin::Line { file: self.path.to_owned(), line }
    }

    /// Returns the origin of a value or a section of a TOML file.
    fn origin_of<T>(self, item: &Spanned<T>) -> Origin {
        self.origin(self.line_at(item.span().start))
    }

    /// Parses the text as TOML. A problem gets this `remedy`.
    fn parse_toml<T: DeserializeOwned>(self, remedy: &str) -> Result<T, Problem> {
        toml::from_str(self.content).map_err(|error| {
            let line = error.span().map_or(1, |span| self.line_at(span.start));
            Problem::general(error.message().replace('\n', " "), remedy).at(self.origin(line))
        })
    }

    /// Returns the settings of the valid keys, and records the problems of the others. The cause of
    /// each problem begins with `prefix`.
    fn settings(self, keys: Keys, prefix: &str, problems: &mut Problems) -> Vec<Setting> {
        // The problems appear in the order of their lines.
        let mut keys: Vec<_> = keys.into_iter().collect();
        keys.sort_by_key(|(key, _)| key.span().start);

        let mut settings = Vec::new();
        for (key, value) in keys {
            let origin = self.origin_of(&key);
            let name = key.get_ref();

            match flag_value(name, value) {
                Ok(value) => settings.push(Setting::new(name, value, origin)),
                Err(error) => {
                    let cause = format!("{prefix}{}", error.message().replace('\n', " "));
                    problems.push(Problem::new(name, cause, SEE_HELP).at(origin));
                }
            }
        }
        settings
    }
}

/// Converts a value to the syntax of the command line. Fails if a file must not have this key, or
/// the value has the wrong type.
fn flag_value(key: &str, value: toml::Value) -> Result<String, toml::de::Error> {
    let text = match value.as_str() {
        Some(text) => text.to_owned(),
        None => value.to_string(),
    };

    Settings::deserialize(toml::Table::from_iter([(key.to_owned(), value)]))?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use crate::sources::tests::{load_error, settings, with_file};

    #[test]
    fn flags_come_before_the_file() {
        let line = "QUORATE_MAX_TXN_OPS=7 quorate serve --name=a --config PATH";
        let text = "name = 'b'\nelection-timeout = 300\nmax-txn-ops = 5";
        let both = with_file(line, "q.toml", text).unwrap().flags.settings;

        assert_eq!(both.name.as_deref(), Some("a"));
        assert_eq!(both.max_txn_ops, Some(7));
        assert_eq!(both.election_timeout, Some(300));
    }

    #[test]
    fn flags_come_before_a_cluster_file_except_for_the_name() {
        let line = "quorate serve --name=0 --data-dir=b --certs=c --config PATH";
        let text = "[[member]]\nname = 'n1'\npeer = 'h:1'\nclient = 'h:2'\ndata-dir = 'a'\n\
                    [settings]\nmax-txn-ops = 5";
        let both = with_file(line, "c.toml", text).unwrap().flags.settings;

        assert_eq!((both.name.as_deref(), both.max_txn_ops), (Some("n1"), Some(5)));
        assert_eq!(both.data_dir, Some("b".into()));
        assert_eq!(both.initial_cluster.as_deref(), Some("n1=https://h:1"));
    }

    #[test]
    fn sizes_and_durations_may_have_units() {
        let text = "snapshot-log-bytes = '8MiB'\nclient-timeout = '1 min'";
        let settings = settings("q.toml", text, None).unwrap();

        assert_eq!(settings.snapshot_log_bytes, Some(8 << 20));
        assert_eq!(settings.client_timeout, Some(60_000));
    }

    #[test]
    fn an_invalid_key_is_named_with_its_line() {
        for (entry, cause) in [
            ("election-time = 3", "unknown field `election-time`"),
            ("root-password = 'a'", "unknown field `root-password`"),
            ("election-timeout = 'long'", "invalid type: string \"long\""),
            ("initial-cluster-state = 'old'", "unknown variant `old`"),
            ("auto-compaction-retention = -1", "auto-compaction-retention is invalid"),
        ] {
            let error = load_error("q.toml", &format!("name = 'a'\n{entry}"), None);
            assert!(error.starts_with(&format!("q.toml, line 2: {cause}")), "{error}");
            assert!(error.ends_with(super::SEE_HELP), "{error}");
        }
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

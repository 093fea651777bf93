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

use clap::Args;
use serde::de::DeserializeOwned;
use toml::Spanned;

pub(super) use self::cluster_file::ClusterFile;
use super::own_flag;
use super::setting::{Origin, Setting};
use crate::{Problem, Problems, Settings};

/// The remedy for an unknown key that resembles no setting.
const SEE_HELP: &str = "see 'quorate serve --help' for the keys";

/// The remedy for a key of the log, whose options no file can set.
const USE_LOG_FLAGS: &str = "set the log's options as flags or variables";

/// The remedy for a file that is not TOML.
const CORRECT_SYNTAX: &str = "correct the TOML, or pass a YAML file of etcd with --config-file";

/// The remedy for a fault in the structure of a cluster file.
const SEE_GUIDE: &str = "see docs/operating/configuration.md for the format";

/// The Jaro-Winkler similarity above which a known key is suggested for an unknown one.
const SIMILARITY_MIN: f64 = 0.85;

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
    pub(super) fn read(path: &Path, problems: &mut Problems) -> Result<Self, Problem> {
        let content = read_text(path)?;
        let text = Text { path, content: &content };

        if text.is_json() {
            return addresses::read(text, problems).map(Self::Cluster);
        }

        let keys: Keys = text.parse_toml(CORRECT_SYNTAX)?;
        if cluster_file::is_cluster_file(&keys) {
            return cluster_file::read(text, keys, problems).map(Self::Cluster);
        }

        Ok(Self::Member(settings(text.entries(keys), problems)))
    }

    /// Returns whether the members are known. A faulty list has none.
    pub(super) fn has_members(&self) -> bool {
        match self {
            Self::Member(_) => true,
            Self::Cluster(cluster) => !cluster.members.is_empty(),
        }
    }

    /// Returns the settings of each member. If no member is known, the only item is the settings
    /// that all would share.
    pub(super) fn all_members(self) -> Vec<Vec<Setting>> {
        match self {
            Self::Member(settings) => vec![settings],
            Self::Cluster(cluster) if cluster.members.is_empty() => vec![cluster.common],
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

    /// Returns the entries of a table in the order of their lines, which their problems then have.
    fn entries(self, keys: Keys) -> Vec<Entry> {
        let mut keys: Vec<_> = keys.into_iter().collect();
        keys.sort_by_key(|(key, _)| key.span().start);

        let mut entries = Vec::new();
        for (key, value) in keys {
            let origin = self.origin_of(&key);
            entries.push(Entry { key: key.into_inner(), value, origin });
        }
        entries
    }
}

/// A key of a TOML table, with its value.
struct Entry {
    key: String,
    value: toml::Value,
    origin: Origin,
}

impl Entry {
    /// Converts the value to the syntax of the command line, whose parser checks it later.
    /// `flags` has the settings that a file may contain.
    fn to_setting(&self, flags: &clap::Command) -> Result<Setting, Problem> {
        let text = match self.value.as_str() {
            Some(text) => text.to_owned(),
            None => self.value.to_string(),
        };
        let setting = Setting::new(&self.key, text, self.origin.clone());

        // A flag with a hidden value is a secret, which only a variable may set.
        let is_key = |flag: &&clap::Arg| !flag.is_hide_env_values_set();
        let Some(flag) = own_flag(flags, &setting.name).filter(is_key) else {
            let known = flags.get_arguments().filter(is_key).filter_map(clap::Arg::get_long);
            let remedy = if self.key.starts_with("log-") { USE_LOG_FLAGS } else { SEE_HELP };
            return Err(self.unknown(known, remedy));
        };

        // As a text, `audit-log = false` would name a file.
        let is_switch = flag.is_require_equals_set();
        let is_plain = self.value.is_str() || self.value.is_integer() || self.value.is_float();
        if is_plain || (is_switch && self.value.is_bool()) {
            return Ok(setting);
        }

        let remedy = if is_switch { "use true or false" } else { "use one string or number" };
        Err(self.wrong_type(remedy).of(&setting.name))
    }

    /// Returns the value, which must be a string.
    fn to_text(&self) -> Result<String, Problem> {
        let text = self.value.as_str().ok_or_else(|| self.wrong_type("use a string in quotes"))?;
        Ok(text.to_owned())
    }

    fn wrong_type(&self, remedy: &str) -> Problem {
        let cause = format!("{} cannot be of type {}", self.key, self.value.type_str());
        Problem::general(cause, remedy).at(&self.origin)
    }

    /// Returns the problem of an unknown key. It suggests a similar `known` key, or else `remedy`.
    fn unknown<'a>(&self, known: impl IntoIterator<Item = &'a str>, remedy: &str) -> Problem {
        let similarity = |key: &str| strsim::jaro_winkler(key, &self.key);
        let similar = known.into_iter().filter(|key| similarity(key) > SIMILARITY_MIN);
        let nearest = similar.max_by(|left, right| similarity(left).total_cmp(&similarity(right)));

        let remedy = match nearest {
            Some(key) => format!("did you mean '{key}'?"),
            None => remedy.to_owned(),
        };
        Problem::general(format!("unknown key '{}'", self.key), remedy).at(&self.origin)
    }
}

/// Returns the settings of the valid entries, and records the problems of the others.
fn settings(entries: Vec<Entry>, problems: &mut Problems) -> Vec<Setting> {
    let flags = Settings::augment_args(clap::Command::new("file"));
    entries.into_iter().filter_map(|entry| problems.check(entry.to_setting(&flags))).collect()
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
    fn each_member_of_a_cluster_file_has_its_own_leader_priority() {
        let text = "[[member]]\nname = 'a'\npeer = 'h:1'\nclient = 'h:2'\nleader-priority = 2\n\
                    [[member]]\nname = 'b'\npeer = 'h:3'\nclient = 'h:4'";
        let priority = |name| settings("c.toml", text, Some(name)).unwrap().leader_priority;
        assert_eq!([priority("a"), priority("b")], [Some(2), None]);

        let error = load_error("c.toml", &text.replace("= 2", "= -2"), Some("a"));
        assert!(error.starts_with("c.toml, line 5: ") && error.contains("from 0 to"), "{error}");
    }

    #[test]
    fn sizes_and_durations_may_have_units() {
        let text = "snapshot-log-bytes = '8MiB'\nclient-timeout = '1 min'\n\
                    quota-backend-bytes = '2GiB'\nmax-request-bytes = '2MB'\n\
                    watch-progress-notify-interval = '5s'";
        let settings = settings("q.toml", text, None).unwrap();

        assert_eq!(settings.snapshot_log_bytes, Some(8 << 20));
        assert_eq!(settings.client_timeout, Some(60_000));
        assert_eq!(settings.quota_backend_bytes, Some(2 << 30));
        assert_eq!(settings.max_request_bytes, Some(2_000_000));
        assert_eq!(settings.watch_progress_notify_interval, Some(5000));
    }

    #[test]
    fn an_invalid_key_is_named_with_its_line() {
        for (entry, expected) in [
            ("election-time = 3", "unknown key 'election-time'; did you mean 'election-timeout'?"),
            ("speed = 3", "unknown key 'speed'; see 'quorate serve --help' for the keys"),
            ("log-level = 'debug'", "set the log's options as flags or variables"),
            ("election-timeout: 1000", "pass a YAML file of etcd with --config-file"),
            ("root-password = 'a'", "did you mean 'root-password-file'?"),
            ("election-timeout = 'long'", "invalid value 'long' for election-timeout; use a "),
            ("initial-cluster-state = 'old'", "; use one of new, existing"),
            ("auto-compaction-retention = -1", "; use a duration such as 30m"),
            ("auth-token-ttl = '5m'", "; use a whole number of seconds"),
            ("audit-log = false", "audit-log cannot be of type boolean"),
            ("cors = ['*']", "cors cannot be of type array"),
            ("max-request-bytes = 0", ": max-request-bytes is 0; it must be between"),
            ("election-timeout = 200", ": election-timeout is 200 ms, less than three times"),
            ("key-file = 'a'\nlisten-client-urls = 'https://a:1'", "--cert-file and key-file"),
        ] {
            let error = load_error("q.toml", &format!("name = 'a'\n{entry}"), None);
            assert!(error.starts_with("q.toml, line 2: ") && error.contains(expected), "{error}");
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

//! The files that describe a cluster. Their problems have line numbers. There are two formats:
//!
//! - TOML with a list `[[member]]` ([`cluster_file`]).
//! - JSON: `{"addresses": [{"ip": …, "port": …, "internal_port": …}, …]}` ([`addresses`]).

mod addresses;
mod cluster_file;

use std::collections::BTreeMap;
use std::path::Path;

use clap::Args;
use serde::de::DeserializeOwned;
use toml::Spanned;

pub(super) use self::cluster_file::ClusterFile;
use super::own_flag;
use crate::origin::Origin;
use crate::sources::setting::Setting;
use crate::{Problem, Problems, Settings, text_file, url_password};

/// The remedy for an unknown key that resembles no setting.
const SEE_HELP: &str = "see 'quorate serve --help' for the keys";

/// The remedy for a key of the log, whose options no file can set.
const USE_LOG_FLAGS: &str = "set the log's options as flags or variables";

/// The remedy for a fault in the structure of a cluster file.
const SEE_GUIDE: &str = "see docs/reference/configuration.md for the format";

/// The Jaro-Winkler similarity above which a known key is suggested for an unknown one.
const SIMILARITY_MIN: f64 = 0.85;

/// A TOML table whose keys are the names of flags.
type Keys = BTreeMap<Spanned<String>, toml::Value>;

/// Reads a file in either format, and records the problems of single keys. Fails if the file is
/// unusable as a whole.
pub(super) fn read(path: &Path, problems: &mut Problems) -> Result<ClusterFile, Problem> {
    let content = read_text(path)?;
    let text = Text { path, content: &content };

    if text.is_json() {
        addresses::read(text, problems)
    } else {
        cluster_file::read(text, problems)
    }
}

/// Reads a configuration file of quorate or of etcd.
pub(super) fn read_text(path: &Path) -> Result<String, Problem> {
    text_file::read(path).map_err(|error| {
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
            let cause = url_password::unless_quoted(error.message());
            Problem::general(cause.replace('\n', " "), remedy).at(self.origin(line))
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
    use crate::sources::tests::{load_error, settings, with_file, with_settings};

    #[test]
    fn variables_come_before_the_file() {
        let line = "QUORATE_MAX_TXN_OPS=7 quorate serve --name=n1 --config PATH";
        let text = with_settings("max-txn-ops = 5\nwait-if-removed = true");
        let both = with_file(line, "q.toml", &text).unwrap().flags.settings;

        assert_eq!(both.max_txn_ops, Some(7));
        assert_eq!(both.wait_if_removed, Some(true));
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
        let text = "snapshot-log-bytes = '8MiB'\n\
                    quota-backend-bytes = '2GiB'\nmax-request-bytes = '2MB'\n\
                    watch-progress-notify-interval = '5s'\n[timing]\nclient-timeout = '1 min'";
        let settings = settings("q.toml", &with_settings(text), Some("n1")).unwrap();

        assert_eq!(settings.snapshot_log_bytes, Some(8 << 20));
        assert_eq!(settings.client_timeout, Some(60_000));
        assert_eq!(settings.quota_backend_bytes, Some(2 << 30));
        assert_eq!(settings.max_request_bytes, Some(2_000_000));
        assert_eq!(settings.watch_progress_notify_interval, Some(5000));
    }

    #[test]
    fn an_invalid_key_is_named_with_its_line() {
        for (entry, expected) in [
            ("max-txn-op = 3", "unknown key 'max-txn-op'; did you mean 'max-txn-ops'?"),
            ("speed = 3", "unknown key 'speed'; see 'quorate serve --help' for the keys"),
            ("log-level = 'debug'", "set the log's options as flags or variables"),
            ("election-timeout: 1000", "pass etcd's YAML file to 'serve --config-file'"),
            ("root-password = 'a'", "did you mean 'root-password-file'?"),
            ("auto-compaction-mode = 'old'", "; use one of periodic, revision"),
            ("auto-compaction-retention = -1", "; use a duration such as 30m"),
            ("auth-token-ttl = '5m'", "; use a whole number of seconds"),
            ("audit-log = false", "audit-log cannot be of type boolean"),
            ("cors = ['*']", "cors cannot be of type array"),
            ("max-request-bytes = 0", ": max-request-bytes is 0; it must be between"),
            ("key-file = 'a'\nlisten-metrics-urls = 'https://a:1'", "--cert-file and key-file"),
        ] {
            let error = load_error("q.toml", &with_settings(entry), Some("n1"));
            assert!(error.starts_with("q.toml, line 2: ") && error.contains(expected), "{error}");
        }
    }

    #[test]
    fn syntax_errors_have_line_numbers() {
        let error = load_error("q.toml", "name = 'a'\n\nelection timeout = 3", None);
        assert!(error.starts_with("q.toml, line 3: "), "{error}");
    }

    #[test]
    fn a_file_with_only_flags_is_refused_once_with_its_replacements() {
        let error = load_error("q.toml", "name = 'a'\ndata-dir = 'b'", None);
        assert!(error.contains("[[member]]") && error.contains("--config-file"), "{error}");
    }
}

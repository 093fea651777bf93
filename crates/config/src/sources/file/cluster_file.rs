//! A cluster file, which all members share. `--member` selects the member to run.
//!
//! ```toml
//! token = "orders"                    # distinguishes clusters; optional
//!
//! [[member]]
//! name = "n1"
//! peer = "10.0.0.1:2380"              # the address for other members
//! client = "10.0.0.1:2379"            # the address for clients
//! data-dir = "/var/lib/quorate"       # optional
//! certs = "/etc/quorate/n1"           # optional; makes the addresses https
//!
//! [timing]                            # in milliseconds; all optional
//! heartbeat-interval = 100
//! election-timeout = [1000, 2000]     # [min, max]; a single number n means [n, 2n]
//! lease-duration = 800
//! client-timeout = 7000
//!
//! [settings]                          # any other flag; applies to all members
//! snapshot-log-bytes = 67108864
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use quorate_server::check_url;
use serde::Deserialize;
use toml::Spanned;

use super::{SEE_HELP, Text};
use crate::settings::{Settings, address_of, limits};

/// A validated cluster file.
#[derive(Debug)]
pub(super) struct ClusterFile {
    pub(super) members: Vec<Listed>,
    /// The settings that apply to all members.
    common: Settings,
}

/// A member in the list.
#[derive(Debug)]
pub(super) struct Listed {
    pub(super) name: String,
    /// The peer URL, whose scheme is optional.
    pub(super) peer: String,
    /// The client URL, whose scheme is optional.
    pub(super) client: String,
    pub(super) data_dir: Option<PathBuf>,
    pub(super) certs: Option<PathBuf>,
    /// The line at which the entry begins.
    pub(super) line: usize,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct ClusterToml {
    token: Option<String>,
    member: Vec<Spanned<MemberToml>>,
    timing: Option<Spanned<TimingToml>>,
    settings: Option<Spanned<toml::Table>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct MemberToml {
    name: String,
    peer: String,
    client: String,
    data_dir: Option<PathBuf>,
    certs: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct TimingToml {
    heartbeat_interval: Option<u64>,
    election_timeout: Option<ElectionTimeout>,
    lease_duration: Option<u64>,
    clock_drift_max: Option<u32>,
    client_timeout: Option<u64>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(untagged, expecting = "election-timeout must be [min, max] or a number, in milliseconds")]
enum ElectionTimeout {
    From(u64),
    FromTo([u64; 2]),
}

/// The keys that are not allowed in `[settings]`, because another section or a flag sets them.
const RESERVED_KEYS: [&str; 16] = [
    "name",
    "listen-client-urls",
    "listen-peer-urls",
    "advertise-client-urls",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-token",
    "heartbeat-interval",
    "election-timeout",
    "election-timeout-max",
    "lease-duration",
    "clock-drift-max",
    "client-timeout",
    "initial-cluster-state",
    "force-new-cluster",
    "accept-data-loss",
];

/// Returns true if the table has a key that marks a cluster file.
pub(super) fn is_cluster_file(table: &toml::Table) -> bool {
    ["member", "members", "timing", "settings"].iter().any(|key| table.contains_key(*key))
}

/// Parses a TOML cluster file.
pub(super) fn read(text: &Text<'_>) -> Result<ClusterFile> {
    let file: ClusterToml = text.toml("see docs/operating/configuration.md for the format")?;
    let mut members = Vec::new();
    for member in file.member {
        let line = text.line(member.span().start);
        let MemberToml { name, peer, client, data_dir, certs } = member.into_inner();
        members.push(Listed { name, peer, client, data_dir, certs, line });
    }
    let mut common = match file.settings {
        Some(settings) => other_settings(text, settings)?,
        None => Settings::default(),
    };
    if let Some(timing) = file.timing {
        common = with_timing(text, timing, common)?;
    }
    common.initial_cluster_token = file.token;
    ClusterFile::new(text, members, common)
}

fn other_settings(text: &Text<'_>, settings: Spanned<toml::Table>) -> Result<Settings> {
    let line = text.line(settings.span().start);
    let table = settings.into_inner();
    if let Some(key) = RESERVED_KEYS.iter().find(|key| table.contains_key(**key)) {
        let what = format!(
            "'{key}' is not allowed in [settings]; use [[member]], [timing], the top-level key \
             'token', or a flag"
        );
        return Err(text.invalid(line, what));
    }
    Settings::deserialize(table).map_err(|error| {
        text.invalid(line, format!("in [settings]: {}; {SEE_HELP}", error.message()))
    })
}

fn with_timing(text: &Text<'_>, timing: Spanned<TimingToml>, rest: Settings) -> Result<Settings> {
    let line = text.line(timing.span().start);
    let timing = timing.into_inner();
    let (from, to) = match timing.election_timeout {
        None => (None, None),
        Some(ElectionTimeout::From(from)) => (Some(from), None),
        Some(ElectionTimeout::FromTo([from, to])) => (Some(from), Some(to)),
    };
    let checked = limits::timing(timing.heartbeat_interval, from, to).and_then(|timers| {
        limits::lease(timing.lease_duration, timing.clock_drift_max, timers)?;
        limits::client_timeout(timing.client_timeout, timers)
    });
    // The error messages refer to flags. Remove the leading dashes, so that they match the keys of
    // the file.
    checked.map_err(|error| text.invalid(line, error.to_string().replace("--", "")))?;
    Ok(Settings {
        heartbeat_interval: timing.heartbeat_interval,
        election_timeout: from,
        election_timeout_max: to,
        lease_duration: timing.lease_duration,
        clock_drift_max: timing.clock_drift_max,
        client_timeout: timing.client_timeout,
        ..rest
    })
}

/// Converts `host:port` or a URL to a URL.
fn url(scheme: &str, address: &str) -> String {
    let address = address.trim_end_matches('/');
    if address.contains("://") { address.to_owned() } else { format!("{scheme}://{address}") }
}

impl ClusterFile {
    /// Checks that the names and addresses are valid and unique.
    pub(super) fn new(text: &Text<'_>, members: Vec<Listed>, common: Settings) -> Result<Self> {
        if members.is_empty() {
            return Err(text.invalid(1, "the file lists no members; add at least one"));
        }
        let mut names = BTreeMap::new();
        let mut urls = BTreeMap::new();
        for Listed { name, peer, client, line, .. } in &members {
            let invalid = |what: String| text.invalid(*line, what);
            if name.is_empty() || name.contains(['=', ',']) {
                return Err(invalid(format!(
                    "invalid name '{name}': empty, or contains '=' or ','"
                )));
            }
            if let Some(before) = names.insert(name, *line) {
                return Err(invalid(format!(
                    "the name {name} is in use (line {before}); names must be unique"
                )));
            }
            for given in [peer, client] {
                let address = address_of(given).trim_end_matches('/');
                check_url(&url("http", given)).map_err(|error| invalid(error.to_string()))?;
                if let Some((other, before)) = urls.insert(address, (name, *line)) {
                    return Err(invalid(if other == name {
                        format!("{name} uses {address} for peers and for clients; use two ports")
                    } else {
                        format!(
                            "{name} has the address {address}, which {other} already uses (line \
                             {before}); addresses must be unique"
                        )
                    }));
                }
            }
        }
        Ok(Self { members, common })
    }

    /// Returns the member whose name or index is `chosen`.
    pub(super) fn find(&self, path: &Path, chosen: Option<&str>) -> Result<&Listed> {
        let names: Vec<_> = self.members.iter().map(|member| member.name.as_str()).collect();
        let (file, line) = (path.display(), self.members[0].line);
        let Some(chosen) = chosen else {
            bail!(
                "{file}, line {line}: the file lists {}; select one, for example with --member {}",
                names.join(", "),
                names[0]
            );
        };
        let by_index = || chosen.parse().ok().filter(|index| *index < names.len());
        let Some(index) = names.iter().position(|name| *name == chosen).or_else(by_index) else {
            bail!(
                "{file}, line {line}: member '{chosen}' not found; choose one of {} (or 0 to {}), \
                 or add it to the file",
                names.join(", "),
                names.len() - 1
            );
        };
        Ok(&self.members[index])
    }

    /// Returns the settings of a member. `has_certs` is true if the flag `--certs` is set.
    pub(super) fn settings(&self, member: &Listed, has_certs: bool) -> Settings {
        let common = self.common.clone();
        // All members must derive the same URLs, so the certificates of any member select https.
        let has_certs =
            has_certs || common.certs.is_some() || self.members.iter().any(|it| it.certs.is_some());
        let url = |address| url(if has_certs { "https" } else { "http" }, address);
        let pairs = self.members.iter().map(|it| format!("{}={}", it.name, url(&it.peer)));
        Settings {
            name: Some(member.name.clone()),
            listen_client_urls: Some(url(&member.client)),
            listen_peer_urls: Some(url(&member.peer)),
            advertise_client_urls: Some(url(&member.client)),
            initial_advertise_peer_urls: Some(url(&member.peer)),
            initial_cluster: Some(Vec::from_iter(pairs).join(",")),
            certs: member.certs.clone().or(common.certs),
            data_dir: member.data_dir.clone().or(common.data_dir),
            ..common
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{load_error, settings};

    const THREE: &str = "\
token = 'orders'

[[member]]
name = 'n1'
peer = '10.0.0.1:2380'
client = '10.0.0.1:2379'

[[member]]
name = 'n2'
peer = 'http://host2:2380/'
client = 'host2:2379'
data-dir = '/srv/two'

[[member]]
name = 'n3'
peer = '10.0.0.3:2380'
client = '10.0.0.3:2379'
";

    fn rejected(text: &str, member: Option<&str>) -> String {
        load_error("c.toml", text, member)
    }

    #[test]
    fn a_member_is_selected_by_name_or_index() {
        for chosen in ["n2", "1"] {
            let text = format!("{THREE}\n[settings]\ndata-dir = '/srv/all'\nmax-txn-ops = 5");
            let settings = settings("c.toml", &text, Some(chosen)).unwrap();
            assert_eq!(settings.name.as_deref(), Some("n2"));
            assert_eq!(settings.listen_client_urls.as_deref(), Some("http://host2:2379"));
            assert_eq!(settings.listen_peer_urls.as_deref(), Some("http://host2:2380"));
            assert_eq!(settings.data_dir.as_deref(), Some("/srv/two".as_ref()));
            assert_eq!(settings.max_txn_ops, Some(5));
            let plan = settings.plan().unwrap();
            assert_eq!(plan.config.cluster.members.len(), 3);
        }
    }

    #[test]
    fn certificates_make_the_addresses_https() {
        let text = THREE.replace("http://", "").replace("data-dir", "certs");
        let plan = |member| settings("c.toml", &text, Some(member)).unwrap().plan();
        assert_eq!(
            plan("n2").unwrap().config.cluster.members[0].peer_urls,
            ["https://10.0.0.1:2380"]
        );
        assert!(plan("n1").unwrap_err().to_string().contains("needs a certificate"));
    }

    #[test]
    fn all_members_find_the_same_cluster() {
        let cluster = |member| {
            settings("c.toml", THREE, Some(member)).unwrap().plan().unwrap().config.cluster
        };
        assert_eq!(cluster("n1"), cluster("n3"));
    }

    #[test]
    fn timers_are_parsed_and_validated() {
        let text = format!(
            "{THREE}\n[timing]\nheartbeat-interval = 30\nelection-timeout = [100, 150]\n\
             lease-duration = 80\nclient-timeout = 900"
        );
        let plan = settings("c.toml", &text, Some("n1")).unwrap().plan().unwrap();
        assert_eq!(plan.config.timing.election_timeout.as_millis(), 100);
        assert_eq!(plan.config.timing.election_timeout_max.as_millis(), 150);
        assert_eq!(plan.config.lease.unwrap().duration.as_millis(), 80);
        assert_eq!(plan.config.client_timeout.as_millis(), 900);
        let single = format!("{THREE}\n[timing]\nelection-timeout = 600");
        let plan = settings("c.toml", &single, Some("n1")).unwrap().plan().unwrap();
        assert_eq!(plan.config.timing.election_timeout_max.as_millis(), 1200);
        for (timing, reason) in [
            ("heartbeat-interval = 500", "less than three times heartbeat-interval of 500 ms"),
            ("election-timeout = [300, 300]", "split the votes"),
            ("election-timeout = 'soon'", "must be [min, max] or a number"),
            ("lease-duration = 5000", "must be below election-timeout"),
            ("client-timeout = 0", "between 10 and 3600000 ms"),
            ("heartbeats = 3", "unknown field `heartbeats`"),
        ] {
            let error = rejected(&format!("{THREE}\n[timing]\n{timing}"), Some("n1"));
            assert!(
                error.starts_with("c.toml, line 1") || error.starts_with("c.toml, line 2"),
                "{error}"
            );
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn member_errors_have_line_numbers() {
        let swap = |from: &str, to: &str| rejected(&THREE.replace(from, to), Some("n1"));
        let error = swap("10.0.0.3:2379", "10.0.0.1:2379");
        let expected = "c.toml, line 14: n3 has the address 10.0.0.1:2379, which n1 already uses \
                        (line 3); addresses must be unique";
        assert_eq!(error, expected);
        assert!(swap("10.0.0.3:2379", "10.0.0.3:2380").contains("for peers and for clients"));
        let error = swap("'n3'", "'n2'");
        assert!(error.starts_with("c.toml, line 14: the name n2 is in use (line 8)"), "{error}");
        let error = swap("'host2:2379'", "'host2'");
        assert!(error.starts_with("c.toml, line 8: ") && error.contains("no port"), "{error}");
        let error = swap("data-dir", "directory");
        assert!(error.starts_with("c.toml, line 12: unknown field `directory`"), "{error}");
        assert!(swap("'n1'", "'a=b'").contains("invalid name"));
        assert!(swap("name = 'n1'\n", "").contains("missing field `name`"));
    }

    #[test]
    fn a_listed_member_must_be_selected() {
        let error = rejected(THREE, None);
        let expected = "c.toml, line 3: the file lists n1, n2, n3; select one, for example with \
                        --member n1";
        assert_eq!(error, expected);
        let error = rejected(THREE, Some("n9"));
        assert!(error.starts_with("c.toml, line 3: member 'n9' not found"), "{error}");
        assert!(rejected(THREE, Some("3")).contains("(or 0 to 2)"));
    }

    #[test]
    fn shared_settings_reject_member_keys() {
        let error = rejected(&format!("{THREE}\n[settings]\nname = 'n1'"), Some("n1"));
        assert!(error.contains("'name' is not allowed in [settings]"), "{error}");
        let error = rejected(&format!("{THREE}\n[settings]\nspeed = 3"), Some("n1"));
        assert!(error.contains("unknown field `speed`"), "{error}");
    }
}

//! A cluster file, which all members share. `--member` selects the member to run.
//!
//! ```toml
//! token = "orders"                    # distinguishes clusters; optional
//!
//! [[member]]
//! name = "n1"
//! peer = "10.0.0.1:2380"              # the address for other members
//! client = "10.0.0.1:2379"            # the address for clients
//! data-dir = "/var/lib/quorate/data"  # optional
//! certs = "/etc/quorate/n1"           # optional; makes the addresses https
//! leader-priority = 1                 # optional
//!
//! [timing]                            # milliseconds, or "5s"; all optional
//! heartbeat-interval = 100
//! election-timeout = [1000, 2000]     # [min, max]; a single number n means [n, 2n]
//! lease-duration = 800
//! client-timeout = 7000
//!
//! [settings]                          # any other flag; applies to all members
//! snapshot-log-bytes = 67108864
//! ```

use std::collections::BTreeMap;
use std::path::PathBuf;

use quorate_backup::initial_cluster::check_url;
use serde::Deserialize;
use toml::Spanned;

use super::{Entry, Keys, SEE_GUIDE, Text, settings};
use crate::origin::Origin;
use crate::sources::keep_last;
use crate::sources::setting::Setting;
use crate::{Problem, Problems, address_of, url_password};

/// The remedy for a file that is not TOML.
const CORRECT_SYNTAX: &str = "correct the TOML, or pass etcd's YAML file to 'serve --config-file'";

/// The remedy for a TOML file without any section of a cluster file.
const LIST_MEMBERS: &str = "list the members under [[member]] and other keys under [settings] \
    (docs/reference/configuration.md), or use flags, or pass etcd's YAML file to \
    'serve --config-file'";

/// The top-level keys that mark a cluster file. `members` is a likely misspelling.
const CLUSTER_KEYS: [&str; 4] = ["member", "members", "timing", "settings"];

const TOP_LEVEL_KEYS: [&str; 4] = ["token", "member", "timing", "settings"];

const MEMBER_KEYS: [&str; 6] = ["name", "peer", "client", "data-dir", "certs", "leader-priority"];

const TIMING_KEYS: [&str; 5] = [
    "heartbeat-interval",
    "election-timeout",
    "lease-duration",
    "clock-drift-max",
    "client-timeout",
];

/// The keys that are not allowed in `[settings]`, because another section or a flag sets them.
const RESERVED_KEYS: [&str; 20] = [
    "name",
    "listen-client-urls",
    "listen-peer-urls",
    "listen-peer-urls-default",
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
    "join",
    "force-new-cluster",
    "force-new-cluster-once",
    "accept-data-loss",
    "bump-revision",
];

/// A parsed cluster file.
#[derive(Debug)]
pub(in crate::sources) struct ClusterFile {
    path: PathBuf,
    /// The members, whose names and addresses are valid and unique. A faulty list leaves none.
    pub(in crate::sources) members: Vec<Listed>,
    /// The settings that apply to all members.
    pub(in crate::sources) common: Vec<Setting>,
}

/// A member in the list.
#[derive(Debug)]
pub(in crate::sources) struct Listed {
    pub(in crate::sources) name: String,
    /// The peer URL, whose scheme is optional.
    pub(super) peer: String,
    /// The client URL, whose scheme is optional.
    pub(super) client: String,
    pub(super) data_dir: Option<PathBuf>,
    pub(super) certs: Option<PathBuf>,
    pub(super) leader_priority: Option<Setting>,
    /// The line at which the entry begins.
    pub(super) line: usize,
}

/// The sections. Their keys are checked one by one, so that no problem hides another.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Sections {
    member: Vec<Spanned<Keys>>,
    timing: Keys,
    settings: Keys,
}

/// Parses a TOML cluster file, and records the problems of single keys and members. Fails if it has
/// no section, or one of the wrong type.
pub(super) fn read(text: Text<'_>, problems: &mut Problems) -> Result<ClusterFile, Problem> {
    // Otherwise, a plain list of flags would cause one misleading problem for each line.
    let top_level: Keys = text.parse_toml(CORRECT_SYNTAX)?;
    if !top_level.keys().any(|key| CLUSTER_KEYS.contains(&key.get_ref().as_str())) {
        let cause = format!("{} is not a cluster file", text.path.display());
        return Err(Problem::general(cause, LIST_MEMBERS));
    }

    let sections: Sections = text.parse_toml(SEE_GUIDE)?;

    let mut entries = Vec::new();
    for entry in text.entries(top_level) {
        if entry.key == "token" {
            entries.push(Entry { key: "initial-cluster-token".to_owned(), ..entry });
        } else if !TOP_LEVEL_KEYS.contains(&entry.key.as_str()) {
            problems.push(entry.unknown(TOP_LEVEL_KEYS, SEE_GUIDE));
        }
    }

    let members =
        sections.member.into_iter().map(|keys| read_member(text, keys, problems)).collect();

    entries.extend(timing_entries(text.entries(sections.timing), problems));
    entries.extend(shared_entries(text.entries(sections.settings), problems));
    let common = settings(entries, problems);

    Ok(ClusterFile::new(text, members, common, problems))
}

/// Reads a section `[[member]]`. Returns `None` if a value is missing or has the wrong type.
fn read_member(text: Text<'_>, keys: Spanned<Keys>, problems: &mut Problems) -> Option<Listed> {
    let line = text.line_at(keys.span().start);

    // A key whose value has the wrong type maps to `None`.
    let mut values = BTreeMap::new();
    let mut leader_priority = None;
    for entry in text.entries(keys.into_inner()) {
        if entry.key == "leader-priority" {
            leader_priority = settings(vec![entry], problems).pop();
        } else if MEMBER_KEYS.contains(&entry.key.as_str()) {
            let value = problems.check(entry.to_text());
            values.insert(entry.key, value);
        } else {
            problems.push(entry.unknown(MEMBER_KEYS, SEE_GUIDE));
        }
    }

    for key in ["name", "peer", "client"] {
        if !values.contains_key(key) {
            let problem = Problem::general(format!("the member lacks the key '{key}'"), "add it");
            problems.push(problem.at(text.origin(line)));
        }
    }

    if values.values().any(Option::is_none) {
        return None;
    }

    let mut take = |key: &str| values.remove(key).flatten();
    Some(Listed {
        name: take("name")?,
        peer: take("peer")?,
        client: take("client")?,
        data_dir: take("data-dir").map(PathBuf::from),
        certs: take("certs").map(PathBuf::from),
        leader_priority,
        line,
    })
}

/// Returns the known entries of `[timing]`. A range of election timeouts becomes two entries.
fn timing_entries(section: Vec<Entry>, problems: &mut Problems) -> Vec<Entry> {
    let mut entries = Vec::new();

    for entry in section {
        if !TIMING_KEYS.contains(&entry.key.as_str()) {
            problems.push(entry.unknown(TIMING_KEYS, SEE_GUIDE));
        } else if entry.key == "election-timeout"
            && let Some(range) = entry.value.as_array()
        {
            if range.len() != 2 {
                let cause = format!("election-timeout is a list of length {}", range.len());
                let problem = Problem::new(&entry.key, cause, "use [min, max] or one duration");
                problems.push(problem.at(&entry.origin));
                continue;
            }

            for (key, value) in ["election-timeout", "election-timeout-max"].into_iter().zip(range)
            {
                let origin = entry.origin.clone();
                entries.push(Entry { key: key.to_owned(), value: value.clone(), origin });
            }
        } else {
            entries.push(entry);
        }
    }

    entries
}

/// Returns the entries that `[settings]` may have.
fn shared_entries(mut section: Vec<Entry>, problems: &mut Problems) -> Vec<Entry> {
    for entry in section.extract_if(.., |entry| RESERVED_KEYS.contains(&entry.key.as_str())) {
        let cause = format!("'{}' is not allowed in [settings]", entry.key);
        let remedy = if TIMING_KEYS.contains(&entry.key.as_str()) {
            "move it to [timing]"
        } else {
            "use [[member]], [timing], the top-level key 'token', or a flag"
        };
        problems.push(Problem::new(&entry.key, cause, remedy).at(&entry.origin));
    }

    section
}

impl ClusterFile {
    /// Checks that the names and addresses are valid and unique. `listed` has `None` for a member
    /// that could not be read.
    pub(super) fn new(
        text: Text<'_>,
        listed: Vec<Option<Listed>>,
        common: Vec<Setting>,
        problems: &mut Problems,
    ) -> Self {
        if listed.is_empty() {
            let problem = Problem::general("the file lists no members", "add at least one");
            let first_line = 1;
            problems.push(problem.at(text.origin(first_line)));
        }

        let mut is_valid = listed.iter().all(Option::is_some);
        let mut taken = Taken::default();
        for member in listed.iter().flatten() {
            let results = [
                taken.add_name(member),
                taken.add_address(member, &member.peer),
                taken.add_address(member, &member.client),
            ];

            for problem in results.into_iter().filter_map(Result::err) {
                problems.push(problem.at(text.origin(member.line)));
                is_valid = false;
            }
        }

        // The settings of each member contain the whole list.
        let members = if is_valid { listed.into_iter().flatten().collect() } else { Vec::new() };
        Self { path: text.path.to_owned(), members, common }
    }

    /// Returns the member that `--member` selects, or else `--name`. A faulty list yields `None`.
    pub(in crate::sources) fn select(
        &self,
        member: Option<&str>,
        name: Option<&str>,
    ) -> Result<Option<&Listed>, Problem> {
        if self.members.is_empty() {
            return Ok(None);
        }
        let listed = self.find(member.or(name))?;

        if member.is_some()
            && let Some(name) = name
            && name != listed.name
        {
            let file = self.path.display();
            let cause =
                format!("--name is {name}, but --member selects {} from {file}", listed.name);
            return Err(Problem::new("name", cause, "remove one of them").involving("member"));
        }

        Ok(Some(listed))
    }

    /// Returns the member whose name or index is `chosen`.
    fn find(&self, chosen: Option<&str>) -> Result<&Listed, Problem> {
        let first = &self.members[0];
        let names: Vec<_> = self.members.iter().map(|member| member.name.as_str()).collect();
        let names = names.join(", ");

        let Some(chosen) = chosen else {
            let cause = format!("the file lists {names}");
            let remedy = format!("select one, for example with --member {}", first.name);
            return Err(Problem::new("member", cause, remedy).at(self.origin(first)));
        };

        if let Some(member) = self.members.iter().find(|member| member.name == chosen) {
            return Ok(member);
        }

        // With the names 1 to 3, the index 0 and the name 1 would select the same member.
        let has_indexes = self.members.iter().all(|member| member.name.parse::<usize>().is_err());
        let by_index = chosen.parse().ok().and_then(|index: usize| self.members.get(index));
        if has_indexes && let Some(member) = by_index {
            return Ok(member);
        }

        let last = self.members.len() - 1;
        let choices = if has_indexes { format!("{names} (or 0 to {last})") } else { names };
        let cause = format!("member '{chosen}' not found");
        let remedy = format!("choose one of {choices}, or add it to the file");
        Err(Problem::new("member", cause, remedy).at(self.origin(first)))
    }

    /// Returns the settings of a member. `has_certs` is true if another source sets `--certs`.
    pub(in crate::sources) fn settings(&self, member: &Listed, has_certs: bool) -> Vec<Setting> {
        let scheme = if has_certs || self.has_certs() { "https" } else { "http" };
        let client_url = url(scheme, &member.client);
        let peer_url = url(scheme, &member.peer);

        let founders: Vec<_> = self
            .members
            .iter()
            .map(|founder| format!("{}={}", founder.name, url(scheme, &founder.peer)))
            .collect();

        let origin = self.origin(member);
        let mut own = vec![
            Setting::new("name", &member.name, origin.clone()),
            Setting::new("listen-client-urls", &client_url, origin.clone()),
            Setting::new("advertise-client-urls", &client_url, origin.clone()),
            Setting::new("listen-peer-urls-default", &peer_url, origin.clone()),
            Setting::new("initial-advertise-peer-urls", &peer_url, origin.clone()),
            Setting::new("initial-cluster", founders.join(","), origin.clone()),
        ];
        if let Some(certs) = &member.certs {
            own.push(Setting::new("certs", certs, origin.clone()));
        }
        if let Some(data_dir) = &member.data_dir {
            own.push(Setting::new("data-dir", data_dir, origin));
        }
        own.extend(member.leader_priority.clone());

        keep_last(self.common.iter().cloned().chain(own))
    }

    /// Returns whether any member has certificates. All members must derive the same URLs, so that
    /// selects https for all of them.
    fn has_certs(&self) -> bool {
        self.common.iter().any(|setting| setting.name == "certs")
            || self.members.iter().any(|member| member.certs.is_some())
    }

    fn origin(&self, member: &Listed) -> Origin {
        Origin::Line { file: self.path.clone(), line: member.line }
    }
}

/// The names and addresses of the members that have been checked, each with its owner.
#[derive(Default)]
struct Taken<'a> {
    names: BTreeMap<&'a str, &'a Listed>,
    addresses: BTreeMap<&'a str, &'a Listed>,
}

impl<'a> Taken<'a> {
    fn add_name(&mut self, member: &'a Listed) -> Result<(), Problem> {
        let name = member.name.as_str();

        // These characters separate the items of --initial-cluster.
        if name.is_empty() || name.contains(['=', ',']) {
            let cause = format!("invalid name '{name}': empty, or contains '=' or ','");
            return Err(Problem::from_error(cause));
        }

        // --initial-cluster ignores such spaces, so the member would not find itself in the list.
        if name != name.trim() {
            let cause = format!("invalid name '{name}': it begins or ends with a space");
            return Err(Problem::general(cause, "remove the space"));
        }

        let Some(other) = self.names.insert(name, member) else { return Ok(()) };
        let cause = format!("the name {name} is in use (line {})", other.line);
        Err(Problem::general(cause, "names must be unique"))
    }

    fn add_address(&mut self, member: &'a Listed, given: &'a str) -> Result<(), Problem> {
        let url = url("http", given);
        url_password::check("an address of this member", &url)?;
        check_url(&url).map_err(Problem::from_error)?;

        let address = address_of(given).trim_end_matches('/');
        let Some(other) = self.addresses.insert(address, member) else { return Ok(()) };

        let name = &member.name;
        if std::ptr::eq(other, member) {
            let cause = format!("{name} uses {address} for peers and for clients");
            return Err(Problem::general(cause, "use two ports"));
        }

        let cause = format!(
            "{name} has the address {address}, which {} already uses (line {})",
            other.name, other.line
        );
        Err(Problem::general(cause, "addresses must be unique"))
    }
}

/// Converts `host:port` or a URL to a URL.
fn url(scheme: &str, address: &str) -> String {
    let address = address.trim_end_matches('/');
    if address.contains("://") { address.to_owned() } else { format!("{scheme}://{address}") }
}

#[cfg(test)]
mod tests {
    use crate::Configuration;
    use crate::sources::tests::{load_error, read, settings};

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
            assert_eq!(settings.listen_peer_urls_default.as_deref(), Some("http://host2:2380"));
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
            "{THREE}\n[timing]\nheartbeat-interval = 30\nelection-timeout = [100, '150ms']\n\
             lease-duration = 80\nclient-timeout = 900"
        );
        let plan = settings("c.toml", &text, Some("n1")).unwrap().plan().unwrap();
        assert_eq!(plan.config.node.timing.election_timeout.as_millis(), 100);
        assert_eq!(plan.config.node.timing.election_timeout_max.as_millis(), 150);
        assert_eq!(plan.config.node.lease.unwrap().duration.as_millis(), 80);
        assert_eq!(plan.config.member.request_timeout.as_millis(), 900);

        let single = format!("{THREE}\n[timing]\nelection-timeout = 600");
        let plan = settings("c.toml", &single, Some("n1")).unwrap().plan().unwrap();
        assert_eq!(plan.config.node.timing.election_timeout_max.as_millis(), 1200);

        for (timing, reason) in [
            ("heartbeat-interval = 500", "less than three times heartbeat-interval of 500 ms"),
            ("election-timeout = [300, 300]", "split the votes"),
            ("election-timeout = 'soon'", "invalid value 'soon' for election-timeout"),
            ("election-timeout = [1, 2, 3]", "use [min, max]"),
            ("lease-duration = 5000", "must be below --election-timeout"),
            ("client-timeout = 0", "between 10 and 3600000 ms"),
            ("heartbeats = 3", "did you mean 'heartbeat-interval'?"),
        ] {
            let error = rejected(&format!("{THREE}\n[timing]\n{timing}"), Some("n1"));
            assert!(error.starts_with("c.toml, line 20: "), "{error}");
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

        let twice = "[[member]]\nname = 'n1'\npeer = 'h:1'\nclient = 'h:2'\n".repeat(2);
        let error = settings("c.toml", &twice, Some("n1")).unwrap_err().to_string();
        assert!(error.contains("n1 has the address h:1, which n1 already uses"), "{error}");

        let error = swap("'host2:2379'", "'host2'");
        assert!(error.starts_with("c.toml, line 8: ") && error.contains("no port"), "{error}");

        let error = swap("data-dir", "directory");
        assert!(error.starts_with("c.toml, line 12: unknown key 'directory'"), "{error}");
        assert!(swap("'n1'", "' n1'").contains("remove the space"));
        assert!(swap("'n1'", "'a=b'").contains("invalid name"));
        assert!(swap("name = 'n1'\n", "").contains("lacks the key 'name'"));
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
    fn no_index_selects_a_member_if_a_name_is_a_number() {
        let text = THREE.replace("'n1'", "'1'");
        assert_eq!(settings("c.toml", &text, Some("1")).unwrap().name.unwrap(), "1");

        for index in ["0", "2"] {
            let error = rejected(&text, Some(index));
            assert!(error.contains("choose one of 1, n2, n3, or add"), "{error}");
        }
    }

    #[test]
    fn shared_settings_reject_member_keys() {
        let error = rejected(&format!("{THREE}\n[settings]\nname = 'n1'"), Some("n1"));
        assert!(error.contains("'name' is not allowed in [settings]"), "{error}");

        let error = rejected(&format!("{THREE}\n[settings]\nspeed = 3"), Some("n1"));
        assert!(error.contains("unknown key 'speed'"), "{error}");
    }

    #[test]
    fn no_section_hides_the_problems_of_another() {
        let members = THREE.replace("token", "tokn").replace("'n1'", "1").replace("3:2379", "3");
        let text = format!(
            "{members}[timing]\nheartbeats = 1\nlease-duration = true\nclient-timeout = 1\n\
             [settings]\nmax-txn-ops = 'a'\ncors = 'a'\ntls-min-version = 'a'"
        );
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();

        let line = format!("quorate serve --member n2 --config {}", file.path().display());
        let checked = Configuration::all_in_file(file.path()).unwrap().remove(0);
        for configuration in [read(&line).unwrap(), checked] {
            let problems = configuration.plan().unwrap_err().to_string();
            assert_eq!(problems.lines().count(), 9, "{problems}");
            for line in [1, 4, 14, 19, 20, 21, 23, 24, 25] {
                assert!(problems.contains(&format!(", line {line}: ")), "{line}: {problems}");
            }
        }
    }
}

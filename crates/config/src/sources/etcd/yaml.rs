//! The configuration file of etcd: YAML or JSON, in which most keys are the names of flags.
//!
//! **Invariant:** a key that etcd accepts is a problem only if the member would otherwise have less
//! protection than the key asks for.

use std::collections::BTreeMap;
use std::path::Path;

use yaml_rust2::Yaml;

use super::document::Node;
use super::flags::{self, CONFIG_FILE, Flag, Kind, Rule};
use crate::origin::Origin;
use crate::sources::file::read_text;
use crate::sources::setting::Setting;
use crate::{Problem, Problems};

const CLIENT_SECTION: &str = "client-transport-security.";
const PEER_SECTION: &str = "peer-transport-security.";

/// The keys of the other sections, and the equivalent flags. The remaining keys of these sections
/// would be ignored as flags too.
const OTHER_KEYS: [(&str, &str); 4] = [
    ("socket-options.reuse-address", "socket-reuse-address"),
    ("socket-options.reuse-port", "socket-reuse-port"),
    ("discovery-config.token", "discovery-token"),
    ("discovery-config.client.endpoints", "discovery-endpoints"),
];

/// The keys that etcd reads in both sections for TLS.
const TLS_KEYS: [&str; 10] = [
    "cert-file",
    "key-file",
    "client-cert-file",
    "client-key-file",
    "client-cert-auth",
    "trusted-ca-file",
    "auto-tls",
    "allowed-cn",
    "allowed-hostname",
    "skip-client-san-verification",
];

/// The key whose mappings are copied into the enclosing one.
const MERGE_KEY: &str = "<<";

/// A value with its key. A key in a section has the form `section.key`.
struct Entry<'a> {
    key: String,
    value: &'a Node,
    /// True if the key or its section appears again. etcd reads only the last occurrence.
    is_replaced: bool,
}

/// The value that one key gives to a flag.
struct Candidate {
    flag: Flag,
    value: String,
    origin: Origin,
    rank: Rank,
}

/// The precedence of a key among those for one flag, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Replaced,
    /// The key is in another section than etcd expects, or has another name there.
    Misplaced,
    /// The key has the flag's name, outside the sections.
    TopLevel,
    /// etcd reads the key in a section for TLS.
    InSection,
}

/// Reads the settings of a file, and records the problems of single keys. Fails if the file is
/// unusable as a whole.
pub(super) fn read(
    path: &Path,
    warnings: &mut Vec<String>,
    problems: &mut Problems,
) -> Result<Vec<Setting>, Problem> {
    let file = path.display();
    let text = read_text(path)?;
    let root =
        Node::parse(&text).map_err(|problem| problem.at(format!("{file} is not valid YAML")))?;

    // An empty file is valid, and selects all defaults.
    let mut entries = Vec::new();
    if !root.is_null() {
        flatten("", &root, false, &mut entries).map_err(|problem| problem.at(&file))?;
    }

    let mut candidates_by_name: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for entry in entries.iter().filter(|entry| !entry.value.is_null()) {
        let origin = Origin::EtcdKey { file: path.to_owned(), key: entry.key.clone() };

        let Some((flag, rule)) = find_flag(&entry.key) else {
            entry.report_unknown(&origin, warnings, problems);
            continue;
        };
        if let Some(candidate) = problems.check(entry.to_candidate(flag, rule, origin)) {
            candidates_by_name.entry(flag.name).or_default().push(candidate);
        }
    }

    let chosen = candidates_by_name.into_values().map(|all| choose(all, warnings, problems));
    Ok(chosen.flatten().collect())
}

impl Entry<'_> {
    /// Converts the value of a known key.
    fn to_candidate(&self, flag: Flag, rule: Rule, origin: Origin) -> Result<Candidate, Problem> {
        let rank = self.rank(flag);
        let is_unused = rank == Rank::Replaced || matches!(rule, Rule::Ignored(_));

        let value = match flag_value(self.value, flag.kind) {
            Some(value) => value,
            // The form of a value does not matter if nothing reads it.
            None if is_unused => "{}".to_owned(),
            None => {
                let cause = format!("{origin} is invalid");
                return Err(Problem::new(flag.name, cause, "use a plain value"));
            }
        };

        Ok(Candidate { flag, value, origin, rank })
    }

    fn rank(&self, flag: Flag) -> Rank {
        if self.is_replaced {
            Rank::Replaced
        } else if key_in_tls_section(&self.key).is_some_and(|key| TLS_KEYS.contains(&key)) {
            Rank::InSection
        } else if self.key == flag.name {
            Rank::TopLevel
        } else {
            Rank::Misplaced
        }
    }

    /// Warns of an unknown key, which etcd accepts. A misspelled TLS key is a problem, because the
    /// member would run without the intended protection.
    fn report_unknown(&self, origin: &Origin, warnings: &mut Vec<String>, problems: &mut Problems) {
        if flag_value(self.value, Kind::Text).is_some_and(|value| is_unset(&value)) {
            return;
        }

        let last_part = self.key.rsplit('.').next().unwrap_or_default();
        let is_harmless = match flags::find(last_part) {
            Some((flag, _)) => !flag.is_for_security,
            // Only peers have the check that this key disables.
            None => last_part == "skip-client-san-verification",
        };

        if self.key.contains("-transport-security") && !is_harmless {
            let cause = format!("{origin} is an unknown TLS setting");
            problems.push(Problem::new(&self.key, cause, "correct or remove it"));
        } else {
            warnings.push(format!("{origin} is ignored: it is not a setting of etcd"));
        }
    }
}

/// Returns the setting that the keys for one flag result in, and reports those that have no effect.
fn choose(
    mut candidates: Vec<Candidate>,
    warnings: &mut Vec<String>,
    problems: &mut Problems,
) -> Option<Setting> {
    // The sort is stable, so the last key of the highest rank applies.
    candidates.sort_by_key(|candidate| candidate.rank);
    let chosen = candidates.pop_if(|last| last.rank != Rank::Replaced);
    let value = chosen.as_ref().map_or("", |chosen| chosen.value.as_str());

    for other in candidates.iter().filter(|other| other.value != value) {
        let Candidate { flag, origin, .. } = other;
        let reason = match &chosen {
            Some(chosen) if other.rank != Rank::Replaced => format!("{} applies", chosen.origin),
            Some(_) | None => "the key or its section appears again".to_owned(),
        };

        if flag.is_protection() && is_unset(value) && !is_unset(&other.value) {
            let cause = format!("{origin} would protect nothing, because {reason}");
            problems.push(Problem::new(flag.name, cause, "remove one of them"));
        } else {
            warnings.push(format!("a value of {origin} is ignored: {reason}"));
        }
    }

    chosen.map(|chosen| Setting::new(chosen.flag.name, chosen.value, chosen.origin))
}

fn is_unset(value: &str) -> bool {
    matches!(value, "" | "false")
}

fn key_in_tls_section(key: &str) -> Option<&str> {
    key.strip_prefix(CLIENT_SECTION).or_else(|| key.strip_prefix(PEER_SECTION))
}

/// Returns the flag that is equivalent to a key.
fn find_flag(key: &str) -> Option<(Flag, Rule)> {
    let Some(inner_key) = key_in_tls_section(key) else {
        let listed = OTHER_KEYS.iter().find(|(listed, _)| *listed == key);
        let name = listed.map_or(key, |(_, name)| name);

        // A file cannot name another file.
        return flags::find(name).filter(|(flag, _)| flag.name != CONFIG_FILE);
    };

    // Among the peers' keys, the name of a flag for clients could be meant for either port.
    let prefixes: &[&str] = if key.starts_with(CLIENT_SECTION) {
        &["", "client-", "client-cert-"]
    } else if inner_key.starts_with("client-") {
        &["peer-"]
    } else {
        &["peer-", "peer-cert-", ""]
    };

    // etcd ignores any other flag in these sections. Here it could select other data or members.
    let mut found =
        prefixes.iter().filter_map(|prefix| flags::find(&format!("{prefix}{inner_key}")));
    found.find(|(flag, _)| flag.is_for_security)
}

/// A value of a mapping.
#[derive(Clone, Copy)]
struct Occurrence<'a> {
    value: &'a Node,
    /// True if a merge key has copied the value from another mapping.
    is_merged: bool,
}

/// The values of each key of a mapping, in the order of the text.
type Occurrences<'a> = BTreeMap<String, Vec<Occurrence<'a>>>;

/// Appends the values of a mapping and of its sections to `entries`. If two keys differ only in
/// their case, etcd applies the last one in sorted order, so the entries have that order.
fn flatten<'a>(
    prefix: &str,
    node: &'a Node,
    is_replaced: bool,
    entries: &mut Vec<Entry<'a>>,
) -> Result<(), Problem> {
    let mut by_key = Occurrences::new();
    collect(node, false, &mut by_key)?;

    for (key, occurrences) in by_key {
        // The decoder of etcd ignores the case of keys.
        let key = format!("{prefix}{}", key.to_ascii_lowercase());

        for (position, &Occurrence { value, is_merged }) in occurrences.iter().enumerate() {
            // A merged value is a default, whose replacement is intended.
            let is_last = position + 1 == occurrences.len();
            if is_merged && !is_last {
                continue;
            }

            let is_replaced = is_replaced || !is_last;
            let is_section = matches!(value, Node::Mapping(_)) && flags::find(&key).is_none();
            if is_section {
                flatten(&format!("{key}."), value, is_replaced, entries)?;
            } else {
                entries.push(Entry { key: key.clone(), value, is_replaced });
            }
        }
    }

    Ok(())
}

/// Adds the values of a mapping to `by_key`, including those of its merge keys.
fn collect<'a>(
    node: &'a Node,
    is_merged: bool,
    by_key: &mut Occurrences<'a>,
) -> Result<(), Problem> {
    let Node::Mapping(pairs) = node else {
        let cause = if is_merged { "a value of <<" } else { "the file" };
        let remedy = "write 'key: value' lines, or pass a cluster file to --config";
        return Err(Problem::general(format!("{cause} is not a YAML mapping"), remedy));
    };

    for (key, value) in pairs {
        let Some(key) = flag_value(key, Kind::Text) else {
            return Err(Problem::general("a key is not a string", "use the names of etcd's flags"));
        };

        if key != MERGE_KEY {
            by_key.entry(key).or_default().push(Occurrence { value, is_merged });
        } else if let Node::List(mappings) = value {
            // The first mapping of a list has the highest precedence.
            for mapping in mappings.iter().rev() {
                collect(mapping, true, by_key)?;
            }
        } else {
            collect(value, true, by_key)?;
        }
    }

    Ok(())
}

/// Converts a value to the syntax of the command line. Returns `None` if it has no such form.
fn flag_value(node: &Node, kind: Kind) -> Option<String> {
    match node {
        Node::Scalar(value) => scalar_value(value, kind),
        Node::List(items) => {
            let items: Option<Vec<_>> = items.iter().map(|item| flag_value(item, kind)).collect();
            Some(items?.join(","))
        }
        Node::Mapping(_) => None,
    }
}

fn scalar_value(value: &Yaml, kind: Kind) -> Option<String> {
    // In etcd's file, a duration without a unit is a number of nanoseconds.
    let unit = if kind == Kind::Duration { "ns" } else { "" };

    let text = match value {
        Yaml::Null => String::new(),
        Yaml::Boolean(value) => value.to_string(),
        Yaml::Integer(number) => format!("{number}{unit}"),
        // Templates often write large integers with an exponent.
        Yaml::Real(_) => format!("{}{unit}", value.as_f64()?),
        // The parser of etcd follows YAML 1.1, which has more forms of booleans and numbers.
        Yaml::String(text) => match (kind, text.to_ascii_lowercase().as_str()) {
            (Kind::Switch, "y" | "yes" | "on") => "true".to_owned(),
            (Kind::Switch, "n" | "no" | "off") => "false".to_owned(),
            (Kind::Duration, digits) if digits.contains('_') => digits.replace('_', "") + unit,
            _ => text.clone(),
        },
        Yaml::Array(_) | Yaml::Hash(_) | Yaml::Alias(_) | Yaml::BadValue => return None,
    };
    Some(text)
}

//! The configuration file of etcd: YAML or JSON, in which most keys are the names of flags.

use std::collections::BTreeMap;
use std::path::Path;

use yaml_rust2::parser::Parser;
use yaml_rust2::{Event, Yaml, YamlLoader};

use super::flags::{self, CONFIG_FILE, Kind};
use crate::origin::Origin;
use crate::sources::file::read_text;
use crate::sources::setting::Setting;
use crate::{Problem, Problems};

/// The prefixes of keys in sections, and the prefixes of the equivalent flags. The first match
/// applies.
const SECTIONS: [(&str, &str); 7] = [
    ("client-transport-security.allowed-", "client-cert-allowed-"),
    ("client-transport-security.", ""),
    ("peer-transport-security.allowed-", "peer-cert-allowed-"),
    ("peer-transport-security.", "peer-"),
    ("socket-options.", "socket-"),
    ("discovery-config.client.", "discovery-"),
    ("discovery-config.", "discovery-"),
];

/// The deepest nesting of lists and mappings. The settings need three levels.
const DEPTH_MAX: usize = 16;

/// The memory for the values of a file, including the copies that its aliases create.
const EXPANDED_BYTES_MAX: usize = 1 << 20;

/// The character that some editors write at the start of a file.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// A value with its key. A key in a section has the form `section.key`.
struct Entry<'a> {
    key: String,
    value: &'a Yaml,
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
    let documents = parse(text.trim_start_matches(BYTE_ORDER_MARK))
        .map_err(|problem| problem.at(format!("{file} is not valid YAML")))?;

    // An empty file is valid, and selects all defaults.
    let mut entries = Vec::new();
    if let Some(root) = documents.first().filter(|root| !root.is_null() && !root.is_badvalue()) {
        flatten("", root, &mut entries).map_err(|problem| problem.at(&file))?;
    }

    let mut settings = Vec::new();
    for entry in entries.iter().filter(|entry| !entry.value.is_null()) {
        let origin = Origin::EtcdKey { file: path.to_owned(), key: entry.key.clone() };
        let name = flag_name(&entry.key);

        match flags::find(&name) {
            // A file cannot name another file.
            Some((flag, _)) if name != CONFIG_FILE => {
                let setting = problems.check(entry.to_setting(flag, origin, &settings));
                settings.extend(setting);
            }
            Some(_) | None => entry.report_unknown(&origin, warnings, problems),
        }
    }

    Ok(settings)
}

impl Entry<'_> {
    /// Converts the value of a known key. Fails if it contradicts one of the `earlier` settings.
    fn to_setting(
        &self,
        flag: flags::Flag,
        origin: Origin,
        earlier: &[Setting],
    ) -> Result<Setting, Problem> {
        let name = flag.name;
        let Some(value) = flag_value(self.value, flag.kind) else {
            return Err(Problem::new(name, format!("{origin} is invalid"), "use a plain value"));
        };

        // A TLS key outside its section must not cancel the one inside.
        let contradicts = |other: &&Setting| other.name == name && other.value != value.as_str();
        if let Some(other) = earlier.iter().find(contradicts) {
            let cause = format!("{} contradicts '{}'", other.origin, self.key);
            return Err(Problem::new(name, cause, "remove one of them"));
        }

        Ok(Setting::new(name, value, origin))
    }

    /// Warns of an unknown key, which etcd accepts. A misspelled TLS key is a problem, because the
    /// member would run without the intended protection.
    fn report_unknown(&self, origin: &Origin, warnings: &mut Vec<String>, problems: &mut Problems) {
        let is_unset = matches!(flag_value(self.value, Kind::Text).as_deref(), Some("" | "false"));
        if is_unset {
            return;
        }

        if self.key.contains("-transport-security") {
            let cause = format!("{origin} is an unknown TLS setting");
            problems.push(Problem::new(&self.key, cause, "correct or remove it"));
        } else {
            warnings.push(format!("{origin} is ignored: it is not a setting of etcd"));
        }
    }
}

/// Returns the name of the flag that is equivalent to a key.
fn flag_name(key: &str) -> String {
    for (section, flag_prefix) in SECTIONS {
        if let Some(rest) = key.strip_prefix(section) {
            return format!("{flag_prefix}{rest}");
        }
    }
    key.to_owned()
}

/// Parses YAML after checking its size. The loader has no limits for its stack and its memory.
fn parse(text: &str) -> Result<Vec<Yaml>, Problem> {
    check_size(text)?;
    YamlLoader::load_from_str(text).map_err(Problem::from_error)
}

/// A list or a mapping whose end has not been read yet.
struct OpenNode {
    anchor: usize,
    /// The size of the document before the node.
    bytes_before: usize,
}

/// Checks the depth of a document, and the memory that it needs once its aliases are copied.
fn check_size(text: &str) -> Result<(), Problem> {
    let mut parser = Parser::new_from_str(text);
    let mut open_nodes = Vec::new();
    let mut bytes_by_anchor = BTreeMap::new();
    let mut bytes = 0;

    loop {
        let (event, _position) = parser.next_token().map_err(Problem::from_error)?;
        match event {
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                open_nodes.push(OpenNode { anchor, bytes_before: bytes });
            }
            Event::SequenceEnd | Event::MappingEnd => {
                if let Some(node) = open_nodes.pop() {
                    bytes_by_anchor.insert(node.anchor, bytes - node.bytes_before);
                }
            }
            Event::Scalar(value, _, anchor, _) => {
                bytes_by_anchor.insert(anchor, value.len());
                bytes += value.len();
            }
            Event::Alias(anchor) => bytes += bytes_by_anchor.get(&anchor).unwrap_or(&0),
            Event::StreamEnd => return Ok(()),
            Event::Nothing | Event::StreamStart | Event::DocumentStart | Event::DocumentEnd => {}
        }

        // A node needs memory even if it has no text.
        bytes += size_of::<Yaml>();

        if open_nodes.len() > DEPTH_MAX {
            return Err(Problem::general("it is nested too deeply", "check the indentation"));
        }
        if bytes > EXPANDED_BYTES_MAX {
            return Err(Problem::general("it is too large", "remove nested aliases"));
        }
    }
}

/// Appends the values of a mapping and of its sections to `entries`.
fn flatten<'a>(prefix: &str, node: &'a Yaml, entries: &mut Vec<Entry<'a>>) -> Result<(), Problem> {
    let Some(mapping) = node.as_hash() else {
        let remedy = "write 'key: value' lines, or pass a cluster file to --config";
        return Err(Problem::general("the file is not a YAML mapping", remedy));
    };

    for (key, value) in mapping {
        let Some(key) = key.as_str() else {
            return Err(Problem::general("a key is not a string", "use the names of etcd's flags"));
        };
        if key == "<<" {
            let remedy = "write each setting in its place";
            return Err(Problem::general("merge keys (<<) are not supported", remedy));
        }

        // The decoder of etcd ignores the case of keys.
        let key = format!("{prefix}{}", key.to_ascii_lowercase());

        let is_section = value.is_hash() && flags::find(&key).is_none();
        if is_section {
            flatten(&format!("{key}."), value, entries)?;
        } else {
            entries.push(Entry { key, value });
        }
    }

    Ok(())
}

/// Converts a value to the syntax of the command line. Returns `None` if it has no such form.
fn flag_value(value: &Yaml, kind: Kind) -> Option<String> {
    // In etcd's file, a duration without a unit is a number of nanoseconds.
    let unit = if kind == Kind::Duration { "ns" } else { "" };

    let text = match value {
        Yaml::Null => String::new(),
        Yaml::Boolean(value) => value.to_string(),
        Yaml::Integer(number) => format!("{number}{unit}"),
        // Templates often write large integers with an exponent.
        Yaml::Real(_) => format!("{}{unit}", value.as_f64()?),
        // The parser of etcd follows YAML 1.1, which has more words for booleans.
        Yaml::String(text) => match (kind, text.to_ascii_lowercase().as_str()) {
            (Kind::Switch, "y" | "yes" | "on") => "true".to_owned(),
            (Kind::Switch, "n" | "no" | "off") => "false".to_owned(),
            _ => text.clone(),
        },
        Yaml::Array(items) => {
            let items: Option<Vec<_>> = items.iter().map(|item| flag_value(item, kind)).collect();
            items?.join(",")
        }
        Yaml::Hash(_) | Yaml::Alias(_) | Yaml::BadValue => return None,
    };
    Some(text)
}

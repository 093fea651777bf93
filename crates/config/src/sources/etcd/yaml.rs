//! The configuration file of etcd: YAML or JSON, in which most keys are the names of flags.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use yaml_rust2::parser::Parser;
use yaml_rust2::{Event, Yaml, YamlLoader};

use super::Setting;
use super::flags::{self, Kind};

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

/// Reads the settings of a file. An unknown key causes a warning, because etcd accepts it.
pub(super) fn read(path: &Path, warnings: &mut Vec<String>) -> Result<Vec<Setting>> {
    let file = path.display();
    let text = fs::read_to_string(path)
        .with_context(|| format!("the configuration file {file} cannot be read"))?;
    let documents = parse(text.trim_start_matches('\u{feff}'))
        .with_context(|| format!("{file} is not valid YAML"))?;
    let mut entries = Vec::new();
    if let Some(root) = documents.first().filter(|root| !root.is_null() && !root.is_badvalue()) {
        flatten("", root, &mut entries).with_context(|| file.to_string())?;
    }
    let mut settings: Vec<Setting> = Vec::new();
    for (key, value) in entries.into_iter().filter(|(_, value)| !value.is_null()) {
        let origin = format!("'{key}' in {file}");
        let in_section = |(section, flag)| Some(format!("{flag}{}", key.strip_prefix(section)?));
        let name = SECTIONS.into_iter().find_map(in_section).unwrap_or(key.clone());
        let flag = flags::find(&name).filter(|_| name != "config-file").map(|(flag, _)| flag);
        let value = flag_value(value, flag.map_or(Kind::Text, |flag| flag.kind));
        if flag.is_some() {
            let value = value.with_context(|| format!("{origin} is invalid; use a plain value"))?;
            let setting = Setting::new(&name, value, origin);
            // A TLS key outside its section must not cancel the one inside.
            let differs = |it: &&Setting| it.name == setting.name && it.value != setting.value;
            if let Some(other) = settings.iter().find(differs) {
                bail!("{} contradicts '{key}'; remove one of them", other.origin);
            }
            settings.push(setting);
        } else if !matches!(value.as_deref(), Some("" | "false")) {
            ensure!(
                !key.contains("-transport-security"),
                "{origin} is an unknown TLS setting; correct or remove it"
            );
            warnings.push(format!("{origin} is ignored: it is not a setting of etcd"));
        }
    }
    Ok(settings)
}

/// Parses YAML after checking its size. The loader has no limits for its stack and its memory.
fn parse(text: &str) -> Result<Vec<Yaml>> {
    let mut parser = Parser::new_from_str(text);
    let (mut open, mut anchors, mut bytes) = (Vec::new(), BTreeMap::new(), 0);
    loop {
        match parser.next_token()?.0 {
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                open.push((anchor, bytes));
            }
            Event::SequenceEnd | Event::MappingEnd => {
                anchors.extend(open.pop().map(|(anchor, start)| (anchor, bytes - start)));
            }
            Event::Scalar(value, _, anchor, _) => {
                anchors.insert(anchor, value.len());
                bytes += value.len();
            }
            Event::Alias(anchor) => bytes += anchors.get(&anchor).unwrap_or(&0),
            Event::StreamEnd => return Ok(YamlLoader::load_from_str(text)?),
            Event::Nothing | Event::StreamStart | Event::DocumentStart | Event::DocumentEnd => {}
        }
        bytes += size_of::<Yaml>();
        ensure!(open.len() <= DEPTH_MAX, "it is nested too deeply; check the indentation");
        ensure!(bytes <= EXPANDED_BYTES_MAX, "it is too large; remove nested aliases");
    }
}

/// Lists the values of a mapping. A key in a section has the form `section.key`.
fn flatten<'a>(prefix: &str, node: &'a Yaml, entries: &mut Vec<(String, &'a Yaml)>) -> Result<()> {
    let Some(mapping) = node.as_hash() else {
        bail!("the file is not a YAML mapping; write 'key: value' lines, or pass TOML to --config");
    };
    for (key, value) in mapping {
        let key = key.as_str().context("a key is not a string; use the names of etcd's flags")?;
        ensure!(key != "<<", "merge keys (<<) are not supported; write each setting in its place");
        // The decoder of etcd ignores the case of keys.
        let key = format!("{prefix}{}", key.to_ascii_lowercase());
        if value.is_hash() && flags::find(&key).is_none() {
            flatten(&format!("{key}."), value, entries)?;
        } else {
            entries.push((key, value));
        }
    }
    Ok(())
}

/// Converts a value to the syntax of the command line.
fn flag_value(value: &Yaml, kind: Kind) -> Option<String> {
    let unit = if kind == Kind::Duration { "ns" } else { "" };
    Some(match value {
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
    })
}

//! The listings of other programs, which `import` refuses with the `jq` line that converts them.
//!
//! Such a file resembles one of our formats, but would yield the wrong keys or values in base64.
//! Each is recognized by fields that ordinary settings do not have together.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::pair;
use crate::cli::output::{Style, cell};

/// The form in which a file has its pairs.
#[derive(Clone, Copy)]
pub(super) enum Container {
    Array,
    Lines,
}

/// Another program's format.
struct Foreign {
    /// The fields that such a file has. `a.b` is a field of `a`, or of the first element of `a`.
    marks: &'static [&'static str],
    description: &'static str,
    /// The arguments of `jq` for an object, or its filter for a single pair.
    conversion: &'static str,
}

const PAIRS: [Foreign; 3] = [
    Foreign {
        marks: &["flags"],
        description: "Consul's export, whose values are base64",
        conversion: "{key, value_base64: .value}",
    },
    Foreign {
        marks: &["Key", "Flags"],
        description: "a listing of Consul's API, whose values are base64",
        conversion: r#"{key: .Key, value_base64: (.Value // "")}"#,
    },
    Foreign {
        marks: &["mod_revision"],
        description: "a part of etcd's listing, whose keys and values are base64",
        conversion: r#"{key_base64: .key, value_base64: (.value // "")}"#,
    },
];

const ETCD_V2: Foreign = Foreign {
    marks: &["action", "node.nodes"],
    description: "a listing of etcd's v2 API",
    conversion: "'[.node | recurse(.nodes[]?) | select(.dir | not) | {key, value}]'",
};

const OBJECTS: [Foreign; 5] = [
    Foreign {
        marks: &["kvs.key", "kvs.mod_revision"],
        description: "etcd's listing, but does not begin with its header",
        conversion: "'{header: {revision: 1}} + del(.header)'",
    },
    Foreign {
        marks: &["success", "revision", "count", "more"],
        description: "one page of the REST API, and only 'quorate export' has all keys with their \
                      exact values",
        conversion: "-c '.pairs[] | del(.revision, .lease)' for --lines --strings json",
    },
    ETCD_V2,
    Foreign { marks: &["action", "node.modifiedIndex"], ..ETCD_V2 },
    Foreign {
        marks: &["Parameters.Name", "Parameters.Value", "Parameters.ARN"],
        description: "a listing of AWS's Parameter Store",
        conversion: "'.Parameters | map({key: .Name, value: .Value})'",
    },
];

/// Fails if a pair has any `unknown` fields.
pub(super) fn check_pair(unknown: &[&str], container: Container) -> Result<(), String> {
    let Some(first) = unknown.first() else { return Ok(()) };
    let jq = |filter: &str| match container {
        Container::Array => format!("jq 'map({filter})'"),
        Container::Lines => format!("jq -c '{filter}'"),
    };

    let is_match = |foreign: &&Foreign| foreign.marks.iter().all(|mark| unknown.contains(mark));
    if let Some(Foreign { description, conversion, .. }) = PAIRS.iter().find(is_match) {
        return Err(format!("it is {description}; convert it with {}", jq(conversion)));
    }

    if unknown.contains(&"kvs") {
        let advice = match container {
            Container::Array => "import each listing by itself",
            Container::Lines => "omit --lines",
        };
        return Err(format!("it has a listing of get in place of a pair; {advice}"));
    }

    Err(format!(
        "a pair has the unknown field `{}`; select the key and the value as in {}, and write \
         value_base64 for a value in base64",
        cell(first.as_bytes(), Style::Plain),
        jq("{key: .name, value: .value}")
    ))
}

/// The fields of a file's object by which another format can be recognized.
#[derive(Default)]
pub(super) struct Outline {
    marks: BTreeSet<&'static str>,
}

impl Outline {
    /// Records a field of the object.
    pub(super) fn add(&mut self, name: &str, value: &RawValue) {
        let marks = OBJECTS.iter().flat_map(|foreign| foreign.marks).chain(&pair::FIELDS);

        for mark in marks {
            let is_present = match mark.split_once('.') {
                Some((outer, inner)) => outer == name && has_field(value, inner),
                None => *mark == name,
            };
            if is_present {
                self.marks.insert(mark);
            }
        }
    }

    /// Returns whether the object has a mark, or one of [`pair::FIELDS`].
    pub(super) fn has(&self, mark: &str) -> bool {
        self.marks.contains(mark)
    }

    /// Fails if the object is a listing, and not a set of settings.
    pub(super) fn check(&self) -> Result<(), String> {
        let is_match = |foreign: &&Foreign| foreign.marks.iter().all(|mark| self.has(mark));
        let Some(Foreign { description, conversion, .. }) = OBJECTS.iter().find(is_match) else {
            return Ok(());
        };

        Err(format!("it is {description}; convert it with jq {conversion}"))
    }
}

/// Returns whether an object has a field. An array is represented by its first element.
fn has_field(value: &RawValue, name: &str) -> bool {
    // The stream ends its first value at the comma, so the other elements are not read.
    let text = value.get().strip_prefix('[').unwrap_or(value.get());
    let mut objects =
        serde_json::Deserializer::from_str(text).into_iter::<BTreeMap<String, IgnoredAny>>();

    objects.next().and_then(Result::ok).is_some_and(|fields| fields.contains_key(name))
}

//! The listing of `get -w json`, which is etcd's `RangeResponse` with keys and values in base64.
//!
//! etcd's JSON gateway writes the same fields, but has its numbers in strings.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::pair::{Decoded, Value, decode_base64};

pub(super) const INCOMPLETE: &str = "the listing lacks some keys, because it has \"more\": true; \
    repeat the get without --limit, or use 'quorate export'";

/// A listing omits an empty value, so one without any values would empty all keys.
pub(super) const NO_VALUES: &str = "the listing has no key with a value; check the prefix of the \
    get, and omit --keys-only and --count-only";

pub(super) const OTHER_RESPONSE: &str = "it is the output of another command than get; list the \
    keys with 'quorate export'";

/// The fields of etcd's `ResponseHeader`.
const HEADER_FIELDS: [&str; 4] = ["cluster_id", "member_id", "revision", "raft_term"];

/// Returns whether a field is the header of a response, and not a setting with that name.
pub(super) fn is_header(name: &str, value: &RawValue) -> bool {
    if name != "header" {
        return false;
    }

    let fields: BTreeMap<&str, IgnoredAny> = serde_json::from_str(value.get()).unwrap_or_default();
    fields.contains_key("revision") && fields.keys().all(|field| HEADER_FIELDS.contains(field))
}

/// etcd's `KeyValue`.
#[derive(Deserialize)]
#[serde(expecting = "an object with a key and a value")]
pub(super) struct Listed {
    key: String,
    #[serde(default)]
    value: String,
    lease: Option<Box<RawValue>>,
}

impl Listed {
    pub(super) fn has_value(&self) -> bool {
        !self.value.is_empty()
    }

    pub(super) fn has_lease(&self) -> bool {
        self.lease.as_ref().is_some_and(|id| id.get().trim_matches('"') != "0")
    }

    /// Returns the key and the value. An error is a sentence without its subject.
    pub(super) fn decode(&self) -> Result<Decoded, String> {
        let key = decode_base64("key in base64", &self.key)?;
        let value = decode_base64("value in base64", &self.value)?;
        Ok(Decoded { key, value: Value::Exact(value) })
    }
}

//! The puts that the pairs of a file become, whatever its format.
//!
//! **Invariant:** a string gains quotes only if the user has asked for that. A reader of text needs
//! `3.10`, but a reader of JSON would take that for a number, and a file does not name its reader.

use std::fmt::Display;

use bytes::Bytes;
use clap::ValueEnum;
use quorate_command::json::{self, Shown};

use super::pair::{Decoded, Value};
use crate::cli::input::REQUEST_BYTES_MAX;
use crate::cli::kv::bulk::change::Change;
use crate::cli::output::{Style, cell};

/// The value of `--strings`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Strings {
    /// Without quotes, for etcd's clients and other readers of text
    Text,
    /// With quotes, so that REST and Python's JSON codec read a string
    Json,
}

/// The facts about a valid file that its puts do not show.
#[derive(Default)]
pub(super) struct Findings {
    /// The number of keys that had a lease when they were listed.
    pub(super) leased: u64,
    /// The number of keys, and of those that begin with a non-empty prefix before it is added.
    keys: u64,
    prefixed: u64,
}

impl Findings {
    /// Returns whether the file has keys, and each of them would have the prefix twice.
    pub(super) fn is_prefix_doubled(&self) -> bool {
        self.keys > 0 && self.prefixed == self.keys
    }
}

/// The receiver of a file's pairs, which passes their puts on.
pub(super) struct Puts<'a> {
    pub(super) findings: Findings,
    prefix: &'a [u8],
    strings: Option<Strings>,
    visit: &'a mut dyn FnMut(Change) -> Result<(), String>,
    /// The first key that needs `--strings`. It is reported last, because the flag would not help
    /// if the file turns out to have another format.
    ambiguous: Option<Bytes>,
}

impl<'a> Puts<'a> {
    pub(super) fn new(
        prefix: &'a [u8],
        strings: Option<Strings>,
        visit: &'a mut dyn FnMut(Change) -> Result<(), String>,
    ) -> Self {
        Self { findings: Findings::default(), prefix, strings, visit, ambiguous: None }
    }

    /// Declares that the file's format has the exact bytes of each value.
    pub(super) fn expect_exact_values(&mut self) -> Result<(), String> {
        if self.strings == Some(Strings::Json) {
            let text = "an export or a listing has the exact values, which quotes would change; \
                        omit --strings";
            return Err(text.to_owned());
        }

        self.strings = Some(Strings::Text);
        Ok(())
    }

    /// Passes on the put of a pair. `subject` names the pair, also before the error in `decoded`.
    pub(super) fn add(
        &mut self,
        subject: impl Display,
        decoded: Result<Decoded, String>,
    ) -> Result<(), String> {
        let Decoded { key, value } = decoded.map_err(|cause| format!("{subject} {cause}"))?;
        let Some(value) = self.stored(value) else {
            self.ambiguous.get_or_insert(key);
            return Ok(());
        };

        let is_prefixed = !self.prefix.is_empty() && key.starts_with(self.prefix);
        self.findings.keys += 1;
        self.findings.prefixed += u64::from(is_prefixed);

        let key = [self.prefix, &key].concat();
        if key.is_empty() {
            return Err(format!("{subject} has an empty key, which needs --prefix"));
        }
        if key.len() + value.len() > REQUEST_BYTES_MAX {
            return Err(format!("{subject} exceeds the limit of {REQUEST_BYTES_MAX} bytes"));
        }

        (self.visit)(Change::Put { key: key.into(), value, lease: 0 })
    }

    /// Fails if a pair was left out, because it needs `--strings`.
    pub(super) fn finish(self) -> Result<Findings, String> {
        let Some(key) = self.ambiguous else { return Ok(self.findings) };

        // The value may be a secret, so the error has only an example.
        Err(format!(
            "the value of '{}' is a string that contains JSON, like \"3.10\"; add --strings text \
             to store such strings without quotes, or --strings json to keep the quotes for \
             programs that read JSON",
            cell(&key, Style::Plain)
        ))
    }

    /// Returns the bytes to store, unless they depend on a choice that the user has not made.
    fn stored(&self, value: Value) -> Option<Bytes> {
        let text = match value {
            Value::Exact(bytes) => return Some(bytes),
            Value::String(text) => text,
        };

        let is_json = || matches!(json::shown(text.as_bytes()), Shown::Value(_));
        match self.strings {
            None if is_json() => None,
            Some(Strings::Json) if is_json() => Some(json::message_of_text(&text)),
            None | Some(Strings::Json | Strings::Text) => Some(text.into()),
        }
    }
}

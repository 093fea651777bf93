//! `export` and `import`: move keys as readable JSON.
//!
//! The file is one array, so an import notices a truncated file. Each pair has its own line.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use clap::Args;
use quorate_config::escape;
use serde::Deserialize;

use super::change::Change;
use super::pairs::Pairs;
use super::write::{self, Write};
use super::{keys, progress};
use crate::cli::failure::Failure;
use crate::cli::output::json::Object;
use crate::cli::output::{self, Outcome, Style, cell};
use crate::cli::{Session, kv};
use crate::output::note;

const EXPORT_EXAMPLES: &str = r#"Examples:
  quorate export --prefix app/ > app.new && mv app.new app.json
  quorate export --prefix app/ --rev 41 | less
  quorate export --prefix app/ --strip-prefix | quorate import --prefix copy/ -

The output is an array of objects, such as {"key":"app/colour","value":"blue"}, from one revision.
If bytes are not UTF-8, the field is "key_base64" or "value_base64" instead."#;

const IMPORT_EXAMPLES: &str = "\
Examples:
  quorate import app.json
  quorate import app.json --overwrite
  quorate export --prefix app/ | quorate import - --endpoints other:2379

The whole file is checked first. The keys are then written in batches, so an import is not atomic.
A key that already has its value and no lease is not written again, so you may repeat an import.

Exit status: 0 on success, 3 if keys with other values were skipped, and 1 after an error.";

/// The amount of output that `export` collects before it prints.
const BUFFER_BYTES: usize = 1 << 16;

/// Print keys and their values as readable JSON
#[derive(Args, Debug)]
#[command(after_help = EXPORT_EXAMPLES)]
pub(crate) struct Export {
    /// Export only the keys that begin with this text [default: all keys]
    #[arg(long)]
    prefix: Option<OsString>,

    /// Omit the prefix from each key
    #[arg(long, requires = "prefix")]
    strip_prefix: bool,

    /// Read at this revision; 0 means the latest
    #[arg(long, value_name = "N", default_value_t = 0,
          value_parser = clap::value_parser!(i64).range(0..))]
    rev: i64,

    /// Include the keys that have a lease; after an import, they never expire
    #[arg(long)]
    with_leased: bool,
}

impl Export {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let prefix = kv::bytes(self.prefix.unwrap_or_default());
        let stripped_bytes = if self.strip_prefix { prefix.len() } else { 0 };
        let mut pairs = Pairs::of_prefix(&session.client, &prefix, self.rev);

        let bar = progress("exported");
        let mut buffer = b"[".to_vec();
        let mut exported = 0_u64;
        let mut omitted = 0_u64;
        while let Some(kv) = pairs.next().await? {
            // The file has no leases, so an import would make such a key permanent.
            if kv.lease != 0 && !self.with_leased {
                omitted += 1;
                continue;
            }

            let is_first = exported == 0;
            buffer.extend_from_slice(if is_first { b"\n" } else { b",\n" });
            let key = kv.key.get(stripped_bytes..).unwrap_or_default();
            append_pair(&mut buffer, key, &kv.value);
            exported += 1;
            bar.inc(1);

            if buffer.len() >= BUFFER_BYTES {
                let full_buffer = std::mem::take(&mut buffer);
                let is_pipe_open = bar.suspend(|| output::write(full_buffer))?;
                if !is_pipe_open {
                    return Ok(());
                }
            }
        }

        bar.finish_and_clear();
        buffer.extend_from_slice(b"\n]\n");
        output::write(buffer)?;

        note(&format!("Exported {} at revision {}", keys(exported), pairs.revision));
        if omitted > 0 {
            note(&format!("Omitted {} with a lease; --with-leased includes them", keys(omitted)));
        }
        Ok(())
    }
}

/// Appends a key and its value as one JSON object.
fn append_pair(buffer: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    let pair = Object::new().bytes("key", key).bytes("value", value);
    let json = serde_json::to_string(&pair).expect("all keys in the output are strings");
    buffer.extend_from_slice(escape::json(&json).as_bytes());
}

/// Write the keys in a file of `export`
#[derive(Args, Debug)]
#[command(after_help = IMPORT_EXAMPLES)]
pub(crate) struct Import {
    /// The file, or - for standard input
    file: PathBuf,

    /// Put this text before each key
    #[arg(long)]
    prefix: Option<OsString>,

    /// Replace the keys that exist with other values or with a lease
    #[arg(long)]
    overwrite: bool,
}

/// One element of the file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a key and a value")]
struct Pair {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
}

impl Import {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let name = self.file.display();
        let text = if self.file.as_os_str() == "-" {
            kv::put::stdin("the JSON")?
        } else {
            fs::read(&self.file).map_err(|error| {
                Failure::new(format!("cannot read {name}: {error}; check the path"))
            })?
        };

        // The whole file is checked before the first write, so an invalid file changes nothing.
        let writes = self.parse(&text).map_err(|cause| {
            Failure::new(format!(
                "{name}: {cause}; nothing was imported. See 'quorate export --help'"
            ))
        })?;
        let skipped = write::apply(&session.client, &writes).await?;

        let imported = writes.len() - skipped.count();
        let outcome = Outcome::new(None, [format!("Imported {}", keys(imported))])
            .field("imported", imported)
            .field("skipped", skipped.count());
        session.print(&outcome)?;

        skipped
            .check("with another value or an expiry in the store; to replace it, add --overwrite")
    }

    /// Returns the writes for a file in key order, or describes the file's first problem.
    fn parse(&self, text: &[u8]) -> Result<Vec<Write>, String> {
        let prefix = kv::bytes(self.prefix.clone().unwrap_or_default());
        let pairs: Vec<Pair> = serde_json::from_slice(text).map_err(|error| error.to_string())?;

        // Revision 0 requires that the key is missing.
        let expected = if self.overwrite { None } else { Some(0) };
        let mut writes = Vec::with_capacity(pairs.len());
        for (number, pair) in (1_u64..).zip(pairs) {
            let change =
                pair.into_put(&prefix).map_err(|cause| format!("pair {number} {cause}"))?;
            writes.push(Write { change, expected });
        }

        // In key order, any duplicates are adjacent.
        writes.sort_by(|first, second| first.key().cmp(second.key()));
        for adjacent in writes.windows(2) {
            let key = adjacent[0].key();
            if key == adjacent[1].key() {
                return Err(format!("the key '{}' appears twice", cell(key, Style::Plain)));
            }
        }

        Ok(writes)
    }
}

impl Pair {
    /// Returns the put of this pair below `prefix`. An error is a sentence without its subject.
    fn into_put(self, prefix: &[u8]) -> Result<Change, String> {
        let suffix = decode_field("key", self.key, self.key_base64)?;
        let key = [prefix, &suffix[..]].concat();
        if key.is_empty() {
            return Err("has an empty key, which needs --prefix".to_owned());
        }

        let value = decode_field("value", self.value, self.value_base64)?;
        Ok(Change::Put { key: key.into(), value, lease: 0 })
    }
}

/// Returns the bytes of the field `name`, which must be present either as text or as base64.
fn decode_field(
    name: &str,
    text: Option<String>,
    encoded: Option<String>,
) -> Result<Bytes, String> {
    match (text, encoded) {
        (Some(text), None) => Ok(Bytes::from(text)),
        (None, Some(encoded)) => match BASE64_STANDARD.decode(encoded) {
            Ok(bytes) => Ok(Bytes::from(bytes)),
            Err(error) => Err(format!("has an invalid {name}_base64 ({error})")),
        },
        (None, None) | (Some(_), Some(_)) => Err(format!("needs either {name} or {name}_base64")),
    }
}

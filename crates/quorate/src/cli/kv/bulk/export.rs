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
use serde::Deserialize;

use super::change::Change;
use super::pairs::Pairs;
use super::write::{self, Write};
use super::{keys, progress};
use crate::cli::failure::Failure;
use crate::cli::output::is_control;
use crate::cli::output::json::Object;
use crate::cli::output::{self, Outcome, Style, cell};
use crate::cli::{Session, kv};
use crate::output::note;

const EXPORT_EXAMPLES: &str = r#"Examples:
  quorate export --prefix app/ > app.json
  quorate export --prefix app/ --rev 41 > earlier.json
  quorate export --prefix app/ --strip-prefix | quorate import --prefix copy/ -

The output is an array of objects, such as {"key":"app/colour","value":"blue"}, from one revision.
If bytes are not UTF-8, the field is "key_base64" or "value_base64" instead."#;

const IMPORT_EXAMPLES: &str = "\
Examples:
  quorate import app.json
  quorate import app.json --overwrite
  quorate export --prefix app/ | quorate import - --endpoints other:2379

The whole file is checked first. The keys are then written in batches, so readers can see a part.
You may repeat an interrupted import.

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
        let stripped = if self.strip_prefix { prefix.len() } else { 0 };
        let mut pairs = Pairs::of_prefix(&session.client, &prefix, self.rev);
        let (bar, mut out, mut leased) = (progress("exported"), b"[".to_vec(), 0_u64);
        while let Some(kv) = pairs.next().await? {
            if kv.lease != 0 && !self.with_leased {
                leased += 1;
                continue;
            }
            out.extend_from_slice(if bar.position() == 0 { b"\n" } else { b",\n" });
            let key = kv.key.get(stripped..).unwrap_or_default();
            let pair = Object::new().bytes("key", key).bytes("value", &kv.value);
            let json = serde_json::to_string(&pair).expect("all keys in the output are strings");
            // JSON must escape only the control characters of ASCII, but a terminal obeys more.
            for part in json.split_inclusive(is_control) {
                out.extend_from_slice(part.trim_end_matches(is_control).as_bytes());
                if let Some(last) = part.chars().next_back().filter(|it| is_control(*it)) {
                    out.extend_from_slice(format!("\\u{:04x}", u32::from(last)).as_bytes());
                }
            }
            bar.inc(1);
            if BUFFER_BYTES <= out.len()
                && !bar.suspend(|| output::write(std::mem::take(&mut out)))?
            {
                return Ok(());
            }
        }
        let count = bar.position();
        bar.finish_and_clear();
        out.extend_from_slice(b"\n]\n");
        output::write(out)?;
        note(&format!("Exported {} at revision {}", keys(count), pairs.revision));
        if 0 < leased {
            note(&format!("Omitted {} with a lease; --with-leased includes them", keys(leased)));
        }
        Ok(())
    }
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

    /// Replace the keys that exist with other values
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
        let text = match self.file.as_os_str() == "-" {
            true => kv::put::stdin("the JSON")?,
            false => fs::read(&self.file).map_err(|error| {
                Failure::new(format!("cannot read {name}: {error}; check the path"))
            })?,
        };
        let writes = self.parse(&text).map_err(|cause| {
            Failure::new(format!(
                "{name}: {cause}; nothing was imported. See 'quorate export --help'"
            ))
        })?;
        let skipped = write::apply(&session.client, &writes).await?;
        let imported = writes.len() - skipped.count();
        let outcome = Outcome::new(None, [format!("Imported {}", keys(imported))]);
        session.print(&outcome.field("imported", imported).field("skipped", skipped.count()))?;
        skipped.check("with another value in the store; to replace it, add --overwrite")
    }

    fn parse(&self, text: &[u8]) -> Result<Vec<Write>, String> {
        let prefix = kv::bytes(self.prefix.clone().unwrap_or_default());
        let pairs: Vec<Pair> = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        let mut writes = Vec::with_capacity(pairs.len());
        for (number, pair) in (1_u64..).zip(pairs) {
            let field = |name, text: Option<String>, encoded: Option<String>| match (text, encoded)
            {
                (Some(text), None) => Ok(Bytes::from(text)),
                (None, Some(encoded)) => (BASE64_STANDARD.decode(encoded).map(Bytes::from))
                    .map_err(|error| {
                        format!("pair {number} has an invalid {name}_base64 ({error})")
                    }),
                _ => Err(format!("pair {number} needs either {name} or {name}_base64")),
            };
            let key = [prefix.clone(), field("key", pair.key, pair.key_base64)?].concat();
            if key.is_empty() {
                return Err(format!("pair {number} has an empty key, which needs --prefix"));
            }
            let value = field("value", pair.value, pair.value_base64)?;
            let change = Change::Put { key: key.into(), value, lease: 0 };
            writes.push(Write { change, expected: (!self.overwrite).then_some(0) });
        }
        writes.sort_by(|first, second| first.key().cmp(second.key()));
        match writes.windows(2).find(|two| two[0].key() == two[1].key()) {
            Some(two) => {
                Err(format!("the key '{}' appears twice", cell(two[0].key(), Style::Plain)))
            }
            None => Ok(writes),
        }
    }
}

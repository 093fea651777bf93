//! `export`: prints keys as readable JSON.
//!
//! The file is one array, so an import notices a truncated file. Each pair has its own line.

use std::ffi::OsString;

use clap::Args;

use super::pairs::Pairs;
use super::{keys, progress};
use crate::cli::argument;
use crate::cli::failure::Failure;
use crate::cli::output;
use crate::cli::output::json::{self, Object};
use crate::cli::session::Session;
use crate::output::note;

const EXAMPLES: &str = r#"Examples:
  quorate export --prefix app/ > app.new && mv app.new app.json
  quorate export --prefix app/ --rev 41 | less
  quorate export --prefix app/ --strip-prefix | quorate import --prefix copy/ -

The output is an array of objects, such as {"key":"app/colour","value":"blue"}, from one revision.
If bytes are not UTF-8, the field is "key_base64" or "value_base64" instead."#;

/// The amount of output that `export` collects before it prints.
const BUFFER_BYTES: usize = 1 << 16;

/// Print keys and their values as readable JSON
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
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
        let prefix = argument::bytes(self.prefix.unwrap_or_default());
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
    json::write(buffer, &pair).expect("a vector accepts all bytes");
}

//! `import`: writes the keys of a file from `export`.
//!
//! **Invariant:** the whole file is checked before the first write, so an invalid one changes
//! nothing. The file may be larger than the memory.

mod file;
mod source;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use self::source::Source;
use super::keys;
use super::write::{Write, Writer};
use crate::cli::argument;
use crate::cli::failure::Failure;
use crate::cli::output::Outcome;
use crate::cli::session::Session;

const EXAMPLES: &str = "\
Examples:
  quorate import app.json
  quorate import app.json --overwrite
  quorate export --prefix app/ | quorate import - --endpoints other:2379

The whole file is checked first. The keys are then written in batches, so an import is not atomic.
Only the members know their --max-request-bytes, so a larger value fails during the import.
A key that already has its value and no lease is not written again, so you may repeat an import.
The file may have any size. A pipe is copied to a private file in TMPDIR.

Exit status: 0 on success, 3 if keys with other values were skipped, and 1 after an error.";

/// The number of keys, and the size, after which the reader passes its writes on.
const PART_KEYS_MAX: usize = 10_000;
const PART_BYTES_MAX: usize = 4 << 20;

/// Write the keys in a file of `export`
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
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

impl Import {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let is_piped = self.file.as_os_str() == "-";
        let name = if is_piped { "standard input".into() } else { self.file.to_string_lossy() };
        let prefix = argument::bytes(self.prefix.unwrap_or_default());
        let source = Source::check(&self.file, prefix).map_err(|cause| {
            Failure::new(format!(
                "{name}: {cause}; nothing was imported. See 'quorate export --help'"
            ))
        })?;

        // Revision 0 requires that the key is missing.
        let expected = if self.overwrite { None } else { Some(0) };
        let mut writer = Writer::new(&session.client, source.pairs);

        // The next part is parsed while the cluster writes this one.
        let (sender, mut parts) = mpsc::channel(1);
        let reader = spawn_blocking(move || send_parts(source, expected, &sender));
        let mut pairs = 0;
        while let Some(part) = parts.recv().await {
            writer.apply(&part).await?;
            pairs += part.len();
        }

        let skipped = writer.finish();
        reader.await.map_err(Failure::new)?.map_err(|cause| {
            Failure::new(format!(
                "{name} has changed or failed during the import, after {}: {cause}; repeat the \
                 command",
                keys(pairs)
            ))
        })?;

        let imported = pairs - skipped.count();
        let outcome = Outcome::new(None, [format!("Imported {}", keys(imported))])
            .field("imported", imported)
            .field("skipped", skipped.count());
        session.print(&outcome)?;

        skipped
            .check("with another value or an expiry in the store; to replace it, add --overwrite")
    }
}

/// Reads the source, and sends its writes in parts. Ends early if their receiver is gone.
fn send_parts(
    mut source: Source,
    expected: Option<i64>,
    sender: &mpsc::Sender<Vec<Write>>,
) -> Result<(), String> {
    let send = |part| sender.blocking_send(part).map_err(|error| error.to_string());

    let mut part = Vec::new();
    let mut bytes = 0;
    source.read(|change| {
        bytes += change.bytes();
        part.push(Write { change, expected });
        if part.len() < PART_KEYS_MAX && bytes < PART_BYTES_MAX {
            return Ok(());
        }

        bytes = 0;
        send(std::mem::take(&mut part))
    })?;

    send(part)
}

//! `import`: writes the keys of a JSON file.
//!
//! **Invariant:** the whole file is checked before the first write, so an invalid one changes
//! nothing. The file may be larger than the memory.

mod document;
mod file;
mod foreign;
mod listing;
mod pair;
mod preview;
mod prune;
mod puts;
mod source;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use self::file::{Format, Layout};
use self::preview::Preview;
use self::prune::{Prune, Pruned};
use self::puts::{Findings, Strings};
use self::source::{Checked, Source};
use super::keys;
use super::write::{Write, Writer};
use crate::cli::argument;
use crate::cli::failure::Failure;
use crate::cli::output::{Outcome, Style, cell};
use crate::cli::session::Session;
use crate::output::note;

const EXAMPLES: &str = r#"Examples:
  quorate import app.json --prefix app/       a file such as {"colour": "blue", "port": 80}
  quorate import users.jsonl --lines          a line such as {"key": "ada", "value": {"age": 36}}
  quorate export --prefix app/ | quorate import - --endpoints other:2379
  yq -o json app.yaml | quorate import - --prefix app/
  jq -s add settings/*.json > all.json &&     unlike a pipe, this stops if a file is unreadable
    quorate import all.json --prefix app/ --overwrite --prune app/ --dry-run
                                              list what would make app/ equal to these files

A string is stored without its quotes, and any other value as its JSON text. If an object or a line
has a string that contains JSON, such as "3.10", the command needs --strings. The outputs of
`export` and of `get -w json` have the exact values, and need no flag.

The whole file is checked first. The keys are then written in batches, so an import is not atomic.
Only the members know their --max-request-bytes, so a larger value fails during the import.
A key that already has its value and no lease is not written again, so you may repeat an import.
The file may have any size. A pipe is copied to a private file in TMPDIR.

--prune refuses a file that has no key below its prefix, or whose keys all begin with --prefix
already. It deletes only after all keys were written, and spares each key that has a lease, or has
changed since the command began.

Exit status: 0 on success, 3 if keys with other values were skipped, and 1 after an error."#;

const CONFLICT: &str =
    "with another value or an expiry in the store; to replace it, add --overwrite";

const PIPE_NEEDS_FLAG: &str = "--prune cannot know whether a pipe is complete, and would delete \
    the keys that a failed program has left out; write the input to a file first, or add --yes";

/// The number of keys, and the size, after which the reader passes its writes on.
const PART_KEYS_MAX: usize = 10_000;
const PART_BYTES_MAX: usize = 4 << 20;

/// Write the keys of a JSON object, of JSON Lines, or of an export or a listing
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

    /// Read JSON Lines: on each line, an object with a key and a value
    #[arg(long)]
    lines: bool,

    /// How to store a string that contains JSON, such as "3.10"
    #[arg(long, value_name = "FORM")]
    strings: Option<Strings>,

    /// Delete the keys below this prefix that the file lacks, such as app/
    #[arg(long, value_name = "PREFIX/")]
    prune: Option<OsString>,

    /// List all changes, but write nothing
    #[arg(long)]
    dry_run: bool,

    /// Allow --prune with a pipe, although a failed program may have left that incomplete
    #[arg(long, short, requires = "prune")]
    yes: bool,
}

impl Import {
    pub(in crate::cli) async fn run(self, session: &Session) -> Result<(), Failure> {
        let last_byte = self.prefix.as_ref().and_then(|prefix| prefix.as_encoded_bytes().last());
        if last_byte.is_some_and(u8::is_ascii_alphanumeric) {
            session
                .warn("--prefix adds no separator; for keys such as app/colour, use --prefix app/");
        }

        let may_delete = self.prune.is_some() && !self.dry_run;
        if may_delete && !self.yes && source::is_stream(&self.file) {
            return Err(Failure::usage(PIPE_NEEDS_FLAG));
        }

        let prune = match self.prune.clone() {
            Some(prefix) => Some(Prune::begin(&session.client, prefix).await?),
            None => None,
        };
        let Checked { source, keys: file_keys, findings } = self.check(prune.as_ref())?;
        self.review(session, &findings)?;

        if self.dry_run {
            let mut preview = Preview::new(session);
            self.read(source, async |part| preview.add_writes(part).await).await?;
            if let Some(prune) = &prune {
                preview.add_surplus(prune, &file_keys).await?;
            }
            return preview.finish();
        }

        let mut writer = Writer::new(&session.client, file_keys.count());
        self.read(source, async |part| writer.apply(part).await).await?;
        let imported = writer.written();
        let skipped = writer.finish();

        // An old key may be the only one with a setting that a skipped key was to replace.
        let pruned = match prune {
            Some(prune) if skipped.count() == 0 => {
                let pruned = prune.run(&session.client, &file_keys).await;
                Some(pruned.map_err(|failure| {
                    let done = keys(imported);
                    Failure::new(format!("imported {done}, but --prune is incomplete: {failure}"))
                })?)
            }
            Some(_) => {
                note("--prune deletes nothing, because some keys were not written.");
                None
            }
            None => None,
        };

        session.print(&outcome(imported, skipped.count(), pruned))?;
        skipped.check(CONFLICT)
    }

    /// Returns the name of the input for an error.
    fn name(&self) -> String {
        let is_piped = self.file.as_os_str() == "-";
        if is_piped { "standard input".to_owned() } else { self.file.display().to_string() }
    }

    /// Reads the whole input, and fails unless it can be imported.
    fn check(&self, prune: Option<&Prune>) -> Result<Checked, Failure> {
        let layout = Layout {
            format: if self.lines { Format::Lines } else { Format::Document },
            prefix: argument::bytes(self.prefix.clone().unwrap_or_default()),
            strings: self.strings,
        };

        // This stays only if no key lies below the prefix.
        let mut unmatched = prune;
        let inspect = |key: &[u8]| {
            unmatched.take_if(|prune| key.starts_with(&prune.prefix));
        };

        let name = self.name();
        let checked = Source::check(&self.file, layout, inspect).map_err(|cause| {
            Failure::new(format!(
                "{name}: {cause}; nothing was imported. 'quorate import --help' shows the formats, \
                 and how to import YAML or several files"
            ))
        })?;
        unmatched.map_or(Ok(checked), |prune| Err(prune.refusal(&name)))
    }

    /// Warns of a valid file that will probably not give the intended keys. Fails instead if
    /// `--prune` would then delete those.
    fn review(&self, session: &Session, findings: &Findings) -> Result<(), Failure> {
        if let Some(prefix) = self.prefix.as_ref().filter(|_| findings.is_prefix_doubled()) {
            let prefix = cell(prefix.as_encoded_bytes(), Style::Plain);
            let cause = format!(
                "all keys of {} begin with '{prefix}' already, and --prefix makes that \
                 '{prefix}{prefix}'",
                self.name()
            );

            if self.prune.is_some() {
                return Err(Failure::new(format!(
                    "{cause}, so --prune would delete the originals; nothing was changed. Omit \
                     --prefix"
                )));
            }
            session.warn(&format!("{cause}; to keep the keys as they are, omit --prefix"));
        }

        if findings.leased > 0 {
            session.warn(&format!(
                "the listing has {} with a lease, which an import makes permanent; to omit such \
                 keys, use 'quorate export', or jq 'del(.kvs[] | select(.lease))'",
                keys(findings.leased)
            ));
        }
        Ok(())
    }

    /// Passes the writes of the source to `visit` in parts.
    async fn read(
        &self,
        source: Source,
        mut visit: impl AsyncFnMut(&[Write]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        // Revision 0 requires that the key is missing.
        let expected = if self.overwrite { None } else { Some(0) };

        // The next part is parsed while the cluster handles this one.
        let (sender, mut parts) = mpsc::channel(1);
        let reader = spawn_blocking(move || send_parts(source, expected, &sender));
        let mut pairs = 0;
        while let Some(part) = parts.recv().await {
            visit(&part).await?;
            pairs += part.len();
        }

        reader.await.map_err(Failure::new)?.map_err(|cause| {
            Failure::new(format!(
                "{} has changed or failed during the import, after {}: {cause}; repeat the command",
                self.name(),
                keys(pairs)
            ))
        })
    }
}

fn outcome(imported: usize, skipped: usize, pruned: Option<Pruned>) -> Outcome {
    let mut lines = vec![format!("Imported {}", keys(imported))];
    if let Some(Pruned { deleted, spared }) = pruned {
        lines.push(format!("Deleted {}", keys(deleted)));
        if spared > 0 {
            lines.push(format!("Spared {} with a lease or a recent change", keys(spared)));
        }
    }

    let outcome = Outcome::new(None, lines).field("imported", imported).field("skipped", skipped);
    match pruned {
        Some(Pruned { deleted, spared }) => {
            outcome.field("deleted", deleted).field("spared", spared)
        }
        None => outcome,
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

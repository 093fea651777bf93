//! `snapshot save`: downloads a backup from one member.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use quorate_client::SnapshotFormat;

use crate::cli::backup::download::Request;
use crate::cli::failure::Failure;
use crate::cli::session::Session;
use crate::output::note;

const EXAMPLES: &str = "\
Examples:
  quorate snapshot save backup.snap
  quorate snapshot save --force --endpoints 10.0.0.2:2379 /var/backups/quorate.snap
  quorate snapshot save --format etcd backup.db
  quorate snapshot save backup.snap && gzip backup.snap
  quorate snapshot status backup.snap

The snapshot comes from the first endpoint that a quorum confirms as current. It has all writes that
were acknowledged before the command. Writes continue during the save and are not included. The
file is not encrypted, and only its owner can read it.";

/// Save all keys, history, leases and topics to a file
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Save {
    /// The file to write, or - for standard output
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Overwrite the file if it exists. A snapshot that is ahead of the new one is kept as
    /// FILE.kept-NUMBER
    #[arg(long)]
    force: bool,

    /// If no endpoint can confirm that it is current, save the newest state among them, which may
    /// miss writes
    #[arg(long)]
    allow_stale: bool,

    /// If the member's disk has lost values, save all other data instead of failing
    #[arg(long)]
    allow_partial: bool,

    /// Format of the file
    #[arg(long = "format", value_name = "FORMAT", value_enum, default_value = "native")]
    file_format: Format,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    /// Smaller and faster; only quorate can restore it
    Native,
    /// Both etcdutl and quorate can restore it
    Etcd,
}

impl Save {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let format = match self.file_format {
            Format::Native if self.allow_partial => SnapshotFormat::NativePartial,
            Format::Native => SnapshotFormat::Native,
            Format::Etcd if self.allow_partial => {
                return Err(Failure::new(
                    "etcd's format cannot mark a value as lost; omit --format or --allow-partial",
                ));
            }
            Format::Etcd => SnapshotFormat::Etcd,
        };
        let request = Request { session, format, allow_stale: self.allow_stale };

        if self.file.as_os_str() == "-" {
            let saved = request.write_stdout().await?;

            // The summary goes to stderr, because standard output must have only the backup.
            let summary = session.printer.render(&saved, None);
            String::from_utf8_lossy(&summary).lines().for_each(note);
            return Ok(());
        }

        let saved = request.write_file(&self.file, self.force).await?;
        session.print(&saved)
    }
}

//! `snapshot salvage`: makes a backup from the data directory of a stopped member.

use std::io::{BufWriter, Write};
use std::path::PathBuf;

use clap::Args;
use quorate_server::backup;

use super::part::PartFile;
use crate::cli::failure::Failure;
use crate::cli::output::{Outcome, Printer};

const EXAMPLES: &str = "\
Examples:
  quorate snapshot salvage rescued.snap --data-dir /var/lib/quorate
  quorate snapshot restore rescued.snap --data-dir new

Use this if a member no longer starts, and no other member or backup has its data. The backup has
the newest usable checkpoint, and the log's entries up to the first damage after it. The directory's
data is not changed. The command needs as much memory as the member.

Exit status: 0 if nothing is missing, 3 if the backup lacks writes, 1 if there is no backup.";

/// The exit status for a backup that lacks writes.
const INCOMPLETE: u8 = 3;

/// Make a backup from the data directory of a stopped member, even a damaged one
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Salvage {
    /// The file to write
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Data directory of the stopped member
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,

    /// Overwrite the file if it exists
    #[arg(long)]
    force: bool,
}

impl Salvage {
    /// Rejects a file that a mistyped command would name. It must never replace the member's data.
    fn check_file(&self) -> Result<(), Failure> {
        let folder = std::path::absolute(&self.file).ok();
        let folder = folder.and_then(|file| file.parent()?.canonicalize().ok());

        // Each of these folders may be a link to another disk.
        let own = ["member", "member/snap", "member/snap/db"].iter();
        let mut own = own.filter_map(|name| self.data_dir.join(name).canonicalize().ok());
        let is_own = folder.is_some_and(|folder| own.any(|own| folder.starts_with(own)));

        let problem = if is_own {
            "is among the member's own files"
        } else if self.file.is_dir() {
            "is a directory"
        } else if self.file.as_os_str() == "-" {
            "is no file, and a salvage cannot write to a pipe"
        } else {
            return Ok(());
        };
        Err(Failure::new(format!(
            "'{}' {problem}; name a new file for the backup",
            self.file.display()
        )))
    }

    pub(super) fn run(self, printer: &Printer) -> Result<(), Failure> {
        self.check_file()?;
        let part = PartFile::create(&self.file, self.force)?;
        let salvage = backup::Salvage::load(&self.data_dir).map_err(Failure::new)?;

        let written = salvage.write(BufWriter::new(part.file())).and_then(|mut out| out.flush());
        written.map_err(|error| part.failure(&error))?;
        part.finish()?;

        let (status, last) = (salvage.status(), salvage.info().last_included);
        let (keys, revision) = (status.keys, status.revision);
        let (term, index) = (last.term.value(), last.index.value());
        let (missing, warnings) = (salvage.missing(), salvage.warnings());

        let file = self.file.display().to_string();
        let noun = if keys == 1 { "key" } else { "keys" };
        let mut lines = vec![
            format!("Snapshot saved at {file}"),
            format!("{keys} {noun}, revision {revision}, log term {term}, log index {index}"),
            format!(
                "Missing: {}",
                missing.as_deref().unwrap_or("nothing that this directory held")
            ),
        ];
        lines.extend(warnings.iter().map(|warning| format!("Warning: {warning}")));

        let is_complete = missing.is_none();
        let outcome = Outcome::new(None, lines)
            .field("file", file)
            .field("revision", revision)
            .field("totalKey", keys)
            .field("term", term)
            .field("index", index)
            .optional("missing", missing)
            .field("warnings", warnings);
        printer.print(&outcome)?;
        if is_complete { Ok(()) } else { Err(Failure::silent(INCOMPLETE)) }
    }
}

//! `snapshot salvage`: makes a backup from the data directory of a stopped member.

use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_backup::data_dir::find_files;

use crate::cli::backup::part::PartFile;
use crate::cli::failure::Failure;
use crate::cli::output::{Outcome, Printer};

const EXAMPLES: &str = "\
Examples:
  quorate snapshot salvage rescued.snap --data-dir /var/lib/quorate/data
  quorate snapshot restore rescued.snap --data-dir new

Use this if a member no longer starts, and no other member or backup has its data. The command lists
what is missing. A lost log entry or a damaged checkpoint also costs the writes after it.
Restoring such a snapshot needs --allow-partial.
The directory's data is not changed. The command needs up to twice as much memory as the member.

Exit status: 0 if nothing is missing, 3 if some data is missing, 1 if no snapshot was written.";

/// The exit status for a backup that lacks data.
const INCOMPLETE: u8 = 3;

/// The folders around a member's own files. Each of them may be a link to another disk.
const MEMBER_FOLDERS: [&str; 2] = ["member", "member/snap"];

/// Save a snapshot from the data directory of a stopped member, even a damaged one
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Salvage {
    /// The file to write
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Data directory of the stopped member, or a copy of its member/snap/db
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,

    /// Overwrite the file if it exists. A snapshot that is ahead of the new one is kept as
    /// FILE.kept-NUMBER
    #[arg(long)]
    force: bool,
}

impl Salvage {
    pub(super) fn run(self, printer: &Printer) -> Result<(), Failure> {
        // The file is created first, so that a wrong path fails before the data is loaded.
        self.check_file()?;
        let part = PartFile::create(&self.file, self.force)?;
        let salvage = quorate_backup::Salvage::load(&self.data_dir).map_err(Failure::new)?;

        let written = salvage.write(BufWriter::new(part.file())).and_then(|mut out| out.flush());
        written.map_err(|error| part.failure(&error))?;
        let kept = part.finish()?;

        printer.print(&outcome(&self.file, &salvage).optional("kept", kept))?;
        if salvage.missing().is_empty() { Ok(()) } else { Err(Failure::silent(INCOMPLETE)) }
    }

    /// Rejects a file that a mistyped command would name. It must never replace the member's data.
    fn check_file(&self) -> Result<(), Failure> {
        let problem = if self.is_file_among_member_files() {
            "is among the member's own files"
        } else if self.file.is_dir() {
            "is a directory"
        } else if self.file.as_os_str() == "-" {
            "is not a file, and a salvage cannot write to a pipe"
        } else {
            return Ok(());
        };

        let file = self.file.display();
        Err(Failure::new(format!("'{file}' {problem}; name a new file for the snapshot")))
    }

    /// Returns whether the file would be written among the member's files, or around them.
    fn is_file_among_member_files(&self) -> bool {
        let Some(folder) = canonical_folder(&self.file) else { return false };

        let around = MEMBER_FOLDERS.iter().map(|name| self.data_dir.join(name));
        around
            .chain(find_files(&self.data_dir))
            .filter_map(|path| path.canonicalize().ok())
            .any(|member_folder| folder.starts_with(member_folder))
    }
}

/// Returns the folder of a file, with all links resolved. The file itself need not exist.
fn canonical_folder(file: &Path) -> Option<PathBuf> {
    let file = std::path::absolute(file).ok()?;
    file.parent()?.canonicalize().ok()
}

/// Describes the backup in `file`.
fn outcome(file: &Path, salvage: &quorate_backup::Salvage) -> Outcome {
    let file = file.display().to_string();
    let missing = Vec::from_iter(salvage.missing().iter().map(ToString::to_string));
    let warnings = salvage.warnings();

    let status = salvage.status();
    let keys = status.keys;
    let revision = status.revision;
    let noun = if keys == 1 { "key" } else { "keys" };

    let last_entry = salvage.info().last_included;
    let term = last_entry.term.value();
    let index = last_entry.index.value();

    let mut lines = vec![
        format!("Snapshot saved at {file}"),
        format!("{keys} {noun}, revision {revision}, log term {term}, log index {index}"),
    ];
    if missing.is_empty() {
        lines.push("Missing: nothing that this directory held".to_owned());
    }
    lines.extend(missing.iter().map(|loss| format!("Missing: {loss}")));
    lines.extend(warnings.iter().map(|warning| format!("Warning: {warning}")));
    lines.push("To restore it, see docs/operating/backup.md#restore".to_owned());

    Outcome::new(None, lines)
        .field("file", file)
        .field("revision", revision)
        .field("totalKey", keys)
        .field("term", term)
        .field("index", index)
        .field("missing", missing)
        .field("warnings", warnings)
}

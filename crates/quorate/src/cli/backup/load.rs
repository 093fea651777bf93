//! The load of a backup from a file.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use indicatif::ProgressBar;
use quorate_backup::{Backup, HashCheck, Scratch};

use crate::cli::failure::Failure;
use crate::cli::output::progress::progress_bar;

/// Reads and verifies a backup, and shows the progress. Fails if any of its data is missing.
pub(in crate::cli) fn load_file(
    path: &Path,
    check: HashCheck,
    scratch: &Scratch,
) -> Result<Backup, Failure> {
    let backup = load_remains(path, check, scratch)?;
    backup
        .check_complete()
        .map_err(|error| Failure::new(format!("{}: {error}", path.display())))?;
    Ok(backup)
}

/// Works like [`load_file`], but the result may be incomplete.
pub(in crate::cli) fn load_remains(
    path: &Path,
    check: HashCheck,
    scratch: &Scratch,
) -> Result<Backup, Failure> {
    let bar = progress_bar();
    let loaded = Backup::load_with(path, check, scratch, |file, bytes| {
        bar.set_length(bytes);
        WithProgress { file, bar: bar.clone() }
    });

    bar.finish_and_clear();
    loaded.map_err(Failure::new)
}

/// A file whose offset is the position of a progress bar. indicatif's own reader never moves the
/// bar back, but the load begins with the end of the file.
struct WithProgress {
    file: File,
    bar: ProgressBar,
}

impl Read for WithProgress {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer).inspect(|count| self.bar.inc(*count as u64))
    }
}

impl Seek for WithProgress {
    fn seek(&mut self, target: SeekFrom) -> io::Result<u64> {
        self.file.seek(target).inspect(|offset| self.bar.set_position(*offset))
    }
}

//! The file of a backup that is being written.
//!
//! The data is written to `FILE.part`, which is synced and then renamed. `FILE` therefore never
//! holds a partial backup.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::cli::failure::Failure;

/// The permissions of a backup. It is not encrypted, so only its owner may read it.
const OWNER_ONLY: u32 = 0o600;

/// A partial backup. Dropping it without [`Self::finish`] removes its file.
#[derive(Debug)]
pub(super) struct PartFile {
    file: File,
    part: PathBuf,
    target: PathBuf,
}

impl PartFile {
    /// Creates the partial file for `target`, which may exist only with `overwrites`.
    pub(super) fn create(target: &Path, overwrites: bool) -> Result<Self, Failure> {
        let shown = target.display();
        if !overwrites && target.symlink_metadata().is_ok() {
            return Err(Failure::new(format!(
                "{shown} already exists; choose another name, or use --force to overwrite it"
            )));
        }

        let Some(name) = target.file_name() else {
            return Err(Failure::new(format!("{shown} does not end in a file name")));
        };
        let mut part_name = name.to_owned();
        part_name.push(".part");
        let part = target.with_file_name(part_name);

        // An existing file or link could be readable for other users.
        fs::remove_file(&part).ok();
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(OWNER_ONLY)
            .open(&part)
            .map_err(|error| failure(&part, &error))?;

        Ok(Self { file, part, target: target.to_owned() })
    }

    pub(super) const fn file(&self) -> &File {
        &self.file
    }

    /// Describes a failed write.
    pub(super) fn failure(&self, error: &io::Error) -> Failure {
        failure(&self.part, error)
    }

    /// Makes the backup durable under its final name.
    pub(super) fn finish(self) -> Result<(), Failure> {
        self.sync_and_rename().map_err(|error| self.failure(&error))
    }

    fn sync_and_rename(&self) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.part, &self.target)?;

        // The new name is durable only once its folder is synced. The parent of a bare file name
        // is the empty path, which cannot be opened.
        let folder = self.target.parent().filter(|folder| !folder.as_os_str().is_empty());
        File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        // After a rename, the file no longer exists. After an error, that error matters more.
        fs::remove_file(&self.part).ok();
    }
}

fn failure(part: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("cannot write {}: {error}; check the path and the disk", part.display()))
}

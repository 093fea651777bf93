//! The file of a backup that is being written.
//!
//! The data is written to `FILE.part`, which is synced and then renamed. `FILE` therefore never
//! holds a partial backup.
//!
//! **Invariant:** only the process that has locked `FILE.part` renames or removes it. The lock ends
//! with its process, so the next command can replace the file of a killed one.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use quorate_os::sync_shared_file;

use super::keep::maybe_keep;
use crate::cli::failure::Failure;

/// The permissions of a backup. It is not encrypted, so only its owner may read it.
const OWNER_ONLY: u32 = 0o600;

/// A partial backup. Dropping it without [`Self::finish`] removes its file.
#[derive(Debug)]
pub(in crate::cli) struct PartFile {
    file: File,
    part: PathBuf,
    target: PathBuf,
    overwrites: bool,
}

impl PartFile {
    /// Creates the partial file for `target`, which may exist only with `overwrites`. Fails if
    /// another command is writing to the same target.
    pub(in crate::cli) fn create(target: &Path, overwrites: bool) -> Result<Self, Failure> {
        check_target(target, overwrites)?;

        let shown = target.display();
        let Some(name) = target.file_name() else {
            return Err(Failure::new(format!("{shown} does not end in a file name")));
        };
        let mut part_name = name.to_owned();
        part_name.push(".part");
        let part = target.with_file_name(part_name);

        match create_locked(&part) {
            Ok(file) => Ok(Self { file, part, target: target.to_owned(), overwrites }),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(Failure::new(
                format!("another command is writing {shown}; wait for it, or choose another name"),
            )),
            Err(error) => Err(failure(&part, &error)),
        }
    }

    pub(in crate::cli) const fn file(&self) -> &File {
        &self.file
    }

    /// Describes a failed write.
    pub(in crate::cli) fn failure(&self, error: &io::Error) -> Failure {
        failure(&self.part, error)
    }

    /// Makes the backup durable under its final name. If the file with that name is kept instead
    /// of being replaced, returns its new name.
    pub(in crate::cli) fn finish(self) -> Result<Option<String>, Failure> {
        sync_shared_file(&self.file).map_err(|error| self.failure(&error))?;

        // The target may have appeared during the download.
        check_target(&self.target, self.overwrites)?;
        let kept = self.rename().map_err(|error| self.failure(&error))?;
        Ok(kept.map(|path| path.display().to_string()))
    }

    fn rename(&self) -> io::Result<Option<PathBuf>> {
        // Other programs ignore the lock, and some file systems have none.
        if !is_at(&self.file, &self.part) {
            return Err(io::Error::other("another program has removed or replaced it"));
        }
        let kept = maybe_keep(&self.target, &self.part)?;
        fs::rename(&self.part, &self.target)?;

        // The new name is durable only once its folder is synced. The parent of a bare file name
        // is the empty path, which cannot be opened.
        let folder = self.target.parent().filter(|folder| !folder.as_os_str().is_empty());
        sync_shared_file(&File::open(folder.unwrap_or(Path::new(".")))?)?;
        Ok(kept)
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        // After the rename, the name may already belong to the next command.
        if is_at(&self.file, &self.part) {
            // The error that has ended the backup matters more than a failure here.
            fs::remove_file(&self.part).ok();
        }
    }
}

/// Fails if the target exists, and may not be overwritten.
fn check_target(target: &Path, overwrites: bool) -> Result<(), Failure> {
    if overwrites || target.symlink_metadata().is_err() {
        return Ok(());
    }

    let shown = target.display();
    Err(Failure::new(format!(
        "{shown} already exists; choose another name, or use --force to overwrite it"
    )))
}

/// Creates and locks a new file. Fails with `AlreadyExists` if another command uses the path.
fn create_locked(part: &Path) -> io::Result<File> {
    // An existing file or link is never reused, because it could be readable for other users.
    remove_abandoned(part)?;

    let file = File::options().write(true).create_new(true).mode(OWNER_ONLY).open(part)?;
    lock(&file, part)?;
    Ok(file)
}

/// Removes the file or link at `part`, if there is one and no command has locked it.
fn remove_abandoned(part: &Path) -> io::Result<()> {
    let Ok(metadata) = part.symlink_metadata() else { return Ok(()) };
    if !metadata.is_file() {
        return fs::remove_file(part);
    }

    // NFS grants an exclusive lock only to a writer.
    let file = match File::options().write(true).open(part) {
        Ok(file) => file,
        // Another user has left it. If that command still runs, it notices the removal at its end.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return fs::remove_file(part);
        }
        Err(error) => return Err(error),
    };
    lock(&file, part)?;
    fs::remove_file(part)
}

/// Locks the file that was opened at `part`. Fails with `AlreadyExists` if another command was
/// faster.
fn lock(file: &File, part: &Path) -> io::Result<()> {
    // Other errors are ignored, so that a backup is possible on a file system without locks.
    let is_locked_by_other = matches!(file.try_lock(), Err(TryLockError::WouldBlock));

    // The previous holder of the lock may have renamed or removed the file since it was opened.
    if is_locked_by_other || !is_at(file, part) {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    Ok(())
}

/// Returns whether `path` names this open file.
fn is_at(file: &File, path: &Path) -> bool {
    let Ok(opened) = file.metadata() else { return false };
    let Ok(named) = path.symlink_metadata() else { return false };

    opened.dev() == named.dev() && opened.ino() == named.ino()
}

fn failure(part: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("cannot write {}: {error}; check the path and the disk", part.display()))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_second_save_to_the_same_target_fails_and_spares_the_first() {
        let folder = tempfile::tempdir().unwrap();
        let target = folder.path().join("backup");
        let first = PartFile::create(&target, true).unwrap();

        let failure = PartFile::create(&target, true).unwrap_err().to_string();
        assert!(failure.starts_with("another command is writing"), "{failure}");

        first.file().write_all(b"first").unwrap();
        first.finish().unwrap();
        assert_eq!(fs::read(&target).unwrap(), b"first");
    }

    #[test]
    fn the_partial_file_of_a_killed_save_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let target = folder.path().join("backup");
        fs::write(folder.path().join("backup.part"), "abandoned").unwrap();

        PartFile::create(&target, false).unwrap().finish().unwrap();
        assert_eq!(fs::read(&target).unwrap(), b"");
    }

    #[test]
    fn a_file_that_appears_during_the_download_is_overwritten_only_on_request() {
        for (overwrites, expected) in [(false, "other"), (true, "")] {
            let folder = tempfile::tempdir().unwrap();
            let target = folder.path().join("backup");
            let part = PartFile::create(&target, overwrites).unwrap();
            fs::write(&target, "other").unwrap();

            assert_eq!(part.finish().is_ok(), overwrites);
            assert_eq!(fs::read_to_string(&target).unwrap(), expected);
            assert!(!folder.path().join("backup.part").exists());
        }
    }

    #[test]
    fn a_replaced_partial_file_is_neither_renamed_nor_removed() {
        let folder = tempfile::tempdir().unwrap();
        let target = folder.path().join("backup");
        let part = PartFile::create(&target, false).unwrap();

        let path = folder.path().join("backup.part");
        fs::remove_file(&path).unwrap();
        fs::write(&path, "unfinished").unwrap();

        assert!(part.finish().is_err());
        assert!(path.exists() && !target.exists());
    }
}

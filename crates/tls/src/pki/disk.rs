//! Atomic and durable changes of files and folders. Temporary names begin with a dot.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::random;
use crate::Error;
use crate::certificate::hex;

/// The mode of a key file.
pub(super) const PRIVATE: u32 = 0o600;
/// The mode of all other files.
pub(super) const PUBLIC: u32 = 0o644;
/// The mode of a folder.
const FOLDER: u32 = 0o700;

pub(super) fn read(path: &Path) -> Result<String, Error> {
    fs::read_to_string(path).map_err(cannot("read", path))
}

/// Returns the sorted names in a folder, without hidden ones.
pub(super) fn list(path: &Path) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    for entry in fs::read_dir(path).map_err(cannot("read", path))? {
        let entry = entry.map_err(cannot("read", path))?;
        names.push(entry.file_name().to_string_lossy().into_owned());
    }

    names.retain(|name| !name.starts_with('.'));
    names.sort();
    Ok(names)
}

/// Replaces a file, unless it already has these contents.
pub(super) fn write(path: &Path, text: &str, mode: u32) -> Result<(), Error> {
    if read(path).is_ok_and(|old| old == text) {
        return Ok(());
    }

    let temporary = temporary(path)?;
    let written = write_new(&temporary, text, mode).map_err(cannot("write", path));
    let replaced = written.and_then(|()| rename(&temporary, path));

    if replaced.is_err() {
        // The first error matters more than a failed cleanup.
        fs::remove_file(&temporary).ok();
    }
    replaced
}

/// Creates a file that has its mode from the start, so that a key is never readable by others.
fn write_new(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(mode).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

pub(super) fn create_folder(path: &Path) -> Result<(), Error> {
    DirBuilder::new().recursive(true).mode(FOLDER).create(path).map_err(cannot("create", path))
}

/// Creates a folder that becomes visible only after `fill` has succeeded.
pub(super) fn create_filled(
    path: &Path,
    fill: impl FnOnce(&Path) -> Result<(), Error>,
) -> Result<(), Error> {
    let temporary = temporary(path)?;
    create_folder(&temporary)?;

    let created = fill(&temporary).and_then(|()| rename(&temporary, path));
    if created.is_err() {
        // The first error matters more than a failed cleanup.
        fs::remove_dir_all(&temporary).ok();
    }
    created
}

/// Hides a folder before it removes it, so that an interruption leaves no partial folder visible.
pub(super) fn remove_folder(path: &Path) -> Result<(), Error> {
    let temporary = temporary(path)?;
    rename(path, &temporary)?;
    fs::remove_dir_all(&temporary).map_err(cannot("remove", &temporary))
}

pub(super) fn rename(from: &Path, to: &Path) -> Result<(), Error> {
    fs::rename(from, to).map_err(cannot("write", to))?;

    // The new name is durable only once its folder is synced.
    let parent = File::open(to.with_file_name(".")).map_err(cannot("write", to))?;
    parent.sync_all().map_err(cannot("write", to))
}

/// Waits for an exclusive lock on a folder.
pub(super) fn lock(path: &Path) -> Result<File, Error> {
    let folder = File::open(path).map_err(cannot("lock", path))?;
    folder.lock().map_err(cannot("lock", path))?;
    Ok(folder)
}

fn temporary(path: &Path) -> Result<PathBuf, Error> {
    Ok(path.with_file_name(format!(".{}.tmp", hex(&random::<8>()?))))
}

fn cannot(verb: &str, path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::file(path, format!("cannot {verb} it: {error}; check the path and owner"))
}

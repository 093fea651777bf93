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

pub(super) fn read(path: &Path) -> Result<String, Error> {
    fs::read_to_string(path).map_err(cannot("read", path))
}

/// Returns the sorted names in a folder, without hidden ones.
pub(super) fn list(path: &Path) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    for entry in fs::read_dir(path).map_err(cannot("read", path))? {
        names.push(entry.map_err(cannot("read", path))?.file_name().to_string_lossy().into_owned());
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
    let file = File::options().write(true).create_new(true).mode(mode).open(&temporary);
    file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()))
        .map_err(cannot("write", path))
        .and_then(|()| rename(&temporary, path))
        .inspect_err(|_| drop(fs::remove_file(&temporary)))
}

pub(super) fn create_folder(path: &Path) -> Result<(), Error> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(cannot("create", path))
}

/// Creates a folder that becomes visible only after `fill` has succeeded.
pub(super) fn create_filled(
    path: &Path,
    fill: impl FnOnce(&Path) -> Result<(), Error>,
) -> Result<(), Error> {
    let temporary = temporary(path)?;
    create_folder(&temporary)?;
    fill(&temporary)
        .and_then(|()| rename(&temporary, path))
        .inspect_err(|_| drop(fs::remove_dir_all(&temporary)))
}

pub(super) fn remove_folder(path: &Path) -> Result<(), Error> {
    let temporary = temporary(path)?;
    rename(path, &temporary)?;
    fs::remove_dir_all(&temporary).map_err(cannot("remove", &temporary))
}

pub(super) fn rename(from: &Path, to: &Path) -> Result<(), Error> {
    let sync_parent = |()| File::open(to.with_file_name("."))?.sync_all();
    fs::rename(from, to).and_then(sync_parent).map_err(cannot("write", to))
}

/// Waits for an exclusive lock on a folder.
pub(super) fn lock(path: &Path) -> Result<File, Error> {
    File::open(path).and_then(|file| file.lock().map(|()| file)).map_err(cannot("lock", path))
}

fn temporary(path: &Path) -> Result<PathBuf, Error> {
    Ok(path.with_file_name(format!(".{}.tmp", hex(&random::<8>()?))))
}

fn cannot(verb: &str, path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::file(path, format!("cannot {verb} it: {error}; check the path and owner"))
}

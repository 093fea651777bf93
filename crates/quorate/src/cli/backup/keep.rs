//! The snapshots that `--force` moves aside instead of replacing them.
//!
//! If a cluster comes back empty, a scheduled save still succeeds. Within a day, it would otherwise
//! replace every good snapshot with an empty one.
//!
//! **Invariant:** a kept file gets an unused name, and no command replaces or removes it later.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_backup::Position;

use crate::output::note;

/// Renames the file at `target` if it may have data that the snapshot at `new` lacks, and says so.
/// Returns its new path. The caller must have the lock of that target.
pub(super) fn maybe_keep(target: &Path, new: &Path) -> io::Result<Option<PathBuf>> {
    let Some(reason) = find_reason(target, new) else { return Ok(None) };

    let kept = unused_path(target)?;
    fs::rename(target, &kept)?;

    note(&format!(
        "Warning: the earlier {} is kept as {}, because {reason}. If the cluster has lost data, \
         restore that file; otherwise delete it",
        target.display(),
        kept.display()
    ));
    Ok(Some(kept))
}

/// Returns the reason why the file at `target` must not be replaced.
fn find_reason(target: &Path, new: &Path) -> Option<String> {
    // A rename replaces only a link itself, and opening a pipe would block.
    if !target.symlink_metadata().is_ok_and(|metadata| metadata.is_file()) {
        return None;
    }

    match (Position::read(target), Position::read(new)) {
        (Ok(None), _) => None,
        (Ok(Some(older)), Ok(Some(newer))) => {
            newer.regression_from(older).map(|why| why.to_string())
        }
        // A later release, another user or --allow-partial may still restore it.
        (Err(_), _) | (_, Ok(None) | Err(_)) => Some("the two cannot be compared".to_owned()),
    }
}

/// Returns the first path of the form `TARGET.kept-NUMBER` that does not exist.
fn unused_path(target: &Path) -> io::Result<PathBuf> {
    let mut number = 1_u64;
    loop {
        let mut path = target.as_os_str().to_owned();
        path.push(format!(".kept-{number}"));

        match fs::symlink_metadata(&path) {
            Ok(_) => number += 1,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(path.into()),
            Err(error) => return Err(error),
        }
    }
}

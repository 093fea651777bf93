//! The empty file that exists in a data directory while users are enabled.
//!
//! A restarted member applies its log only once it has a quorum. Until then it serves no data, but
//! it reports its status. The file shows that the status needs protection too.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::task::spawn_blocking;

use crate::member::LocalMember;

const FILE: &str = "users-enabled";

/// Returns true if the file exists, or if its directory is unreadable.
pub(crate) fn may_exist(data_dir: &Path) -> bool {
    data_dir.join(FILE).try_exists().unwrap_or(true)
}

/// Creates and removes the file as users are enabled and disabled.
pub(crate) async fn maintain(member: Arc<LocalMember>, data_dir: PathBuf) {
    member.lifecycle.caught_up.wait().await;

    // The first pass stores the current state, without waiting for a change.
    let mut changes = member.access.auth_changes.clone();
    changes.mark_changed();

    let mut stored = None;
    while changes.changed().await.is_ok() {
        let is_enabled = member.access.auth.is_enabled();
        if stored == Some(is_enabled) {
            continue;
        }

        // After a failure, the file's state is unknown, so the next change writes it again.
        let directory = data_dir.clone();
        let is_stored =
            spawn_blocking(move || store(&directory, is_enabled)).await.unwrap_or(false);
        stored = is_stored.then_some(is_enabled);
    }
}

/// Creates or removes the file. Logs a failure, and returns false for it.
fn store(data_dir: &Path, is_enabled: bool) -> bool {
    let result = if is_enabled { create(data_dir) } else { remove(data_dir) };
    if let Err(error) = &result {
        tracing::warn!(%error, "cannot update {}; check the disk", data_dir.join(FILE).display());
    }
    result.is_ok()
}

fn create(data_dir: &Path) -> io::Result<()> {
    let file =
        OpenOptions::new().append(true).create(true).mode(0o600).open(data_dir.join(FILE))?;
    file.sync_all()?;

    // The name is the whole content, and only a sync of its directory makes it durable.
    File::open(data_dir)?.sync_all()
}

fn remove(data_dir: &Path) -> io::Result<()> {
    match fs::remove_file(data_dir.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_removal_succeeds_without_its_directory() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("missing");
        assert!(!store(&directory, true));
        assert!(store(&directory, false));

        fs::create_dir(&directory).unwrap();
        for is_enabled in [true, true, false, false] {
            assert!(store(&directory, is_enabled));
            assert_eq!(may_exist(&directory), is_enabled);
        }
    }
}

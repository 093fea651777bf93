//! The empty file that exists in a data directory while users are enabled.
//!
//! A restarted member applies its log only once it has a quorum. Until then it serves no data, but
//! it reports its status. The file shows that the status needs protection too.

use std::fs::{self, OpenOptions};
use std::io::ErrorKind;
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
    member.caught_up.wait().await;
    let (mut changes, mut stored) = (member.auth_changes.clone(), None);
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        let is_enabled = member.auth.is_enabled();
        if stored != Some(is_enabled) {
            let path = data_dir.join(FILE);
            let is_stored = spawn_blocking(move || store(&path, is_enabled)).await;
            stored = is_stored.unwrap_or(false).then_some(is_enabled);
        }
    }
}

fn store(path: &Path, is_enabled: bool) -> bool {
    let create = || OpenOptions::new().append(true).create(true).mode(0o600).open(path)?.sync_all();
    match if is_enabled { create() } else { fs::remove_file(path) } {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            tracing::warn!(%error, "cannot update {}; check the disk", path.display());
            false
        }
        Ok(()) | Err(_) => true,
    }
}

//! The check that the data directory still exists.
//!
//! Open files outlive their deletion. Without this check, a member would keep acknowledging writes
//! that its next start cannot find.

use std::fs::{self, DirEntry, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_log::IDENTITY_FILE;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::Machine;
use super::inbox::{Event, Inbox};

/// The identity file of a running member. It never changes while the member runs.
#[derive(Debug)]
pub(super) struct IdentityFile {
    path: PathBuf,
    /// The open file, which prevents the reuse of its inode number.
    file: File,
}

impl IdentityFile {
    pub(super) fn open(data_dir: &Path) -> io::Result<Self> {
        let path = std::path::absolute(data_dir.join(IDENTITY_FILE))?;
        Ok(Self { file: File::open(&path)?, path })
    }

    /// Stops the member once the file is no longer at its path.
    pub(super) async fn watch<M: Machine>(self, inbox: Arc<Inbox<M>>, interval: Duration) {
        let identity = Arc::new(self);
        loop {
            sleep(interval).await;

            // A hung disk must not block the driver.
            let checked = identity.clone();
            if spawn_blocking(move || checked.is_gone() || checked.has_lost_log())
                .await
                .unwrap_or(false)
            {
                break;
            }
        }

        inbox.push(Event::Failed(format!(
            "{} or the log beside it was deleted or moved while this member was running, so its \
             writes would be lost at the next start. Put the files back. Without them, a member of \
             a larger cluster catches up from its peers, but a single member needs a backup",
            identity.path.display()
        )));
    }

    /// Returns true if no segment is left. A listing may miss a file that is just being created, so
    /// two of them must agree.
    fn has_lost_log(&self) -> bool {
        let Some(directory) = self.path.parent() else { return false };
        let is_segment = |entry: DirEntry| entry.path().extension().is_some_and(|it| it == "seg");
        let lacks_segments = || {
            fs::read_dir(directory).is_ok_and(|mut entries| {
                entries.all(|entry| entry.is_ok_and(|entry| !is_segment(entry)))
            })
        };
        lacks_segments() && lacks_segments()
    }

    /// Returns true only with proof. Any other error may be temporary, and the log reports it.
    fn is_gone(&self) -> bool {
        match (self.path.metadata(), self.file.metadata()) {
            (Ok(found), Ok(own)) => (found.dev(), found.ino()) != (own.dev(), own.ino()),
            (Err(error), _) => error.kind() == io::ErrorKind::NotFound,
            (Ok(_), Err(_)) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_or_replaced_file_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(IDENTITY_FILE);
        fs::write(&path, "own").unwrap();
        let identity = IdentityFile::open(directory.path()).unwrap();
        assert!(!identity.is_gone());

        assert!(identity.has_lost_log());
        fs::write(directory.path().join("log-0000000000000001.seg"), "").unwrap();
        assert!(!identity.has_lost_log());

        fs::remove_file(&path).unwrap();
        assert!(identity.is_gone());

        fs::write(&path, "restored").unwrap();
        assert!(identity.is_gone());
    }
}

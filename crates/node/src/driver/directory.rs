//! The check that the data directory still exists.
//!
//! A process can still write to an open file after the file was deleted. Without this check, a
//! member would keep acknowledging writes that its next start cannot find.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_log::{IDENTITY_FILE, segment_number};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::inbox::{Event, Inbox};

/// The identity file of a running member. It never changes while the member runs.
#[derive(Debug)]
pub(super) struct IdentityFile {
    path: PathBuf,
    /// The open file. While it is open, no replacement can get the same inode number.
    file: File,
}

impl IdentityFile {
    pub(super) fn open(data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join(IDENTITY_FILE);
        let file = File::open(&path)?;
        Ok(Self { path, file })
    }

    /// Stops the member once the file is no longer at its path, or a segment is lost.
    pub(super) async fn watch(self, inbox: Arc<Inbox>, interval: Duration) {
        let identity = Arc::new(self);
        let mut known_segments = BTreeSet::new();

        loop {
            // Inspect on a blocking thread, so that a hung disk cannot block the driver. If that
            // task fails, assume that nothing is lost.
            let inspected = identity.clone();
            let found = spawn_blocking(move || inspected.inspect()).await.unwrap_or_default();
            if found.is_identity_gone {
                break;
            }

            if let Some(segments) = found.segments {
                if has_lost_segment(&known_segments, &segments) {
                    break;
                }
                known_segments = segments;
            }

            sleep(interval).await;
        }

        inbox.push(Event::Failed(format!(
            "{} or the log beside it was deleted or moved while this member was running, so its \
             writes would be lost at the next start. Put the files back. Without them, a member of \
             a larger cluster catches up from its peers, but a single member needs a backup",
            identity.path.display()
        )));
    }

    /// Inspects the data directory, blocking on the disk.
    fn inspect(&self) -> Inspection {
        Inspection { is_identity_gone: self.is_gone(), segments: self.segments() }
    }

    /// Returns the numbers of the log's segments, or `None` if they are uncertain. The directory is
    /// listed twice, because a single listing can miss files during a concurrent change.
    fn segments(&self) -> Option<BTreeSet<u32>> {
        let data_dir = self.path.parent()?;
        let first = list_segments(data_dir).ok()?;
        let second = list_segments(data_dir).ok()?;
        (first == second).then_some(first)
    }

    /// Returns whether the file was certainly deleted or replaced. Any error other than "not found"
    /// returns false, because it may be temporary.
    fn is_gone(&self) -> bool {
        match (self.path.metadata(), self.file.metadata()) {
            (Ok(at_path), Ok(opened)) => {
                (at_path.dev(), at_path.ino()) != (opened.dev(), opened.ino())
            }
            (Err(error), _) => error.kind() == io::ErrorKind::NotFound,
            (Ok(_), Err(_)) => false,
        }
    }
}

/// The result of one inspection of the data directory. The default value reports no loss.
#[derive(Debug, Default)]
struct Inspection {
    is_identity_gone: bool,
    /// The numbers of the log's segments, or `None` if they are uncertain.
    segments: Option<BTreeSet<u32>>,
}

/// Returns the numbers of the segments in one listing of `data_dir`.
fn list_segments(data_dir: &Path) -> io::Result<BTreeSet<u32>> {
    let mut numbers = BTreeSet::new();
    for entry in fs::read_dir(data_dir)? {
        let name = entry?.file_name();
        if let Some(number) = name.to_str().and_then(segment_number) {
            numbers.insert(number);
        }
    }
    Ok(numbers)
}

/// Returns true if a segment has disappeared that no compaction can have removed. A compaction
/// removes the oldest segments first, and never the last one.
fn has_lost_segment(before: &BTreeSet<u32>, now: &BTreeSet<u32>) -> bool {
    let is_compacted = |gone: &u32| now.first().is_some_and(|oldest| gone < oldest);
    !before.difference(now).all(is_compacted)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a segment is lost if the segments 1 to 3 have changed to `remaining`.
    fn is_loss(remaining: &[u32]) -> bool {
        has_lost_segment(&[1, 2, 3].into(), &remaining.iter().copied().collect())
    }

    /// Returns a data directory with only an identity file, and that file.
    fn open_identity() -> (tempfile::TempDir, IdentityFile) {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(IDENTITY_FILE), "own").unwrap();
        let identity = IdentityFile::open(directory.path()).unwrap();
        (directory, identity)
    }

    #[test]
    fn appending_and_compacting_lose_no_segment() {
        for remaining in [&[1, 2, 3, 4][..], &[2, 3], &[3], &[5, 6]] {
            assert!(!is_loss(remaining), "{remaining:?}");
        }
    }

    #[test]
    fn a_missing_segment_is_lost_unless_all_remaining_ones_are_newer() {
        for remaining in [&[][..], &[1, 2], &[1, 3], &[2, 4]] {
            assert!(is_loss(remaining), "{remaining:?}");
        }
    }

    #[test]
    fn the_segments_are_listed_by_number() {
        let (directory, identity) = open_identity();

        fs::write(directory.path().join("log-0000000000000007.seg"), "").unwrap();

        assert_eq!(identity.segments(), Some([7].into()));
    }

    #[test]
    fn a_deleted_identity_file_is_noticed() {
        let (_directory, identity) = open_identity();
        assert!(!identity.is_gone());

        fs::remove_file(&identity.path).unwrap();

        assert!(identity.is_gone());
    }

    #[test]
    fn a_replaced_identity_file_is_noticed() {
        let (_directory, identity) = open_identity();

        fs::remove_file(&identity.path).unwrap();
        fs::write(&identity.path, "restored").unwrap();

        assert!(identity.is_gone());
    }
}

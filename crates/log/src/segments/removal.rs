//! Removing segments that are no longer needed, the oldest first.
//!
//! **Invariants.** The removal of a segment is durable before the next one is touched, so what a
//! crash leaves has no gap. What an earlier process removed is durable since the opening: its job
//! takes over the last segment, and so syncs the directory.

use std::io;

use crate::disk::Disk;
use crate::format::segment_name;

/// The removal of compacted segments, oldest first.
///
/// Each removal is durable before the next one starts, so a crash never leaves a gap. Removals by
/// an earlier process are durable too, because opening the log syncs the directory.
#[derive(Debug)]
pub(crate) struct Removal {
    /// The oldest segment on disk.
    oldest: u32,
}

impl Removal {
    pub(crate) const fn new(oldest: u32) -> Self {
        Self { oldest }
    }

    pub(crate) const fn oldest(&self) -> u32 {
        self.oldest
    }

    /// Removes the segments before `first`, and returns true if any was removed. Stops at a segment
    /// that cannot be removed, which the next call retries. Fails only if a sync fails.
    pub(crate) fn run<D: Disk>(&mut self, disk: &D, first: u32) -> io::Result<bool> {
        let before = self.oldest;
        while self.oldest < first {
            match disk.remove(&segment_name(self.oldest)) {
                Ok(()) => {}
                // An earlier attempt may have removed the file despite reporting an error.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(_) => break,
            }
            disk.sync_dir()?;
            self.oldest += 1;
        }
        Ok(self.oldest > before)
    }
}

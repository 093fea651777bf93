//! The handles through which a state machine and its replica share value files.
//!
//! A *value file* is an immutable file with the large values of a range of revisions. The replica
//! stores, transfers and prunes these files, and the state machine reads them while it runs.

use std::fmt::{self, Debug};
use std::io::{self, Read};
use std::sync::Arc;

/// An open value file.
///
/// It has each value in its range that was still readable at the entry at which it was written.
/// It can therefore serve every later state, also that of another member.
#[derive(Clone, Debug)]
pub struct ValueFile {
    /// The revision after which the range begins.
    pub after: u64,
    /// The last revision of the range.
    pub through: u64,
    /// The content. It stays readable after the file is removed from its directory.
    pub body: Arc<dyn ValueFileBody>,
}

/// The content of a [`ValueFile`]. Any thread may read it.
pub trait ValueFileBody: Debug + Send + Sync {
    /// Returns the size in bytes.
    fn bytes(&self) -> u64;

    /// Fills `buffer` with the bytes at `offset`. It may block, and verifies no checksum.
    ///
    /// # Errors
    /// Fails if the disk fails, or if the content ends before the buffer is full.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Works like [`Self::read_at`] if the bytes are in memory, for example in the page cache.
    /// Returns false instead of blocking or failing.
    fn try_read_at(&self, _buffer: &mut [u8], _offset: u64) -> bool {
        false
    }

    /// Records that a part of the file is unreadable or wrong, so that the replica repairs it.
    fn mark_damaged(&self, cause: &str);

    /// Returns whether any reader, or the replica itself, has found damage. That never changes
    /// back.
    fn is_damaged(&self) -> bool;
}

/// A value file that a checkpoint must write. It replaces each file that ends within its range.
pub struct NewValueFile {
    /// The revision after which the range begins. An existing file ends there, unless it is 0.
    pub after: u64,
    /// The last revision of the range.
    pub through: u64,
    /// The content, which is encoded while it is read.
    pub body: Box<dyn Read + Send>,
}

/// The value files that a checkpoint must write, in order. Each step may block on the disk.
pub type NewValueFiles = Box<dyn Iterator<Item = NewValueFile> + Send>;

impl Debug for NewValueFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NewValueFile({}, {}]", self.after, self.through)
    }
}

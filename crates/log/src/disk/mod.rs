//! The file system interface of the log.
//!
//! The log relies only on these guarantees:
//! - `write_at` and `allocate` are immediately visible to `read_at`, and durable after `sync_data`.
//! - Before the sync, a crash keeps or loses each 512-byte sector independently. Sector writes are
//!   atomic, so rewriting a sector does not endanger its unchanged bytes.
//! - `create`, `rename` and `remove` are durable after `sync_dir`. Before the sync, a crash keeps
//!   or loses each change independently.
//! - If `sync_data` or `sync_dir` fails, durability is unknown, even if a later call succeeds.

#[cfg(feature = "memory-disk")]
pub(crate) mod memory;
#[cfg(unix)]
pub(crate) mod real;
#[cfg(unix)]
mod reclaim;

use std::fmt::Debug;
use std::io;
use std::ops::Range;

/// A directory of files. Clones refer to the same directory.
pub trait Disk: Clone + Debug + Send + Sync + 'static {
    /// A handle to an open file.
    type File: DiskFile;
    /// A guard that holds the directory lock until it is dropped.
    type Lock: Debug + Send + Sync + 'static;

    /// Locks the directory exclusively. Fails with [`io::ErrorKind::WouldBlock`] if it is already
    /// locked. Only read-only disks may share the lock with each other.
    fn lock(&self) -> io::Result<Self::Lock>;

    /// Returns the names of all files.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Opens a file for reading and writing, and creates it if it is missing. Never truncates.
    fn create(&self, name: &str) -> io::Result<Self::File>;

    /// Opens a file for reading and writing. Fails with [`io::ErrorKind::NotFound`] if it is
    /// missing.
    fn open(&self, name: &str) -> io::Result<Self::File>;

    /// Renames a file, replacing `to` if it exists.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file from the directory.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes all changes to the directory durable.
    fn sync_dir(&self) -> io::Result<()>;

    /// Returns the salt for the checksums of a new log. No client must be able to guess it.
    fn new_salt(&self) -> io::Result<u32>;

    /// Returns the path of a file, for use in messages.
    fn path_of(&self, name: &str) -> String;
}

/// An open file.
pub trait DiskFile: Debug + Send + Sync + 'static {
    /// Reads into `buffer` and returns the number of bytes read. Reads are short only at the end of
    /// the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Fills `buffer` if that needs no wait for the device. Returns false for any other outcome,
    /// including an error. The caller then uses [`Self::read_at`] on a thread that may block.
    fn try_read_at(&self, _buffer: &mut [u8], _offset: u64) -> bool {
        false
    }

    /// Writes all of `bytes`. After an error, any part of them may have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Extends the file to at least `length` bytes and reserves the disk space for them. Unwritten
    /// ranges read as zeros. After an error, the file may be partly extended.
    fn allocate(&self, length: u64) -> io::Result<()>;

    /// Returns the length of the file.
    fn length(&self) -> io::Result<u64>;

    /// Makes the content and the length durable.
    fn sync_data(&self) -> io::Result<()>;

    /// Lets the page cache drop a durable range, which is unlikely to be read. It is only a hint.
    fn evict(&self, _range: Range<u64>) {}
}

impl DiskFile for Box<dyn DiskFile> {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        (**self).read_at(buffer, offset)
    }

    fn try_read_at(&self, buffer: &mut [u8], offset: u64) -> bool {
        (**self).try_read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        (**self).write_at(bytes, offset)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        (**self).allocate(length)
    }

    fn length(&self) -> io::Result<u64> {
        (**self).length()
    }

    fn sync_data(&self) -> io::Result<()> {
        (**self).sync_data()
    }

    fn evict(&self, range: Range<u64>) {
        (**self).evict(range);
    }
}

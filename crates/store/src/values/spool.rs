//! Value files for a store that belongs to no member, such as one that is loaded from a backup.

use std::fmt::Debug;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_codec::{NewValueFile, ValueFile, ValueFileBody};

/// A store for temporary value files. Each file disappears with its last handle.
pub trait Spool: Debug + Send + Sync {
    /// Copies `body` to its end, as the file for the revisions after `after`, up to `through`.
    ///
    /// # Errors
    /// Fails if `body` fails, or if the copy cannot be written.
    fn copy(&self, after: u64, through: u64, body: &mut dyn Read) -> io::Result<ValueFile>;

    /// Writes a new file, and opens it.
    ///
    /// # Errors
    /// Fails like [`Self::copy`].
    fn write(&self, mut file: NewValueFile) -> io::Result<ValueFile> {
        self.copy(file.after, file.through, &mut file.body)
    }
}

/// A spool that keeps its files in memory. It suits only a store that fits there.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemorySpool;

impl Spool for MemorySpool {
    fn copy(&self, after: u64, through: u64, body: &mut dyn Read) -> io::Result<ValueFile> {
        let mut bytes = Vec::new();
        body.read_to_end(&mut bytes)?;

        let body = Arc::new(MemoryBody { bytes: bytes.into(), is_damaged: AtomicBool::new(false) });
        Ok(ValueFile { after, through, body })
    }
}

#[derive(Debug)]
struct MemoryBody {
    bytes: Box<[u8]>,
    is_damaged: AtomicBool,
}

impl ValueFileBody for MemoryBody {
    fn bytes(&self) -> u64 {
        self.bytes.len() as u64
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let rest = usize::try_from(offset).ok().and_then(|offset| self.bytes.get(offset..));
        rest.unwrap_or_default().read_exact(buffer)
    }

    fn mark_damaged(&self, _cause: &str) {
        self.is_damaged.store(true, Ordering::Relaxed);
    }

    fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }
}

//! The measurement of a member's volume, and of its own files on it.

use std::fs::{self, File};
use std::io::{self, Read, Seek, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_log::RealDisk;
use quorate_state::space::Volume;

/// The size of all [`TemporaryFile`]s of this process.
static TEMPORARY_BYTES: AtomicU64 = AtomicU64::new(0);

/// Measures the volume that has `path`. This may block.
pub(crate) fn measure_volume(path: &Path) -> io::Result<Volume> {
    let status = rustix::fs::statvfs(path)?;

    // Some file systems of FUSE, and tmpfs without a limit, report no size.
    if status.f_blocks == 0 {
        return Ok(Volume::UNLIMITED);
    }

    // Only root may use the difference between the free blocks and the available ones.
    let blocks = status.f_blocks.saturating_sub(status.f_bfree).saturating_add(status.f_bavail);
    let bytes_of =
        |blocks: u64| Volume::UNLIMITED.bytes.min(blocks.saturating_mul(status.f_frsize));

    // Files that are being freed would look like another program's, and lower the capacity.
    let free_bytes = bytes_of(status.f_bavail) + RealDisk::pending_removal_bytes();
    Ok(Volume { bytes: bytes_of(blocks), free_bytes })
}

/// Returns the size of the files in a directory, without those that disappear meanwhile.
pub(crate) fn directory_bytes(directory: &Path) -> io::Result<u64> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        entries => entries?,
    };

    let files = entries.filter_map(|entry| entry.ok()?.metadata().ok());
    Ok(files.map(|file| file.len()).sum())
}

/// A file without a name. No directory lists it, so it would look like another program's file.
pub(crate) struct TemporaryFile {
    file: File,
    /// The last field, so that the total includes the file until its space is free.
    counted: CountedBytes,
}

/// One file's part of [`TEMPORARY_BYTES`].
struct CountedBytes(u64);

impl TemporaryFile {
    pub(crate) fn create_in(directory: &Path) -> io::Result<Self> {
        Ok(Self { file: tempfile::tempfile_in(directory)?, counted: CountedBytes(0) })
    }

    /// Returns the size of all such files of this process.
    pub(crate) fn total_bytes() -> u64 {
        TEMPORARY_BYTES.load(Ordering::Relaxed)
    }

    pub(crate) fn rewind(&mut self) -> io::Result<()> {
        self.file.rewind()
    }
}

impl Write for TemporaryFile {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let bytes = buffer.len() as u64;
        self.counted.0 += bytes;
        TEMPORARY_BYTES.fetch_add(bytes, Ordering::Relaxed);

        self.file.write_all(buffer)?;
        Ok(buffer.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Read for TemporaryFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer)
    }
}

impl Drop for CountedBytes {
    fn drop(&mut self) {
        TEMPORARY_BYTES.fetch_sub(self.0, Ordering::Relaxed);
    }
}

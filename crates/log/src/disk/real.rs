//! The [`Disk`] backed by the file system. The rest of this crate accesses files through it.
#![expect(clippy::disallowed_methods, reason = "only the real disk accesses files")]

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rustix::fs::{FallocateFlags, FlockOperation};
use rustix::io::Errno;

use crate::disk::reclaim::{Inode, PENDING_BYTES, Reclaimer};
use crate::disk::{Disk, DiskFile};
use crate::format::{narrow, wide};

/// A file system directory that only its owner can access.
#[derive(Clone, Debug)]
pub struct RealDisk {
    path: Arc<Path>,
    directory: Arc<File>,
    is_writable: bool,
    pub(super) reclaimer: Option<Arc<Reclaimer>>,
}

impl RealDisk {
    /// Opens a directory, and creates it if it is missing. The parent directory must exist.
    pub fn at(path: impl Into<PathBuf>) -> io::Result<Self> {
        let path = path.into();
        match DirBuilder::new().mode(0o700).create(&path) {
            Ok(()) => {
                // Sync the parent. Otherwise a crash could lose the new directory with all its
                // files.
                if let Some(parent) = path.canonicalize()?.parent() {
                    File::open(parent)?.sync_all()?;
                }
            }
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }

        let directory = Arc::new(File::open(&path)?);
        Ok(Self { path: path.into(), directory, is_writable: true, reclaimer: None })
    }

    /// Opens an existing directory whose files are only read, such as one on a read-only mount.
    pub fn read_only(path: impl Into<PathBuf>) -> io::Result<Self> {
        let path = path.into();
        let directory = Arc::new(File::open(&path)?);
        Ok(Self { path: path.into(), directory, is_writable: false, reclaimer: None })
    }

    /// Starts a thread that frees removed files in small steps, so that they delay no sync for
    /// long. It calls `pause` after each MiB.
    ///
    /// A removed file then stays readable only through handles from this disk or a clone.
    pub fn with_gradual_removal(self, pause: fn()) -> io::Result<Self> {
        let reclaimer = Reclaimer::start(&self.path, pause)?;
        Ok(Self { reclaimer: Some(Arc::new(reclaimer)), ..self })
    }

    /// Returns the space that the [gradual removals](Self::with_gradual_removal) of this process
    /// have yet to free. It appears neither in a directory nor as free space.
    #[must_use]
    pub fn pending_removal_bytes() -> u64 {
        PENDING_BYTES.load(Ordering::Relaxed)
    }

    fn open_with(&self, name: &str, options: &mut OpenOptions) -> io::Result<RealFile> {
        options.read(true).write(self.is_writable).mode(0o600);
        let path = self.path.join(name);
        let Some(reclaimer) = &self.reclaimer else {
            return Ok(RealFile { file: options.open(path)?, inode: None });
        };

        let mut file = options.open(&path)?;
        let mut inode = reclaimer.register(&file)?;

        // Open the path again if the file was unlinked in the meantime. Another thread has then
        // removed the file before this one registered it, so the reclaimer may already be
        // truncating it.
        if file.metadata()?.nlink() == 0 {
            file = options.open(&path)?;
            inode = reclaimer.register(&file)?;
        }
        Ok(RealFile { file, inode: Some(inode) })
    }
}

impl Disk for RealDisk {
    type File = RealFile;
    type Lock = RealLock;

    fn lock(&self) -> io::Result<RealLock> {
        let mut options = OpenOptions::new();
        let file = match self.open_with("lock", options.create(self.is_writable).truncate(false)) {
            Ok(RealFile { file, .. }) => file,
            // A read-only disk cannot create a missing lock file, so lock the directory instead. No
            // member is running, because it would have created the file.
            Err(error) if !self.is_writable && error.kind() == io::ErrorKind::NotFound => {
                File::open(&self.path)?
            }
            Err(error) => return Err(error),
        };

        // NFS grants an exclusive lock only on a file that is open for writing. A shared lock
        // excludes a running member too.
        let operation = if self.is_writable {
            FlockOperation::NonBlockingLockExclusive
        } else {
            FlockOperation::NonBlockingLockShared
        };
        rustix::fs::flock(&file, operation)?;
        Ok(RealLock { _file: file })
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.path)? {
            // Skip names that are not UTF-8. The log never creates such files.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }

        names.sort();
        Ok(names)
    }

    fn create(&self, name: &str) -> io::Result<RealFile> {
        self.open_with(name, OpenOptions::new().create(true).truncate(false))
    }

    fn open(&self, name: &str) -> io::Result<RealFile> {
        self.open_with(name, &mut OpenOptions::new())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.path.join(from), self.path.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        // Open the file before removing it, so that the reclaimer can free its space gradually. If
        // the file cannot be opened, remove it anyway. The file system then frees all its space at
        // once.
        let opened = self.reclaimer.as_ref().and_then(|_| self.open(name).ok());
        std::fs::remove_file(self.path.join(name))?;

        if let Some(RealFile { file, inode: Some(inode) }) = opened {
            inode.on_removed(file);
        }
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        if self.is_writable { self.directory.sync_all() } else { Ok(()) }
    }

    fn new_salt(&self) -> io::Result<u32> {
        getrandom::u32().map_err(|error| io::Error::other(error.to_string()))
    }

    fn path_of(&self, name: &str) -> String {
        self.path.join(name).display().to_string()
    }
}

/// A file of a [`RealDisk`].
#[derive(Debug)]
pub struct RealFile {
    file: File,
    /// The guard that stops the reclaimer from truncating the file while this handle exists. It is
    /// `None` if the disk has no reclaimer.
    inode: Option<Arc<Inode>>,
}

impl DiskFile for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut read = 0;
        while read < buffer.len() {
            match self.file.read_at(&mut buffer[read..], offset + wide(read)) {
                Ok(0) => break,
                Ok(count) => read += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(read)
    }

    /// With `RWF_NOWAIT`, Linux copies only what its page cache has (`preadv2(2)`). Old kernels and
    /// some file systems reject that flag.
    #[cfg(target_os = "linux")]
    fn try_read_at(&self, buffer: &mut [u8], offset: u64) -> bool {
        use rustix::io::{ReadWriteFlags, preadv2};

        let length = buffer.len();
        let buffers = &mut [io::IoSliceMut::new(buffer)];
        preadv2(&self.file, buffers, offset, ReadWriteFlags::NOWAIT) == Ok(length)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        let old = self.length()?;
        if length <= old {
            return Ok(());
        }

        // On macOS, write zeros instead. There, each call of `fallocate` would reserve the whole
        // length again.
        if cfg!(target_os = "macos") {
            return self.write_zeros(old, length);
        }

        loop {
            match rustix::fs::fallocate(&self.file, FallocateFlags::empty(), old, length - old) {
                Ok(()) => return Ok(()),
                Err(Errno::INTR) => {}
                // A file system or a sandbox may reject this. Writing zeros also reserves space.
                Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM) => {
                    return self.write_zeros(old, length);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn sync_data(&self) -> io::Result<()> {
        // On macOS, the standard library uses `F_FULLFSYNC`. An `fsync` would not reach the disk.
        self.file.sync_data()
    }

    #[cfg(target_os = "linux")]
    fn evict(&self, range: std::ops::Range<u64>) {
        use rustix::fs::{Advice, fadvise};

        // A length of 0 would mean the rest of the file.
        if let Some(length) = std::num::NonZero::new(range.end - range.start) {
            fadvise(&self.file, range.start, Some(length), Advice::DontNeed).ok();
        }
    }
}

impl RealFile {
    fn write_zeros(&self, from: u64, to: u64) -> io::Result<()> {
        let zeros = vec![0; narrow((to - from).min(ZEROS_BYTES_MAX))];
        let mut offset = from;
        while offset < to {
            let step = (to - offset).min(ZEROS_BYTES_MAX);
            self.write_at(&zeros[..narrow(step)], offset)?;
            offset += step;
        }

        Ok(())
    }
}

/// The lock of a [`RealDisk`]. The operating system releases it when the process exits.
#[derive(Debug)]
pub struct RealLock {
    _file: File,
}

/// The maximum size of one write of zeros.
const ZEROS_BYTES_MAX: u64 = 256 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_only_disk_reads_but_changes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let writable = RealDisk::at(directory.path()).unwrap();
        let read_only = RealDisk::read_only(directory.path()).unwrap();
        writable.create("file").unwrap().write_at(b"data", 0).unwrap();

        let file = read_only.open("file").unwrap();
        let count = file.read_at(&mut [0; 8], 0).unwrap();
        assert_eq!(count, b"data".len());

        file.write_at(b"other", 0).unwrap_err();
        read_only.create("new").unwrap_err();

        // Even locking creates no file.

        drop(read_only.lock().unwrap());
        assert_eq!(read_only.list().unwrap(), ["file"]);
    }

    #[test]
    fn a_read_only_disk_respects_the_lock() {
        let directory = tempfile::tempdir().unwrap();
        let writable = RealDisk::at(directory.path()).unwrap();
        let read_only = RealDisk::read_only(directory.path()).unwrap();
        let _held = writable.lock().unwrap();

        let error = read_only.lock().unwrap_err();

        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
    }

    #[test]
    fn readers_share_the_lock_and_exclude_a_writer() {
        let directory = tempfile::tempdir().unwrap();
        let writable = RealDisk::at(directory.path()).unwrap();
        let read_only = RealDisk::read_only(directory.path()).unwrap();
        writable.create("lock").unwrap();

        let _held = [read_only.lock().unwrap(), read_only.lock().unwrap()];

        assert_eq!(writable.lock().unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }

    #[cfg(target_os = "linux")]
    fn supports_reads_without_wait(file: &RealFile) -> bool {
        let flags = rustix::io::ReadWriteFlags::NOWAIT;
        rustix::io::preadv2(&file.file, &mut [io::IoSliceMut::new(&mut [0])], 0, flags).is_ok()
    }

    #[cfg(not(target_os = "linux"))]
    fn supports_reads_without_wait(_: &RealFile) -> bool {
        false
    }

    #[test]
    fn a_read_that_must_not_wait_is_complete_or_fails() {
        let directory = tempfile::tempdir().unwrap();
        let file = RealDisk::at(directory.path()).unwrap().create("file").unwrap();
        file.write_at(b"some data", 0).unwrap();

        let mut buffer = [0; 4];
        let is_read = file.try_read_at(&mut buffer, 5);
        assert_eq!(is_read, supports_reads_without_wait(&file));
        assert_eq!(buffer, if is_read { *b"data" } else { [0; 4] });

        // Only three bytes are left at this offset, so the buffer cannot be filled.
        let is_read = file.try_read_at(&mut buffer, 6);
        assert!(!is_read);
    }

    #[test]
    fn only_a_read_only_disk_may_lack_its_lock_file() {
        let directory = tempfile::tempdir().unwrap();
        let lock = directory.path().join("lock");

        // The link points into a missing directory, so the lock file cannot be created.
        std::os::unix::fs::symlink("missing/lock", &lock).unwrap();
        assert!(RealDisk::at(directory.path()).unwrap().lock().is_err());

        // A link to itself fails with an error other than `NotFound`. Even a read-only disk must
        // report that error.
        std::fs::remove_file(&lock).unwrap();
        std::os::unix::fs::symlink("lock", &lock).unwrap();
        assert!(RealDisk::read_only(directory.path()).unwrap().lock().is_err());
    }

    /// Most file systems support `fallocate`, so the test calls the fallback directly.
    #[test]
    fn zeros_extend_a_file_to_the_exact_length() {
        for (old, added) in [(0, 10), (3, 0), (3, 2 * ZEROS_BYTES_MAX + 10)] {
            let file = RealFile { file: tempfile::tempfile().unwrap(), inode: None };
            let mut expected = vec![7; old];
            file.write_at(&expected, 0).unwrap();

            file.write_zeros(wide(old), wide(old) + added).unwrap();

            expected.resize(old + narrow(added), 0);

            let mut bytes = vec![1; expected.len() + 1];
            let read = file.read_at(&mut bytes, 0).unwrap();
            assert!(bytes[..read] == expected, "{added} zeros after {old} bytes");
        }
    }
}

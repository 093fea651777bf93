//! Frees the space of removed files in small steps, on a thread of its own.
//!
//! A file system frees a removed file at once, as soon as its last handle closes. If the file
//! system also discards (trims) the freed blocks, all syncs on the device wait for that, which can
//! take 35 ms for 64 MiB. Each checkpoint removes several such files. RocksDB's `DeleteScheduler`
//! has the same purpose.
//!
//! **Invariant.** A file shrinks only if its removal is durable, it has no other name, and the disk
//! has no other handle to it.
#![expect(clippy::disallowed_methods, reason = "only the real disk uses this module")]

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::{io, thread};

/// The space that one step frees.
const STEP_BYTES: u64 = 1 << 20;

/// The maximum number of waiting files. Further ones are freed at once.
const QUEUE_MAX: usize = 16;

/// The free space below which files are freed at once, because a write may need their space.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// The space that the threads of this process have yet to free.
pub(super) static PENDING_BYTES: AtomicU64 = AtomicU64::new(0);

/// The open files of one directory, and the queue of the thread.
#[derive(Debug)]
pub(super) struct Reclaimer {
    inodes: Mutex<BTreeMap<u64, Weak<Inode>>>,
    queue: SyncSender<Removed>,
}

impl Reclaimer {
    /// Starts the thread, which ends after the reclaimer and all its inodes are dropped.
    pub(super) fn start(path: &Path, pause: fn()) -> io::Result<Self> {
        // Open a separate descriptor for the directory. Linux reports a failed sync only once per
        // descriptor, so with a shared one this thread could consume an error that the log must
        // see.
        let directory = File::open(path)?;
        let (queue, removed) = sync_channel(QUEUE_MAX);

        thread::Builder::new().name("quorate-reclaim".into()).spawn(move || {
            for mut file in removed {
                // Ignore errors. Closing the file then frees its remaining space at once.
                drop(shrink(&directory, &mut file, pause));
            }
        })?;
        Ok(Self { inodes: Mutex::default(), queue })
    }

    /// Registers an open file. The file is not truncated while the returned guard exists.
    pub(super) fn register(&self, file: &File) -> io::Result<Arc<Inode>> {
        let number = file.metadata()?.ino();
        let mut inodes = self.inodes.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(inode) = inodes.get(&number).and_then(Weak::upgrade) {
            return Ok(inode);
        }

        let inode = Arc::new(Inode { removed: OnceLock::new(), queue: self.queue.clone() });
        inodes.retain(|_, known| 0 < known.strong_count());
        inodes.insert(number, Arc::downgrade(&inode));
        Ok(inode)
    }
}

/// The state that all handles to one file share. If the file was removed, dropping the last handle
/// sends it to the reclaimer's thread.
#[derive(Debug)]
pub(super) struct Inode {
    removed: OnceLock<File>,
    queue: SyncSender<Removed>,
}

impl Inode {
    /// Keeps a removed file open, so that the file system does not free it yet.
    pub(super) fn on_removed(&self, file: File) {
        self.removed.get_or_init(|| file);
    }
}

impl Drop for Inode {
    fn drop(&mut self) {
        if let Some(file) = self.removed.take().filter(has_free_space) {
            drop(self.queue.try_send(Removed::new(file)));
        }
    }
}

/// A removed file, whose length is a part of [`PENDING_BYTES`] until it is closed.
#[derive(Debug)]
struct Removed {
    file: File,
    length: u64,
}

impl Removed {
    fn new(file: File) -> Self {
        let length = file.metadata().map_or(0, |metadata| metadata.len());
        PENDING_BYTES.fetch_add(length, Ordering::Relaxed);
        Self { file, length }
    }

    fn free(&mut self, bytes: u64) -> io::Result<()> {
        self.file.set_len(self.length - bytes)?;
        self.length -= bytes;
        PENDING_BYTES.fetch_sub(bytes, Ordering::Relaxed);
        Ok(())
    }
}

impl Drop for Removed {
    fn drop(&mut self) {
        PENDING_BYTES.fetch_sub(self.length, Ordering::Relaxed);
    }
}

fn has_free_space(file: &File) -> bool {
    let Ok(volume) = rustix::fs::fstatvfs(file) else { return false };
    FREE_BYTES_MIN <= volume.f_bavail.saturating_mul(volume.f_frsize)
}

/// Truncates a removed file step by step, until at most one step remains.
fn shrink(directory: &File, removed: &mut Removed, pause: fn()) -> io::Result<()> {
    // Leave a file alone if it still has a name, or is small. The name may be a hard link in an
    // operator's copy of the directory, which truncating would destroy.
    if 0 < removed.file.metadata()?.nlink() || removed.length <= STEP_BYTES {
        return Ok(());
    }

    // Make the removal durable first. Otherwise a crash could bring the name back with only a part
    // of the content.
    directory.sync_all()?;

    while STEP_BYTES < removed.length && has_free_space(&removed.file) {
        removed.free(STEP_BYTES)?;
        pause();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::mpsc::Receiver;

    use super::*;
    use crate::{Disk, DiskFile, RealDisk};

    const FILE_BYTES: u64 = 3 * STEP_BYTES;

    /// Returns a disk with one large file, and the queue that the thread would read.
    fn disk_with_file(path: &Path) -> (RealDisk, Receiver<Removed>) {
        let (queue, removed) = sync_channel(QUEUE_MAX);
        let mut disk = RealDisk::at(path).unwrap();
        disk.reclaimer = Some(Arc::new(Reclaimer { inodes: Mutex::default(), queue }));

        disk.create("file").unwrap().write_at(b"x", FILE_BYTES - 1).unwrap();
        (disk, removed)
    }

    fn length_after_shrinking(path: &Path, queue: &Receiver<Removed>) -> u64 {
        let mut removed = queue.try_recv().expect("the file is queued if 1 GiB is free");
        assert!(FILE_BYTES <= RealDisk::pending_removal_bytes());

        shrink(&File::open(path).unwrap(), &mut removed, || ()).unwrap();
        removed.file.metadata().unwrap().len()
    }

    #[test]
    fn a_file_shrinks_only_after_its_removal_and_its_last_reader() {
        let directory = tempfile::tempdir().unwrap();
        let (disk, removed) = disk_with_file(directory.path());

        let first_reader = disk.open("file").unwrap();
        disk.rename("file", "renamed").unwrap();
        let second_reader = disk.open("renamed").unwrap();
        disk.remove("renamed").unwrap();
        assert!(disk.list().unwrap().is_empty());

        drop(second_reader);
        assert!(removed.try_recv().is_err());
        drop(first_reader);
        assert_eq!(length_after_shrinking(directory.path(), &removed), STEP_BYTES);
    }

    #[test]
    fn a_file_with_another_name_keeps_its_content() {
        let directory = tempfile::tempdir().unwrap();
        let (disk, removed) = disk_with_file(directory.path());
        std::fs::hard_link(disk.path_of("file"), disk.path_of("copy")).unwrap();

        disk.remove("file").unwrap();
        assert_eq!(length_after_shrinking(directory.path(), &removed), FILE_BYTES);
    }

    #[test]
    fn the_reclaimer_remembers_exactly_the_open_files() {
        let directory = tempfile::tempdir().unwrap();
        let disk = RealDisk::at(directory.path()).unwrap().with_gradual_removal(|| ()).unwrap();
        let number = |name| std::fs::metadata(disk.path_of(name)).unwrap().ino();

        // If the reclaimer forgot an open file, a removal would shrink it under its reader.
        let _first = disk.create("first").unwrap();
        drop(disk.create("closed").unwrap());
        let _last = disk.create("last").unwrap();

        let inodes = disk.reclaimer.as_ref().unwrap().inodes.lock().unwrap();
        let remembered: BTreeSet<_> = inodes.keys().copied().collect();
        assert_eq!(remembered, BTreeSet::from([number("first"), number("last")]));
    }

    #[test]
    fn a_file_that_is_removed_before_its_registration_is_opened_again() {
        let directory = tempfile::tempdir().unwrap();
        let disk = RealDisk::at(directory.path()).unwrap().with_gradual_removal(|| ()).unwrap();

        thread::scope(|scope| {
            // Hold the registry's lock, which blocks the other thread after it has opened the file.
            // Remove the file in the meantime.
            let inodes = disk.reclaimer.as_ref().unwrap().inodes.lock().unwrap();
            let creator = scope.spawn(|| disk.create("file").unwrap());
            while disk.list().unwrap().is_empty() && !creator.is_finished() {
                thread::yield_now();
            }

            std::fs::remove_file(disk.path_of("file")).unwrap();
            drop(inodes);
            creator.join().unwrap().write_at(b"data", 0).unwrap();
        });

        assert_eq!(std::fs::read(disk.path_of("file")).unwrap(), b"data");
    }

    #[test]
    fn a_removed_file_is_pending_until_it_is_closed() {
        // All tests share the counter, so this sparse file is far larger than their files.
        const SPARSE_BYTES: u64 = 100 * FILE_BYTES;
        let file = tempfile::tempfile().unwrap();
        file.set_len(SPARSE_BYTES).unwrap();

        let removed = Removed::new(file);
        assert!(SPARSE_BYTES <= RealDisk::pending_removal_bytes());

        drop(removed);
        assert!(RealDisk::pending_removal_bytes() < SPARSE_BYTES);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_file_on_a_full_volume_is_freed_at_once() {
        let (queue, removed) = sync_channel(QUEUE_MAX);
        let inode = Inode { removed: OnceLock::new(), queue };

        // `/proc` reports no free space, so the file must not be queued.
        inode.on_removed(File::open("/proc/self/status").unwrap());
        drop(inode);

        assert!(removed.try_recv().is_err());
    }
}

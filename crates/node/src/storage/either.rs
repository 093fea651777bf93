//! A disk that is either real or in memory, so that the type of a node does not depend on it.

use std::fmt::Debug;
use std::io;

use quorate_log::{Disk, DiskFile, MemDisk, RealDisk};

/// The data directory of a node.
#[derive(Clone, Debug)]
pub enum Storage {
    /// A directory of the file system.
    Real(RealDisk),
    /// The disk of a member in a test cluster.
    Memory(MemDisk),
}

/// Evaluates `$call` for the disk of either kind.
macro_rules! either {
    ($storage:expr, $disk:ident => $call:expr) => {
        match $storage {
            Storage::Real($disk) => $call,
            Storage::Memory($disk) => $call,
        }
    };
}

impl Disk for Storage {
    type File = Box<dyn DiskFile>;
    type Lock = Box<dyn Debug + Send + Sync>;

    fn lock(&self) -> io::Result<Self::Lock> {
        either!(self, disk => Ok(Box::new(disk.lock()?)))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        either!(self, disk => disk.list())
    }

    fn create(&self, name: &str) -> io::Result<Self::File> {
        either!(self, disk => Ok(Box::new(disk.create(name)?)))
    }

    fn open(&self, name: &str) -> io::Result<Self::File> {
        either!(self, disk => Ok(Box::new(disk.open(name)?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        either!(self, disk => disk.rename(from, to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        either!(self, disk => disk.remove(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        either!(self, disk => disk.sync_dir())
    }

    fn new_salt(&self) -> io::Result<u32> {
        either!(self, disk => disk.new_salt())
    }

    fn path_of(&self, name: &str) -> String {
        either!(self, disk => disk.path_of(name))
    }
}

//! The file system of one member of a test cluster.

use std::io;
use std::path::Path;

use quorate_log::{Disk, MemDisk};

use super::network::Network;

/// The disk of one member, and the network to its peers.
#[derive(Clone, Debug)]
pub struct MemoryHost {
    /// The network.
    pub network: Network,
    /// The directory at which all paths begin.
    pub root: MemDisk,
}

impl MemoryHost {
    /// Opens an existing directory.
    pub fn open_dir(&self, path: &Path) -> io::Result<MemDisk> {
        path.iter().try_fold(self.root.clone(), |dir, name| dir.open_dir(&name.to_string_lossy()))
    }

    /// Opens a directory, and first creates it and its parents if they are missing.
    pub fn create_dir(&self, path: &Path) -> io::Result<MemDisk> {
        path.iter().try_fold(self.root.clone(), |dir, name| dir.create_dir(&name.to_string_lossy()))
    }

    pub(crate) fn remove_dir(&self, path: &Path) -> io::Result<()> {
        // Remove the files one by one, so that a simulated crash can leave some of them, as on a
        // real disk.
        let directory = self.open_dir(path)?;
        for name in directory.list()? {
            directory.remove(&name)?;
        }

        let parent = self.open_dir(path.parent().unwrap_or(Path::new("")))?;
        parent.remove(&path.file_name().unwrap_or_default().to_string_lossy())
    }
}

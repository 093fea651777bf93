//! The file system and the peer network of a member: those of its host, or those of a test.

#[cfg(feature = "testing")]
pub(crate) mod hang;
#[cfg(feature = "testing")]
pub(crate) mod host;
#[cfg(feature = "testing")]
pub(crate) mod network;

use std::path::Path;
use std::{fs, io};

use quorate_log::RealDisk;

#[cfg(feature = "testing")]
use self::host::MemoryHost;
use crate::storage::{Storage, storage};

/// The file system and the peer network of a member.
#[derive(Clone, Debug, Default)]
pub enum Platform {
    /// Files and sockets.
    #[default]
    Real,
    /// A disk and a network in memory.
    #[cfg(feature = "testing")]
    Memory(MemoryHost),
}

impl Platform {
    /// Opens a directory, if it exists.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::NotADirectory`] if the path is a file.
    pub fn open_dir(&self, path: &Path) -> io::Result<Option<Storage>> {
        let opened = match self {
            Self::Real => fs::read_dir(path).and_then(|_| RealDisk::at(path)).map(storage),
            #[cfg(feature = "testing")]
            Self::Memory(host) => host.open_dir(path).map(Storage::Memory),
        };

        match opened {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some),
        }
    }

    /// Opens a directory, and first creates it and its parents if they are missing.
    pub fn create_dir(&self, path: &Path) -> io::Result<Storage> {
        match self {
            Self::Real => {
                fs::create_dir_all(path.parent().unwrap_or(Path::new("")))?;
                RealDisk::at(path).map(storage)
            }
            #[cfg(feature = "testing")]
            Self::Memory(host) => host.create_dir(path).map(Storage::Memory),
        }
    }

    /// Removes a directory with its files. The removal is neither atomic nor durable.
    pub fn remove_dir(&self, path: &Path) -> io::Result<()> {
        match self {
            Self::Real => fs::remove_dir_all(path),
            #[cfg(feature = "testing")]
            Self::Memory(host) => host.remove_dir(path),
        }
    }
}

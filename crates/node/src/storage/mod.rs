//! The type of a node's data directory. With the feature `testing`, it can also be in memory.

#[cfg(feature = "testing")]
mod either;

use quorate_log::RealDisk;
#[cfg(not(feature = "testing"))]
pub use quorate_log::RealDisk as Storage;

#[cfg(feature = "testing")]
pub use self::either::Storage;

/// Converts a directory of the file system to a [`Storage`].
#[cfg(feature = "testing")]
pub(crate) const fn storage(disk: RealDisk) -> Storage {
    Storage::Real(disk)
}

/// Converts a directory of the file system to a [`Storage`].
#[cfg(not(feature = "testing"))]
pub(crate) const fn storage(disk: RealDisk) -> Storage {
    disk
}

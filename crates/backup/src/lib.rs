//! Backups: all keys of a cluster with their history, and all topics, as one file
//! (`docs/reference/data.md`).
//!
//! [`write()`] creates a backup, and [`Backup::load`] reads and verifies one. [`Restore`]
//! turns a backup into a data directory for a new cluster. [`data_dir`] has the layout of that
//! directory, and [`initial_cluster`] has the ids of its members.
//!
//! [`etcd`] adds etcd's formats. [`continuous`] stores an archive in a directory or an S3 bucket.
//!
//! Invariants:
//! - Writing uses little memory and never blocks the state machine.
//! - Loading needs the memory of a member. A restore writes the large values straight into the
//!   data directory. For other commands, they wait in a temporary file.
//! - The whole file is verified before its content is used or restored.
//! - A restored store never reuses a revision that the old cluster may have assigned to other data.

mod backup;
mod checksum;
mod consent;
mod content;
pub mod continuous;
pub mod data_dir;
mod error;
pub mod etcd;
mod framing;
pub mod initial_cluster;
mod load;
mod parallel;
mod position;
mod restore;
pub mod restored;
mod salvage;
mod scratch;
mod staging;
#[cfg(test)]
mod tests;
mod write;

pub use backup::{Backup, HashCheck};
pub use consent::{Consent, Incomplete};
pub use content::Content;
pub use error::BackupError;
pub use etcd::{ImportError, hash_kv};
pub use parallel::load_store;
pub use position::{LogPosition, Position, Regression};
pub use quorate_store::Estimate;
pub use restore::{Restore, RestoreError, RestoreOptions, restore_member};
pub use salvage::{Salvage, SalvageError};
pub use scratch::Scratch;
pub use write::{BackupInfo, write};

/// The name and version of the program that writes the backup.
pub const WRITTEN_BY: &str = concat!("quorate ", env!("CARGO_PKG_VERSION"));

/// The highest cluster version of a backup that this program can read.
const SUPPORTED: quorate_replica::Version = quorate_replica::Version::CURRENT;

/// The length of a backup is a multiple of this size, plus [`SHA_BYTES`]. etcd's clients recognize
/// a trailing checksum only if the file has such a length.
const SECTOR_BYTES: u64 = 512;

/// The size of the final SHA-256, which covers all preceding bytes.
const SHA_BYTES: u64 = 32;

/// The size of the field before the SHA-256: the snapshot file's length as a little-endian `u64`.
const LENGTH_BYTES: u64 = 8;

/// The size of the buffer through which a whole backup is read.
const BUFFER_BYTES: usize = 1 << 18;

/// Returns the number of zero bytes between the snapshot file and the length field.
const fn padding(snapshot_bytes: u64) -> u64 {
    let unpadded = snapshot_bytes + LENGTH_BYTES;
    unpadded.next_multiple_of(SECTOR_BYTES) - unpadded
}

//! Snapshots of the store's readable history.
//!
//! `docs/internals/snapshots.md` describes the format. The bytes depend only on the applied
//! commands, not on readers or the progress of physical compaction.
//!
//! A *delta* is the part of a snapshot after some revision. A whole snapshot is the delta after
//! revision 0. Deltas that cover all revisions merge into the same state as one snapshot.
//!
//! A snapshot omits the large values, which are in [value files](crate::values).
//!
//! # Invariants
//!
//! - A snapshot contains exactly the versions that remain after a complete physical compaction. It
//!   is rejected if it contains other versions, or if its keys or versions are out of order.
//! - A later delta also contains compacted tombstones, which cancel keys of earlier deltas.
//! - No input causes a panic in [`load`] or in later commands. Loaded counters are at most
//!   [`NUMBER_MAX`], so they cannot overflow.
//!
//! # Out of scope
//!
//! The enclosing file stores the cluster identity, the log position and checksums.

mod estimate;
mod import;
mod input;
mod merge;
mod read;
mod salvage;
mod write;

use std::io;

use crate::hash::StateHash;
use crate::mvcc::leaf::Revisions;

pub use estimate::Estimate;
pub use import::{Import, ImportError};
pub use merge::{Loaded, Values, load};
pub use read::{Batch, Decoder, Delta};
pub use salvage::{Gap, Remains, Salvaged};
pub use write::Snapshot;

/// The beginning of a delta.
#[derive(Clone, Copy, Debug)]
struct Preamble {
    revisions: Revisions,
    hash: StateHash,
    /// The checksum of all live keys of the store. The encoding of a whole snapshot omits it.
    checksum: Option<u32>,
}

/// The reason for rejecting a snapshot. The store is left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The input ends too early.
    #[error("the snapshot is truncated: it ends at byte {at}, before its end marker")]
    Truncated {
        /// The length of the input, in bytes.
        at: u64,
    },
    /// The snapshot contains an invalid value or is out of order.
    #[error("the snapshot is damaged: before byte {at}, {what}")]
    Damaged {
        /// The offset at which the damage was detected.
        at: u64,
        /// A description of the damage.
        what: &'static str,
    },
    /// The deltas are valid, but are not parts of one history.
    #[error("the deltas of the snapshot do not match: {0}")]
    Mismatch(&'static str),
    /// Another version of quorate wrote the snapshot.
    #[error("snapshot format {found} is unknown; use the version that wrote it")]
    Incompatible {
        /// The format version of the snapshot.
        found: u32,
    },
    /// The input does not start with the magic bytes.
    #[error("the data is not a store snapshot")]
    NoSnapshot,
    /// The bytes could not be read.
    #[error("cannot read the snapshot: {0}")]
    Read(#[from] io::Error),
}

impl From<RestoreError> for io::Error {
    /// Maps format errors to [`io::ErrorKind::InvalidData`].
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::Read(error) => error,
            RestoreError::Truncated { .. }
            | RestoreError::Damaged { .. }
            | RestoreError::Mismatch(_)
            | RestoreError::Incompatible { .. }
            | RestoreError::NoSnapshot => Self::new(io::ErrorKind::InvalidData, error),
        }
    }
}

/// The first bytes of a snapshot, in every format version.
const MAGIC: [u8; 8] = *b"quorst\r\n";

/// The format version.
const VERSION: u32 = 5;

/// The largest revision or counter that a snapshot may contain. No real store reaches this value,
/// and even twice this value overflows no counter.
pub(crate) const NUMBER_MAX: i64 = 1 << 60;

/// The bit in the kind of a lease that announces its remaining time. The user has the lower bits.
const HAS_CHECKPOINT: u64 = 1 << 33;

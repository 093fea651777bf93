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
//!   [`NUMBER_MAX`](crate::limits::NUMBER_MAX), so they cannot overflow.
//!
//! # Out of scope
//!
//! The enclosing file stores the cluster identity, the log position and checksums.

pub(crate) mod budget;
mod input;
mod merge;
pub(crate) mod read;
pub(crate) mod value_files;
pub(crate) mod write;

use crate::hash::StateHash;
use crate::mvcc::leaf::Revisions;

pub use merge::{Loaded, Values, load};
pub use read::{Batch, Decoder, Delta};
pub use write::Snapshot;

/// The beginning of a delta.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Preamble {
    pub(crate) revisions: Revisions,
    pub(crate) hash: StateHash,
    /// The checksum of all live keys of the store. The encoding of a whole snapshot omits it.
    pub(crate) checksum: Option<u32>,
}

/// The first bytes of a snapshot, in every format version.
const MAGIC: [u8; 8] = *b"quorst\r\n";

/// The format version.
const VERSION: u32 = 5;

/// The flag in a lease's encoded `kind` that announces a remaining time after it. The lower bits
/// hold the lease's user and its `needs_keys` flag.
const HAS_CHECKPOINT: u64 = 1 << 33;

/// The flag in a lease's encoded `kind` that announces a deadline, after any remaining time. Only
/// the cluster version 0.5 grants such a lease, so a member of 0.4 never meets one.
const HAS_DEADLINE: u64 = 1 << 34;

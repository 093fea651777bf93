//! Snapshots of all topics and their messages.
//!
//! `docs/internals/snapshots.md` describes the format. The bytes depend only on the applied
//! commands. A snapshot includes its own length, so other data may follow it.
//!
//! # Invariants
//!
//! - Topics appear in creation order, and all declared totals match the content. A snapshot that
//!   violates this is rejected.
//! - No input causes a panic in [`load`] or in later commands. Loaded counters are at most
//!   [`NUMBER_MAX`], so they cannot overflow.
//!
//! # Out of scope
//!
//! The enclosing file stores the cluster identity, the log position and checksums.

mod read;
mod write;

use std::io;

pub use read::{Loaded, load};
pub use write::Snapshot;

/// The reason for rejecting a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The input ends too early.
    #[error("the topic snapshot is truncated: the end marker is missing")]
    Truncated,
    /// The snapshot contains an invalid value or is out of order.
    #[error("the topic snapshot is damaged: {what}")]
    Damaged {
        /// A description of the damage.
        what: &'static str,
    },
    /// Another version of quorate wrote the snapshot.
    #[error("topic snapshot format {found} is not format {VERSION}; use the version that wrote it")]
    Incompatible {
        /// The format version of the snapshot.
        found: u32,
    },
    /// The bytes could not be read.
    #[error("cannot read the topics: {0}")]
    Read(#[from] io::Error),
}

impl From<RestoreError> for io::Error {
    /// Maps format errors to [`io::ErrorKind::InvalidData`].
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::Read(error) => error,
            RestoreError::Truncated
            | RestoreError::Damaged { .. }
            | RestoreError::Incompatible { .. } => Self::new(io::ErrorKind::InvalidData, error),
        }
    }
}

/// The first bytes of a topic snapshot, in every format version.
pub const MAGIC: [u8; 8] = *b"quorqu\r\n";

/// The end marker.
const END: [u8; 8] = *b"\nquoend\n";

/// The format version.
const VERSION: u32 = 3;

/// The size of the fields before the unacknowledged messages: the latest delivery number and the
/// number of messages.
const ACKS_HEAD_BYTES: u64 = 2 * 8;

/// The size of an unacknowledged message's fixed fields: creation number, delivery number, time for
/// the acknowledgement, ID and number of deliveries.
const UNACKNOWLEDGED_BYTES: u64 = 4 * 8 + 4;

/// The size of the header fields: the hash, the next creation number and the number of topics.
const HEAD_BYTES: u64 = 3 * 8;

/// The size of a topic's fixed fields: creation number, first message ID, number of messages, total
/// size and name length.
const TOPIC_BYTES: u64 = 4 * 8 + 2;

/// The size of a message's length prefix.
const LENGTH_BYTES: u64 = 4;

/// The largest counter value accepted from a snapshot. No real counter reaches it, and the sum of
/// two such values cannot overflow.
const NUMBER_MAX: u64 = 1 << 60;

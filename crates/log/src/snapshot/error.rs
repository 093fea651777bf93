//! Errors of snapshot files. Each message states the cause and the fix in one line.

use std::io;

use quorate_raft::EntryId;

/// The reason why a snapshot file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The disk failed, or it is full.
    #[error("{file} cannot be used at offset {offset} ({error}); {}", crate::error::remedy(error))]
    Io {
        /// The path of the file.
        file: String,
        /// The byte offset in the file, or 0 if not applicable.
        offset: u64,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The data has changed since it was written.
    #[error("{file} is damaged at offset {offset} ({what}); {}", remedy(*is_removed))]
    Damaged {
        /// The path of the file.
        file: String,
        /// The byte offset in the file.
        offset: u64,
        /// The kind of damage.
        what: SnapshotDamage,
        /// True if the file was a download and has been removed, so it must be requested again.
        is_removed: bool,
    },
    /// The snapshot belongs to another cluster.
    #[error(
        "{file} belongs to cluster {found:x} (at offset 16), not to {expected:x}; move the \
         file away, or correct the configured directory or peers"
    )]
    Foreign {
        /// The path of the file.
        file: String,
        /// The cluster id in the file.
        found: u64,
        /// The id of this cluster.
        expected: u64,
    },
    /// A later version wrote the file.
    #[error(
        "{file} was written by a later version (format version {version} at offset 12); start \
         that version or a later one"
    )]
    Newer {
        /// The path of the file.
        file: String,
        /// The version of its format.
        version: u32,
    },
    /// The snapshot ends at an unexpected entry.
    #[error(
        "{file} ends at entry {found} (at offset 24), not at {expected} as announced; it was \
         sent or renamed by mistake, so move the file away"
    )]
    Mismatch {
        /// The path of the file.
        file: String,
        /// The entry in the file's header.
        found: EntryId,
        /// The entry in the file name, or the one announced by the sender.
        expected: EntryId,
    },
    /// The file is larger than allowed or announced.
    #[error("{file} was rejected: its size of {bytes} bytes exceeds the limit of {bytes_max}")]
    TooLarge {
        /// The path of the file.
        file: String,
        /// The size that the file would have.
        bytes: u64,
        /// The size limit.
        bytes_max: u64,
    },
}

/// The kind of damage in a snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotDamage {
    /// The magic number is wrong.
    #[error("it does not start with a checkpoint header")]
    Magic,
    /// The checksum of the header is wrong.
    #[error("the checksum of the header is wrong")]
    Checksum,
    /// The metadata is corrupt.
    #[error("the checksum of the metadata is wrong")]
    Meta,
    /// A chunk is corrupt, out of order, or from another file.
    #[error("chunk {number} is not valid")]
    Chunk {
        /// The zero-based chunk number.
        number: u64,
    },
    /// The footer is missing, corrupt, or from another file.
    #[error("the footer is not valid")]
    Footer,
    /// The file ends early.
    #[error("the file ends early")]
    Truncated,
    /// The file length does not match the layout.
    #[error("the length of the file is wrong")]
    Length,
}

impl SnapshotError {
    /// Returns whether too many files were open. The file itself may then be intact.
    #[must_use]
    pub fn is_out_of_descriptors(&self) -> bool {
        matches!(self, Self::Io { error, .. } if crate::error::is_out_of_descriptors(error))
    }

    pub(crate) fn io(file: &str, offset: u64, error: io::Error) -> Self {
        Self::Io { file: file.to_owned(), offset, error }
    }

    pub(crate) fn damaged(file: &str, offset: u64, what: SnapshotDamage) -> Self {
        Self::Damaged { file: file.to_owned(), offset, what, is_removed: false }
    }

    /// Records in the error that the file has been removed.
    pub(crate) fn removed(mut self) -> Self {
        if let Self::Damaged { is_removed, .. } = &mut self {
            *is_removed = true;
        }
        self
    }
}

impl From<SnapshotError> for io::Error {
    /// Preserves the kind of an I/O error. Other errors become [`io::ErrorKind::InvalidData`].
    fn from(error: SnapshotError) -> Self {
        let kind = match &error {
            SnapshotError::Io { error, .. } => error.kind(),
            SnapshotError::Damaged { .. }
            | SnapshotError::Foreign { .. }
            | SnapshotError::Newer { .. }
            | SnapshotError::Mismatch { .. }
            | SnapshotError::TooLarge { .. } => io::ErrorKind::InvalidData,
        };
        Self::new(kind, error)
    }
}

const fn remedy(is_removed: bool) -> &'static str {
    if is_removed {
        "it was removed and will be requested again"
    } else {
        "keep the file and check the disk; a member uses an older checkpoint or a peer's if it can"
    }
}

//! Errors from reading a backup. Each message is one line and suggests a fix.

use std::io;
use std::path::{Path, PathBuf};

use quorate_log::SnapshotError;
use quorate_state::snapshot::ReadError;

/// An error from reading a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file cannot be read.
    #[error("{path} cannot be read ({error}); check the path and its permissions")]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
    /// The file is not a backup.
    #[error("{path} is not a backup; use a file from `snapshot save` of quorate or etcdctl")]
    NotABackup {
        /// The file.
        path: PathBuf,
    },
    /// The file is an etcd database without a final SHA-256.
    #[error(
        "{path} has no checksum; use --skip-hash-check if it is from etcd's data directory, or \
         else use another copy"
    )]
    NoChecksum {
        /// The file.
        path: PathBuf,
    },
    /// The file is an etcd database with an unknown schema.
    #[error("{path} has {what}, which this version cannot read; upgrade quorate")]
    Unsupported {
        /// The file.
        path: PathBuf,
        /// The unknown part.
        what: String,
    },
    /// Another version of quorate wrote the file.
    #[error("{path} was written by another version (format {version}); use that version's quorate")]
    Incompatible {
        /// The file.
        path: PathBuf,
        /// The version of its format.
        version: u32,
    },
    /// The file is truncated, or is a snapshot file from a data directory.
    #[error(
        "{path} is truncated: its {bytes} bytes do not end with a backup trailer; use another copy"
    )]
    Truncated {
        /// The file.
        path: PathBuf,
        /// The length of the file.
        bytes: u64,
    },
    /// The file is corrupt.
    #[error("{path} is damaged at offset {offset} ({what}); use another copy")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The byte offset of the damage.
        offset: u64,
        /// A description of the damage.
        what: String,
    },
    /// The checksums match, but the content is invalid.
    #[error("{path} has invalid content ({what}); use another backup")]
    Content {
        /// The file.
        path: PathBuf,
        /// A description of the problem.
        what: String,
    },
}

impl BackupError {
    pub(super) fn read(path: &Path, error: io::Error) -> Self {
        Self::Read { path: path.to_owned(), error }
    }

    pub(super) fn damaged(path: &Path, offset: u64, what: impl Into<String>) -> Self {
        Self::Damaged { path: path.to_owned(), offset, what: what.into() }
    }

    pub(super) fn content(path: &Path, what: impl Into<String>) -> Self {
        Self::Content { path: path.to_owned(), what: what.into() }
    }

    /// Converts an error from the snapshot file format.
    pub(super) fn of_snapshot(path: &Path, error: SnapshotError) -> Self {
        match error {
            SnapshotError::Io { error, .. } => Self::read(path, error),
            SnapshotError::Damaged { offset, what, .. } => {
                Self::damaged(path, offset, what.to_string())
            }
            SnapshotError::Newer { version, .. } => {
                Self::Incompatible { path: path.to_owned(), version }
            }
            error @ (SnapshotError::Foreign { .. }
            | SnapshotError::Mismatch { .. }
            | SnapshotError::TooLarge { .. }) => Self::content(path, error.to_string()),
        }
    }

    /// Converts an error from reading the store or the topics.
    pub(super) fn of_content(path: &Path, error: ReadError) -> Self {
        use quorate_queue::RestoreError as OfTopics;
        use quorate_store::RestoreError as OfStore;
        match error {
            ReadError::Io(error)
            | ReadError::Store(OfStore::Read(error))
            | ReadError::Topics(OfTopics::Read(error)) => Self::of_body(path, error),
            ReadError::UnknownSection { version, .. }
            | ReadError::Store(OfStore::Incompatible { found: version })
            | ReadError::Topics(OfTopics::Incompatible { found: version }) => {
                Self::Incompatible { path: path.to_owned(), version }
            }
            ReadError::Store(
                error @ (OfStore::Truncated { .. }
                | OfStore::Damaged { .. }
                | OfStore::Mismatch(_)
                | OfStore::NoSnapshot),
            ) => Self::content(path, error.to_string()),
            ReadError::Topics(error @ (OfTopics::Truncated | OfTopics::Damaged { .. })) => {
                Self::content(path, error.to_string())
            }
        }
    }

    /// Converts an I/O error from the snapshot body, which may wrap a [`SnapshotError`].
    pub(super) fn of_body(path: &Path, error: io::Error) -> Self {
        match error.downcast::<SnapshotError>() {
            Ok(error) => Self::of_snapshot(path, error),
            Err(error) => Self::read(path, error),
        }
    }
}

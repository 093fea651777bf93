//! Errors from reading a backup. Each message is one line and suggests a fix.

use std::io;
use std::path::{Path, PathBuf};

use quorate_archive::EARLIER_RELEASE_ADVICE;
use quorate_log::{EARLIER_RELEASE, SnapshotError};
use quorate_os::MEMORY_LIMIT_VARIABLE;
use quorate_replica::Version;
use quorate_state::snapshot::ReadError;
use quorate_store::ImportError;

/// An error from reading a backup.
#[derive(Debug, thiserror::Error)]
#[error("{path} {problem}")]
pub struct BackupError {
    path: PathBuf,
    pub(super) problem: Problem,
}

impl BackupError {
    pub(super) fn new(path: &Path, problem: Problem) -> Self {
        Self { path: path.to_owned(), problem }
    }
}

/// The reason why a file cannot be loaded. Its text follows the file's name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Problem {
    #[error("cannot be read ({0}); check the path and its permissions")]
    Read(io::Error),
    /// The volume for the large values has no space. The error has the remedy.
    #[error("cannot be loaded, because {0}")]
    NoSpace(io::Error),
    #[error(
        "cannot be loaded, because {0}; use a host with more memory, or raise \
         {MEMORY_LIMIT_VARIABLE}"
    )]
    NoMemory(io::Error),
    #[error("is not a snapshot; use a file from `snapshot save` of quorate or etcdctl")]
    NotABackup,
    #[error(
        "holds the data of a member, and is not a backup. To make a snapshot of that data, run \
         'quorate snapshot salvage FILE --data-dir {0}' while no member uses it"
    )]
    MemberDirectory(PathBuf),
    #[error("is a pipe, but a snapshot cannot be read as a stream; save it to a file first")]
    NotSeekable,
    /// The file is an etcd database without a final SHA-256.
    #[error(
        "has no checksum; use --skip-hash-check if it is from etcd's data directory, or else use \
         another copy"
    )]
    NoChecksum,
    /// The file is an etcd database with an unknown schema.
    #[error("has {0}, which this version cannot read; upgrade quorate")]
    Unsupported(String),
    #[error("was written by another version (format {version}); use that version's quorate")]
    Incompatible { version: u32 },
    #[error("is from a cluster with the version {0}; use quorate {0} or later")]
    LaterRelease(Version),
    #[error("is from {EARLIER_RELEASE}. {EARLIER_RELEASE_ADVICE}")]
    EarlierRelease,
    /// The file is truncated, or is a snapshot file from a data directory.
    #[error("is truncated: its {bytes} bytes do not end with a snapshot trailer; use another copy")]
    Truncated { bytes: u64 },
    #[error("is damaged at offset {offset} ({what}); use another copy")]
    Damaged { offset: u64, what: String },
    /// The checksums match, but the content is invalid.
    #[error("has invalid content ({0}); use another backup")]
    Content(String),
}

impl From<io::Error> for Problem {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::NotSeekable {
            return Self::NotSeekable;
        }
        if error.kind() == io::ErrorKind::OutOfMemory {
            return Self::NoMemory(error);
        }

        if quorate_log::is_full(&error) { Self::NoSpace(error) } else { Self::Read(error) }
    }
}

impl Problem {
    pub(super) fn content(what: impl ToString) -> Self {
        Self::Content(what.to_string())
    }

    /// Returns whether the content could not be decoded, although no chunk was damaged.
    pub(super) fn is_decode_error(&self) -> bool {
        if let Self::Read(error) = self {
            return quorate_codec::is_decode_error(error);
        }
        matches!(self, Self::Content(_) | Self::Incompatible { .. })
    }

    /// Converts an error from the snapshot file format.
    pub(super) fn of_snapshot(error: SnapshotError) -> Self {
        match error {
            SnapshotError::Io { error, .. } => error.into(),
            SnapshotError::Damaged { offset, what, .. } => {
                Self::Damaged { offset, what: what.to_string() }
            }
            SnapshotError::Newer { version, .. } => Self::Incompatible { version },
            error @ (SnapshotError::Foreign { .. }
            | SnapshotError::Mismatch { .. }
            | SnapshotError::TooLarge { .. }) => Self::content(error),
        }
    }

    /// Converts an error from reading the store or the topics.
    pub(super) fn of_content(error: ReadError) -> Self {
        use quorate_queue::RestoreError as OfTopics;
        use quorate_store::RestoreError as OfStore;

        match error {
            ReadError::Io(error)
            | ReadError::Store(OfStore::Read(error))
            | ReadError::Topics(OfTopics::Read(error)) => Self::of_body(error),
            ReadError::UnknownSection { version, .. }
            | ReadError::Store(OfStore::Incompatible { found: version })
            | ReadError::Topics(OfTopics::Incompatible { found: version }) => {
                Self::Incompatible { version }
            }
            ReadError::Store(error @ OfStore::TooLarge { .. }) => Self::NoMemory(error.into()),
            ReadError::Store(
                error @ (OfStore::Truncated { .. }
                | OfStore::Damaged { .. }
                | OfStore::Mismatch(_)
                | OfStore::NoSnapshot),
            ) => Self::content(error),
            ReadError::Topics(error @ (OfTopics::Truncated | OfTopics::Damaged { .. })) => {
                Self::content(error)
            }
        }
    }

    /// Converts an error from importing etcd's records.
    pub(super) fn of_import(error: ImportError) -> Self {
        match error {
            ImportError::Spool(error) => error.into(),
            ImportError::Rejected(error) => Self::of_content(ReadError::Store(error)),
            ImportError::Invalid(_)
            | ImportError::Missing(_)
            | ImportError::Gap(_)
            | ImportError::MissingLease(_) => Self::content(error),
        }
    }

    /// Converts an I/O error from the snapshot body, which may wrap a [`SnapshotError`].
    fn of_body(error: io::Error) -> Self {
        match error.downcast::<SnapshotError>() {
            Ok(error) => Self::of_snapshot(error),
            Err(error) => error.into(),
        }
    }
}

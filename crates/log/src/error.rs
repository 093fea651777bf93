//! Errors of the log. Each message states the cause and the fix in one line.

use std::io;

use quorate_raft::{Index, MemberLabel};

use crate::options::Identity;

/// The message for data from an earlier release that this release does not support.
pub const EARLIER_RELEASE: &str = "quorate 0.3 or earlier, which this release does not support; \
    run the old cluster with its own release, and copy its data to a new cluster";

/// An error opening a log. The failed attempt does not change or lose any data.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process holds the directory lock.
    #[error(
        "{directory} is in use by another process; stop that process, or use another directory"
    )]
    Locked {
        /// The directory.
        directory: String,
    },
    /// A file belongs to another member, or to another data directory of this member.
    #[error("{file} {}", describe_owner(*found, *expected))]
    Foreign {
        /// The file that holds the identity.
        file: String,
        /// The identity in the file.
        found: Identity,
        /// The identity that the caller passed.
        expected: Identity,
    },
    /// The data directory is intact, but too old for this release.
    #[error("{file} is from {EARLIER_RELEASE}")]
    EarlierRelease {
        /// The path of the file.
        file: String,
    },
    /// A later version wrote the file, in a format that this version does not read.
    #[error(
        "{file} at offset {offset} was written by another version ({what}); start that version"
    )]
    Incompatible {
        /// The path of the file.
        file: String,
        /// The byte offset in the file.
        offset: u64,
        /// The unsupported feature.
        what: FormatError,
    },
    /// Durable data is missing or has changed.
    #[error(
        "{file} is damaged at offset {offset} ({what}), in a part that was durable, so entries or \
         a vote may be lost. Keep the data directory. If the cluster has other members, list them \
         as initial members, and start this one while they serve; it then catches up from them. \
         Otherwise restore a backup"
    )]
    Damaged {
        /// The path of the file.
        file: String,
        /// The byte offset in the file.
        offset: u64,
        /// The kind of damage.
        what: FormatError,
    },
    /// There is no disk space for the record that the log writes each time it is opened.
    #[error("{file} cannot grow because the disk or the quota is full ({error}); free some space")]
    Full {
        /// The path of the file.
        file: String,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// A read of a segment failed. The error may be temporary, so it does not prove damage.
    #[error(
        "{file} cannot be read ({error}); check the disk. If the error stays, keep the data \
         directory, and recover from the other members or from a backup"
    )]
    Unreadable {
        /// The path of the file.
        file: String,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The disk failed.
    #[error("{file} cannot be used ({error}); {}", remedy(error))]
    Io {
        /// The path of the file.
        file: String,
        /// The underlying I/O error.
        error: io::Error,
    },
}

impl OpenError {
    /// Returns the error for a file whose header has the version `found` instead of `known`.
    pub(crate) fn of_version(file: String, found: u32, known: u32) -> Self {
        if found < known {
            return Self::EarlierRelease { file };
        }
        Self::Incompatible { file, offset: 0, what: FormatError::Version(found) }
    }
}

/// Describes the difference between two identities, and its fix.
fn describe_owner(found: Identity, expected: Identity) -> String {
    let cluster = found.cluster;
    let member = MemberLabel(found.member);
    if cluster == expected.cluster && found.member == expected.member {
        return format!(
            "belongs to another data directory of member {member}; do not mix the files of two \
             directories, and use only the one with which the member last ran"
        );
    }

    format!(
        "belongs to member {member} of cluster {cluster:x}, not to member {} of cluster {:x}; \
         correct the configured directory or identity",
        MemberLabel(expected.member),
        expected.cluster
    )
}

/// The reason why bytes on disk are invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The bytes were never written, or were erased.
    #[error("the data is missing")]
    Blank,
    /// A checksum is wrong.
    #[error("a checksum is wrong")]
    Checksum,
    /// A required file is missing.
    #[error("the file is missing")]
    Missing,
    /// Valid bytes were found at the wrong position: a write or a read was misdirected.
    #[error("the record belongs at another position")]
    Misplaced,
    /// The bytes are valid, but are left over from an earlier incarnation (an earlier opening of
    /// the log).
    #[error("the record is left over from an earlier run")]
    Stale,
    /// Valid bytes contradict the preceding records.
    #[error("the record does not continue the log before it")]
    OutOfOrder,
    /// The checksum is correct, but a number is one that no member writes.
    #[error("an index, a term or a counter is out of range")]
    OutOfRange,
    /// The checksum is correct, but the entries cannot be parsed.
    #[error("the entries of the record are malformed")]
    Entries,
    /// The format version is not supported.
    #[error("format version {0}")]
    Version(u32),
    /// The record has an unknown kind or group, or an entry of an unknown kind.
    #[error("record or entry of unknown kind")]
    Kind,
}

/// An error reading entries.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The range is not in the log. This is a bug in the caller.
    #[error(
        "entries {from}..{to} were requested, but the log ends at {last}; this is a bug in the \
         caller"
    )]
    OutOfRange {
        /// The first requested index.
        from: Index,
        /// The exclusive end of the requested range.
        to: Index,
        /// The last index of the log.
        last: Index,
    },
    /// The entries were compacted into a snapshot.
    #[error(
        "entry {from} was requested, but the log is compacted up to {base}; send a snapshot \
         instead"
    )]
    Compacted {
        /// The first requested index.
        from: Index,
        /// The index just before the first entry of the log.
        base: Index,
    },
    /// The data on disk has changed since it was written.
    #[error(
        "{file} is damaged at offset {offset} ({what}); check the disk, keep the data directory, \
         and start this member again"
    )]
    Damaged {
        /// The path of the file.
        file: String,
        /// The byte offset in the file.
        offset: u64,
        /// The kind of damage.
        what: FormatError,
    },
    /// The disk failed.
    #[error("{file} cannot be read at offset {offset} ({error}); {}", remedy(error))]
    Io {
        /// The path of the file.
        file: String,
        /// The byte offset in the file.
        offset: u64,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// An earlier write or sync failed.
    #[error(
        "the log stopped after a failed write or sync; repair the disk, then restart the member"
    )]
    Stopped,
}

/// An error closing a log. The log can still be opened again.
#[derive(Debug, thiserror::Error)]
pub enum CloseError {
    /// A sync job is still in progress.
    #[error("a sync job is still in progress; wait for it before closing")]
    JobInProgress,
    /// An earlier write or sync failed.
    #[error(
        "the log stopped after a failed write or sync; repair the disk, then restart the member"
    )]
    Stopped,
    /// The disk failed, or it is full.
    #[error("{file} could not be closed cleanly ({error}); check the disk")]
    Io {
        /// The path of the file.
        file: String,
        /// The underlying I/O error.
        error: io::Error,
    },
}

/// The error codes for too many open files, in the system and in the process. They are equal on all
/// Unix systems, and have no [`io::ErrorKind`].
const ENFILE: i32 = 23;
pub(crate) const EMFILE: i32 = 24;

/// Returns true if the error means that no further file can be opened.
pub(crate) fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(ENFILE | EMFILE))
}

/// Returns true if an I/O error indicates a problem with the file or the device. A lack of
/// descriptors or of permissions concerns only this process, and not the data.
pub(crate) fn is_of_device(error: &io::Error) -> bool {
    !is_out_of_descriptors(error) && error.kind() != io::ErrorKind::PermissionDenied
}

/// Returns the advice for an I/O error, such as "check the disk".
#[must_use]
pub fn remedy(error: &io::Error) -> &'static str {
    if is_out_of_descriptors(error) {
        "raise the limit of open files ('ulimit -n')"
    } else if error.kind() == io::ErrorKind::PermissionDenied {
        "check the disk and its permissions"
    } else {
        "check the disk"
    }
}

/// Returns true if the error means that the disk or the quota is full.
#[must_use]
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

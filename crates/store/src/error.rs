//! The errors of requests and of restores.
//!
//! The texts and codes of the request errors are in the table of [`ErrorKind`].

use std::io;

use quorate_proto::{Code, ErrorKind};

use crate::limits::{REPEATED_PAIRS_MAX, TXN_DEPTH_MAX, TXN_STEPS_MAX};

/// The reason for rejecting a request. A rejected request changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.kind())]
pub enum Error {
    /// The response to a read exceeds the reader's size limit.
    #[error("{}", self.kind().text_with(&[.bytes_max]))]
    ReadTooLarge {
        /// The limit, in bytes.
        bytes_max: usize,
    },
    /// The read has so many pairs that their list alone can never fit into the member's memory.
    #[error("{}", self.kind().text_with(&[.pairs_max]))]
    TooManyPairs {
        /// The limit.
        pairs_max: usize,
    },
    /// The requested revision has already been compacted.
    Compacted,
    /// The comparison of a counter names a range of keys. etcd has no such error.
    CounterRange,
    /// A read arrived after [`Store::discard`](crate::Store::discard).
    Discarded,
    /// A transaction sets a key twice, or sets and deletes the same key.
    DuplicateKey,
    /// The key is empty.
    EmptyKey,
    /// The requested revision is newer than the current revision.
    FutureRevision,
    /// The sort order or sort target is unknown.
    InvalidSortOption,
    /// A put uses `ignore_value` or `ignore_lease` on a missing key, or a transaction contains an
    /// empty operation.
    KeyNotFound,
    /// A lease with the requested id exists.
    LeaseExists,
    /// The time to live exceeds [`LEASE_TTL_MAX`](crate::LEASE_TTL_MAX).
    LeaseTtlTooLarge,
    /// The requested lease does not exist.
    LeaseNotFound,
    /// A put sets both `lease` and `ignore_lease`.
    LeaseProvided,
    /// The command has a field that a correct member never proposes, such as the lease id 0. etcd
    /// has no such error.
    Malformed,
    /// The value of a counter is not a decimal integer.
    NotAnInteger,
    /// The sum of an increment does not fit into an `i64`.
    Overflow,
    /// The reads of a transaction repeat too many pairs. etcd has no such limit.
    #[error("{}", self.kind().text_with(&[REPEATED_PAIRS_MAX]))]
    ReplyTooLarge,
    /// The work of a transaction exceeds [`TXN_STEPS_MAX`]. etcd has no such limit.
    #[error("{}", self.kind().text_with(&[TXN_STEPS_MAX]))]
    TooCostly,
    /// Transactions are nested too deeply. etcd has no such limit.
    #[error("{}", self.kind().text_with(&[TXN_DEPTH_MAX]))]
    TooDeep,
    /// A transaction has more operations than allowed.
    TooManyOps,
    /// An operation of a transaction has a time to live below one second. etcd has no such error.
    TtlTooSmall,
    /// A transaction needs more steps than its proposer has reserved. The proposer reserves more
    /// and retries, so no client receives this error, and no session saves it.
    Underestimated,
    /// A value is in a damaged file. The error is not final: it affects only this member, and the
    /// request may succeed on another one.
    Unreadable,
    /// A put sets both `value` and `ignore_value`.
    ValueProvided,
    /// A reader received a transaction that writes, which must be proposed instead. etcd has no
    /// such error.
    WritesInRead,
}

impl Error {
    /// All final errors of writes. A session saves an error as its index in this list, so new
    /// errors must be appended.
    pub const ALL: [Self; 19] = [
        Self::Compacted,
        Self::DuplicateKey,
        Self::EmptyKey,
        Self::FutureRevision,
        Self::InvalidSortOption,
        Self::KeyNotFound,
        Self::LeaseNotFound,
        Self::LeaseProvided,
        Self::Malformed,
        Self::TooManyOps,
        Self::ValueProvided,
        Self::WritesInRead,
        Self::ReplyTooLarge,
        Self::TooDeep,
        Self::LeaseExists,
        Self::LeaseTtlTooLarge,
        Self::TooCostly,
        Self::NotAnInteger,
        Self::Overflow,
    ];

    /// Returns the kind, which determines the text and the code.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::ReadTooLarge { .. } => ErrorKind::ReadTooLarge,
            Self::TooManyPairs { .. } => ErrorKind::TooManyPairs,
            Self::Compacted => ErrorKind::Compacted,
            Self::CounterRange => ErrorKind::CounterRange,
            Self::Discarded => ErrorKind::LoadingSnapshot,
            Self::DuplicateKey => ErrorKind::DuplicateKey,
            Self::EmptyKey => ErrorKind::EmptyKey,
            Self::FutureRevision => ErrorKind::FutureRevision,
            Self::InvalidSortOption => ErrorKind::InvalidSortOption,
            Self::KeyNotFound => ErrorKind::KeyNotFound,
            Self::LeaseExists => ErrorKind::LeaseExists,
            Self::LeaseTtlTooLarge => ErrorKind::LeaseTtlTooLarge,
            Self::LeaseNotFound => ErrorKind::LeaseNotFound,
            Self::LeaseProvided => ErrorKind::LeaseProvided,
            Self::Malformed => ErrorKind::MalformedCommand,
            Self::NotAnInteger => ErrorKind::NotAnInteger,
            Self::Overflow => ErrorKind::Overflow,
            Self::ReplyTooLarge => ErrorKind::TxnReplyTooLarge,
            Self::TooCostly => ErrorKind::TxnTooCostly,
            Self::TooDeep => ErrorKind::TxnTooDeep,
            Self::TooManyOps => ErrorKind::TooManyOps,
            Self::TtlTooSmall => ErrorKind::TtlTooSmall,
            Self::Underestimated => ErrorKind::TooManyRequests,
            Self::Unreadable => ErrorKind::UnreadableValue,
            Self::ValueProvided => ErrorKind::ValueProvided,
            Self::WritesInRead => ErrorKind::WritesInRead,
        }
    }

    /// Returns the gRPC status code.
    pub fn code(&self) -> Code {
        self.kind().code()
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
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
    /// The versions exceed the [limit](crate::Store::with_load_limit) of the store.
    #[error("the keys and their history need more than {} MiB of memory", bytes_max >> 20)]
    TooLarge {
        /// The limit.
        bytes_max: u64,
    },
    /// The bytes could not be read.
    #[error("cannot read the snapshot: {0}")]
    Read(#[from] io::Error),
}

impl From<RestoreError> for io::Error {
    /// Maps format errors to [`io::ErrorKind::InvalidData`].
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::Read(error) => error,
            RestoreError::TooLarge { .. } => Self::new(io::ErrorKind::OutOfMemory, error),
            RestoreError::Truncated { .. }
            | RestoreError::Damaged { .. }
            | RestoreError::Mismatch(_)
            | RestoreError::Incompatible { .. }
            | RestoreError::NoSnapshot => Self::new(io::ErrorKind::InvalidData, error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_and_codes_are_those_that_clients_match() {
        // The error, its gRPC code, and its text in etcd.
        let expected = [
            (Error::Compacted, 11, "etcdserver: mvcc: required revision has been compacted"),
            (Error::FutureRevision, 11, "etcdserver: mvcc: required revision is a future revision"),
            (Error::DuplicateKey, 3, "etcdserver: duplicate key given in txn request"),
            (Error::EmptyKey, 3, "etcdserver: key is not provided"),
            (Error::InvalidSortOption, 3, "etcdserver: invalid sort option"),
            (Error::KeyNotFound, 3, "etcdserver: key not found"),
            (Error::LeaseNotFound, 5, "etcdserver: requested lease not found"),
            (Error::LeaseProvided, 3, "etcdserver: lease is provided"),
            (Error::TooManyOps, 3, "etcdserver: too many operations in txn request"),
            (Error::ValueProvided, 3, "etcdserver: value is provided"),
        ];

        for (error, code, text) in expected {
            assert_eq!(error.to_string(), text);
            assert_eq!(error.code().number(), code, "{error:?}");
        }
    }

    #[test]
    fn the_kind_of_each_error_can_be_parsed_from_its_text() {
        let of_reads = [Error::ReadTooLarge { bytes_max: 1 }, Error::TooManyPairs { pairs_max: 1 }];

        for error in Error::ALL.into_iter().chain(of_reads) {
            assert_eq!(ErrorKind::of(&error.to_string()), Some(error.kind()));
        }
    }
}

//! Request errors.
//!
//! etcd clients recognize errors by their text. Messages that start with `etcdserver:` must
//! therefore match etcd's exactly.

use quorate_proto::Code;

/// The reason for rejecting a request. A rejected request changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The response to a read exceeds the reader's size limit.
    #[error(
        "quorate: the response has more than {bytes_max} bytes; read in pages with a limit, \
         resuming after the last key"
    )]
    ReadTooLarge {
        /// The limit, in bytes.
        bytes_max: usize,
    },
    /// The list of a read's pairs can never fit into the member's memory.
    #[error(
        "quorate: the response has more than {pairs_max} pairs, which exceeds this member's \
         memory; read in pages with a limit, or use RangeStream"
    )]
    TooManyPairs {
        /// The limit.
        pairs_max: usize,
    },
    /// The requested revision has already been compacted.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// A read arrived after [`Store::discard`](crate::Store::discard).
    #[error("quorate: this member is loading a snapshot; retry, or use another member")]
    Discarded,
    /// A transaction sets a key twice, or sets and deletes the same key.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// The key is empty.
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// The requested revision is newer than the current revision.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// The sort order or sort target is unknown.
    #[error("etcdserver: invalid sort option")]
    InvalidSortOption,
    /// A put uses `ignore_value` or `ignore_lease` on a missing key, or a transaction contains an
    /// empty operation.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// A lease with the requested id exists.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// The time to live exceeds [`LEASE_TTL_MAX`](crate::LEASE_TTL_MAX).
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    /// The requested lease does not exist.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// A put sets both `lease` and `ignore_lease`.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// The command has a value that no proposer chooses. etcd has no such error.
    #[error("quorate: cannot decode the command")]
    Malformed,
    /// The reads of a transaction repeat too many pairs. etcd has no such limit.
    #[error(
        "quorate: the transaction's reads return over {} pairs more than the store has keys, so \
         nothing was changed; set limits, or avoid overlapping ranges",
        crate::ops::txn::REPEATED_PAIRS_MAX
    )]
    ReplyTooLarge,
    /// Transactions are nested too deeply. etcd has no such limit.
    #[error(
        "quorate: the transaction has more than {} levels of nested transactions; use \
         fewer levels",
        crate::check::TXN_DEPTH_MAX
    )]
    TooDeep,
    /// A transaction has more operations than allowed.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    /// A put sets both `value` and `ignore_value`.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// A reader received a transaction that writes, which must be proposed instead. etcd has no
    /// such error.
    #[error("quorate: a transaction that writes cannot run as a read")]
    WritesInRead,
}

impl Error {
    /// All errors of writes. Sessions save their positions, so only append to the list.
    pub const ALL: [Self; 16] = [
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
    ];

    /// Returns the gRPC status code for this error.
    pub fn code(&self) -> Code {
        match self {
            Self::Compacted | Self::FutureRevision | Self::LeaseTtlTooLarge => Code::OutOfRange,
            Self::Discarded => Code::Unavailable,
            Self::LeaseExists => Code::FailedPrecondition,
            Self::DuplicateKey
            | Self::EmptyKey
            | Self::InvalidSortOption
            | Self::KeyNotFound
            | Self::LeaseProvided
            | Self::TooDeep
            | Self::TooManyOps
            | Self::ValueProvided => Code::InvalidArgument,
            Self::LeaseNotFound => Code::NotFound,
            Self::ReadTooLarge { .. } | Self::TooManyPairs { .. } | Self::ReplyTooLarge => {
                Code::ResourceExhausted
            }
            Self::Malformed | Self::WritesInRead => Code::Internal,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_and_codes_are_those_that_clients_match() {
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
}

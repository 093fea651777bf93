//! Commands and their encoding in the log. The submodules execute the individual operations.
//!
//! A command is a one-byte tag followed by the protobuf request. Tags are part of the log format
//! and must never change their meaning.

pub(crate) mod budget;
mod compare;
pub(crate) mod cursor;
pub(crate) mod range;
mod reply;
pub(crate) mod txn;
pub(crate) mod write;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use quorate_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse, PutRequest,
    PutResponse, TxnRequest, TxnResponse,
};
use quorate_proto::lessor::Expiry;

use crate::{Error, LeasedTxnResponse, NewLease};

/// A change to the store. Reads bypass the log, so they are not commands.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Sets a key.
    Put(PutRequest),
    /// Deletes a range of keys.
    DeleteRange(DeleteRangeRequest),
    /// Evaluates comparisons, then runs one of two lists of operations.
    Txn(TxnRequest),
    /// Discards old versions.
    Compact(CompactionRequest),
    /// Creates a lease. The proposer has chosen a positive time to live.
    LeaseGrant(LeaseGrantRequest),
    /// Creates a lease with a generated id, possibly together with its keys.
    NewLease(NewLease),
    /// Ends a lease, and deletes its keys.
    LeaseRevoke(LeaseRevokeRequest),
    /// Ends the leases whose time has passed at the leader.
    Expire(Expiry),
}

impl Command {
    /// Encodes the command for the log.
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(self.encoded_len());
        self.encode_to(&mut bytes);
        bytes.freeze()
    }

    /// Returns the length of the encoded command, in bytes.
    pub fn encoded_len(&self) -> usize {
        1 + match self {
            Self::Put(request) => request.encoded_len(),
            Self::DeleteRange(request) => request.encoded_len(),
            Self::Txn(request) => request.encoded_len(),
            Self::Compact(request) => request.encoded_len(),
            Self::LeaseGrant(request) => request.encoded_len(),
            Self::NewLease(request) => request.encoded_len(),
            Self::LeaseRevoke(request) => request.encoded_len(),
            Self::Expire(request) => request.encoded_len(),
        }
    }

    /// Appends the encoded command to `bytes`, which may already contain a prefix.
    pub fn encode_to(&self, bytes: &mut BytesMut) {
        match self {
            Self::Put(request) => encode(bytes, TAG_PUT, request),
            Self::DeleteRange(request) => encode(bytes, TAG_DELETE_RANGE, request),
            Self::Txn(request) => encode(bytes, TAG_TXN, request),
            Self::Compact(request) => encode(bytes, TAG_COMPACT, request),
            Self::LeaseGrant(request) => encode(bytes, TAG_LEASE_GRANT, request),
            Self::NewLease(request) => encode(bytes, TAG_NEW_LEASE, request),
            Self::LeaseRevoke(request) => encode(bytes, TAG_LEASE_REVOKE, request),
            Self::Expire(request) => encode(bytes, TAG_EXPIRE, request),
        }
    }

    /// Decodes a command. Keys and values are slices of `bytes`, not copies.
    ///
    /// # Errors
    /// Returns [`Error::Malformed`] if the bytes are not a valid command.
    pub fn decode(bytes: &Bytes) -> Result<Self, Error> {
        let (&tag, _) = bytes.split_first().ok_or(Error::Malformed)?;
        let body = bytes.slice(1..);
        match tag {
            TAG_PUT => PutRequest::decode(body).map(Self::Put),
            TAG_DELETE_RANGE => DeleteRangeRequest::decode(body).map(Self::DeleteRange),
            TAG_TXN => TxnRequest::decode(body).map(Self::Txn),
            TAG_COMPACT => CompactionRequest::decode(body).map(Self::Compact),
            TAG_LEASE_GRANT => LeaseGrantRequest::decode(body).map(Self::LeaseGrant),
            TAG_NEW_LEASE => NewLease::decode(body).map(Self::NewLease),
            TAG_LEASE_REVOKE => LeaseRevokeRequest::decode(body).map(Self::LeaseRevoke),
            TAG_EXPIRE => Expiry::decode(body).map(Self::Expire),
            _ => return Err(Error::Malformed),
        }
        .map_err(|_| Error::Malformed)
    }
}

/// The result of a command. A response header contains only the revision; the server fills in the
/// other fields.
///
/// The encoding methods are in `ops/reply.rs`.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The result of a put.
    Put(Result<PutResponse, Error>),
    /// The result of a delete.
    DeleteRange(Result<DeleteRangeResponse, Error>),
    /// The result of a transaction.
    Txn(Result<TxnResponse, Error>),
    /// The result of a compaction.
    Compact(Result<CompactionResponse, Error>),
    /// The result of a grant.
    LeaseGrant(Result<LeaseGrantResponse, Error>),
    /// The result of a transaction with a new lease.
    LeasedTxn(Result<LeasedTxnResponse, Error>),
    /// The result of a revocation or an expiry.
    LeaseRevoke(Result<LeaseRevokeResponse, Error>),
    /// The command could not be decoded and changed nothing.
    Malformed(Error),
}

/// Returns whether an encoded command is certain to access only a few keys.
#[must_use]
pub fn is_short(command: &Bytes) -> bool {
    command.first() == Some(&TAG_PUT)
        || match Command::decode(command) {
            Ok(Command::Put(_) | Command::LeaseGrant(_)) => true,
            Ok(Command::DeleteRange(request)) => request.range_end.is_empty(),
            Ok(Command::Txn(request)) => txn::is_short_txn(&request),
            Ok(Command::NewLease(request)) => request.txn.as_ref().is_none_or(txn::is_short_txn),
            Ok(Command::Compact(_) | Command::LeaseRevoke(_) | Command::Expire(_)) | Err(_) => {
                false
            }
        }
}

/// Returns the part of an encoded command that is equal in all attempts of a request.
#[must_use]
pub fn repeated_part(command: &[u8]) -> &[u8] {
    match command.split_last_chunk::<{ size_of::<u64>() }>() {
        Some((repeated @ [TAG_NEW_LEASE, ..], _random)) => repeated,
        Some(_) | None => command,
    }
}

fn encode(bytes: &mut BytesMut, tag: u8, request: &impl Message) {
    bytes.put_u8(tag);
    request.encode(bytes).expect("the buffer grows as needed");
}

const TAG_PUT: u8 = 1;
const TAG_COMPACT: u8 = 4;
const TAG_DELETE_RANGE: u8 = 5;
const TAG_TXN: u8 = 6;
const TAG_LEASE_GRANT: u8 = 7;
const TAG_LEASE_REVOKE: u8 = 8;
const TAG_EXPIRE: u8 = 9;
const TAG_NEW_LEASE: u8 = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_round_trip() {
        let commands = [
            Command::Put(PutRequest { key: "k".into(), value: "v".into(), ..Default::default() }),
            Command::DeleteRange(DeleteRangeRequest { key: "k".into(), ..Default::default() }),
            Command::Txn(TxnRequest::default()),
            Command::Compact(CompactionRequest { revision: 7, physical: true }),
        ];
        for command in commands {
            assert_eq!(command.encode().len(), command.encoded_len());
            assert_eq!(Command::decode(&command.encode()), Ok(command));
        }
    }

    #[test]
    fn the_tags_are_the_format_of_the_log() {
        let put = Command::Put(PutRequest { key: "k".into(), ..Default::default() });
        assert_eq!(put.encode(), Bytes::from_static(b"\x01\x0a\x01k"));
        let delete = Command::DeleteRange(DeleteRangeRequest::default());
        assert_eq!(delete.encode(), Bytes::from_static(b"\x05"));
        let txn = Command::Txn(TxnRequest::default());
        assert_eq!(txn.encode(), Bytes::from_static(b"\x06"));
        let compact = Command::Compact(CompactionRequest { revision: 5, physical: false });
        assert_eq!(compact.encode(), Bytes::from_static(b"\x04\x08\x05"));
        assert_eq!(Command::LeaseGrant(LeaseGrantRequest::default()).encode(), [7][..]);
        assert_eq!(Command::LeaseRevoke(LeaseRevokeRequest::default()).encode(), [8][..]);
        assert_eq!(Command::Expire(Expiry::default()).encode(), [9][..]);
    }

    #[test]
    fn attempts_of_a_request_differ_only_in_the_random_bits() {
        let new = |ttl, txn, random| Command::NewLease(NewLease { ttl, txn, random }).encode();
        let first = new(5, None, 0);
        assert_eq!(repeated_part(&first), repeated_part(&new(5, None, u64::MAX)));
        for other in [new(6, None, 0), new(5, Some(TxnRequest::default()), 0)] {
            assert_ne!(repeated_part(&first), repeated_part(&other));
        }
        let put = Command::Put(PutRequest { key: "a long key".into(), ..Default::default() });
        assert_eq!(repeated_part(&put.encode()), put.encode());
    }

    #[test]
    fn malformed_bytes_are_rejected() {
        for bytes in [&b""[..], b"\x00", b"\x02", b"\x03", b"\x0b", b"\x01\xff", b"\x01\x0a\x09k"] {
            assert_eq!(Command::decode(&Bytes::from_static(bytes)), Err(Error::Malformed));
        }
    }

    #[test]
    fn keys_and_values_are_not_copied() {
        let command = Command::Put(PutRequest { value: vec![7; 100].into(), ..Default::default() });
        let bytes = command.encode();
        let Ok(Command::Put(put)) = Command::decode(&bytes) else { panic!("a put") };
        assert!(bytes.as_ptr_range().contains(&put.value.as_ptr()));
    }
}

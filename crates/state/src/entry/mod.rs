//! The log entry, and its encoding as the message `Entry` of `entry.proto`.
//!
//! The caller, the session and the time precede the operation. A session fingerprints only the
//! operation, so a retry after a new login is still the same request.

pub(crate) mod reply;
pub(crate) mod request;

use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quorate_auth::{Access, Identity, View};
use quorate_proto::entry::entry::Caller;
use quorate_proto::entry::{self as proto, Empty, Session};
use quorate_raft::Index;
use quorate_replica::sessions::{ClientId, RequestHeader};
use quorate_store::is_short_txn;

use crate::{Error, Operation, Request};

/// The first byte of an encoded put: field 4, which has a length. The fields of the caller and the
/// session have lower bytes, and the other operations have higher ones.
const PUT_KEY: u8 = 4 << 3 | 2;

/// The first byte of an encoded time: field 15, which is a varint.
const TIME_KEY: u8 = 15 << 3;

/// One change to the state. The estimates of its memory are in `growth.rs`.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// The caller, whose rights apply checks.
    pub principal: Principal,
    /// The session, if the operation must be applied at most once across retries.
    pub session: Option<RequestHeader>,
    /// True if the proposer's quota has no room for a request in a session. Apply then rejects the
    /// request as during an alarm, so a retry still receives its saved reply.
    pub is_over_quota: bool,
    /// The cluster's time in seconds since 1970, if the proposer knows it. It needs version 0.3.
    pub time: Option<u64>,
    /// The change itself.
    pub operation: Operation,
}

/// The party on whose behalf a member proposes an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Principal {
    /// A client without credentials.
    Anonymous,
    /// The member itself, which may do everything.
    System,
    /// A user whose credentials the member has verified.
    User(Identity),
}

impl Principal {
    /// Returns the number of the user, if there is one. Only then does it call `users`.
    pub fn number(&self, users: impl FnOnce() -> Arc<View>) -> Option<NonZeroU32> {
        let Self::User(identity) = self else { return None };
        NonZeroU32::new(users().user(&identity.user)?.number)
    }
}

impl From<Operation> for Entry {
    fn from(operation: Operation) -> Self {
        let principal = Principal::Anonymous;
        Self { principal, session: None, is_over_quota: false, time: None, operation }
    }
}

impl Entry {
    /// Creates an anonymous entry without a session.
    pub fn new(request: impl Request) -> Self {
        request.into_operation().into()
    }

    /// Encodes the entry for the log.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let caller = match &self.principal {
            Principal::Anonymous => None,
            Principal::System => Some(Caller::System(Empty {})),
            Principal::User(Identity { user, revision }) => {
                let name = Bytes::copy_from_slice(user.as_bytes());
                Some(Caller::User(proto::User { name, revision: *revision }))
            }
        };
        // Appending the operation gives the same bytes as setting the field, without a clone.
        let is_over_quota = self.is_over_quota.then_some(true);
        let session = self.session.map(|header| Session { is_over_quota, ..session(header) });
        let header = proto::Entry { caller, session, time: self.time, operation: None };
        let mut bytes = Vec::with_capacity(header.encoded_len() + self.operation.encoded_len());
        header.encode(&mut bytes).expect("the buffer grows as needed");
        self.operation.encode(&mut bytes);
        bytes.into()
    }

    /// Decodes an entry. Keys, values and messages are slices of `bytes`, not copies.
    ///
    /// # Errors
    /// Returns [`Error::Malformed`] if the bytes are not a valid entry, and [`Error::Unknown`] if
    /// they have parts that this release would ignore.
    pub fn decode(bytes: &Bytes) -> Result<Self, Error> {
        let entry = proto::Entry::decode(bytes.clone()).map_err(|_| Error::Malformed)?;
        // prost drops unknown fields at any depth, and members encode no redundant bytes.
        let has_unknown_kind = matches!(&entry.operation, Some(Operation::Auth(command))
            if proto::auth_command::Kind::try_from(command.kind).is_err());
        if entry.encoded_len() < bytes.len() || has_unknown_kind {
            return Err(Error::Unknown);
        }
        let principal = match entry.caller {
            None => Principal::Anonymous,
            Some(Caller::System(_)) => Principal::System,
            Some(Caller::User(proto::User { name, revision })) => {
                let user = str::from_utf8(&name).map_err(|_| Error::Malformed)?.into();
                Principal::User(Identity { user, revision })
            }
        };
        let is_over_quota = entry.session.is_some_and(|session| session.is_over_quota());
        let session = entry.session.map(request_header);
        if session.is_some_and(|session| !session.is_valid()) {
            return Err(Error::Malformed);
        }
        let operation = entry.operation.ok_or(Error::Malformed)?;
        Ok(Self { principal, session, is_over_quota, time: entry.time, operation })
    }

    /// Returns the time of an encoded entry, without decoding its operation.
    #[must_use]
    pub fn time_of(bytes: &[u8]) -> Option<u64> {
        split(bytes).0
    }

    /// Returns the rights that the caller needs. An operation that no client can request is public.
    #[must_use]
    pub fn access(&self) -> Access<'_> {
        match &self.operation {
            Operation::Put(put) => Access::Put(put),
            Operation::DeleteRange(range) => Access::DeleteRange(range),
            Operation::Txn(txn) | Operation::LeasedTxn(proto::LeasedTxn { txn, .. }) => {
                Access::Txn(txn)
            }
            Operation::LeaseGrant(_) | Operation::NewLease(_) => Access::AnyUser,
            Operation::LeaseRevoke(revoke) => Access::WriteLease(revoke.id),
            Operation::CreateTopic(create) => Access::WriteTopic(&create.topic),
            Operation::DeleteTopic(delete) => Access::WriteTopic(&delete.topic),
            Operation::Append(append) => Access::WriteTopic(&append.topic),
            Operation::Take(take) | Operation::TakeWait(take) => Access::TakeFromTopic(&take.topic),
            Operation::Ack(ack) => Access::WriteTopic(&ack.topic),
            Operation::Auth(command) => {
                quorate_auth::Command::try_from(command).map_or(Access::Admin, |it| it.access())
            }
            Operation::Compact(_) | Operation::ActivateAlarm(_) | Operation::DeactivateAlarm(_) => {
                Access::Admin
            }
            Operation::Expire(_)
            | Operation::Redeliver(_)
            | Operation::Publish(_)
            | Operation::RaiseAlarm(_)
            | Operation::ClearAlarm(_)
            | Operation::ClockJump(_)
            | Operation::BackupSettings(_)
            | Operation::BackupProgress(_)
            | Operation::BumpRevision(_)
            | Operation::PauseWrites(_)
            | Operation::TrimSessions(_) => Access::Public,
        }
    }

    /// Returns the part of the entry's encoding that is equal in all attempts of a request.
    pub(crate) fn repeated_part<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        let has_random = matches!(self.operation, Operation::NewLease(_) | Operation::LeasedTxn(_));
        let (_, operation) = split(bytes);
        match operation.split_last_chunk::<{ size_of::<u64>() }>() {
            Some((repeated, _random)) if has_random => repeated,
            Some(_) | None => operation,
        }
    }
}

/// Returns whether an encoded entry is certain to access only a few keys. A put is not decoded.
#[expect(clippy::wildcard_enum_match_arm, reason = "the apply thread is right for any operation")]
pub(crate) fn is_short(bytes: &Bytes) -> bool {
    let (_, operation) = split(bytes);
    if operation.first() == Some(&PUT_KEY) {
        return true;
    }
    let entry = proto::Entry::decode(bytes.slice_ref(operation));
    entry.ok().and_then(|entry| entry.operation).is_some_and(|operation| match operation {
        Operation::LeaseGrant(_) | Operation::NewLease(_) => true,
        Operation::DeleteRange(range) => range.range_end.is_empty(),
        Operation::Txn(txn) | Operation::LeasedTxn(proto::LeasedTxn { txn, .. }) => {
            is_short_txn(&txn)
        }
        _ => false,
    })
}

/// Returns the time of an encoded entry, and the bytes of its operation.
fn split(mut bytes: &[u8]) -> (Option<u64>, &[u8]) {
    while let Some((..PUT_KEY, mut field)) = bytes.split_first().map(|(key, rest)| (*key, rest))
        && let Ok(length) = prost::decode_length_delimiter(&mut field)
        && let Some(rest) = field.get(length..)
    {
        bytes = rest;
    }
    let Some((&TIME_KEY, mut rest)) = bytes.split_first() else { return (None, bytes) };
    (quorate_codec::take_varint(&mut rest), rest)
}

#[expect(clippy::cast_possible_truncation, reason = "each cast selects one half")]
fn session(RequestHeader { client, sequence, acknowledged, since }: RequestHeader) -> Session {
    let (client_high, client_low) = ((client.value() >> u64::BITS) as u64, client.value() as u64);
    let since = since.map(Index::value);
    Session { client_high, client_low, sequence, acknowledged, since, is_over_quota: None }
}

fn request_header(session: Session) -> RequestHeader {
    let Session { client_high, client_low, sequence, acknowledged, since, .. } = session;
    let client = ClientId::new(u128::from(client_high) << u64::BITS | u128::from(client_low));
    RequestHeader { client, sequence, acknowledged, since: since.map(Index::new) }
}

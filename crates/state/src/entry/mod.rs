//! The log entry, and its encoding as the message `Entry` of `entry.proto`.
//!
//! All other fields precede the operation. A session fingerprints only the operation, so a retry
//! after a new login is still the same request.

mod jobs;
pub(crate) mod reply;
pub(crate) mod request;
pub(crate) mod subject;

use std::num::NonZeroU32;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quorate_auth::{Access, Identity, User, View};
use quorate_proto::entry::entry::Caller;
use quorate_proto::entry::{self as proto, Empty, Session};
use quorate_proto::etcdserverpb::TxnRequest;
use quorate_queue::Topics;
use quorate_raft::Index;
use quorate_replica::Release;
use quorate_replica::sessions::{ClientId, RequestHeader};
use quorate_store::{Store, is_short_txn};

use self::jobs::{SHORT_MESSAGES_MAX, is_short_take, is_short_transact};
use self::subject::{Grant, LeaseId};
use crate::{Error, Operation, Request};

/// The first byte of an encoded put: field 4, which has a length. The fields of the caller and the
/// session have lower bytes, and the other operations have higher ones.
const PUT_KEY: u8 = 4 << 3 | 2;

/// The first byte of the topics' maximum usage: field 13, which is a varint.
const TOPICS_USAGE_MAX_KEY: &[u8] = &[13 << 3];

/// The first byte of the reserved steps: field 14, which is a varint.
const STEPS_RESERVED_KEY: &[u8] = &[14 << 3];

/// The first byte of an encoded time: field 15, which is a varint.
const TIME_KEY: &[u8] = &[15 << 3];

/// The first bytes of the topics' time: field 16, which is a varint.
const TOPICS_TIME_KEY: &[u8] = &[16 << 3, 1];

/// The first bytes of a lease's start: field 17, which is a varint.
const LEASE_START_KEY: &[u8] = &[17 << 3, 1];

/// The first bytes of the exact time to live: field 18, which is a varint.
const EXACT_TTL_KEY: &[u8] = &[18 << 3, 1];

/// The first bytes of the leases' seed: field 19, which is a varint.
const LEASE_SEED_KEY: &[u8] = &[19 << 3, 1];

/// One change to the state. Its subject is in `subject.rs`, its estimates are in `cost.rs` and
/// `growth.rs`, and its rules for topics are in `jobs.rs`.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// The caller, whose rights apply checks.
    pub principal: Principal,
    /// The session, if the operation must be applied at most once across retries.
    pub session: Option<RequestHeader>,
    /// True if the proposer's quota has no room for a request in a session. Apply then rejects the
    /// request as during an alarm, so a retry still receives its saved reply.
    pub is_over_quota: bool,
    /// The size of the largest saved reply that the proposer's admission has charged. A retry whose
    /// reply is larger receives [`Error::LargeSavedReply`].
    pub saved_bytes_max: Option<u64>,
    /// The usage that all topics together may reach by the entry. Apply must not depend on a local
    /// quota, so the proposer derives this from its own.
    pub topics_usage_max: Option<u64>,
    /// The steps that the proposer's admission has reserved for a transaction. Apply rejects it if
    /// it needs more, so that no client can cheat the estimate.
    pub steps_reserved: Option<u64>,
    /// The cluster's time in seconds since 1970, if the proposer knows it. Without it, apply
    /// rejects a send that has a delay or a maximum age.
    pub time: Option<u64>,
    /// The proposer's [estimate](crate::time::Clock::estimate) of that time in milliseconds, if
    /// the operation begins or ends a delay or an age.
    pub topics_time_ms: Option<u64>,
    /// The cluster's time in milliseconds, if the lease that the operation creates has a deadline.
    /// It is no part of the operation, so that a retry is still the same request.
    pub lease_start_ms: Option<u64>,
    /// The time to live that the client has asked for. It replaces the operation's own, which the
    /// proposer has raised to a minimum, as 0.5 does: a retry must remain the same request across
    /// an upgrade. With this field, an increment also gives its time to live to an existing key.
    pub exact_ttl: Option<i64>,
    /// The random bits of the ids of the leases that a transaction creates for its operations. Each
    /// attempt draws new ones.
    pub lease_seed: Option<u64>,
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

        let view = users();
        let user = view.user(&identity.user)?;
        NonZeroU32::new(user.number)
    }

    /// Returns the kind of caller that the rules for managing a topic distinguish.
    pub(crate) fn topic_caller(&self, users: &View) -> quorate_queue::Caller {
        if !users.is_enabled() {
            return quorate_queue::Caller::Anyone;
        }

        let is_root = match self {
            Self::Anonymous => false,
            Self::System => true,
            Self::User(identity) => users.user(&identity.user).is_some_and(User::is_admin),
        };
        if is_root { quorate_queue::Caller::Root } else { quorate_queue::Caller::User }
    }

    /// Converts the principal for an entry. An anonymous one has no field there.
    fn to_caller(&self) -> Option<Caller> {
        match self {
            Self::Anonymous => None,
            Self::System => Some(Caller::System(Empty {})),
            Self::User(Identity { user, revision }) => {
                let name = Bytes::copy_from_slice(user.as_bytes());
                Some(Caller::User(proto::User { name, revision: *revision }))
            }
        }
    }

    /// Reverses [`Self::to_caller`]. Fails if the user's name is not UTF-8.
    fn from_caller(caller: Option<Caller>) -> Result<Self, Error> {
        match caller {
            None => Ok(Self::Anonymous),
            Some(Caller::System(_)) => Ok(Self::System),
            Some(Caller::User(proto::User { name, revision })) => {
                let name = str::from_utf8(&name).map_err(|_| Error::Malformed)?;
                Ok(Self::User(Identity { user: name.into(), revision }))
            }
        }
    }
}

impl From<Operation> for Entry {
    fn from(operation: Operation) -> Self {
        let principal = Principal::Anonymous;
        Self {
            principal,
            session: None,
            is_over_quota: false,
            saved_bytes_max: None,
            topics_usage_max: None,
            steps_reserved: None,
            time: None,
            topics_time_ms: None,
            lease_start_ms: None,
            exact_ttl: None,
            lease_seed: None,
            operation,
        }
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
        let header = proto::Entry {
            caller: self.principal.to_caller(),
            session: self.session.map(|header| to_session(header, self)),
            topics_usage_max: self.topics_usage_max,
            steps_reserved: self.steps_reserved,
            time: self.time,
            topics_time_ms: self.topics_time_ms,
            lease_start_ms: self.lease_start_ms,
            exact_ttl: self.exact_ttl,
            lease_seed: self.lease_seed,
            operation: None,
        };

        // Appending the operation gives the same bytes as setting the field, without a clone.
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
        let has_unknown_fields = entry.encoded_len() < bytes.len();
        if has_unknown_fields || has_unknown_auth_kind(&entry) {
            return Err(Error::Unknown);
        }

        let principal = Principal::from_caller(entry.caller)?;

        let is_over_quota = entry.session.is_some_and(|session| session.is_over_quota());
        let saved_bytes_max = entry.session.and_then(|session| session.saved_bytes_max);
        let session = entry.session.map(to_request_header);
        if session.is_some_and(|header| !header.is_valid()) {
            return Err(Error::Malformed);
        }

        Ok(Self {
            principal,
            session,
            is_over_quota,
            saved_bytes_max,
            topics_usage_max: entry.topics_usage_max,
            steps_reserved: entry.steps_reserved,
            time: entry.time,
            topics_time_ms: entry.topics_time_ms,
            lease_start_ms: entry.lease_start_ms,
            exact_ttl: entry.exact_ttl,
            lease_seed: entry.lease_seed,
            operation: entry.operation.ok_or(Error::Malformed)?,
        })
    }

    /// Returns the time of an encoded entry, without decoding its operation.
    #[must_use]
    pub fn time_of(bytes: &[u8]) -> Option<u64> {
        split(bytes).time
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
            Operation::Increment(increment) => Access::ReadWrite(&increment.request.key),
            Operation::LeaseGrant(_) | Operation::NewLease(_) => Access::AnyUser,
            Operation::LeaseRevoke(revoke) => Access::WriteLease(revoke.id),

            Operation::CreateTopic(create) => Access::of_new_topic(&create.topic, create.settings),
            Operation::Append(append) => Access::WriteTopic(&append.topic),

            // Each of these can keep a message from its consumers, which a producer must not do.
            Operation::UpdateTopic(update) => Access::TakeFromTopic(&update.topic),
            Operation::DeleteTopic(delete) => Access::TakeFromTopic(&delete.topic),
            Operation::Take(take) | Operation::TakeWait(take) => Access::TakeFromTopic(&take.topic),
            Operation::Ack(ack) => Access::TakeFromTopic(&ack.topic),
            Operation::AckAndTake(both) => Access::TakeFromTopic(&both.take.topic),
            Operation::Extend(extend) => Access::TakeFromTopic(&extend.topic),
            Operation::Nack(nack) => Access::TakeFromTopic(&nack.topic),
            Operation::Purge(purge) => Access::TakeFromTopic(&purge.topic),

            Operation::Redrive(redrive) => Access::TakeFromTopic(&redrive.topic),
            Operation::Transact(request) => Access::Transact(request),

            Operation::Auth(command) => match quorate_auth::Command::try_from(command) {
                Ok(command) => command.access(),
                Err(_) => Access::Admin,
            },
            Operation::Compact(_) | Operation::ActivateAlarm(_) | Operation::DeactivateAlarm(_) => {
                Access::Admin
            }

            Operation::Expire(_)
            | Operation::Redeliver(_)
            | Operation::Tick(_)
            | Operation::Publish(_)
            | Operation::RaiseAlarm(_)
            | Operation::ClearAlarm(_)
            | Operation::BackupSettings(_)
            | Operation::BackupProgress(_)
            | Operation::BumpRevision(_)
            | Operation::PauseWrites(_)
            | Operation::TrimSessions(_) => Access::Public,
        }
    }

    /// Returns the release that has introduced all its parts. A member proposes the entry only once
    /// the cluster version has that release, because older members would stop at it.
    #[must_use]
    pub fn release(&self) -> Release {
        let has_extensions = self.txn().is_some_and(TxnRequest::has_extensions);
        if has_extensions || self.exact_ttl.is_some() || self.lease_seed.is_some() {
            return Release::V0_6;
        }
        if self.lease_start_ms.is_some() {
            return Release::V0_5;
        }

        match self.operation {
            Operation::Increment(_) | Operation::AckAndTake(_) => Release::V0_5,

            Operation::Put(_)
            | Operation::DeleteRange(_)
            | Operation::Txn(_)
            | Operation::Compact(_)
            | Operation::LeaseGrant(_)
            | Operation::NewLease(_)
            | Operation::LeasedTxn(_)
            | Operation::LeaseRevoke(_)
            | Operation::Expire(_)
            | Operation::CreateTopic(_)
            | Operation::UpdateTopic(_)
            | Operation::DeleteTopic(_)
            | Operation::Append(_)
            | Operation::Take(_)
            | Operation::TakeWait(_)
            | Operation::Ack(_)
            | Operation::Extend(_)
            | Operation::Nack(_)
            | Operation::Redrive(_)
            | Operation::Purge(_)
            | Operation::Transact(_)
            | Operation::Redeliver(_)
            | Operation::Tick(_)
            | Operation::Auth(_)
            | Operation::Publish(_)
            | Operation::RaiseAlarm(_)
            | Operation::ClearAlarm(_)
            | Operation::ActivateAlarm(_)
            | Operation::DeactivateAlarm(_)
            | Operation::TrimSessions(_)
            | Operation::PauseWrites(_)
            | Operation::BackupSettings(_)
            | Operation::BackupProgress(_)
            | Operation::BumpRevision(_) => Release::FIRST,
        }
    }

    /// Returns the part of the entry's encoding that is equal in all attempts of a request.
    pub(crate) fn repeated_part<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        let operation = split(bytes).operation;

        // Apply derives the id of a lease from a random number at the end of the operation. Each
        // attempt draws another one.
        let has_random = match self.grant() {
            Some(Grant::Empty(LeaseId::Random(_)) | Grant::ForKeys) => true,
            Some(Grant::Empty(LeaseId::Chosen(_))) | None => false,
        };
        match operation.split_last_chunk::<{ size_of::<u64>() }>() {
            Some((repeated, _random)) if has_random => repeated,
            Some(_) | None => operation,
        }
    }
}

/// Returns whether an encoded entry is certain to access only a few keys and messages, and no file.
pub(crate) fn is_short(bytes: &Bytes, store: &Store, topics: &Topics) -> bool {
    let encoded_operation = split(bytes).operation;
    if encoded_operation.first() == Some(&PUT_KEY) && !store.has_files() {
        return true;
    }

    let Ok(entry) = proto::Entry::decode(bytes.slice_ref(encoded_operation)) else { return false };
    let Some(operation) = entry.operation else { return false };

    // The driver never waits for a file.
    let entry = Entry::from(operation);
    is_short_operation(&entry.operation, topics)
        && !(store.has_files() && entry.may_read_files(&store.reader()))
}

/// Returns whether an operation accesses only a few keys and messages, whatever the store holds.
fn is_short_operation(operation: &Operation, topics: &Topics) -> bool {
    match operation {
        Operation::Put(_)
        | Operation::Increment(_)
        | Operation::LeaseGrant(_)
        | Operation::NewLease(_) => true,
        Operation::DeleteRange(range) => range.range_end.is_empty(),
        Operation::Txn(txn) | Operation::LeasedTxn(proto::LeasedTxn { txn, .. }) => {
            is_short_txn(txn)
        }
        Operation::Append(append) => append.messages.len() <= SHORT_MESSAGES_MAX,
        Operation::Take(take) | Operation::TakeWait(take) => is_short_take(take, topics),
        Operation::Ack(ack) => ack.deliveries.len() <= SHORT_MESSAGES_MAX,
        Operation::AckAndTake(both) => {
            both.deliveries.len() <= SHORT_MESSAGES_MAX && is_short_take(&both.take, topics)
        }
        Operation::Extend(extend) => extend.deliveries.len() <= SHORT_MESSAGES_MAX,
        Operation::Transact(request) => is_short_transact(request),

        // These are rare, or their work depends on the state.
        Operation::Compact(_)
        | Operation::LeaseRevoke(_)
        | Operation::Expire(_)
        | Operation::CreateTopic(_)
        | Operation::UpdateTopic(_)
        | Operation::DeleteTopic(_)
        | Operation::Nack(_)
        | Operation::Redrive(_)
        | Operation::Purge(_)
        | Operation::Redeliver(_)
        | Operation::Tick(_)
        | Operation::Auth(_)
        | Operation::Publish(_)
        | Operation::RaiseAlarm(_)
        | Operation::ClearAlarm(_)
        | Operation::ActivateAlarm(_)
        | Operation::DeactivateAlarm(_)
        | Operation::TrimSessions(_)
        | Operation::PauseWrites(_)
        | Operation::BackupSettings(_)
        | Operation::BackupProgress(_)
        | Operation::BumpRevision(_) => false,
    }
}

/// Returns whether an entry changes the users in a way that this release does not know. prost
/// keeps an unknown value of an enum, so the entry's length does not reveal it.
fn has_unknown_auth_kind(entry: &proto::Entry) -> bool {
    let Some(Operation::Auth(command)) = &entry.operation else { return false };
    proto::auth_command::Kind::try_from(command.kind).is_err()
}

/// The parts of an encoded entry that follow its caller and its session.
struct SplitEntry<'a> {
    time: Option<u64>,
    /// The encoded operation, including its key.
    operation: &'a [u8],
}

/// Finds the time and the operation in an encoded entry, without decoding the other fields.
fn split(mut bytes: &[u8]) -> SplitEntry<'_> {
    while let Some(rest) = skip_caller_or_session(bytes) {
        bytes = rest;
    }

    take_number(&mut bytes, TOPICS_USAGE_MAX_KEY);
    take_number(&mut bytes, STEPS_RESERVED_KEY);
    let time = take_number(&mut bytes, TIME_KEY);
    take_number(&mut bytes, TOPICS_TIME_KEY);
    take_number(&mut bytes, LEASE_START_KEY);
    take_number(&mut bytes, EXACT_TTL_KEY);
    take_number(&mut bytes, LEASE_SEED_KEY);
    SplitEntry { time, operation: bytes }
}

/// Removes the first field if it has this `key`, and returns its value.
fn take_number(bytes: &mut &[u8], key: &[u8]) -> Option<u64> {
    *bytes = bytes.strip_prefix(key)?;
    quorate_codec::take_varint(bytes)
}

/// Returns the bytes after the first field, if that is a complete caller or session.
fn skip_caller_or_session(bytes: &[u8]) -> Option<&[u8]> {
    let (&key, mut rest) = bytes.split_first()?;
    if PUT_KEY <= key {
        return None;
    }

    let length = prost::decode_length_delimiter(&mut rest).ok()?;
    rest.get(length..)
}

#[expect(clippy::cast_possible_truncation, reason = "each cast selects one half")]
fn to_session(header: RequestHeader, entry: &Entry) -> Session {
    let RequestHeader { client, sequence, acknowledged, since } = header;
    Session {
        client_high: (client.value() >> u64::BITS) as u64,
        client_low: client.value() as u64,
        sequence,
        acknowledged,
        since: since.map(Index::value),
        // An unset field adds no bytes to the entry, whereas `Some(false)` would.
        is_over_quota: entry.is_over_quota.then_some(true),
        saved_bytes_max: entry.saved_bytes_max,
    }
}

fn to_request_header(session: Session) -> RequestHeader {
    let Session { client_high, client_low, sequence, acknowledged, since, .. } = session;
    let client = ClientId::new((u128::from(client_high) << u64::BITS) | u128::from(client_low));
    RequestHeader { client, sequence, acknowledged, since: since.map(Index::new) }
}

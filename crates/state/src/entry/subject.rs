//! The subject of an operation: the part of the state that it concerns.
//!
//! **Invariant:** a rule for several operations either follows from [`Entry::subject`], or names
//! every operation. The compiler therefore finds each rule that a new operation needs.

use quorate_proto::entry::{AckAndTake, Increment};
use quorate_proto::etcdserverpb::TxnRequest;
use quorate_proto::v1::{TakeRequest, TransactRequest};
use quorate_store::{LeaseSource, Write};

use crate::{Entry, Operation};

/// The part of the state that an operation concerns.
#[derive(Clone, Copy, Debug)]
pub enum Subject<'a> {
    /// Keys. The member loads the values that the write needs before it is applied.
    Keys(Write<'a>),
    /// Keys, and a new lease that exists only while it has keys. The member composes the write.
    /// The operation ends with the random bits of the lease's id, as for [`LeaseId::Random`].
    LeasedKeys(Write<'a>),
    /// Keys and topics, in one transaction.
    KeysAndTopics(&'a TransactRequest),
    /// The old versions of all keys.
    History,
    /// A new lease without keys. The response must be a `LeaseGrant`, from which apply takes the id
    /// to count the lease for its user.
    EmptyLease(LeaseId),
    /// Existing leases, and the keys that end with them.
    Leases,
    /// The topic with this name.
    Topic(&'a str, TopicChange<'a>),
    /// The messages of all topics whose timers are due.
    DueMessages,
    /// The users, their roles and their tokens.
    Users,
    /// The members' own records: attributes, alarms, sessions, backups and restores.
    Member,
}

/// The id of a new lease.
#[derive(Clone, Copy, Debug)]
pub enum LeaseId {
    /// The client has chosen this id.
    Chosen(i64),
    /// Apply derives the id from these bits. Each attempt draws new ones, so they must be the last
    /// eight bytes of the operation's encoding, which a session does not compare.
    Random(u64),
}

/// The effect of an operation on a topic.
#[derive(Clone, Copy, Debug)]
pub enum TopicChange<'a> {
    /// It creates the topic.
    Create,
    /// It changes the settings.
    Configure,
    /// It adds messages, or the text of their failure. It needs the time, and space for topics.
    Grow,
    /// It returns messages to a consumer. It needs the time, and memory for its reply.
    Take(&'a TakeRequest),
    /// It begins or ends the delays or deliveries of messages. It needs the time.
    Schedule,
    /// It removes messages, or the whole topic.
    Remove,
}

impl Entry {
    /// Returns the part of the state that the entry's operation concerns.
    #[must_use]
    pub fn subject(&self) -> Subject<'_> {
        use TopicChange::{Configure, Create, Grow, Remove, Schedule, Take};

        match &self.operation {
            Operation::Put(put) => Subject::Keys(Write::Put(put)),
            Operation::DeleteRange(deletion) => Subject::Keys(Write::DeleteRange(deletion)),
            Operation::Txn(txn) => Subject::Keys(Write::Txn(txn)),
            Operation::LeasedTxn(leased) => Subject::LeasedKeys(Write::Txn(&leased.txn)),
            Operation::Increment(Increment { request, .. }) if request.ttl == 0 => {
                Subject::Keys(Write::Increment(request))
            }
            Operation::Increment(Increment { request, .. }) => {
                Subject::LeasedKeys(Write::Increment(request))
            }
            Operation::Transact(request) => Subject::KeysAndTopics(request),
            Operation::Compact(_) => Subject::History,

            Operation::LeaseGrant(grant) => Subject::EmptyLease(LeaseId::Chosen(grant.id)),
            Operation::NewLease(new) => Subject::EmptyLease(LeaseId::Random(new.random)),
            Operation::LeaseRevoke(_) | Operation::Expire(_) => Subject::Leases,

            Operation::CreateTopic(create) => Subject::Topic(&create.topic, Create),
            Operation::UpdateTopic(update) => Subject::Topic(&update.topic, Configure),
            Operation::DeleteTopic(delete) => Subject::Topic(&delete.topic, Remove),
            Operation::Append(append) => Subject::Topic(&append.topic, Grow),
            Operation::Take(take)
            | Operation::TakeWait(take)
            | Operation::AckAndTake(AckAndTake { take, .. }) => {
                Subject::Topic(&take.topic, Take(take))
            }
            Operation::Ack(ack) => Subject::Topic(&ack.topic, Remove),
            Operation::Extend(extend) => Subject::Topic(&extend.topic, Schedule),
            Operation::Nack(nack) if nack.error.is_empty() => Subject::Topic(&nack.topic, Schedule),
            Operation::Nack(nack) => Subject::Topic(&nack.topic, Grow),
            Operation::Redrive(redrive) => Subject::Topic(&redrive.topic, Schedule),
            Operation::Purge(purge) => Subject::Topic(&purge.topic, Remove),
            Operation::Redeliver(_) | Operation::Tick(_) => Subject::DueMessages,

            Operation::Auth(_) => Subject::Users,

            Operation::Publish(_)
            | Operation::RaiseAlarm(_)
            | Operation::ClearAlarm(_)
            | Operation::ActivateAlarm(_)
            | Operation::DeactivateAlarm(_)
            | Operation::TrimSessions(_)
            | Operation::PauseWrites(_)
            | Operation::BackupSettings(_)
            | Operation::BackupProgress(_)
            | Operation::BumpRevision(_) => Subject::Member,
        }
    }

    /// Returns the entry's change to the keys, if that may need their values.
    #[must_use]
    pub fn write(&self) -> Option<Write<'_>> {
        match self.subject() {
            Subject::Keys(write) | Subject::LeasedKeys(write) => Some(write),
            Subject::KeysAndTopics(request) => request.txn.as_ref().map(Write::Txn),
            Subject::History
            | Subject::EmptyLease(_)
            | Subject::Leases
            | Subject::Topic(..)
            | Subject::DueMessages
            | Subject::Users
            | Subject::Member => None,
        }
    }

    /// Returns the entry's transaction over keys, if it has one.
    #[must_use]
    pub fn txn(&self) -> Option<&TxnRequest> {
        match self.write()? {
            Write::Txn(txn) => Some(txn),
            Write::Put(_) | Write::DeleteRange(_) | Write::Increment(_) => None,
        }
    }

    /// Returns the entry's transaction if a client has composed it, so that it may have any shape.
    #[must_use]
    pub fn client_txn(&self) -> Option<&TxnRequest> {
        if let Subject::LeasedKeys(_) = self.subject() { None } else { self.txn() }
    }

    /// Returns the id that the entry requests for a lease without keys, if it grants one.
    #[must_use]
    pub fn empty_lease_id(&self) -> Option<i64> {
        match self.grant()? {
            Grant::Empty(LeaseId::Chosen(id)) => Some(id),
            Grant::Empty(LeaseId::Random(bits)) => Some(bits.cast_signed() & i64::MAX),
            Grant::ForKeys => None,
        }
    }

    /// Returns the lease that the entry creates if it succeeds.
    pub(crate) fn grant(&self) -> Option<Grant> {
        match self.subject() {
            Subject::EmptyLease(id) => Some(Grant::Empty(id)),
            Subject::LeasedKeys(_) => Some(Grant::ForKeys),
            Subject::Keys(_)
            | Subject::KeysAndTopics(_)
            | Subject::History
            | Subject::Leases
            | Subject::Topic(..)
            | Subject::DueMessages
            | Subject::Users
            | Subject::Member => None,
        }
    }

    /// Returns the facts that the proposer has added for new leases.
    pub(crate) fn lease_source(&self) -> LeaseSource {
        LeaseSource { seed: self.lease_seed.unwrap_or(0), start_ms: self.lease_start_ms }
    }

    /// Returns the entry's effect on the topics, if it has one.
    #[must_use]
    pub fn topic_change(&self) -> Option<TopicChange<'_>> {
        match self.subject() {
            Subject::Topic(_, change) => Some(change),
            Subject::KeysAndTopics(request) if !request.appends.is_empty() => {
                Some(TopicChange::Grow)
            }
            Subject::KeysAndTopics(_) | Subject::DueMessages => Some(TopicChange::Schedule),
            Subject::Keys(_)
            | Subject::LeasedKeys(_)
            | Subject::History
            | Subject::EmptyLease(_)
            | Subject::Leases
            | Subject::Users
            | Subject::Member => None,
        }
    }
}

/// A lease that an entry creates.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Grant {
    /// The lease of [`Subject::EmptyLease`].
    Empty(LeaseId),
    /// The lease of [`Subject::LeasedKeys`].
    ForKeys,
}

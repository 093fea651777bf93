//! Increments, and requests with every option of etcd's KV API, including those that must fail.
//!
//! The generic checks establish the order of the operations. An independent [`Model`] then
//! executes them in that order, and must produce the same replies and errors.

mod generate;
mod model;
mod validate;

use quorate_auth::Access;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use quorate_state::Operation;
use quorate_store::{Error, Store, check};

use crate::operations::{on_cluster, on_leases, on_topics};
use crate::runner::Mark;
use crate::schedule::Limits;

pub(super) use generate::{Generator, with_lease_fields};
pub(super) use model::Model;
pub(crate) use model::sum;

/// A request that bypasses the log.
#[derive(Clone, Debug)]
pub enum Query {
    /// A range request.
    Range(RangeRequest),
    /// A read-only transaction.
    Txn(TxnRequest),
    /// A command that a server rejects before it proposes it.
    Invalid(Operation),
}

/// The answer to a [`Query`].
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// The response to a range request.
    Range(RangeResponse),
    /// The response to a transaction.
    Txn(TxnResponse),
    /// The reason for a rejection.
    Error(Error),
    /// A valid command was rejected as invalid. Only the model gives this answer.
    Valid,
}

impl Query {
    /// Returns the rights that a server requires.
    pub(super) fn access(&self) -> Access<'_> {
        match self {
            Self::Range(range) => Access::Read(&range.key, &range.range_end),
            Self::Txn(txn) => Access::Txn(txn),
            Self::Invalid(_) => Access::Public,
        }
    }
}

impl Answer {
    pub(super) fn error(&self) -> Option<Error> {
        if let Self::Error(error) = self { Some(*error) } else { None }
    }
}

/// Validates a command as a server does.
fn check_command(command: &Operation, limits: &Limits) -> Result<(), Error> {
    match command {
        Operation::Put(request) => check::put(request),
        Operation::DeleteRange(request) => check::delete_range(request),
        Operation::Txn(request) => check_txn(request, limits),
        Operation::Increment(increment) => check::increment(&increment.request),
        Operation::Compact(request) => check::compact(request),
        on_leases!() | on_topics!() | on_cluster!() => Ok(()),
    }
}

fn check_txn(request: &TxnRequest, limits: &Limits) -> Result<(), Error> {
    check::txn(request, check::Limits { txn_ops_max: limits.txn_ops })
}

/// Answers a query as a server does.
pub(crate) fn answer(store: &Store, query: &Query, limits: &Limits) -> Answer {
    let reader = store.reader().with_read_bytes_max(limits.reply_bytes);
    let answer = match query {
        Query::Range(request) => {
            check::range(request).and_then(|()| reader.range(request)).map(Answer::Range)
        }
        Query::Txn(request) => {
            check_txn(request, limits).and_then(|()| reader.txn(request)).map(Answer::Txn)
        }
        Query::Invalid(command) => Err(check_command(command, limits).expect_err("it is invalid")),
    };

    answer.unwrap_or_else(Answer::Error)
}

/// Checks that a command in the log is valid according to the model.
pub(crate) fn check_accepted(command: &Operation, limits: &Limits) -> Result<(), String> {
    validate::command(command, limits)
        .map_err(|error| format!("{command:?} was accepted; the model expects {error:?}"))
}

/// Returns the coverage mark for an error.
pub(crate) fn mark_of(error: Error) -> Option<Mark> {
    match error {
        Error::ReplyTooLarge | Error::ReadTooLarge { .. } | Error::TooManyPairs { .. } => {
            Some(Mark::ResponseTooLarge)
        }
        Error::KeyNotFound | Error::LeaseNotFound => Some(Mark::NotFound),
        Error::NotAnInteger => Some(Mark::NotAnInteger),
        Error::Overflow => Some(Mark::Overflowed),
        Error::DuplicateKey | Error::TooManyOps | Error::TooDeep => Some(Mark::InvalidTxn),
        Error::Compacted
        | Error::CounterRange
        | Error::Discarded
        | Error::EmptyKey
        | Error::FutureRevision
        | Error::InvalidSortOption
        | Error::LeaseExists
        | Error::LeaseTtlTooLarge
        | Error::LeaseProvided
        | Error::Malformed
        | Error::TooCostly
        | Error::TtlTooSmall
        | Error::Underestimated
        | Error::Unreadable
        | Error::ValueProvided
        | Error::WritesInRead => None,
    }
}

//! Requests with every option of etcd's KV API, including requests that must fail.
//!
//! The generic checks establish the order of the operations. An independent [`Model`] then
//! executes them in that order, and must produce the same replies and errors.

mod generate;
mod model;
mod validate;

use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use quorate_store::{Command, Error, Reply, Store, check};

use crate::runner::Mark;
use crate::schedule::Limits;

pub(crate) use generate::Generator;
use model::Model;

/// A request that bypasses the log.
#[derive(Clone, Debug)]
pub enum Query {
    /// A range request.
    Range(RangeRequest),
    /// A read-only transaction.
    Txn(TxnRequest),
    /// A command that a server rejects before it proposes it.
    Invalid(Command),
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
}

/// An operation with its result.
#[derive(Debug)]
pub(crate) enum Exchange<'a> {
    Command(&'a Command, &'a Reply),
    Query(&'a Query, &'a Answer),
}

/// Validates a command as a server does.
fn check_command(command: &Command, limits: &Limits) -> Result<(), Error> {
    match command {
        Command::Put(request) => check::put(request),
        Command::DeleteRange(request) => check::delete_range(request),
        Command::Txn(request) => check_txn(request, limits),
        Command::Compact(request) => check::compact(request),
        Command::LeaseGrant(_)
        | Command::NewLease(_)
        | Command::LeaseRevoke(_)
        | Command::Expire(_) => Ok(()),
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

/// Compares the results of operations, in log order, with those of the model.
pub(crate) fn check<'a>(
    exchanges: impl Iterator<Item = Exchange<'a>>,
    limits: &Limits,
) -> Result<(), String> {
    let mut model = Model::new(*limits);
    for exchange in exchanges {
        let expected = match exchange {
            Exchange::Command(command, reply) => {
                if let Err(error) = validate::command(command, limits) {
                    return Err(format!("{command:?} was accepted; the model expects {error:?}"));
                }
                let expected = model.apply(command);
                (expected != *reply).then(|| format!("{expected:?}"))
            }
            Exchange::Query(query, answer) => {
                let expected = model.answer(query);
                (expected.as_ref() != Some(answer)).then(|| format!("{expected:?}"))
            }
        };
        if let Some(expected) = expected {
            return Err(format!("the model expects {expected:.2000} for {exchange:?}"));
        }
    }
    Ok(())
}

/// Returns the coverage mark for an error.
pub(crate) fn mark_of(error: Error) -> Option<Mark> {
    match error {
        Error::TooManyKeys => Some(Mark::TooManyKeys),
        Error::ReplyTooLarge | Error::ReadTooLarge { .. } => Some(Mark::ResponseTooLarge),
        Error::KeyNotFound | Error::LeaseNotFound => Some(Mark::NotFound),
        Error::DuplicateKey | Error::TooManyOps | Error::TooDeep => Some(Mark::InvalidTxn),
        Error::Compacted
        | Error::EmptyKey
        | Error::FutureRevision
        | Error::InvalidSortOption
        | Error::LeaseExists
        | Error::LeaseTtlTooLarge
        | Error::LeaseProvided
        | Error::Malformed
        | Error::ValueProvided
        | Error::WritesInRead => None,
    }
}
